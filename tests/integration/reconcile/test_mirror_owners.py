"""An object leaves only the credential mirrors that it no longer uses, and does not download their owners."""

from __future__ import annotations

from tests.support.deletion_case import Case, credentials_of
from tests.support.environment import IDENTITY, TEAM
from tests.support.environment.defaults import OPERATOR

from captf_controllers.api import names
from captf_controllers.state.protection import discard
from captf_runtime.objects import SECRET, owner_references

MIRROR = names.credential_mirror(IDENTITY)


def owners(case: Case, mirror: str = MIRROR) -> set[str]:
    if not case.has_secret(mirror):
        return set()
    return {owner.name for owner in owner_references(case.harness.reader.get(SECRET, mirror, TEAM))}


def copy_mirror(case: Case) -> None:
    """Save the mirror under another name, as a user may do before a rotation."""
    mirror = case.harness.client.get(SECRET, MIRROR, TEAM)
    metadata = {key: mirror["metadata"][key] for key in ("labels", "annotations", "ownerReferences")}
    case.harness.client.create(SECRET, mirror | {"metadata": metadata | {"name": "saved"}}, TEAM)


def test_renamed_copy_does_not_make_an_object_leave_its_mirror(case: Case) -> None:
    case.provision()
    copy_mirror(case)
    case.settle()
    assert case.name in owners(case)


def test_renamed_copy_does_not_delete_the_credentials_of_a_destroy(cluster_case: Case) -> None:
    cluster_case.provision()
    copy_mirror(cluster_case)
    cluster_case.delete()
    discard(cluster_case.harness.client, OPERATOR, f"{IDENTITY}-credentials")
    cluster_case.settle()
    assert cluster_case.has_secret(credentials_of(cluster_case.job("destroy")))


def test_cluster_leaves_a_shared_mirror_only_after_its_job_has_ended(cluster_case: Case) -> None:
    case = cluster_case
    case.harness.ensure_cluster()
    case.harness.add_identity("second")
    case.add()
    case.settle()
    case.spec(identityRef={"name": "second"})
    case.settle()
    assert owners(case) == {"prod", case.name}
    for _ in range(4):
        if case.unfinished_jobs():
            case.end()
        case.settle()
    assert owners(case) == {"prod"}
    assert owners(case, names.credential_mirror("second")) == {case.name}


def test_rotation_keeps_the_owners_of_the_mirror(case: Case) -> None:
    case.provision()
    case.settle()
    before = owners(case)
    case.harness.client.patch(SECRET, f"{IDENTITY}-credentials", {"data": {"TOKEN": "bmV3"}}, OPERATOR)
    case.settle()
    assert case.files_of(MIRROR) == {"TOKEN": b"new"}
    assert owners(case) == before


def mirror_requests(case: Case) -> list[str]:
    return [one.verb for one in case.harness.requests() if one.name == MIRROR]


def test_machine_joins_and_leaves_a_large_mirror_with_one_patch_each(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    harness.ensure_cluster()
    mirror = harness.client.get(SECRET, MIRROR, TEAM)
    others = [
        {"apiVersion": "example.com/v1", "kind": "Other", "name": f"{number:0200}", "uid": str(number)}
        for number in range(1500)
    ]
    harness.client.set_owner_references(SECRET, mirror, [*mirror["metadata"]["ownerReferences"], *others])
    harness.settle("TerraformCluster", "prod")
    harness.forget_requests()
    harness.add(case.kind, case.name)
    harness.provision(case.kind, case.name)
    assert (mirror_requests(case), case.name in owners(case)) == (["patch"], True)

    case.delete()
    case.settle()
    case.end()
    case.settle()
    assert (mirror_requests(case), len(owners(case))) == (["patch", "patch"], 1501)


def test_mirror_is_not_downloaded_while_the_cache_lacks_the_managers_own_write(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.add()
    harness.add(case.kind, "second")
    harness.settle("TerraformCluster", "prod")
    harness.cache.lag({SECRET.kind: 600})
    harness.forget_requests()
    for name in (case.name, "second"):
        harness.reconcile(case.kind, name)
        harness.reconcile(case.kind, name)
    assert (mirror_requests(case), owners(case)) == (["patch", "patch"], {"prod", case.name, "second"})


def test_owner_that_the_cache_does_not_show_keeps_the_mirror(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.destroying()
    harness.cache.lag({SECRET.kind: 600})
    mirror = harness.client.get(SECRET, MIRROR, TEAM)
    other = {"apiVersion": "example.com/v1", "kind": "Other", "name": "other", "uid": "other"}
    harness.client.set_owner_references(SECRET, mirror, [*mirror["metadata"]["ownerReferences"], other])
    case.end()
    case.reconcile()
    case.reconcile()
    assert (case.released, owners(case)) == (True, {"other"})


def test_new_object_creates_a_mirror_whose_deletion_the_cache_does_not_show(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.add()
    harness.settle("TerraformCluster", "prod")
    harness.cache.lag({SECRET.kind: 600})
    harness.client.delete(SECRET, MIRROR, TEAM, propagation_policy="Background")
    case.settle()
    assert (credentials_of(case.job("apply")), owners(case)) == (MIRROR, {case.name})
