"""Simulates what Cluster API does with Machines. A drain ends at once, and the Node of an instance is Ready at once."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta

from captf_controllers.api import labels
from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE as MEMBER
from captf_controllers.localenv import manifests
from captf_runtime import Client, Context, Controller, Object, Request
from captf_runtime.client import NotFound
from captf_runtime.controller import Watch, enqueue_mapped
from captf_runtime.objects import (
    Kind,
    format_time,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    owner_reference_to,
    uid_of,
)
from captf_runtime.testing.running_manager import RunningManager
from hack.bench.fleet.simulation import create

FINALIZER = "cluster.x-k8s.io/machine"
_TRUE_CONDITIONS = (
    "Available",
    "Ready",
    "UpToDate",
    "BootstrapConfigReady",
    "InfrastructureReady",
    "NodeHealthy",
    "NodeReady",
    "HealthCheckSucceeded",
)


def report_node(client: Client, namespace: str, machine: str, *, is_drained: bool = False) -> None:
    """Write the status of a Machine whose Node has been Ready for an hour."""
    deleting = ("True", "WaitingForInfrastructureDeletion") if is_drained else ("False", "NotDeleting")
    states = {type_: ("True", type_) for type_ in _TRUE_CONDITIONS}
    states |= {"Paused": ("False", "NotPaused"), "Deleting": deleting}
    since = format_time(datetime.now(UTC) - timedelta(hours=1))
    conditions = [
        {"type": type_, "status": status, "reason": reason, "message": "", "lastTransitionTime": since}
        for type_, (status, reason) in states.items()
    ]
    status = {"nodeRef": {"name": machine}, "phase": "Running", "conditions": conditions}
    client.patch(MACHINE, machine, {"status": status}, namespace, subresource="status")


class ClusterApi:
    """Reconciles a Machine together with its TerraformMachine or pool member, which has the same name."""

    def __init__(self, node: RunningManager) -> None:
        self._client = node.client
        self._cache = node.cache
        same_name = enqueue_mapped(lambda obj: [Request(*key_of(obj))])
        node.add(
            Controller(
                "cluster-api",
                for_=MACHINE,
                reconciler=self._reconcile,
                cache=node.cache,
                watches=[Watch(TERRAFORM_MACHINE, same_name), Watch(MEMBER, same_name)],
                concurrency=4,
            )
        )

    def _reconcile(self, _: Context, request: Request) -> None:
        machine = self._find(MACHINE, request)
        member = self._find(MEMBER, request)
        with suppress(NotFound):
            if machine is None:
                if member is not None and not is_deleting(member):
                    self._create_machine(member)
            elif is_deleting(machine):
                self._reconcile_delete(request)
            elif member is not None and member["spec"].get("providerID") and not machine.get("status"):
                report_node(self._client, request.namespace, request.name)

    def _reconcile_delete(self, request: Request) -> None:
        """Like `reconcileDelete` of the Machine controller: drain, delete the infrastructure, remove the finalizer."""
        for kind in (TERRAFORM_MACHINE, MEMBER):
            if infrastructure := self._find(kind, request):
                if not is_deleting(infrastructure):
                    report_node(self._client, request.namespace, request.name, is_drained=True)
                    self._client.delete(
                        kind, request.name, request.namespace, propagation_policy="Background"
                    )
                    # The status patch has enqueued this Machine again.
                    key = key_of(infrastructure)
                    self._cache.wait_for_deleted(kind, key, uid_of(infrastructure), 60, or_terminating=True)
                return
        self._client.patch(MACHINE, request.name, {"metadata": {"finalizers": None}}, request.namespace)

    def _create_machine(self, member: Object) -> None:
        """Like `createOrUpdateMachines` of the MachinePool controller: give a member a Machine that controls it."""
        name = name_of(member)
        namespace = namespace_of(member)
        pool = self._client.get(MACHINE_POOL, labels_of(member)[labels.POOL_NAME], namespace)
        desired = manifests.machine(name, namespace=namespace)
        desired["metadata"]["labels"][labels.POOL_NAME] = name_of(pool)
        desired["metadata"] |= {
            "ownerReferences": [owner_reference_to(pool).to_dict()],
            "finalizers": [FINALIZER],
        }
        desired["spec"]["bootstrap"] = {"dataSecretName": ""}
        desired["spec"]["infrastructureRef"]["kind"] = MEMBER.kind
        machine = create(self._client, MACHINE, desired)
        others = [one for one in member["metadata"]["ownerReferences"] if one["kind"] != MACHINE.kind]
        owners = [*others, owner_reference_to(machine, controller=True).to_dict()]
        self._client.patch(MEMBER, name, {"metadata": {"ownerReferences": owners}}, namespace)

    def _find(self, kind: Kind, request: Request) -> Object | None:
        with suppress(NotFound):
            return self._cache.get(kind, request.name, request.namespace)
        return None
