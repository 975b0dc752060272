"""A Job acts only where it can see the infrastructure, and ordinary work never waits for a person.

The checks in `invariants.py` run during each sequence. The assertions here add the expected outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chaos import actions, starting_points
from tests.chaos.actions import HOME_ACCOUNT, OTHER_ACCOUNT, run_normally
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.invariants import conditions_of
from tests.chaos.profile import chaos_profile
from tests.chaos.simulated_runner import ADDRESS
from tests.support.cluster_backup import RestoreOptions
from tests.support.environment import TEAM, Outcome

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.runner.protocol.verification import StopCause
from captf_runtime.objects import SECRET, Object, uid_of

Event = Callable[[CheckedEnvironment, ObjectRef], None]


@pytest.fixture
def ready(env: CheckedEnvironment) -> CheckedEnvironment:
    starting_points.reset(env, starting_points.all_ready)
    return env


def pending_plans(env: CheckedEnvironment) -> list[Object]:
    return [plan["spec"] for plan in env.stored(TERRAFORM_PLAN) if plan["status"]["phase"] == "Pending"]


def request_refresh(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.request_run(env, ref, "refresh", str(env.cloud.next_number()))


#: The annotations of the durable and applied inputs that each release did not write.
NOT_RECORDED = {
    "v0.2.0": (ledger_keys.VERIFIED_VALUES, ledger_keys.JOB_ENVIRONMENT),
    "v0.3.0": (ledger_keys.VERIFIED_VALUES,),
}


def store_as_release(env: CheckedEnvironment, release: str) -> None:
    patch = {"metadata": {"annotations": dict.fromkeys(NOT_RECORDED[release])}}
    env.remove(SECRET, names.accepted_access_secret(CLUSTER_REF.name))
    for ref in ALL_REFS:
        for name in (names.durable_inputs_secret(*ref), names.applied_inputs_secret(*ref)):
            env.client.patch(SECRET, name, patch, TEAM)


# Mistakes


@pytest.mark.parametrize("release", NOT_RECORDED)
def test_wrong_key_after_an_upgrade_loses_nothing(ready: CheckedEnvironment, release: str) -> None:
    store_as_release(ready, release)
    actions.replace_key(ready, CLUSTER_REF, OTHER_ACCOUNT)
    actions.delete(ready, MACHINE_REF)
    run_normally(ready, 5, seconds=661)
    assert ready.has_finalizer(MACHINE_REF)
    actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    run_normally(ready, 2)
    assert (ready.has_finalizer(MACHINE_REF), ready.cloud.tracked(MACHINE_REF)) == (False, [])


@pytest.mark.parametrize("remedy", ["correct the key", "confirm"])
def test_destroy_with_key_of_another_account_waits(ready: CheckedEnvironment, remedy: str) -> None:
    actions.replace_key(ready, CLUSTER_REF, OTHER_ACCOUNT)
    actions.delete(ready, MACHINE_REF)
    actions.confirm_destroy(ready, MACHINE_REF)  # This confirms only that the deletion is no side effect.
    run_normally(ready, 6, seconds=661)
    ready.settle(*MACHINE_REF)
    actions.finish_job(ready, MACHINE_REF, "succeeded")
    ready.settle(*MACHINE_REF)
    message = ready.condition(*MACHINE_REF, "ApplyJobSucceeded")["message"]
    assert ready.last_stop(MACHINE_REF) == StopCause.CREDENTIALS
    assert f"destroy-infrastructure={uid_of(ready.object_of(MACHINE_REF))}/allow-missing" in message
    if remedy == "confirm":
        actions.confirm_destroy(ready, MACHINE_REF, allow_missing=True)
    else:
        actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    run_normally(ready, 2, seconds=1)
    assert not ready.has_finalizer(MACHINE_REF)


def test_refresh_with_key_of_another_account_changes_nothing(
    ready: CheckedEnvironment, ref: ObjectRef
) -> None:
    state = ready.state_of(ref)
    actions.replace_key(ready, CLUSTER_REF, OTHER_ACCOUNT)
    request_refresh(ready, ref)
    run_normally(ready, 3)
    assert ready.state_of(ref) == state
    assert ready.status_and_reason(*ref, "InfrastructureHealthy") == "True/Healthy"
    assert f"cannot find {ADDRESS}" in ready.condition(*ref, "DriftJobSucceeded")["message"]


@pytest.mark.parametrize("target", [CLUSTER_REF, POOL_REF], ids=lambda ref: ref.kind)
def test_change_of_region_waits_for_approval(ready: CheckedEnvironment, target: ObjectRef) -> None:
    state = ready.state_of(target)
    actions.change_region(ready, target, "south")
    run_normally(ready, 5, seconds=700)
    [plan] = pending_plans(ready)
    assert (plan["summary"]["missing"], plan["summary"]["changedSettings"]) == (1, "variables.region")
    assert (len(ready.stored(TERRAFORM_PLAN)), ready.state_of(target)) == (1, state)
    actions.approve_plans(ready, target)
    run_normally(ready, 3)
    [resource] = ready.cloud.tracked(target)
    assert ready.cloud.existing[resource].values.region == "south"


def test_apply_that_a_wrong_key_blocked_continues_when_the_key_is_corrected(
    ready: CheckedEnvironment,
) -> None:
    actions.replace_key(ready, CLUSTER_REF, OTHER_ACCOUNT)
    actions.change_size(ready, POOL_REF, 2)
    run_normally(ready, 3)
    assert pending_plans(ready)
    actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    run_normally(ready, 4)
    [resource] = ready.cloud.tracked(POOL_REF)
    assert (ready.cloud.existing[resource].values.size, pending_plans(ready)) == (2, [])


def test_key_that_changes_before_the_pod_starts_is_verified(ready: CheckedEnvironment) -> None:
    actions.delete(ready, MACHINE_REF)
    ready.settle(*MACHINE_REF)
    destroy = ready.running_job(MACHINE_REF.name, op="destroy")
    actions.replace_key(ready, CLUSTER_REF, OTHER_ACCOUNT)
    ready.checked_reconcile(CLUSTER_REF)
    ready.runner.finish(destroy)
    ready.checked_reconcile(MACHINE_REF)
    assert ready.cloud.tracked(MACHINE_REF)


def test_destroy_is_verified_after_the_stored_inputs_are_lost(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    actions.delete_secrets(env, CLUSTER_REF, "inputs")
    actions.delete(env, CLUSTER_REF)
    actions.change_region(env, CLUSTER_REF, "south")
    run_normally(env, 2)
    assert env.last_stop(CLUSTER_REF) == StopCause.SETTINGS
    actions.change_region(env, CLUSTER_REF, "north")
    run_normally(env, 3)
    assert (env.has_finalizer(CLUSTER_REF), env.cloud.existing) == (False, {})


def test_object_with_only_global_resources_left_accepts_any_region(env: CheckedEnvironment) -> None:
    """This is a known issue in docs/limits.md."""
    starting_points.reset(env, starting_points.all_ready_with_parts)
    check_with_false_response(env, CLUSTER_REF)
    run_normally(env, 1, seconds=1)
    actions.pause_object(env, MACHINE_REF, True)
    actions.replace_key(env, CLUSTER_REF, HOME_ACCOUNT, region="south")
    request_refresh(env, CLUSTER_REF)
    run_normally(env, 2, seconds=1)
    request_refresh(env, POOL_REF)
    run_normally(env, 2, seconds=1)
    assert env.status_and_reason(*POOL_REF, "InfrastructureHealthy").startswith("False/")


# Ordinary work


def test_key_rotation_starts_no_job(ready: CheckedEnvironment) -> None:
    run_normally(ready, 2, seconds=1)
    known = len(ready.cloud.runs)
    actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    run_normally(ready, 2, seconds=1)
    assert len(ready.cloud.runs) == known


@pytest.mark.parametrize("tester", [CLUSTER_REF, POOL_REF], ids=lambda ref: ref.kind)
def test_terminated_machine_is_reported_and_deleted_after_key_rotations(
    ready: CheckedEnvironment, tester: ObjectRef
) -> None:
    actions.pause_object(ready, POOL_REF if tester == CLUSTER_REF else CLUSTER_REF, True)
    actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    actions.delete_by_hand(ready, MACHINE_REF)
    request_refresh(ready, MACHINE_REF)
    run_normally(ready, 7, seconds=181)
    assert ready.status_and_reason(*MACHINE_REF, "InfrastructureHealthy") == "False/InstanceDegraded"
    actions.replace_key(ready, CLUSTER_REF, HOME_ACCOUNT)
    actions.delete(ready, MACHINE_REF)
    run_normally(ready, 7)
    assert not ready.has_finalizer(MACHINE_REF)


@pytest.mark.parametrize("release", NOT_RECORDED)
@pytest.mark.parametrize("step", ["refresh", "delete", "retired image"])
def test_machine_of_an_earlier_release_that_was_terminated_needs_no_person(
    ready: CheckedEnvironment, release: str, step: str
) -> None:
    store_as_release(ready, release)
    actions.delete_by_hand(ready, MACHINE_REF)
    if step == "retired image":
        ready.cloud.failing_lookups.add(MACHINE_REF)
    if step == "refresh":
        request_refresh(ready, MACHINE_REF)
        run_normally(ready, 7, seconds=181)
        assert ready.status_and_reason(*MACHINE_REF, "InfrastructureHealthy") == "False/InstanceDegraded"
    actions.delete(ready, MACHINE_REF)
    run_normally(ready, 8, seconds=661)
    assert not ready.has_finalizer(MACHINE_REF)


def test_verified_values_survive_a_restore(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions())
    run_normally(env, 1)
    actions.delete_by_hand(env, CLUSTER_REF)
    request_refresh(env, CLUSTER_REF)
    run_normally(env, 2)
    assert env.status_and_reason(*CLUSTER_REF, "InfrastructureHealthy") == "False/InstanceTerminated"


def test_identity_switch_within_the_account_does_not_delay_other_changes(ready: CheckedEnvironment) -> None:
    actions.change_identity(ready, CLUSTER_REF, HOME_ACCOUNT)
    actions.change_size(ready, POOL_REF, 3)
    run_normally(ready, 6, seconds=31)
    [resource] = ready.cloud.tracked(POOL_REF)
    values = ready.cloud.existing[resource].values
    assert (values.size, values.key.endswith("second-identity")) == (3, True)
    assert not ready.stored(TERRAFORM_PLAN)


@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_change_after_an_instance_was_deleted_needs_no_approval(
    ready: CheckedEnvironment, outcome: Outcome
) -> None:
    run_normally(ready, 2, seconds=1)
    actions.delete_by_hand(ready, POOL_REF)
    actions.change_size(ready, POOL_REF, 2)
    run_normally(ready, 2, seconds=1)
    ready.runner.finish(ready.running_job(POOL_REF.name, op="refresh"), outcome, "recorded")
    run_normally(ready, 7, seconds=181)
    assert (len(ready.cloud.tracked(POOL_REF)), pending_plans(ready)) == (1, [])


def terminate_instance(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.delete_by_hand(env, MACHINE_REF if ref == CLUSTER_REF else ref)


def resize(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.change_size(env, POOL_REF if ref == MACHINE_REF else ref, env.cloud.next_number())


def replace_machine(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.collect_garbage(env, ref)
    (actions.delete if env.object_of(MACHINE_REF) else actions.create)(env, MACHINE_REF)


def change_key(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.replace_key(env, ref, HOME_ACCOUNT)


def switch_identity(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.change_identity(env, ref, HOME_ACCOUNT)


def check_with_false_response(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.respond_not_found_once(env, ref)
    request_refresh(env, ref)


def check_again_after_false_response(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """A machine's check is retried within minutes. A miss that no later Job corrects looks like a migration."""
    check_with_false_response(env, ref)
    if ref == MACHINE_REF:
        run_normally(env, 4)


