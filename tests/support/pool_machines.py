"""A pool with ``spec.machinePoolMachines``, with stand-ins for its module and for Cluster API's controllers."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from tests.support.cluster_backup import RestoreOptions, Tool, lose_namespace, restore_backup, take_backup
from tests.support.environment import HEALTHY, TEAM, Harness

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import GROUP, MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.controllers.pool_machine import release_member
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import SECRET, Kind, Object, format_time, is_deleting, labels_of, name_of, uid_of

POOL, NAME, MEMBER = "TerraformMachinePool", "workers", TERRAFORM_MACHINE_POOL_MACHINE


def pool_outputs(members: Iterable[str], **replaced: str | None) -> Object:
    instances = [{"member": name, "provider_id": f"noop:///{name}", **replaced} for name in members]
    ids = [one["provider_id"] for one in instances]
    return {"provider_id_list": ids, "replicas": len(ids), "instances": instances, "health": HEALTHY}


class MemberPool:
    """Drives the TerraformMachinePool ``workers``. No step happens unless the test calls for it."""

    def __init__(self, harness: Harness) -> None:
        self.harness, self.client = harness, harness.client

    def create(self, replicas: int = 2, **spec: Any) -> None:
        """Create the pool, and return when all of its members have a Ready Node."""
        self.harness.cached_setup("a cluster", self.harness.ensure_cluster)
        self.harness.add(POOL, NAME, machinePoolMachines=True, **spec)
        self.change(replicas=replicas, template={"spec": {"version": "v1.33.0"}})
        self.converge()

    def change(self, **spec: Any) -> None:
        """Patch the spec of the MachinePool."""
        self.client.patch(MACHINE_POOL, NAME, {"spec": spec}, TEAM)

    def edit(self, **spec: Any) -> None:
        """Patch the spec of the TerraformMachinePool."""
        self.harness.patch(POOL, NAME, {"spec": spec})

    def delete(self, kind: Kind, name: str) -> None:
        self.client.delete(kind, name, TEAM if kind.namespaced else "", propagation_policy="Background")

    def settle(self) -> None:
        """Reconcile until neither the pool nor its members change."""
        for _ in range(10):
            before = self.members(), self.machines()
            self.harness.settle(POOL, NAME)
            if before == (self.members(), self.machines()):
                return
        raise AssertionError("the members keep changing")

    def converge(self) -> None:
        """Let the running apply succeed, and give every new member a Machine with a Ready Node."""
        self.settle()
        self.create_machines()
        self.finish_apply()
        for name, machine in self.machines().items():
            if not is_deleting(machine):
                self.set_conditions(name, NodeReady="True/NodeReady")
        self.settle()

    def restore_and_unpause(self) -> None:
        """Create all objects of a paused pool again without their status and Jobs, as a move or a restore does."""
        backup = take_backup(self.harness)
        lose_namespace(self.harness)
        restore_backup(self.harness, backup, RestoreOptions(Tool.VELERO))
        self.harness.restart()
        for name in self.machines():
            self.client.patch(MACHINE, name, {"metadata": {"ownerReferences": [self._owner()]}}, TEAM)
        self.harness.patch(POOL, NAME, {"metadata": {"annotations": {PAUSED: None}}})

    def retain(self) -> None:
        """Retain the pool, and delete its members and their Machines."""
        self.edit(deletionPolicy="Retain")
        self.harness.delete(POOL, NAME)
        self.settle()
        self.harness.step()
        for name, member in self.members().items():
            release_member(self.client, self.harness.cache, member)
            self.delete(MACHINE, name)
            self.remove_machine(name)

    def retain_and_adopt(self) -> None:
        """Retain the pool, and create a pool that adopts the state."""
        spec = self.harness.get(POOL, NAME)["spec"]
        template = self.harness.reader.get(MACHINE_POOL, NAME, TEAM)["spec"]
        self.retain()

        kept = ("machinePoolMachines", "rolloutStrategy", "variables")
        self.harness.add(
            POOL, NAME, adoptRetainedState=True, **{key: spec[key] for key in kept if key in spec}
        )
        self.change(
            replicas=template["replicas"],
            failureDomains=template.get("failureDomains"),
            template={"spec": {"version": template["template"]["spec"]["version"]}},
        )
        self.settle()
        self.settle()
        self.create_machines()

    # Observations

    def members(self) -> dict[str, Object]:
        with suppress(NotFound):  # The CRD was deleted.
            return {name_of(obj): obj for obj in self.harness.reader.list(MEMBER, TEAM)}
        return {}

    def machines(self) -> dict[str, Object]:
        return {name_of(obj): obj for obj in self.harness.reader.list(MACHINE, TEAM)}

    def terminating(self) -> list[str]:
        """Return the names of the terminating Machines."""
        return [name for name, machine in self.machines().items() if is_deleting(machine)]

    def instances(self) -> set[str]:
        """Return the members whose instances the last apply left."""
        return {one["member"] for one in self.harness.get(POOL, NAME)["status"].get("instances", ())}

    def is_idle(self) -> bool:
        return "activeJob" not in self.harness.get(POOL, NAME)["status"]

    def condition(self, type_: str = "MembersReady") -> tuple[str, str]:
        """Return the pool's condition as ``Status/Reason``, and its message."""
        message = self.harness.condition(POOL, NAME, type_).get("message", "")
        return self.harness.status_and_reason(POOL, NAME, type_), message

    def inputs(self) -> Object:
        """Return the module inputs of the running Job."""
        secret = self.harness.reader.get(
            SECRET, names.per_run_secret(name_of(self.harness.running_job(NAME))), TEAM
        )
        return json.loads(base64.b64decode(secret["data"]["terraform.tfvars.json"]))

    # The module

    def finish_apply(self, **replaced: str | None) -> None:
        """Let the running apply create exactly the members in its inputs. Keywords replace instance attributes."""
        outputs = pool_outputs(self.inputs()["captf_members"], **replaced)
        self.harness.advance(1)  # The Job history is ordered by time.
        self.harness.finish_job(self.harness.running_job(NAME, op="apply"), state=outputs)
        self.settle()

    def lose_instance(self, member: str) -> None:
        """Write the state of a refresh that no longer finds the member's instance."""
        self.harness.write_state(POOL, NAME, outputs=pool_outputs(self.instances() - {member}))

    # Cluster API

    def _owner(self) -> Object:
        """Return the owner reference of a Machine to the MachinePool."""
        pool = self.harness.reader.get(MACHINE_POOL, NAME, TEAM)
        return {"apiVersion": pool["apiVersion"], "kind": pool["kind"], "name": NAME, "uid": uid_of(pool)}

    def create_machines(self) -> None:
        """Create a Machine for each member that has the labels of the MachinePool and no Machine."""
        owner = self._owner()
        selector = {labels.POOL_NAME: NAME, labels.CLUSTER_NAME: "prod"}
        existing = self.machines()
        for name, member in self.members().items():
            if name not in existing and selector.items() <= labels_of(member).items():
                metadata = {
                    "name": name,
                    "labels": selector,
                    "ownerReferences": [owner],
                    "finalizers": ["machine.cluster.x-k8s.io"],
                }
                spec = {
                    "clusterName": "prod",
                    "bootstrap": {"dataSecretName": ""},
                    "infrastructureRef": {"apiGroup": GROUP, "kind": MEMBER.kind, "name": name},
                }
                self.harness.create(MACHINE, {"metadata": metadata, "spec": spec}, TEAM)

    def set_conditions(self, machine: str, message: str = "", **conditions: str) -> None:
        """Replace the conditions of a Machine. Each value has the form ``Status/Reason``."""
        now = format_time(self.harness.clock.now())
        items = [
            {"type": type_, "message": message, "lastTransitionTime": now}
            | dict(zip(("status", "reason"), value.split("/"), strict=True))
            for type_, value in conditions.items()
        ]
        self.client.patch(MACHINE, machine, {"status": {"conditions": items}}, TEAM, subresource="status")

    def join(self, machine: str) -> None:
        """Give a Machine a Ready Node."""
        self.client.patch(
            MACHINE, machine, {"status": {"nodeRef": {"name": machine}}}, TEAM, subresource="status"
        )
        self.set_conditions(machine, NodeReady="True/NodeReady")

    def finish_drain(self, machine: str) -> None:
        """End the drain of a terminating Machine, and delete its member."""
        assert machine in self.terminating()
        self.delete(MEMBER, machine)
        self.set_conditions(machine, Deleting="True/WaitingForInfrastructureDeletion")

    def remove_machine(self, machine: str) -> None:
        """Complete the deletion of a Machine, which requires that its member is deleted."""
        assert machine not in self.members()
        self.client.patch(MACHINE, machine, {"metadata": {"finalizers": None}}, TEAM)
