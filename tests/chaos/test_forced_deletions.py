"""An apply does not succeed, and a user deletes a Secret with its progress or its state by force."""

from __future__ import annotations

import pytest
from tests.chaos import actions, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, Outcome

from captf_controllers.api import names
from captf_controllers.api.annotations import CONFIRM_NO_RESOURCES
from captf_runtime.objects import Object, name_of

DURABLE = names.durable_inputs_secret(*POOL_REF)
APPLIED = names.applied_inputs_secret(*POOL_REF)
HELD = "False/ApplyOutcomeUnknown"
ENDINGS = {
    "upload fails": lambda runner, job: runner.finish_without_api_server(job, pod_survives=True),
    "pod is lost": lambda runner, job: runner.finish_without_api_server(job, pod_survives=False),
    "Job is deleted": lambda runner, job: runner.kill(job, "unrecorded"),
}


def interrupt_replacement(env: CheckedEnvironment, ending: str) -> None:
    starting_points.pool_replacing(env)
    job = env.running_job(POOL_REF.name, op="apply")
    env.runner.start(job)
    ENDINGS[ending](env.runner, job)


def settled_state_condition(env: CheckedEnvironment) -> str:
    for _ in range(3):
        env.advance(61)
        env.checked_reconcile(POOL_REF)
    return env.status_and_reason(*POOL_REF, "StateReadable")


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("lost", [[DURABLE], [DURABLE, APPLIED]], ids=["durable", "both"])
@pytest.mark.parametrize("was_held", [True, False])
def test_object_is_held_until_a_user_confirms(
    env: CheckedEnvironment, ending: str, lost: list[str], was_held: bool
) -> None:
    interrupt_replacement(env, ending)
    if was_held:
        assert settled_state_condition(env) == HELD
    env.force_delete_secrets(lost)
    assert settled_state_condition(env) == HELD
    assert not env.unfinished_jobs(POOL_REF)

    actions.confirm_no_resources(env, POOL_REF, correct_job=True)
    assert settled_state_condition(env) == "True/StateRead"


def test_lost_inputs_alone_cause_no_hold(env: CheckedEnvironment) -> None:
    starting_points.all_ready(env)
    actions.delete_secrets(env, POOL_REF, "inputs")
    assert settled_state_condition(env) == "True/StateRead"


@pytest.mark.parametrize(
    ("outcome", "group"), [("no-result", "inputs"), ("failed", "state"), ("interrupted", "state")]
)
@pytest.mark.parametrize("paused", [True, False])
def test_limit_applies_only_until_the_manager_reads_the_state(
    env: CheckedEnvironment, outcome: Outcome, group: actions.SecretGroup, paused: bool
) -> None:
    """See "Protected Secrets" in docs/deletion.md. A paused object does not read its state."""
    starting_points.machine_and_pool_applying(env)
    actions.pause_cluster(env, POOL_REF, paused)
    env.runner.finish(env.running_job(POOL_REF.name), outcome, "unrecorded")
    settled_state_condition(env)
    actions.delete_secrets(env, POOL_REF, group)
    actions.pause_cluster(env, POOL_REF, False)
    assert bool(env.cloud.waived) == paused
    actions.finish_job(env, POOL_REF, "succeeded")  # The state is not read while a retry runs.
    assert settled_state_condition(env).startswith("False/") != paused


@pytest.mark.parametrize("lost", [[], [DURABLE]], ids=["with the inputs", "without the inputs"])
def test_confirmation_that_stays_in_git_does_not_cover_a_later_apply(
    env: CheckedEnvironment, lost: list[str]
) -> None:
    def crash(job: Object) -> None:
        env.runner.start(job)
        env.runner.kill(job, "unchanged")
        assert settled_state_condition(env) == HELD

    starting_points.machine_and_pool_applying(env)
    first = env.running_job(POOL_REF.name, op="apply")
    crash(first)
    env.force_delete_secrets(lost)
    actions.annotate(env, POOL_REF, CONFIRM_NO_RESOURCES, name_of(first))
    settled_state_condition(env)
    crash(env.running_job(POOL_REF.name, op="apply"))

    actions.annotate(env, POOL_REF, CONFIRM_NO_RESOURCES, name_of(first))

    assert settled_state_condition(env) == HELD
    assert not env.unfinished_jobs(POOL_REF)
