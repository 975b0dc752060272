"""A deletion continues from the facts in its status, whichever release or CRD has stored them.

`test_recorded_releases.py` has the stages that the Secrets and Jobs show: a held state, and a running destroy.
"""

from __future__ import annotations

import copy
from collections.abc import Callable

import pytest
from tests.integration.stored_data.deletion_stages import STAGES, delete_jobs, fail_to_release
from tests.integration.stored_data.recordings import load
from tests.support import situations
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, Harness
from tests.support.steps import do, run_steps

from captf_controllers.api import causes
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.observe.previous import read_previous

TYPED_FIELDS = ("pause", "deletion", "lastObserved")


def destroy(case: Case) -> None:
    case.settle()
    case.harness.finish_job(case.job("destroy"))
    case.settle()
    assert "Destroyed" in case.reasons()


def confirm_destroy(case: Case) -> None:
    case.settle()
    assert (case.status_and_reason("Paused"), case.jobs("destroy")) == ("True/LeftBehind", [])
    assert "while the Cluster was paused" in case.message("Paused")
    case.annotate(destroy_infrastructure=case.uid)
    destroy(case)


def delete_identity_and_abandon(case: Case) -> None:
    """The deletion of an identity must not give a namespace the credentials that the identity has denied."""
    identity = case.harness.client.get(TERRAFORM_CLUSTER_IDENTITY, IDENTITY)
    case.harness.server.objects.remove(TERRAFORM_CLUSTER_IDENTITY, identity)
    case.settle()
    assert case.jobs("destroy") == []
    abandon(case)


def abandon(case: Case) -> None:
    case.abandon()
    case.settle()
    assert "InfrastructureAbandoned" in case.reasons()


def release(case: Case) -> None:
    case.settle()
    assert (case.jobs(), "Destroyed" in case.reasons()) == ([], True)


NEXT_STEPS: dict[str, Callable[[Case], None]] = {
    "side effect": confirm_destroy,
    "owner deleted during a pause": confirm_destroy,
    "owner deleted after the request": destroy,
    "identity denied": delete_identity_and_abandon,
    "failed Job deleted": abandon,
    "destroy succeeded": release,
}


def finish_after_restart(case: Case, stage: str) -> None:
    case.harness.restart()
    NEXT_STEPS[stage](case)
    assert (case.released, case.states()) == (True, [])


@pytest.mark.parametrize("stage", STAGES)
def test_deletion_that_0_12_0_began_finishes(case: Case, stage: str) -> None:
    load(case.harness, "v0.12.0-deletions", f"{case.kind}: {stage}")
    finish_after_restart(case, stage)


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize(
    "removed", [TYPED_FIELDS, ("conditions", "conditionFacts")], ids=["pruned by an old CRD", "no conditions"]
)
def test_deletion_finishes_with_a_part_of_its_status(
    machine_case: Case, stage: str, removed: tuple[str, ...]
) -> None:
    STAGES[stage](machine_case)
    machine_case.patch({"status": dict.fromkeys(removed)}, subresource="status")
    finish_after_restart(machine_case, stage)


def test_verified_destroy_still_counts_if_its_job_is_deleted_during_a_pause(machine_case: Case) -> None:
    run_steps(machine_case, fail_to_release, do.pause, do.settle, delete_jobs, do.unpause)
    finish_after_restart(machine_case, "destroy succeeded")


SITUATIONS = {
    **{f"deletion: {name}": situation for name, situation in situations.DELETIONS.items()},
    **{f"live: {name}": situation for name, situation in situations.LIVE.items()},
}


@pytest.mark.parametrize("situation", SITUATIONS)
def test_migration_finds_the_same_facts_in_the_conditions(harness: Harness, situation: str) -> None:
    case = Case(harness, "TerraformMachinePool")
    SITUATIONS[situation](case)
    pruned = {name: value for name, value in case.status.items() if name not in TYPED_FIELDS}
    migrated = read_previous(case.object | {"status": pruned})
    obj = copy.deepcopy(case.object)
    if (blocker := migrated.blocker("destroy")) and blocker.reason == causes.NAMESPACE_TERMINATING:
        obj["status"]["deletion"]["blocker"]["detail"] = (
            blocker.detail
        )  # The condition has other text for users.
    assert migrated == read_previous(obj)
