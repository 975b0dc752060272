"""The situations of the upgrade scenario that need VMs and Nodes: a rollout, a note and moved VMs.

Each case has a Cluster with a control plane Machine, because Cluster API watches and drains no Node without one.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.cluster import STEP_TIMEOUT, Cluster, Report, condition, is_true, kubeconfig, status
from tests.e2e.hypervisor import Hypervisor, build_vm_images, run_hypervisor
from tests.e2e.simulated_nodes import KUBERNETES_VERSION, Workload
from tests.e2e.upgrade_case import SMALL_REQUESTS, UpgradeCase
from tests.e2e.workload_server import address_for_pods, workload_server
from tests.support.releases import RELEASES

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, ledger_keys
from captf_controllers.missing.release import TEN_MINUTES, THREE_MINUTES
from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.objects import (
    NODE,
    Object,
    annotations_of,
    format_time,
    is_deleting,
    name_of,
    uid_of,
)

MACHINE = "TerraformMachine"
POOL = "TerraformMachinePool"
DRAIN_HOOK = "pre-drain.delete.hook.machine.cluster.x-k8s.io/upgrade"
#: The timeout in seconds until v0.12.0 has recorded a move.
MOVE_TIMEOUT = TEN_MINUTES.total_seconds() + STEP_TIMEOUT


@dataclass
class VmCluster:
    """The Cluster of one case. Its worker or its pool has the case's name, which is the prefix of each VM's name."""

    case: UpgradeCase
    workload: Workload
    hypervisor: Hypervisor
    images: Mapping[str, str]

    # User actions

    def create_with_worker(self) -> None:
        case = self.case
        self._create()
        case.apply(self._machine(case.name), case.manifest(MACHINE, **self._module("machine")))
        case.until("Ready=True", kind=MACHINE)
        case.until("NodeReady=True", kind="Machine")

    def create_with_pool(self) -> list[str]:
        """Create a pool of two members with Machines, and return their names."""
        case = self.case
        self._create()
        template = {"spec": self._member() | {"infrastructureRef": case.reference(POOL)}}
        settings = {"machinePoolMachines": True, "membershipRefreshIntervalSeconds": 86400}
        case.apply(
            case.manifest("MachinePool", clusterName=case.name, replicas=2, template=template),
            case.manifest(POOL, **self._module("machinepool"), **settings),
        )
        return self.until_members_run()

    def _create(self) -> None:
        case = self.case
        name = f"{case.name}-control-plane"
        case.cluster.apply(self.workload.secrets(case.namespace, case.name))
        case.create()
        machine = self._machine(name)
        machine["metadata"]["labels"] = {labels.CONTROL_PLANE: ""}
        infrastructure = case.manifest(MACHINE, source={"image": case.images.machine}, jobs=SMALL_REQUESTS)
        infrastructure["metadata"]["name"] = name
        case.apply(machine, infrastructure)

    def _member(self) -> Object:
        bootstrap = {"dataSecretName": "bootstrap"}
        return {"clusterName": self.case.name, "version": KUBERNETES_VERSION, "bootstrap": bootstrap}

    def _machine(self, name: str) -> Object:
        reference = self.case.reference(MACHINE) | {"name": name}
        machine = self.case.manifest("Machine", **self._member(), infrastructureRef=reference)
        machine["metadata"]["name"] = name
        return machine

    def _module(self, role: str) -> Object:
        variables = {"hypervisor": self.hypervisor.endpoint}
        return {"source": {"image": self.images[role]}, "variables": variables, "jobs": SMALL_REQUESTS}

    def annotate(self, kind: str, key: str, value: str | None, name: str = "") -> None:
        self.case.patch({"metadata": {"annotations": {key: value}}}, kind, name)

    def run_job(self, command: str, kind: str) -> None:
        """Start a Job with a `captf` command, and wait until its success or failure is recorded."""
        case = self.case

        def last_job() -> object:
            return status(case.find(kind)).get("lastRun", {}).get("job")

        before = last_job()
        output = case.captf(command, kind, case.name, "--wait", check=False)
        case.cluster.until(f"{case.name}: a Job has run after {output!r}", lambda: last_job() != before)

    def set_node_ready(self, name: str, *, ready: bool) -> None:
        """Change the Node's condition, and wait until Cluster API has copied it to the Machine."""
        now = format_time(SYSTEM_CLOCK.now())
        changed = {"type": "Ready", "status": str(ready), "reason": "Simulated", "lastTransitionTime": now}
        present = status(self.workload.get("node", "", name))["conditions"]
        conditions = [changed, *(one for one in present if one["type"] != "Ready")]
        self.workload.client.patch(NODE, name, {"status": {"conditions": conditions}}, subresource="status")
        self.case.cluster.until(
            f"Machine {name}: NodeReady={ready}",
            lambda: condition(self.machines()[name], "NodeReady")["status"] == str(ready),
        )

    # Observations

    def machines(self) -> dict[str, Object]:
        """Return the Machines by name, except the control plane's."""
        selector = f"{labels.CLUSTER_NAME}={self.case.name},!{labels.CONTROL_PLANE}"
        return {name_of(one): one for one in self.case.cluster.list("machine", self.case.namespace, selector)}

    def resources(self) -> dict[str, str]:
        """Return the ID of each VM and device that the provider finds."""
        return self.hypervisor.ids(self.case.name)

    def notes(self) -> list[Object]:
        found = json.loads(self.case.captf("state", "notes", "--output=json"))
        return [one for one in found if one["cluster"] == self.case.name]

    def applies(self) -> set[str]:
        """Return the UIDs of the Cluster's apply Jobs."""
        selector = f"{labels.CLUSTER_NAME}={self.case.name},{labels.OP}=apply"
        return set(map(uid_of, self.case.cluster.list("job", self.case.namespace, selector)))

    def fingerprint(self) -> object:
        """Return the Machines and the resources, in a form that changes if one is added, replaced or deleted."""
        machines = {name: (uid_of(one), is_deleting(one)) for name, one in self.machines().items()}
        return machines, self.resources()

    def until_members_run(self, *, without: frozenset[str] = frozenset()) -> list[str]:
        """Wait until the pool has exactly two members with Ready Nodes, and return their names."""

        def check() -> list[str]:
            machines = self.machines()
            assert all(is_true(one, "NodeReady") for one in machines.values())
            return sorted(machines) if len(machines) == 2 and without.isdisjoint(machines) else []

        members = self.case.cluster.until(f"{self.case.name}: two members run", check)
        self.case.until("MembersReady=True", "InputsApplied=True", "Ready=True", kind=POOL)
        return members

    @contextmanager
    def assert_unchanged(self, kind: str) -> Iterator[None]:
        """Check that no apply starts in the block, and that no Machine or resource changes."""
        before = self.fingerprint()
        applies = self.applies()
        assert applies
        yield
        self.case.until_reconciled(kind)
        assert self.fingerprint() == before
        assert self.applies() <= applies, "an apply has started"


