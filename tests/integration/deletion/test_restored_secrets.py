"""Secrets that are restored before their object have no owner, and must survive the garbage collector."""

from __future__ import annotations

import pytest
from tests.support import cluster_backup
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.owned_objects import protected_secrets

from captf_controllers.state.protection import RESTORE_GRACE
from captf_runtime.objects import NAMESPACE, SECRET, Object, name_of


def state_of(case: Case) -> list[Object]:
    return [secret["data"] for secret in case.states()]


@pytest.mark.parametrize("state_first", [True, False])
def test_secrets_that_are_restored_before_their_object_survive_garbage_collection(
    case: Case, state_first: bool
) -> None:
    harness = case.harness
    case.provision()
    secrets, state = list(protected_secrets(case).values()), state_of(case)
    cluster_backup.wipe(harness)
    for secret in sorted(secrets, key=name_of, reverse=state_first):
        cluster_backup.create_again(harness, SECRET, [secret])
        harness.step()
    harness.advance(2 * RESTORE_GRACE.total_seconds())
    harness.step()
    assert len(protected_secrets(case)) == len(secrets)
    harness.add(case.kind, case.name, cluster=case.cluster)
    case.settle()
    assert (case.status_and_reason("StateReadable"), state_of(case)) == ("True/StateRead", state)


def test_restored_secrets_do_not_block_the_deletion_of_their_namespace(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    secrets = list(protected_secrets(case).values())
    cluster_backup.wipe(harness)
    cluster_backup.create_again(harness, SECRET, secrets)
    harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    harness.step()
    assert not harness.exists(NAMESPACE, TEAM, "")


def test_orphaned_records_without_a_state_are_released_after_the_grace_period(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    case.remove_secrets(case.states())
    case.patch({"metadata": {"finalizers": None}})
    case.delete(keep=False)
    harness.step()
    assert protected_secrets(case)
    harness.advance(RESTORE_GRACE.total_seconds())
    harness.step()
    assert protected_secrets(case) == {}
