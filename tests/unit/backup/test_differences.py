"""The comparison of a restored Cluster with its Nodes, and the steps for each difference."""

from __future__ import annotations

import json

import pytest
from tests.support import state_secrets
from tests.unit.backup.objects import TERMINATING, make

from captf_controllers.api import kinds, labels, ledger_keys, names
from captf_controllers.api.kinds import (
    CLUSTER,
    IP_ADDRESS_CLAIM,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_MACHINE,
)
from captf_controllers.backup import comparison
from captf_controllers.backup.advice import Difference, differences_of, shared_pools, undecided_deletion
from captf_controllers.backup.comparison import Inventory
from captf_controllers.backup.contents import Key
from captf_controllers.backup.states import SavedStates
from captf_runtime.objects import (
    NODE,
    SECRET,
    Kind,
    Object,
)


def machine(name: str, provider_id: str | None = None, **metadata: object) -> Object:
    reference = {"apiGroup": kinds.GROUP, "kind": "TerraformMachine", "name": name}
    return make(MACHINE, name, spec={"providerID": provider_id, "infrastructureRef": reference}, **metadata)


def node(
    name: str,
    provider_id: str | None = None,
    *,
    control_plane: bool = False,
    ready: str = "True",
    machine: str = "",
) -> Object:
    role = {"node-role.kubernetes.io/control-plane": ""} if control_plane else {}
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return make(
        NODE,
        name,
        spec={"providerID": provider_id},
        labels=role,
        annotations={"cluster.x-k8s.io/machine": machine},
    ) | {"status": status}


def compare(inventory: Inventory, nodes: list[Object], *states: Object) -> list[Difference]:
    found = comparison.compare(inventory, nodes)
    return differences_of(inventory, found, SavedStates(states), can_use_kubeconfig=True)


PROD = make(CLUSTER, "prod")
POOL = make(MACHINE_POOL, "pool", spec={"providerIDList": ["p"]})
APPLYING = make(TERRAFORM_MACHINE, "a", annotations={ledger_keys.STARTED_APPLY: "job/suffix/uid"})
CONTROL_PLANE = machine("cp", "cp", labels={labels.CONTROL_PLANE: ""})
COMPARISONS = {
    "match": (Inventory(PROD, [machine("a", "1")], pools=[POOL]), [node("x", "1"), node("y", "p")], []),
    "replaced under one name": (
        Inventory(PROD, [machine("a", "1")]),
        [node("a", "2")],
        ["Node a has no Machine", "Machine a has no Node"],
    ),
    "annotation names the Machine": (Inventory(PROD, [machine("a", "1")]), [node("x", "1", machine="a")], []),
    "reused provider ID": (
        Inventory(PROD, [machine("a", "1")]),
        [node("b", "1", machine="b")],
        ["Node b has no Machine", "Machine a has no Node"],
    ),
    "reused provider ID of a terminating Machine": (
        Inventory(PROD, [machine("a", "1", **TERMINATING)]),
        [node("b", "1", machine="b")],
        ["Node b has no Machine"],
    ),
    "no provider IDs": (
        Inventory(PROD, [machine("a")]),
        [node("a")],
        ["Node a has no Machine", "Machine a had no instance yet"],
    ),
    "applying": (Inventory(PROD, [machine("a")], [APPLYING]), [], []),
    "applied since": (
        Inventory(PROD, [machine("a")], [APPLYING]),
        [node("a", "1")],
        ["Node a has no Machine"],
    ),
    "terminating with a Node": (Inventory(PROD, [machine("a", "1", **TERMINATING)]), [node("a", "1")], []),
    "terminating member": (Inventory(PROD, [machine("a", "p", **TERMINATING)], pools=[POOL]), [], []),
    "pool without Machines": (
        Inventory(PROD, pools=[POOL]),
        [],
        ["The instance p of MachinePool pool has no Node"],
    ),
    "whole control plane": (
        Inventory(PROD, [CONTROL_PLANE]),
        [node("new", "2", control_plane=True)],
        ["No control plane Machine has a Ready Node"],
    ),
    "last known control plane Node is dead": (
        Inventory(PROD, [CONTROL_PLANE]),
        [node("new", "2", control_plane=True), node("cp", "cp", control_plane=True, ready="Unknown")],
        ["No control plane Machine has a Ready Node"],
    ),
    "last known control plane Machine is terminating": (
        Inventory(PROD, [machine("cp", "cp", labels={labels.CONTROL_PLANE: ""}, **TERMINATING)]),
        [node("new", "2", control_plane=True), node("cp", "cp", control_plane=True)],
        ["No control plane Machine has a Ready Node"],
    ),
    "only control plane Machine has no Node": (
        Inventory(PROD, [CONTROL_PLANE]),
        [],
        ["The control plane has no Ready Node"],
    ),
    "matching Nodes need not be Ready": (
        Inventory(PROD, [CONTROL_PLANE]),
        [node("cp", "cp", control_plane=True, ready="False")],
        [],
    ),
}


