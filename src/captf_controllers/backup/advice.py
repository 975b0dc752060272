"""Words why a restored Cluster stays paused, and what the user does about it. All functions are pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final

from captf_controllers.api import labels
from captf_controllers.api.commands import kubectl
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.backup.comparison import (
    Comparison,
    Inventory,
    is_control_plane,
    provider_id_of,
    terraform_machine_of,
)
from captf_controllers.backup.contents import Key, cluster_of, is_a
from captf_controllers.ipam.providers import is_cluster_scoped
from captf_controllers.json_paths import list_at, text_at
from captf_controllers.ledger.encoding import decode_marks
from captf_runtime.objects import Object, labels_of, name_of, namespace_of

_KEEP_VM: Final = (
    "keep the VM, skip the other steps, and resume the Cluster yourself at the end. If its apply had failed, drain "
    "its Node and save its data before you resume, because the retry may replace the VM"
)


#: A sentence and its shell commands.
Step = tuple[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class Difference:
    """One reason why a Cluster stays paused.

    Attributes:
        steps: what the user does about it, in order.
        has_untracked_vm: a VM is in no state, so no claim reserves its address.
    """

    problem: str
    steps: Sequence[Step] = ()
    has_untracked_vm: bool = False


def differences_of(inventory: Inventory, comparison: Comparison) -> list[Difference]:
    """Return a difference for each Node without a Machine, and for each Machine or instance without a Node."""
    unknown = comparison.unknown_nodes
    machine_states = _machine_state_commands(inventory, comparison)
    if not comparison.has_working_control_plane:
        # The usual steps delete a VM, which may now have the only copy of etcd.
        if any(map(is_control_plane, unknown)):
            return [_replaced_control_plane(unknown, machine_states)]
        if unmatched := [
            one for one in comparison.machines_without_node if labels.CONTROL_PLANE in labels_of(one)
        ]:
            return [_unmatched_control_plane(unmatched, unknown)]
    return [
        *_unknown_nodes(inventory, unknown, [*machine_states, *_pool_state_commands(inventory)]),
        *map(_missing_node, comparison.machines_without_node),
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
    held = {}
    for claim in claims:
        cluster = cluster_of(claim)
        other = unsafe.get(_pool_of(claim))
        if other and cluster in differences and cluster not in causes:
            problem = f"It shares {_pool_of(claim)} with {other}, which {causes[other]}."
            held[cluster] = Difference(problem, [("Follow the steps for that Cluster first.", ())])
    return held


def _pool_of(claim: Object) -> Key:
    reference = {field: text_at(claim, "spec", "poolRef", field) for field in ("apiGroup", "kind", "name")}
    namespace = "" if is_cluster_scoped(reference) else namespace_of(claim)
    return Key(reference["apiGroup"], reference["kind"], namespace, reference["name"])


def unreachable(cause: str) -> Difference:
    """Return the difference for a Cluster whose Nodes cannot be read."""
    step = "Start the workload cluster, or run this command on a host that reaches its API server."
    unfinished = (
        "If the Cluster was still being created, its later resources are in no state. Restore a newer backup, or "
        "delete them on your platform before you resume it."
    )
    return Difference(f"Its Nodes cannot be read: {cause}", [(step, ()), (unfinished, ())])


def missing_status(cause: str) -> Difference:
    """Return the difference for a Cluster whose Machines or control plane did not get their saved status."""
    step = (
        "Let a user who may patch the status of Machines, MachinePools and control planes compare again. Do not "
        "resume the Cluster before that."
    )
    return Difference(f"The saved status of its objects cannot be written: {cause}", [(step, ())])


def paused_copy() -> Difference:
    """Return the difference for a Cluster whose workload cluster has a paused copy of it."""
    step = (
        "To manage it from here, make sure that this copy is never resumed, and then resume the Cluster here "
        "yourself."
    )
    return Difference("Its workload cluster has its own copy of this Cluster, which is paused.", [(step, ())])


def undecided_deletion(saved: Object) -> Difference:
    """Return the difference for an object that was terminating in the backup, and that the restore did not delete."""
    key = Key.of(saved)
    command = _delete(f"{key.kind.lower()}.{key.group}", saved)
    checks = _steps_for_reused_ids(saved) if is_a(saved, MACHINE) else []
    return Difference(
        f"{key} was being deleted, but the backup does not show whether that was intended. It is restored without "
        "its deletion.",
        [*checks, ("To continue the deletion, which destroys its infrastructure:", [command])],
    )


def _replaced_control_plane(unknown: Sequence[Object], state_commands: Sequence[str]) -> Difference:
    warning = (
        "Do not delete their VMs: the control plane Nodes have the only copy of etcd. Restore a newer backup, or "
        'follow "The whole control plane is newer than the backup" in the manual\'s page on disaster recovery.'
    )
    steps: list[Step] = [(warning, ())]
    if state_commands:
        check = (
            "If a state lists the name and ID of one of these VMs, CAPTF still tracks that VM. To check, run:"
        )
        steps.append((check, state_commands))
    names = ", ".join(map(_describe, unknown))
    verb = "may be" if state_commands else "are"
    problem = f"No control plane Machine has a Ready Node. These Nodes {verb} in no state: {names}."
    return Difference(problem, steps, has_untracked_vm=True)


def _unmatched_control_plane(machines: Sequence[Object], unknown: Sequence[Object]) -> Difference:
    step = (
        "Do not delete these Machines: their VMs may have the only copy of etcd. Restart the kubelet on each VM, and "
        "wait until its Node is Ready. If a Machine has no provider ID, restore a newer backup."
    )
    names = ", ".join(map(name_of, machines))
    problem = f"The control plane has no Ready Node. These Machines have no Node: {names}."
    if unknown:
        problem += f" These Nodes have no Machine: {', '.join(map(_describe, unknown))}."
    return Difference(problem, [(step, ())], has_untracked_vm=bool(unknown))


def _machine_state_commands(inventory: Inventory, comparison: Comparison) -> list[str]:
    """Return the commands that show the states that may list a VM whose provider ID no Machine has."""
    machines = filter(_may_have_state, comparison.unmatched_machines)
    commands = [_list_state(TERRAFORM_MACHINE.kind, name_of(one), namespace_of(one)) for one in machines]
    if inventory.has_retained_state:
        commands.append(f"captf state retained -n {namespace_of(inventory.cluster)}")
    return commands


def _pool_state_commands(inventory: Inventory) -> list[str]:
    """Return a command for the state of every pool, because no annotation shows that a scale-up has failed halfway."""
    pools = filter(_may_have_state, inventory.terraform_pools)
    return [_list_state(TERRAFORM_MACHINE_POOL.kind, name_of(one), namespace_of(one)) for one in pools]


def _may_have_state(owner: Object) -> bool:
    marks = decode_marks(owner)
    return bool(marks.started_apply or marks.unconfirmed_apply or marks.applied_as)


def _unknown_nodes(
    inventory: Inventory, nodes: Sequence[Object], state_commands: Sequence[str]
) -> Iterator[Difference]:
    """Yield a difference for each Node. Only the first has the commands, because a large fleet can have hundreds."""
    for index, node in enumerate(nodes):
        checks: list[Step]
        if not state_commands:
            checks = []
        elif index == 0:
            checks = [
                (f"If a state lists the VM's name and ID, {_KEEP_VM}. To show the states:", state_commands)
            ]
        else:
            checks = [(f"If a state above lists the VM's name and ID, {_KEEP_VM}.", ())]
        yield _unknown_node(inventory, node, checks)


def _unknown_node(inventory: Inventory, node: Object, state_checks: Sequence[Step]) -> Difference:
    cluster = inventory.cluster
    name = shlex.quote(name_of(node))
    file = shlex.quote(f"{name_of(cluster)}.kubeconfig")
    secret = shlex.quote(f"{name_of(cluster)}-kubeconfig")
    get_kubeconfig = kubectl("get", "secret", namespace_of(cluster), secret, "-o jsonpath='{.data.value}'")
    drain = [
        f"(umask 077 && {get_kubeconfig} | base64 -d >{file})",
        f"kubectl --kubeconfig {file} drain {name} --ignore-daemonsets --delete-emptydir-data",
    ]
    steps = list(state_checks)
    if inventory.pools and not is_control_plane(node):
        steps.append(
            ("If the platform itself added it to a MachinePool, it is harmless. Skip these steps.", ())
        )
    steps.append(("Drain the Node:", drain))
    if is_control_plane(node):
        steps.append(("Remove its etcd member, for example with kubeadm reset on the VM.", ()))
    steps.append(("Delete its VM and disks on your platform. Save the data that you need first.", ()))
    steps.append(("Delete the Node:", [f"kubectl --kubeconfig {file} delete node {name}"]))
    verb = "may be" if state_checks else "is"
    return Difference(
        f"Node {_describe(node)} has no Machine. Its VM {verb} in no state, and another machine could get its address.",
        steps,
        has_untracked_vm=True,
    )


def _missing_node(machine: Object) -> Difference:
    delete = ("Delete the Machine, which destroys its VM and disks:", [_delete(MACHINE.resource, machine)])
    if not provider_id_of(machine):
        problem = f"Machine {name_of(machine)} had no instance yet. It may have got one after the backup."
        new_vm = ("If an apply has created a VM for it that no state lists, delete that VM.", ())
        return Difference(problem, [*_steps_for_stored_vm(machine), new_vm, delete])
    start = ("If its VM still exists, start it and wait for its Node. Skip the other steps.", ())
    return Difference(
        f"Machine {name_of(machine)} has no Node. It was probably deleted after the backup.",
        [start, *_steps_for_reused_ids(machine), delete],
    )


def _steps_for_stored_vm(machine: Object) -> list[Step]:
    """Return the step that shows whether a Machine without a provider ID has a VM, for example from a failed apply."""
    if not (name := terraform_machine_of(machine)):
        return []
    check = f"If it has a state that lists the name and ID of an existing VM, {_KEEP_VM}. To show the state:"
    return [(check, [_list_state(TERRAFORM_MACHINE.kind, name, namespace_of(machine))])]


def _steps_for_reused_ids(machine: Object) -> list[Step]:
    """Return the steps that keep the destroy of an outdated state away from other VMs.

    A Job detects a reused ID only if an earlier Job has missed the resource, and the backup has no such record.
    """
    if not (name := terraform_machine_of(machine)):
        return []
    namespace = namespace_of(machine)
    retain = """--type merge -p '{"spec":{"deletionPolicy":"Retain"}}'"""
    return [
        ("Show the IDs in its state:", [_list_state(TERRAFORM_MACHINE.kind, name, namespace)]),
        (
            "Only if your platform has reused one of them, or gives free IDs to the next VM, prevent the destroy:",
            [kubectl("patch", "terraformmachine", namespace, shlex.quote(name), retain)],
        ),
    ]


def _missing_instance(pool: Object, provider_id: str) -> Difference:
    step = "If the platform replaced or removed the instance, resume the Cluster. The pool's next refresh records that."
    return Difference(f"The instance {provider_id} of MachinePool {name_of(pool)} has no Node.", [(step, ())])


def _list_state(kind: str, name: str, namespace: str) -> str:
    return f"captf state list {kind.lower()} {shlex.quote(name)} -n {namespace} -o wide"


def _delete(resource: str, obj: Object) -> str:
    return kubectl("delete", resource, namespace_of(obj), shlex.quote(name_of(obj)), "--wait=false")


def _describe(node: Object) -> str:
    entries = list_at(node, "status", "addresses")
    addresses = [text_at(entry, "address") for entry in entries if text_at(entry, "type").endswith("IP")]
    return f"{name_of(node)} ({', '.join(addresses)})" if addresses else name_of(node)
