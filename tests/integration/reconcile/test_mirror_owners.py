"""An object leaves only the credential mirrors that it no longer uses."""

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