@pytest.mark.parametrize(("inventory", "nodes", "problems"), COMPARISONS.values(), ids=COMPARISONS)
def test_nodes_are_compared_by_provider_id(
    inventory: Inventory, nodes: list[Object], problems: list[str]
) -> None:
    assert [one.problem.partition(". ")[0].rstrip(".") for one in compare(inventory, nodes)] == problems


def test_reused_provider_id_does_not_vouch_for_the_control_plane() -> None:
    (only,) = compare(
        Inventory(PROD, [CONTROL_PLANE]), [node("new", "cp", control_plane=True, machine="new")]
    )
    assert only.steps[0].text.startswith("Do not delete their VMs")


def state(kind: Kind, name: str, vms: int = 1, *, payload: bytes = b"", **more_labels: str) -> Object:
    instances = [
        {"index_key": index, "attributes": {"name": f"vm-{name}", "id": 100 + index}} for index in range(vms)
    ]
    resources = [{"mode": "managed", "type": "hv_vm", "name": "main", "instances": instances}]
    document = json.loads(state_secrets.document()) | {"resources": resources}
    suffix = names.state_suffix("team", kind.kind, name)
    secret = state_secrets.secret(
        names.state_secret(suffix),
        payload or state_secrets.payload(json.dumps(document).encode()),
        suffix=suffix,
        namespace="team",
        labels=names.state_labels(kind.kind, name, "prod") | more_labels,
    )
    return secret | {"apiVersion": "v1", "kind": SECRET.kind}


STATE = state(TERRAFORM_MACHINE, "a")
LISTED = "TerraformMachine a: hv_vm.main[0] (name vm-a, ID 100)"
UNFINISHED = make(TERRAFORM_MACHINE, "a")
APPLIED = make(TERRAFORM_MACHINE, "a", spec={"providerID": "1"})
TERRAFORM_POOL = make(kinds.TERRAFORM_MACHINE_POOL, "pool")
RETAINED = state(TERRAFORM_MACHINE, "a", **{labels.RETAINED_FROM_UID: "old"})
CANDIDATES = {
    "first apply has not succeeded": (Inventory(PROD, [machine("a")], [UNFINISHED]), STATE, [LISTED]),
    "Machine is gone": (Inventory(PROD, [], [APPLIED]), STATE, [LISTED]),
    "provider ID is reused": (
        Inventory(PROD, [machine("a", "2")], [make(TERRAFORM_MACHINE, "a", spec={"providerID": "2"})]),
        STATE,
        [LISTED],
    ),
    "retained": (Inventory(PROD), RETAINED, [LISTED.replace(":", " (retained):")]),
    "retained and not adopted yet": (
        Inventory(PROD, [], [UNFINISHED]),
        RETAINED,
        [LISTED.replace(":", " (retained):")],
    ),
    "unreadable": (
        Inventory(PROD, [], [UNFINISHED]),
        state(TERRAFORM_MACHINE, "a", payload=b"damaged"),
        ["TerraformMachine a: its state cannot be read"],
    ),
    "empty": (Inventory(PROD, [], [UNFINISHED]), state(TERRAFORM_MACHINE, "a", vms=0), []),
    "Machine has its own provider ID": (Inventory(PROD, [machine("a", "1")], [APPLIED]), STATE, []),
    "another Cluster": (Inventory(make(CLUSTER, "other")), RETAINED, []),
}


