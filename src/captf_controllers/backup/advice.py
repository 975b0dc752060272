"""Words why a restored Cluster stays paused, and what the user does about it. All functions are pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final, NamedTuple

from captf_controllers.api import labels
from captf_controllers.api.commands import kubectl
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_MACHINE
from captf_controllers.backup.comparison import (
    Comparison,
    Inventory,
    is_control_plane,
    machine_named_by,
    provider_id_of,
    terraform_machine_of,
)
from captf_controllers.backup.contents import Key, cluster_of, is_a
from captf_controllers.backup.states import SavedState, SavedStates
from captf_controllers.ipam.providers import is_cluster_scoped
from captf_controllers.json_paths import list_at, text_at
from captf_runtime.objects import Object, labels_of, name_of, namespace_of

_KEEP: Final = "skip its other steps, and resume the Cluster yourself at the end"
_KEEP_VM: Final = (
    f"keep the VM, {_KEEP}. If its apply had failed, drain its Node and save its data before you resume, because the "
    "retry may replace the VM"
)
_UNTRACKED_VM: Final = "A VM that is in no state stays unmanaged, and a new machine could get its address."
_DELETED_MACHINE: Final = "A health check deletes a Machine without a Node, which destroys its VM and disks."
_SURPLUS_MACHINE: Final = (
    "After a scale-down or in a rollout, Cluster API drains and deletes a Machine again, "
    "with its VM and disks."
)
_MAX_RESOURCES: Final = 10


class Step(NamedTuple):
    """A sentence, with its shell commands or the lines that it refers to."""

    text: str
    commands: Sequence[str] = ()
    details: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Difference:
    """One reason why a Cluster stays paused.

    Attributes:
        steps: what the user does about it, in order.
        risk: what may happen if the user resumes the Cluster without these steps.
        has_untracked_vm: a VM is in no state, so no claim reserves its address.
    """

    problem: str
    steps: Sequence[Step] = ()
    risk: str = ""
    has_untracked_vm: bool = False


def differences_of(
    inventory: Inventory, comparison: Comparison, states: SavedStates, *, can_use_kubeconfig: bool
) -> list[Difference]:
    """Return a difference for each Node without a Machine, and for each Machine or instance without a Node.

    Args:
        can_use_kubeconfig: a printed command may give the Cluster's kubeconfig to kubectl.
    """
    unknown = comparison.unknown_nodes
    if not comparison.has_working_control_plane:
        # The usual steps delete a VM, which may now have the only copy of etcd.
        if any(map(is_control_plane, unknown)):
            return [
                _replaced_control_plane(
                    unknown, states.candidates(inventory.cluster, comparison.unmatched_machines)
                )
            ]
        if unmatched := [
            one for one in comparison.machines_without_node if labels.CONTROL_PLANE in labels_of(one)
        ]:
            return [_unmatched_control_plane(unmatched, unknown)]
    # Every pool counts, because no annotation shows that a scale-up has failed halfway.
    owners = [*comparison.unmatched_machines, *inventory.terraform_pools]
    candidates = states.candidates(inventory.cluster, owners) if unknown else []
    return [
        *_unknown_nodes(inventory, unknown, candidates, can_use_kubeconfig=can_use_kubeconfig),
        *(
            _missing_node(machine, _states_of(machine, states))
            for machine in comparison.machines_without_node
        ),
        *(_missing_instance(pool, one) for one, pool in comparison.missing_instances.items()),
    ]


def shared_pools(
    claims: Sequence[Object],
    differences: Mapping[Key, Sequence[Difference]],
    unrestored: Set[Key] = frozenset(),
) -> dict[Key, Difference]:
    """Return a difference for each other Cluster that could get an address from its pool that a VM already has.

    Args:
        differences: the result of the comparison for each Cluster that is still paused.
        unrestored: the Clusters whose claims may be missing, because their namespace is not restored.
    """
    causes = {
        key: "has a VM in no state"
        for key, found in differences.items()
        if any(one.has_untracked_vm for one in found)
    }
    causes |= dict.fromkeys(unrestored, "is not restored")
    unsafe = {_pool_of(claim): cluster_of(claim) for claim in claims if cluster_of(claim) in causes}
    risk = "A new machine could get the address of a running VM from the shared pool."
    held = {}
    for claim in claims:
        cluster = cluster_of(claim)
        other = unsafe.get(_pool_of(claim))
        if other and cluster in differences and cluster not in causes:
            problem = f"It shares {_pool_of(claim)} with {other}, which {causes[other]}."
            held[cluster] = Difference(problem, [Step("Follow the steps for that Cluster first.")], risk)
    return held


def _pool_of(claim: Object) -> Key:
    reference = {field: text_at(claim, "spec", "poolRef", field) for field in ("apiGroup", "kind", "name")}
    namespace = "" if is_cluster_scoped(reference) else namespace_of(claim)
    return Key(reference["apiGroup"], reference["kind"], namespace, reference["name"])


def unreachable(cause: str) -> Difference:
    """Return the difference for a Cluster whose Nodes cannot be read."""
    steps = [
        Step("Start the workload cluster, or run this command on a host that reaches its API server."),
        Step(
            'If its control plane is lost, resume the Cluster yourself, and follow "Restore a control plane" in '
            "the manual."
        ),
        Step(
            "If the Cluster was still being created, its later resources are in no state. Restore a newer backup, or "
            "delete them on your platform before you resume it."
        ),
    ]
    risk = (
        "Nothing has checked that its other manager is gone, or that its Nodes match. VMs that are newer than the "
        f"backup stay unmanaged. {_DELETED_MACHINE}"
    )
    return Difference(f"Its Nodes cannot be read: {cause}", steps, risk)


def missing_status(cause: str) -> Difference:
    """Return the difference for a Cluster whose Machines or control plane did not get their saved status."""
    step = Step(
        "Let a user who may patch the status of Machines, MachinePools and control planes compare again."
    )
    risk = (
        "Without that status, Cluster API may delete a Machine without a drain, and destroy the only control plane VM "
        "with etcd."
    )
    return Difference(f"The saved status of its objects cannot be written: {cause}", [step], risk)


def paused_copy() -> Difference:
    """Return the difference for a Cluster whose workload cluster has a paused copy of it."""
    step = Step(
        "To manage it from here, make sure that this copy is never resumed. Then resume the Cluster yourself."
    )
    risk = "If both copies are resumed, two managers create and destroy its VMs, each from its own states."
    return Difference("Its workload cluster has its own copy of this Cluster, which is paused.", [step], risk)


def undecided_deletion(saved: Object, states: SavedStates) -> Difference:
    """Return the difference for an object that was terminating in the backup, and that the restore did not delete."""
    key = Key.of(saved)
    command = _delete(f"{key.kind.lower()}.{key.group}", saved)
    checks = _steps_before_destroy(_states_of(saved, states)) if is_a(saved, MACHINE) else []
    lost = "all VMs and disks of the Cluster" if is_a(saved, CLUSTER) else "its infrastructure and disks"
    return Difference(
        f"{key} was being deleted, but the backup does not show whether that was intended. It is restored without "
        "its deletion.",
        [
            Step(f"To keep it, {_KEEP}."),
            *checks,
            Step(f"To continue the deletion, which destroys {lost} after the resume:", [command]),
        ],
        risk=_SURPLUS_MACHINE if is_a(saved, MACHINE) else "",
    )


def _replaced_control_plane(unknown: Sequence[Object], candidates: Sequence[SavedState]) -> Difference:
    warning = (
        "Do not delete their VMs: the control plane Nodes have the only copy of etcd. Restore a newer backup, or "
        'follow "The whole control plane is newer than the backup" in the manual.'
    )
    steps = [Step(warning)]
    if candidates:
        check = (
            "CAPTF still tracks one of these VMs if your platform shows one of these names and IDs for it:"
        )
        steps.append(Step(check, details=_resource_lines(candidates)))
    names = ", ".join(map(_describe, unknown))
    verb = "may be" if candidates else "are"
    problem = f"No control plane Machine has a Ready Node. These Nodes {verb} in no state: {names}."
    risk = "Cluster API may remove the newer VMs from etcd, and a new machine could get the address of one."
    return Difference(problem, steps, risk, has_untracked_vm=True)


def _unmatched_control_plane(machines: Sequence[Object], unknown: Sequence[Object]) -> Difference:
    step = (
        "Do not delete these Machines: their VMs may have the only copy of etcd. Restart the kubelet on each VM, and "
        "wait until its Node is Ready. If a Machine has no provider ID, restore a newer backup."
    )
    names = ", ".join(map(name_of, machines))
    problem = f"The control plane has no Ready Node. These Machines have no Node: {names}."
    if unknown:
        problem += f" These Nodes have no Machine: {', '.join(map(_describe, unknown))}."
    risk = "Cluster API may replace these Machines, which destroys their disks with etcd."
    return Difference(problem, [Step(step)], risk, has_untracked_vm=bool(unknown))


def _unknown_nodes(
    inventory: Inventory,
    nodes: Sequence[Object],
    candidates: Sequence[SavedState],
    *,
    can_use_kubeconfig: bool,
) -> Iterator[Difference]:
    """Yield a difference for each Node. Only the first has the states, because a large fleet can have hundreds."""
    checks = _steps_for_tracked_vm(candidates)
    verb = "may be" if candidates else "is"
    for node in nodes:
        steps = [
            *checks,
            *_steps_for_foreign_node(inventory, node),
            *_steps_to_remove_node(inventory.cluster, node, can_use_kubeconfig=can_use_kubeconfig),
        ]
        problem = f"Node {_describe(node)} has no Machine. Its VM {verb} in no state."
        if machine := machine_named_by(node):
            problem += f" It belonged to Machine {machine}."
        yield Difference(problem, steps, _UNTRACKED_VM, has_untracked_vm=True)
        if checks:
            checks = [Step(f"If a state above lists the VM's name and ID, or may track it, {_KEEP_VM}.")]


def _steps_for_tracked_vm(candidates: Sequence[SavedState]) -> list[Step]:
    """Return the step that prevents the deletion of a VM that one of these states lists."""
    if not candidates:
        return []
    text = (
        f"If your platform shows one of these names and IDs for the VM, {_KEEP_VM}. A name or an ID alone may have "
        "been reused."
    )
    if not all(map(_described, candidates)):
        text += " A state that shows no name and no ID may track the VM too, so do not delete the VM yet."
    return [Step(text, details=_resource_lines(candidates))]


def _steps_for_foreign_node(inventory: Inventory, node: Object) -> list[Step]:
    if inventory.pools and not is_control_plane(node):
        return [Step(f"If the platform itself added it to a MachinePool, it is harmless: {_KEEP}.")]
    if not machine_named_by(node):
        return [Step(f"If you added it without Cluster API, it is harmless: {_KEEP}.")]
    return []


def _steps_to_remove_node(cluster: Object, node: Object, *, can_use_kubeconfig: bool) -> Iterator[Step]:
    secret = f"{name_of(cluster)}-kubeconfig"
    file = shlex.quote(f"{name_of(cluster)}.kubeconfig")
    name = shlex.quote(name_of(node))
    if can_use_kubeconfig:
        read = kubectl(
            "get", "secret", namespace_of(cluster), shlex.quote(secret), "-o jsonpath='{.data.value}'"
        )
        drain = f"kubectl --kubeconfig {file} drain {name} --ignore-daemonsets --delete-emptydir-data"
        yield Step(
            "Drain the Node, which evicts its pods and deletes their emptyDir data:",
            [f"(umask 077 && {read} | base64 -d >{file})", drain],
        )
    else:
        yield Step(
            f"Drain the Node with a kubeconfig that you trust. Do not use the one in Secret {secret}: it has fields "
            "that captf ignores, and that could make kubectl send your files or run a program."
        )
    if is_control_plane(node):
        yield Step(
            "Remove its etcd member, for example with kubeadm reset on the VM. Finish one Node at a time."
        )
    yield Step("Delete its VM and disks on your platform. Save the data that you need first.")
    if can_use_kubeconfig:
        yield Step("Delete the Node:", [f"kubectl --kubeconfig {file} delete node {name}"])
    else:
        yield Step("Delete the Node.")


def _missing_node(machine: Object, states: Sequence[SavedState]) -> Difference:
    delete = Step(
        "Delete the Machine, which destroys its VM and disks after the resume:",
        [_delete(MACHINE.resource, machine)],
    )
    if provider_id_of(machine):
        problem = f"Machine {name_of(machine)} has no Node. It was probably deleted after the backup."
        start = Step("If its VM still exists, start it and wait for its Node. Skip the other steps.")
        steps = [start, *_steps_before_destroy(states), delete]
    else:
        problem = f"Machine {name_of(machine)} had no instance yet. It may have got one after the backup."
        new_vm = Step("If an apply has created a VM for it that no state lists, delete that VM.")
        steps = [*_steps_for_tracked_vm(states), new_vm, delete]
    return Difference(problem, steps, _DELETED_MACHINE)


def _steps_before_destroy(states: Sequence[SavedState]) -> Iterator[Step]:
    """Yield the steps that show what the destroy of an outdated state deletes, and that keep it away from other VMs."""
    for state in states:
        yield Step(
            "Its destroy deletes these resources, but stops if one of their IDs now has another name:",
            details=_resource_lines([state]),
        )
        retain = """--type merge -p '{"spec":{"deletionPolicy":"Retain"}}'"""
        yield Step(
            "Only if your platform may reuse one of these IDs under the same name, or for a resource without a name, "
            "prevent the destroy:",
            [kubectl("patch", "terraformmachine", state.namespace, shlex.quote(state.name), retain)],
        )


def _missing_instance(pool: Object, provider_id: str) -> Difference:
    step = Step(
        "If the platform replaced or removed the instance, resume the Cluster yourself. The pool's next refresh "
        "records that."
    )
    return Difference(f"The instance {provider_id} of MachinePool {name_of(pool)} has no Node.", [step])


def _states_of(machine: Object, states: SavedStates) -> list[SavedState]:
    name = terraform_machine_of(machine)
    return states.of(TERRAFORM_MACHINE.kind, namespace_of(machine), name) if name else []


def _described(state: SavedState) -> list[str]:
    return [f"{address} ({one})" for address, one in (state.resources or {}).items() if one.name or one.id]


def _resource_lines(states: Sequence[SavedState]) -> list[str]:
    lines = []
    for state in states:
        owner = f"{state.kind} {state.name}{' (retained)' if state.is_retained else ''}"
        described = _described(state)
        lines += [f"{owner}: {resource}" for resource in described[:_MAX_RESOURCES]]
        if state.resources is None:
            lines.append(f"{owner}: its state cannot be read")
        elif not described:
            lines.append(f"{owner}: its resources show no name and no ID")
        elif len(described) > _MAX_RESOURCES:
            lines.append(f"{owner}: {len(described) - _MAX_RESOURCES} more, see {_list_command(state)}")
    return lines


def _list_command(state: SavedState) -> str:
    if state.is_retained:
        return f"captf state retained -n {state.namespace}"
    return f"captf state list {state.kind.lower()} {shlex.quote(state.name)} -n {state.namespace} -o wide"


def _delete(resource: str, obj: Object) -> str:
    return kubectl("delete", resource, namespace_of(obj), shlex.quote(name_of(obj)), "--wait=false")


def _describe(node: Object) -> str:
    entries = list_at(node, "status", "addresses")
    addresses = [text_at(entry, "address") for entry in entries if text_at(entry, "type").endswith("IP")]
    return f"{name_of(node)} ({', '.join(addresses)})" if addresses else name_of(node)