def retire_machine_image(env: CheckedEnvironment, ref: ObjectRef) -> None:
    if (env.object_of(MACHINE_REF) or {}).get("status", {}).get("initialization", {}).get("provisioned"):
        actions.retire_image(env, MACHINE_REF)


def delete_machine_record(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.delete_record(env, MACHINE_REF)


def update_node(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.update_node(env, MACHINE_REF)


def wait_ten_minutes(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Cluster API reports a stopped kubelet within five minutes, so no Node outlives a deleted server."""
    update_node(env, ref)
    actions.advance_time(env, ref, 601)


def crash(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.checked_reconcile(ref, crash_after=env.cloud.next_number() % 4 + 1)


ORDINARY: list[Event] = [
    terminate_instance,
    resize,
    replace_machine,
    request_refresh,
    check_again_after_false_response,
    retire_machine_image,
    delete_machine_record,
    update_node,
    crash,
    actions.start_job,
    partial(actions.finish_job, outcome="succeeded"),
    partial(actions.finish_job, outcome="failed", effect="recorded"),
    partial(actions.finish_job, outcome="interrupted", effect="recorded"),
    wait_ten_minutes,
]


MISTAKES: list[Event] = [
    partial(actions.replace_key, account=OTHER_ACCOUNT),
    partial(actions.replace_key, account=HOME_ACCOUNT, region="south"),
    partial(actions.change_identity, account=OTHER_ACCOUNT),
    partial(actions.change_region, region="south"),
    partial(actions.change_region, region="north"),
    partial(actions.finish_job, outcome="no-result", effect="recorded"),
    partial(actions.delete_secrets, group="inputs"),
    actions.delete,
    actions.delete_by_hand,
    check_with_false_response,
    actions.approve_plans,
    change_key,
]


def sequences(events: list[Event]) -> st.SearchStrategy[list[tuple[Event, ObjectRef, bool]]]:
    """Generate events, each with its object and with whether all objects are reconciled afterwards."""
    steps = st.tuples(st.sampled_from(events), st.sampled_from(ALL_REFS), st.booleans())
    return st.lists(steps, min_size=12, max_size=24)


def play(env: CheckedEnvironment, events: list[tuple[Event, ObjectRef, bool]]) -> None:
    starting_points.reset(env, starting_points.all_ready_with_parts)
    for event, ref, reconcile in events:
        env.advance(1)
        event(env, ref)
        for target in ALL_REFS if reconcile else ():
            env.checked_reconcile(target)


@chaos_profile(8)
@given(events=sequences([*MISTAKES, *ORDINARY]))
def test_no_mistake_loses_infrastructure(
    module_env: CheckedEnvironment, events: list[tuple[Event, ObjectRef, bool]]
) -> None:
    play(module_env, events)
    run_normally(module_env, 4, seconds=661)


def assert_no_person_is_needed(env: CheckedEnvironment, events: list[tuple[Event, ObjectRef, bool]]) -> None:
    """Check that the objects settle after the events, and that they can be deleted in the order of Cluster API."""
    play(env, events)
    run_normally(env, 8, seconds=661)
    assert not pending_plans(env)
    for ref in reversed(ALL_REFS):
        conditions = conditions_of(env.object_of(ref) or {})
        for type_ in ("StateReadable", "ApplyJobSucceeded"):
            assert conditions.get(type_, {}).get("status") != "False", conditions[type_]
        actions.delete(env, ref)
        for _ in range(8):
            if env.has_finalizer(ref):
                run_normally(env, 1, seconds=661)
        assert not env.has_finalizer(ref), conditions_of(env.object_of(ref) or {})
    assert not env.cloud.existing


def test_record_that_only_a_failed_refresh_has_missed_is_not_taken_for_a_moved_vm(
    env: CheckedEnvironment,
) -> None:
    """The new key delays the destroy for ten minutes. It then deletes the VM, and leaves the record in the state."""
    succeed = partial(actions.finish_job, outcome="succeeded")
    events: list[tuple[Event, ObjectRef, bool]] = [
        (delete_machine_record, CLUSTER_REF, True),
        (terminate_instance, POOL_REF, True),
        (retire_machine_image, POOL_REF, True),
        (replace_machine, POOL_REF, False),
        (request_refresh, POOL_REF, True),
        (succeed, MACHINE_REF, False),
        (change_key, CLUSTER_REF, False),
        (actions.start_job, CLUSTER_REF, False),
        (resize, POOL_REF, True),
        (resize, CLUSTER_REF, True),
        (succeed, MACHINE_REF, False),
    ]
    assert_no_person_is_needed(env, events)


# The two changes are not mixed: no object can verify a new key of an identity that its cluster has stopped using.
@pytest.mark.parametrize("change", [change_key, switch_identity])
@chaos_profile(6)
@given(data=st.data())
def test_ordinary_work_never_needs_a_person(
    module_env: CheckedEnvironment, change: Event, data: st.DataObject
) -> None:
    assert_no_person_is_needed(module_env, data.draw(sequences([change, *ORDINARY, change])))
