"""An apply leaves a server outside the state, and a user deletes the Secret that records its progress by force."""

from __future__ import annotations

import pytest
from tests.chaos import actions, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF

from captf_controllers.api import names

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
