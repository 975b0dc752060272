"""A deletion that an uninstall or a restore causes never destroys, and its recovery keeps the state."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import pairwise

import pytest
from tests.support import cluster_backup
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM, Harness
from tests.support.fake_server import MANAGER, definitions, documents
from tests.support.uninstall import delete_crd, install_missing_crds, reinstall_crds, wait_until_crd_is_gone

from captf_controllers.api.kinds import (
    ALL_KINDS,
    CLUSTER,
    KUBEADM_CONTROL_PLANE,
    MACHINE,
    MACHINE_DEPLOYMENT,
    MACHINE_SET,
    OWNER_KINDS,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_PLAN,
)
from captf_controllers.cli.rescue import Rescue
from captf_controllers.deletion.crds import read_crd
from captf_runtime.objects import (
    CUSTOM_RESOURCE_DEFINITION,
    NAMESPACE,
    SECRET,
    Kind,
    Object,
    is_deleting,
    labels_of,
    name_of,
    uid_of,
)
from captf_runtime.testing.faults import Match, forbidden
from captf_runtime.testing.waiting import eventually


def state_of(case: Case) -> list[Object]:
    return [secret["data"] for secret in case.states()]


def assert_held(case: Case, reason: str) -> None:
    case.settle()
    assert case.status_and_reason("Paused") == f"True/{reason}"
    assert case.jobs("destroy") == []
    assert not case.released
    message = case.message("Deleting")
    assert "spec.deletionPolicy: Retain" in message
    assert "spec.adoptRetainedState: true" in message


def assert_adopted(case: Case, state: list[Object]) -> None:
    case.harness.add(case.kind, case.name, cluster=case.cluster, adoptRetainedState=True)
    case.settle()
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert state_of(case) == state
    assert case.jobs("destroy") == []


def crd_of(kind: Kind) -> Object:
    """Return the CRD of a Cluster API kind. A kind without one in the test environment gets the schema of a Machine."""
    known = {name_of(crd): crd for crd in definitions()}
    names = {"group": kind.group, "names": {"kind": kind.kind, "plural": kind.plural}}
    like_machine = known[MACHINE.resource] | {"metadata": {"name": kind.resource}}
    return known.get(kind.resource, like_machine | {"spec": like_machine["spec"] | names})


def test_the_shipped_crds_opt_out_of_pruning() -> None:
    for kind in ALL_KINDS:
        (crd,) = documents(f"config/crd/{kind.group}_{kind.plural}.yaml")
        assert crd["metadata"]["annotations"] == {
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "helm.sh/resource-policy": "keep",
            "kustomize.toolkit.fluxcd.io/prune": "disabled",
        }


# Deleted CRDs


@pytest.fixture(autouse=True)
def crds_for_the_next_test(harness: Harness, request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if request.node.get_closest_marker("real_apiserver"):
        reinstall_crds(harness)


@pytest.mark.real_apiserver
def test_deleting_the_crd_holds_the_deletion_until_the_state_is_retained(
    machine_case: Case, captf: CommandLine
) -> None:
    case, harness, kind = machine_case, machine_case.harness, TERRAFORM_MACHINE
    case.provision()
    state = state_of(case)
    delete_crd(harness, kind)
    assert captf.why(case)["findings"][0]["code"] == "CRDDeleted", "no manager has seen the deletion yet"
    assert_held(case, "CRDDeleted")
    assert f"the CRD {kind.resource} is terminating" in case.message("Deleting")
    assert len(case.event_messages("CRDDeleted")) == 1
    case.spec(deletionPolicy="Retain")
    case.reconcile()
    wait_until_crd_is_gone(harness, kind)
    install_missing_crds(harness)
    harness.step()
    assert_adopted(case, state)


@pytest.mark.real_apiserver
@pytest.mark.long
def test_a_cluster_is_retained_without_deleting_its_running_machines(
    machine_case: Case, captf: CommandLine
) -> None:
    harness = machine_case.harness
    machine_case.provision()
    for unused in (TERRAFORM_MACHINE_POOL, TERRAFORM_PLAN, TERRAFORM_CLUSTER_IDENTITY):
        delete_crd(harness, unused)
        wait_until_crd_is_gone(harness, unused)
    delete_crd(harness, TERRAFORM_CLUSTER)
    harness.settle("TerraformCluster", "prod")
    assert (
        "Do not delete their Machines"
        in harness.condition("TerraformCluster", "prod", "DeletionBlocked")["message"]
    )
    assert captf.run("why", "tfc/prod", "-o", "json").json["findings"][0]["code"] == "CRDDeleted"
    harness.patch("TerraformCluster", "prod", {"spec": {"deletionPolicy": "Retain"}})
    harness.reconcile("TerraformCluster", "prod")
    assert harness.released("TerraformCluster", "prod")
    assert not is_deleting(machine_case.object)
    assert len(harness.state_secrets("TerraformCluster", "prod")) == 1


def simulate_crd_deletion(harness: Harness, kind: Kind) -> None:
    """Leave the CRD terminating on the fake API server, and delete its objects as a real API server does."""
    metadata = {"name": kind.resource, "finalizers": ["customresourcecleanup.apiextensions.k8s.io"]}
    harness.create(CUSTOM_RESOURCE_DEFINITION, crd_of(kind) | {"metadata": metadata})
    harness.client.delete(CUSTOM_RESOURCE_DEFINITION, kind.resource, propagation_policy="Background")
    for obj in harness.client.list(kind, TEAM):
        harness.client.delete(kind, name_of(obj), TEAM, propagation_policy="Background")


@pytest.mark.parametrize(
    ("deleted", "delete"),
    [
        pytest.param(CLUSTER, simulate_crd_deletion, id="Cluster"),
        pytest.param(MACHINE, delete_crd, id="Machine", marks=pytest.mark.real_apiserver),
        pytest.param(MACHINE_DEPLOYMENT, simulate_crd_deletion, id="MachineDeployment"),
    ],
)
def test_a_deletion_that_cascades_from_a_cluster_api_crd_is_held(
    machine_case: Case, deleted: Kind, delete: Callable[[Harness, Kind], None]
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    finalizer = {"finalizers": ["cluster.x-k8s.io/test"]}
    machine_set = {"apiVersion": MACHINE.api_version, "kind": "MachineSet", "name": "workers", "uid": "1"}
    harness.client.patch(
        MACHINE, case.name, {"metadata": finalizer | {"ownerReferences": [machine_set]}}, TEAM
    )
    harness.client.patch(CLUSTER, case.cluster, {"metadata": finalizer}, TEAM)
    if deleted == MACHINE_DEPLOYMENT:
        harness.server.apply_definition(crd_of(deleted))
        harness.create(deleted, {"metadata": {"name": "workers", **finalizer}}, TEAM)
    delete(harness, deleted)
    # Cluster API deletes the Machine, and then its infrastructure.
    case.remove_owner()
    case.delete()
    assert_held(case, "CRDDeleted")
    assert deleted.resource in case.message("Paused")
    case.annotate(destroy_infrastructure=case.uid)
    case.settle()
    assert case.job("destroy")


@pytest.mark.real_apiserver
def test_an_object_that_reappears_with_a_reinstalled_crd_is_held(cluster_case: Case) -> None:
    """The manager is down, and somebody removes the finalizer of the CRD that seems to be stuck."""
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    delete_crd(harness, TERRAFORM_CLUSTER)
    created = case.object["metadata"]["creationTimestamp"]
    no_finalizers = {"metadata": {"finalizers": None}}
    harness.client.patch(CUSTOM_RESOURCE_DEFINITION, TERRAFORM_CLUSTER.resource, no_finalizers)
    wait_until_crd_is_gone(harness, TERRAFORM_CLUSTER)
    # Timestamps have a resolution of one second.
    probe = {"metadata": {"name": "probe"}}
    eventually(
        lambda: (
            harness.client.create(SECRET, probe, TEAM, dry_run=True)["metadata"]["creationTimestamp"]
            > created
        )
    )
    install_missing_crds(harness)
    harness.server.forget_lists()
    assert_held(case, "CRDDeleted")
    assert "was deleted and installed again" in case.message("Paused")


@pytest.mark.real_apiserver
@pytest.mark.parametrize("uninstalled", [True, False])
@pytest.mark.long
def test_discovery_reveals_a_terminating_crd_to_a_manager_that_may_not_read_crds(
    cluster_case: Case, uninstalled: bool
) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    harness.server.faults.add(Match(resource=CUSTOM_RESOURCE_DEFINITION.plural, user=MANAGER), forbidden())
    if uninstalled:
        delete_crd(harness, TERRAFORM_CLUSTER)
        eventually(
            lambda: read_crd(harness.manager_client, harness.manager_client, TERRAFORM_CLUSTER).terminating
        )
    else:
        case.delete()
    case.settle()
    assert bool(case.jobs("destroy")) != uninstalled


@pytest.mark.real_apiserver
@pytest.mark.long
def test_rescue_retains_states_when_the_crd_and_the_namespace_are_both_terminating(
    machine_case: Case, captf: CommandLine
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    state = state_of(case)
    harness.create(NAMESPACE, {"metadata": {"name": "other"}})
    harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    harness.step()
    delete_crd(harness, TERRAFORM_MACHINE)
    assert "add --retain" in captf.run("rescue", TEAM, "--to", "other", "--yes").text
    Rescue(harness.client, TEAM, "other", retain=True).run(yes=True)
    (secret,) = harness.state_secrets(case.kind, case.name, "other")
    assert [secret["data"]] == state
    assert "captf.io/retained-from-uid" in labels_of(secret)
    wait_until_crd_is_gone(harness, TERRAFORM_MACHINE)


# Restores with outdated owner references


def restore_with_stale_owner(case: Case, *, with_owner: bool) -> cluster_backup.Dump:
    harness, kind = case.harness, KINDS[case.kind]
    case.provision()
    dump = cluster_backup.dump(harness)
    cluster_backup.wipe(harness)
    if with_owner:
        restore_owner(case, dump)
    cluster_backup.create_again(harness, kind, dump[kind])
    cluster_backup.create_again(harness, SECRET, dump[SECRET])
    return dump


def restore_owner(case: Case, dump: cluster_backup.Dump) -> None:
    for kind in dict.fromkeys((CLUSTER, OWNER_KINDS[case.kind])):
        cluster_backup.create_again(case.harness, kind, dump[kind])


def repair_owner_reference(case: Case) -> None:
    """Set the owner's new UID, as Cluster API does."""
    (reference,) = case.object["metadata"]["ownerReferences"]
    owner = case.harness.client.get(OWNER_KINDS[case.kind], reference["name"], TEAM)
    case.patch({"metadata": {"ownerReferences": [reference | {"uid": uid_of(owner)}]}})