def rollout(vms: VmCluster) -> None:
    """A pool has a new member, an outdated one, and one whose drain waits. The rollout continues from there."""
    case = vms.case
    old = frozenset(vms.create_with_pool())
    for name in old:
        vms.annotate("Machine", DRAIN_HOOK, "", name)
    case.patch({"spec": {"rolloutStrategy": "RollingUpdate", "variables": {"image": "new"}}}, POOL)
    case.cluster.until(f"{case.name}: a drain waits", lambda: any(map(is_deleting, vms.machines().values())))
    case.until("MembersReady=False/MemberDraining", "InputsApplied=True", kind=POOL)
    (new,) = vms.machines().keys() - old
    new_id = vms.resources()[new]
    with vms.assert_unchanged(POOL):
        case.upgrade()

    for name in old:
        vms.annotate("Machine", DRAIN_HOOK, None, name)
    members = vms.until_members_run(without=old)
    assert new in members, "the rollout has replaced the member that was up to date"
    assert vms.resources()[new] == new_id
    assert {name.partition(":")[0] for name in vms.resources()} == {*members}


def note(vms: VmCluster) -> None:
    """A destroy did not find its VM. The note still names that VM."""
    case = vms.case
    vms.create_with_worker()
    vm_id = vms.resources()[case.name]
    vms.hypervisor.delete(case.name)
    vms.set_node_ready(case.name, ready=False)
    # A destroy needs an earlier Job that has missed the VM. A refresh saves the backoff of a failed destroy.
    vms.annotate(MACHINE, keys.REFRESH_REQUESTED_AT, "before the upgrade")
    case.until("InfrastructureHealthy=False/InstanceDegraded", kind=MACHINE)
    case.kubectl("delete", "machine", case.name, "--wait=false")
    case.cluster.until(f"{case.name}: the Machine is gone", lambda: not vms.machines())
    case.upgrade()

    case.trigger_reconcile()
    (found,) = vms.notes()
    assert (found["kind"], found["name"], found["reason"]) == (MACHINE, case.name, "NotFound")
    assert [(one["name"], one["id"]) for one in found["resources"]] == [(case.name, vm_id)]