@pytest.mark.parametrize(("inventory", "saved", "lines"), CANDIDATES.values(), ids=CANDIDATES)
def test_first_step_for_a_node_shows_each_state_that_may_list_its_vm(
    inventory: Inventory, saved: Object, lines: list[str]
) -> None:
    difference = compare(inventory, [node("new", "2", machine="new")], saved)[0]
    first = difference.steps[0]
    assert list(first.details) == lines
    assert ("may be in no state" in difference.problem) == bool(lines)
    assert ("keep the VM" in first.text) if lines else first.text.startswith("Drain the Node")
    assert ("do not delete the VM yet" in first.text) == ("cannot be read" in "".join(lines))


def test_only_the_first_node_has_the_resources_of_a_large_pool() -> None:
    inventory = Inventory(PROD, terraform_pools=[TERRAFORM_POOL])
    first, second = compare(
        inventory, [node("x", "1"), node("y", "2")], state(kinds.TERRAFORM_MACHINE_POOL, "pool", 12)
    )
    assert first.steps[0].details[9:] == [
        "TerraformMachinePool pool: hv_vm.main[9] (name vm-pool, ID 109)",
        "TerraformMachinePool pool: 2 more, see captf state list terraformmachinepool pool -n team -o wide",
    ]
    assert second.steps[0].text.startswith("If a state above lists the VM's name and ID")
    assert not second.steps[0].details


@pytest.mark.parametrize("provider_id", [None, "1"])
def test_resources_of_a_machine_precede_the_command_that_destroys_them(provider_id: str | None) -> None:
    (difference,) = compare(Inventory(PROD, [machine("a", provider_id)], [UNFINISHED]), [], STATE)
    *checks, delete = difference.steps
    assert [line for step in checks for line in step.details] == [LISTED]
    assert "destroys its VM and disks" in delete.text
    assert "destroys its VM and disks" in difference.risk


def test_resume_without_the_deletion_of_a_machine_names_what_cluster_api_may_delete() -> None:
    difference = undecided_deletion(machine("a", "1", **TERMINATING), SavedStates([STATE]))
    assert "deletes a Machine again, with its VM and disks" in difference.risk
    assert [line for step in difference.steps for line in step.details] == [LISTED]


def test_warning_about_etcd_precedes_the_states_of_machines_and_is_never_skipped() -> None:
    inventory = Inventory(PROD, [machine("a")], [APPLYING], terraform_pools=[TERRAFORM_POOL])
    states = STATE, state(kinds.TERRAFORM_MACHINE_POOL, "pool")
    (difference,) = compare(inventory, [node("a", "1", control_plane=True)], *states)
    warning, check = difference.steps
    assert "may be in no state" in difference.problem
    assert warning.text.startswith("Do not delete their VMs")
    assert "skip" not in check.text
    assert check.details == [LISTED]


def test_no_step_deletes_an_etcd_member_that_the_cluster_needs() -> None:
    inventory, new = Inventory(PROD, [CONTROL_PLANE]), node("new", "2", control_plane=True)
    (only,) = compare(inventory, [new])
    assert [step.commands for step in only.steps] == [()]
    (additional,) = compare(inventory, [new, node("cp", "cp", control_plane=True)])
    steps = [step.text.split()[:3] for step in additional.steps]
    assert steps.index(["Remove", "its", "etcd"]) < steps.index(["Delete", "its", "VM"])


@pytest.mark.parametrize(
    ("kind", "held"), [("InClusterIPPool", ["neighbour"]), ("GlobalInClusterIPPool", ["neighbour", "far"])]
)
def test_cluster_that_could_get_the_address_of_an_untracked_vm_stays_paused(
    kind: str, held: list[str]
) -> None:
    places = {
        "prod": ("team", "a"),
        "neighbour": ("team", "a"),
        "far": ("other", "a"),
        "apart": ("team", "b"),
    }
    claims, differences = [], {}
    for cluster, (namespace, pool) in places.items():
        spec = {"clusterName": cluster, "poolRef": {"apiGroup": kinds.IPAM_GROUP, "kind": kind, "name": pool}}
        claims.append(make(IP_ADDRESS_CLAIM, cluster, spec=spec, namespace=namespace))
        differences[Key.of(make(CLUSTER, cluster, namespace=namespace))] = []
    differences[Key.of(PROD)] = [Difference("A Machine has no Node.")]
    assert shared_pools(claims, differences) == {}
    assert [key.name for key in shared_pools(claims, differences, unrestored={Key.of(PROD)})] == held
    differences[Key.of(PROD)] = compare(Inventory(PROD), [node("new", "1")])
    assert [key.name for key in shared_pools(claims, differences)] == held