@pytest.mark.parametrize("reconciled_first", [False, True])
@pytest.mark.parametrize("owner", ["restored first", "restored later", "repairs the reference"])
def test_garbage_collection_after_a_restore_is_held(case: Case, owner: str, reconciled_first: bool) -> None:
    dump = restore_with_stale_owner(case, with_owner=owner != "restored later")
    state = state_of(case)
    if reconciled_first:
        case.settle()
    case.harness.step()
    if owner == "repairs the reference":
        repair_owner_reference(case)
    assert_held(case, "StaleOwnerReference")
    if owner == "restored later":
        restore_owner(case, dump)
    repair_owner_reference(case)
    case.harness.restart()
    assert_held(case, "StaleOwnerReference")
    case.spec(deletionPolicy="Retain")
    case.settle()
    case.harness.step()
    assert_adopted(case, state)


@pytest.mark.real_apiserver
def test_the_real_garbage_collector_destroys_nothing_after_a_restore(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    restore_with_stale_owner(case, with_owner=True)
    state = state_of(case)
    with harness.server.kubernetes_controllers():
        eventually(lambda: all(map(is_deleting, (case.object, *case.states()))), timeout=120)
    harness.step()
    assert_held(case, "StaleOwnerReference")
    assert state_of(case) == state


@pytest.mark.parametrize("reconciled_first", [False, True])
def test_garbage_collection_of_the_owner_after_a_restore_is_held(
    member_case: Case, reconciled_first: bool
) -> None:
    case, harness = member_case, member_case.harness
    restore_with_stale_owner(case, with_owner=True)
    repair_owner_reference(case)
    above = ("Cluster", case.cluster) if reconciled_first else ("MachineSet", "workers")
    stale = {"apiVersion": CLUSTER.api_version, "kind": above[0], "name": above[1], "uid": "earlier"}
    metadata = {"finalizers": ["cluster.x-k8s.io/test"], "ownerReferences": [stale]}
    harness.client.patch(OWNER_KINDS[case.kind], case.name, {"metadata": metadata}, TEAM)
    if reconciled_first:
        case.settle()
    # The garbage collector deletes the owner, and Cluster API its infrastructure.
    case.remove_owner()
    case.delete()
    assert_held(case, "StaleOwnerReference")


def add_machine_owners(case: Case, chain: tuple[Kind, ...]) -> list[tuple[Kind, str]]:
    """Create the owners between the Machine and its Cluster. Return the Machine and these owners, from the bottom."""
    harness = case.harness
    for kind in chain:
        harness.server.apply_definition(crd_of(kind))
        harness.create(kind, {"metadata": {"name": "workers"}}, TEAM)
    objects = [(MACHINE, case.name), *((kind, "workers") for kind in chain)]
    for (kind, name), (above, owner) in pairwise([*objects, (CLUSTER, case.cluster)]):
        uid = uid_of(harness.client.get(above, owner, TEAM))
        reference = {"apiVersion": above.api_version, "kind": above.kind, "name": owner, "uid": uid}
        metadata = {"finalizers": ["cluster.x-k8s.io/test"], "ownerReferences": [reference]}
        harness.client.patch(kind, name, {"metadata": metadata}, TEAM)
    return objects


def delete_from_the_top(case: Case, objects: list[tuple[Kind, str]]) -> None:
    for kind, name in reversed(objects):
        case.harness.client.delete(kind, name, TEAM, propagation_policy="Background")
    case.delete()


WORKERS, CONTROL_PLANE = (MACHINE_SET, MACHINE_DEPLOYMENT), (KUBEADM_CONTROL_PLANE,)


@pytest.mark.parametrize("outdated", [True, False], ids=["outdated reference", "ordinary deletion"])
@pytest.mark.parametrize(
    ("chain", "level"), [(WORKERS, 0), (WORKERS, 1), (WORKERS, 2), (CONTROL_PLANE, 0), (CONTROL_PLANE, 1)]
)
def test_a_reconciled_machine_is_held_only_if_a_reference_above_it_is_outdated(
    machine_case: Case, chain: tuple[Kind, ...], level: int, outdated: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    restore_with_stale_owner(case, with_owner=True)
    repair_owner_reference(case)
    objects = add_machine_owners(case, chain)[: level + 1]
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    kind, name = objects[-1]
    (reference,) = harness.client.get(kind, name, TEAM)["metadata"]["ownerReferences"]
    if outdated:
        harness.client.patch(
            kind, name, {"metadata": {"ownerReferences": [reference | {"uid": "earlier"}]}}, TEAM
        )
    delete_from_the_top(case, objects)
    if outdated:
        assert_held(case, "StaleOwnerReference")
        assert f"an earlier UID of {reference['kind']} {reference['name']}" in case.message("Paused")
    else:
        case.settle()
        assert case.job("destroy")


def test_a_machine_whose_machine_set_is_not_restored_yet_is_held(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    objects = add_machine_owners(case, WORKERS)
    harness.client.patch(MACHINE_SET, "workers", {"metadata": {"finalizers": None}}, TEAM)
    delete_from_the_top(case, objects[:2])
    assert_held(case, "StaleOwnerReference")


@pytest.mark.parametrize("cluster", ["restored", "restored and provisioned again", "new"])
def test_garbage_collection_of_a_restored_cluster_is_held(case: Case, cluster: str) -> None:
    harness = case.harness
    if cluster == "new":
        case.provision()
    else:
        restore_with_stale_owner(case, with_owner=True)
        repair_owner_reference(case)
        case.settle()
    initialization = {"infrastructureProvisioned": cluster == "restored and provisioned again"}
    status = {"status": {"initialization": initialization}}
    harness.client.patch(CLUSTER, case.cluster, status, TEAM, subresource="status")
    reference = {"apiVersion": "example.com/v1", "kind": "Platform", "name": "site", "uid": "earlier"}
    harness.client.patch(CLUSTER, case.cluster, {"metadata": {"ownerReferences": [reference]}}, TEAM)
    owners = [(OWNER_KINDS[case.kind], case.name), (CLUSTER, case.cluster)]
    for kind, name in owners:
        harness.client.patch(kind, name, {"metadata": {"finalizers": ["cluster.x-k8s.io/test"]}}, TEAM)
    delete_from_the_top(case, owners)
    if cluster == "restored":
        assert_held(case, "StaleOwnerReference")
        assert "an earlier UID of Platform site" in case.message("Paused")
    else:
        case.settle()
        assert case.job("destroy")


def join_talos_control_plane(harness: Harness, machine: str, uid: str) -> None:
    """Give a Machine an owner of a kind that the manager may not read."""
    reference = {
        "apiVersion": "controlplane.cluster.x-k8s.io/v1alpha3",
        "kind": "TalosControlPlane",
        "name": "talos",
        "uid": uid,
    }
    metadata = {
        "finalizers": ["cluster.x-k8s.io/test"],
        "labels": {"cluster.x-k8s.io/control-plane": ""},
        "ownerReferences": [reference],
    }
    harness.client.patch(MACHINE, machine, {"metadata": metadata}, TEAM)


@pytest.mark.parametrize(
    ("machine", "other", "held"),
    [
        ("has a Node", "has the same owner", False),
        ("has a Node", "has the owner's new UID", True),
        ("has a Node", "is terminating", True),
        ("was restored", "has the same owner", False),
        ("was restored", "is terminating", True),
        ("has never joined", "is terminating", False),
    ],
)
def test_another_machine_confirms_the_reference_to_an_owner_of_any_kind(
    machine_case: Case, machine: str, other: str, held: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    if machine == "was restored":
        restore_with_stale_owner(case, with_owner=True)
        repair_owner_reference(case)
        case.settle()
    else:
        case.provision()
    if machine == "has a Node":
        node = {"status": {"nodeRef": {"name": case.name}}}
        harness.client.patch(MACHINE, case.name, node, TEAM, subresource="status")
    harness.add(case.kind, "other", cluster=case.cluster)
    join_talos_control_plane(harness, case.name, "old")
    join_talos_control_plane(harness, "other", "new" if other == "has the owner's new UID" else "old")
    if other == "is terminating":
        harness.client.delete(MACHINE, "other", TEAM, propagation_policy="Background")
    delete_from_the_top(case, [(MACHINE, case.name)])
    case.settle()
    assert case.status_and_reason("Paused") == ("True/StaleOwnerReference" if held else "False/NotPaused")
    assert held or case.jobs("destroy") or case.status_and_reason("ApplyJobSucceeded").endswith("ForDrain")


def test_a_paused_restore_is_still_held_after_the_pause(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    restore_with_stale_owner(case, with_owner=True)
    harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    harness.step()
    case.settle()
    repair_owner_reference(case)
    harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": False}}, TEAM)
    assert_held(case, "StaleOwnerReference")


def test_an_owner_that_was_replaced_is_noticed_although_the_cache_lags(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    cluster = harness.client.get(CLUSTER, case.cluster, TEAM)
    harness.advance(60)
    harness.cache.lag({CLUSTER.kind: 30})
    case.remove_owner()
    cluster_backup.create_again(harness, CLUSTER, [cluster])
    harness.step()
    assert_held(case, "StaleOwnerReference")


def test_a_restored_object_is_destroyed_by_a_later_kubectl_delete(case: Case) -> None:
    restore_with_stale_owner(case, with_owner=True)
    case.settle()
    assert "ownerReferences" in case.message("DependenciesReady")
    repair_owner_reference(case)
    case.settle()
    case.delete()
    case.settle()
    assert case.status_and_reason("Paused") == "False/NotPaused"
    assert case.status_and_reason("Deleting") == "True/Deleting"
    assert "held" not in case.message("Deleting")