def moved_vm(vms: VmCluster) -> None:
    """A machine's VM has moved. Its Node then goes down, and the destroy still waits for `allow-missing`."""
    case = vms.case
    vms.create_with_worker()
    vms.hypervisor.migrate(case.name)
    vms.annotate(MACHINE, keys.REFRESH_REQUESTED_AT, "before the upgrade")
    case.cluster.until(
        f"{case.name}: the move is recorded",
        lambda: (
            '"outlived":true'
            in annotations_of(case.find(MACHINE) or {}).get(ledger_keys.MISSING_RESOURCES, "")
        ),
        timeout=MOVE_TIMEOUT,
    )
    with vms.assert_unchanged(MACHINE):
        case.upgrade()

    devices = vms.resources()
    vms.set_node_ready(case.name, ready=False)
    case.kubectl("delete", "machine", case.name, "--wait=false")
    case.cluster.until(
        f"{case.name}: a destroy has ended",
        lambda: status(case.find(MACHINE)).get("lastRun", {}).get("operation") == "destroy",
    )
    _outlast_the_wait_of_a_deleted_vm()
    vms.run_job("retry", MACHINE)
    assert vms.resources() == devices
    assert vms.notes() == []

    override = uid_of(case.find(MACHINE) or {}) + keys.ALLOW_MISSING
    case.cluster.until(
        f"{case.name}: captf why asks", lambda: override in case.captf("why", MACHINE, case.name)
    )
    vms.annotate(MACHINE, keys.DESTROY_INFRASTRUCTURE, override)
    case.cluster.until(f"{case.name}: the Machine is gone", lambda: not vms.machines())


def moved_member(vms: VmCluster) -> None:
    """A member's VM has moved. Its Node then goes down, and the pool keeps the member until the VM is back."""
    case = vms.case
    member, _ = vms.create_with_pool()

    def annotations() -> Mapping[str, str]:
        return annotations_of(vms.machines()[member])

    vms.hypervisor.migrate(member)
    vms.annotate(POOL, keys.REFRESH_REQUESTED_AT, "before the upgrade")
    case.cluster.until(
        f"{case.name}: the move is recorded",
        lambda: annotations().get(keys.INSTANCE_MISSED) == "moved",
        timeout=MOVE_TIMEOUT,
    )
    with vms.assert_unchanged(POOL):
        case.upgrade()
        vms.set_node_ready(member, ready=False)
        # These two checks would have a deleted VM replaced.
        vms.run_job("refresh", POOL)
        _outlast_the_wait_of_a_deleted_vm()
        vms.run_job("refresh", POOL)
    assert keys.SKIP_REMEDIATION in annotations()

    vms.hypervisor.migrate_back(member)
    with vms.assert_unchanged(POOL):
        vms.set_node_ready(member, ready=True)
        vms.run_job("refresh", POOL)
        case.cluster.until(
            f"{case.name}: the record of the move is removed",
            lambda: annotations().keys().isdisjoint((keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION)),
        )


def _outlast_the_wait_of_a_deleted_vm() -> None:
    """Wait until a VM that is missing now, and whose Node is down, would be released without the record of a move."""
    time.sleep(THREE_MINUTES.total_seconds() + 5)


@contextmanager
def vm_cases(
    release: str, management: Cluster, report: Report, scratch: Path
) -> Iterator[dict[str, Callable[[UpgradeCase], None]]]:
    """Start a hypervisor and a workload API server, and yield the steps of each situation by its name."""
    releases = list(RELEASES)
    if releases.index(release) < releases.index("v0.12.0"):
        yield {}
        return
    cases = [rollout, note]
    # Only v0.12.0 records a move, which takes ten minutes.
    if release == "v0.12.0" and os.environ.get("ON_REQUEST"):
        cases += [moved_vm, moved_member]

    images = build_vm_images(scratch)
    named = kubeconfig("WORKLOAD_KUBECONFIG")
    with (
        nullcontext(named) if named else workload_server(management, report) as config,
        run_hypervisor(address_for_pods(management)) as hypervisor,
    ):
        workload = Workload(config)

        def bind(steps: Callable[[VmCluster], None]) -> Callable[[UpgradeCase], None]:
            def run_and_delete(case: UpgradeCase) -> None:
                vms = VmCluster(case, workload, hypervisor, images)
                steps(vms)
                case.delete()
                case.until_gone()
                assert vms.resources() == {}

            return run_and_delete

        with workload.simulate_nodes(management):
            yield {steps.__name__: bind(steps) for steps in cases}
