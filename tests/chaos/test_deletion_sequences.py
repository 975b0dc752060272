"""Deletions follow their rules whatever is in their way, and whatever the user tries next.

The state machine of `test_invariants.py` has the same events, but few of its steps hit a terminating object. Here each
sequence deletes the machine, the pool and the cluster, with obstacles before and after each deletion.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, get_args

import pytest
from tests.chaos import actions, deletion_events, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import kind_of
from tests.chaos.deletion_rules import facts
from tests.chaos.deletion_rules.cleanup import RUNNER
from tests.chaos.profile import chaos_profile
from tests.support.environment import TEAM

from captf_controllers.api.storage_keys import STATE_BACKUP_SERIAL
from captf_runtime.objects import SERVICE_ACCOUNT, annotations_of

#: An action, and the choices for each of its remaining arguments.
Event = tuple[Callable[..., None], *tuple[list[Any], ...]]

FAILURES = ["failed", "deadline", "image-layout", "pull-failed", "interrupted"]


def reconcile(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Reconcile until the object waits, so that the rules about waits apply."""
    for _ in range(4):
        if env.object_of(ref) is None or env.checked_reconcile(ref).idle:
            return


def fail_jobs(env: CheckedEnvironment, ref: ObjectRef, outcome: Any, count: int) -> None:
    """Let the next Jobs fail. Reconciles during each backoff give the controller the chance to retry early."""
    for _ in range(count):
        for seconds in (0, 50, 50, 400, 110):
            actions.advance_time(env, ref, seconds)
            reconcile(env, ref)
            if env.unfinished_jobs(ref):
                break
        # A real Job takes time. Two Jobs that start and end in the same second have no order.
        actions.advance_time(env, ref, 1)
        for job in env.unfinished_jobs(ref):
            env.runner.finish(job, outcome)


def run_jobs(env: CheckedEnvironment, ref: ObjectRef, seconds: float) -> None:
    actions.advance_time(env, ref, seconds)
    reconcile(env, ref)
    for job in env.unfinished_jobs(ref):
        env.runner.finish(job)


def give_up_running_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete a Job whose pod keeps running for its grace period, and retain the object."""
    reconcile(env, ref)
    actions.start_job(env, ref)
    actions.delete_running_job(env, ref, "unchanged", pod_stays=True)
    actions.set_deletion_policy(env, ref, "Retain")
    actions.advance_time(env, ref, 61)


def replace_object(env: CheckedEnvironment, ref: ObjectRef, adopt: bool) -> None:
    """Delete the object with Retain, and create another one with its name."""
    actions.set_deletion_policy(env, ref, "Retain")
    actions.delete(env, ref)
    reconcile(env, ref)
    env.collect_garbage()
    actions.create(env, ref, adopt=adopt)


def lose_all_secrets(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for group in get_args(actions.SecretGroup):
        actions.delete_secrets(env, ref, group)


def delete_during_drain(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the object while its Machine is drained, as the garbage collector may."""
    actions.start_drain(env, ref)
    if env.is_draining(ref) and env.object_of(ref) is not None:
        env.server.objects.delete(kind_of(ref), TEAM, ref.name, {})  # This bypasses the webhook.
        reconcile(env, ref)


def abandon_during_apply_of_cluster(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete and abandon the object while its destroy has to wait for a Job of the cluster."""
    if ref == CLUSTER_REF:
        return
    actions.change_size(env, CLUSTER_REF, env.cloud.next_number())
    reconcile(env, CLUSTER_REF)
    actions.abandon(env, ref, "uid")
    actions.delete(env, ref)
    reconcile(env, ref)
    run_jobs(env, CLUSTER_REF, 0)
    reconcile(env, CLUSTER_REF)


#: The ways in which a deletion begins.
DELETIONS = [*[actions.delete] * 6, delete_during_drain, abandon_during_apply_of_cluster]
OBSTACLES: list[Event] = [
    (actions.delete_secrets, ["state", "state", "inputs", "backups"]),
    (actions.corrupt_state, [*get_args(actions.Corruption)]),
    (lose_all_secrets,),
    (actions.deny_namespace,),
    (actions.delete_identity,),
    (actions.abandon, ["uid", "uid", "wrong value"]),
    (actions.set_deletion_policy, ["Retain"]),
    (actions.set_default_deletion_policy, ["Retain", "Destroy"]),
    (actions.request_state_restore, ["newest", "999"]),
    (actions.change_zone, ["b"]),
    (deletion_events.require_approvals,),
    (deletion_events.break_job_policy,),
    (deletion_events.delete_bootstrap_data,),
    (deletion_events.delete_runner_access,),
    (deletion_events.lock_state,),
    (deletion_events.add_neighbours,),
    *[(replace_object, [False, False, True])] * 2,
]
DURING_DELETION: list[Event] = [
    *[(fail_jobs, FAILURES, [1, 2, 4])] * 4,
    *[(run_jobs, [0, 61, 601])] * 2,
    *[(actions.abandon, ["uid", "uid", "wrong value"])] * 2,
    (actions.set_deletion_policy, ["Retain", "Destroy"]),
    (actions.set_adopt, [True]),
    (actions.request_state_restore, ["newest"]),
    (actions.recreate_identity,),
    (actions.delete_running_job, ["unchanged"], [True]),
    (give_up_running_job,),
    (actions.delete_namespace, ["unchanged"]),
    (deletion_events.unlock_state,),
    (deletion_events.sweep,),
]
STARTS = [starting_points.all_ready, starting_points.all_ready, starting_points.machine_and_pool_applying]


def play(env: CheckedEnvironment, ref: ObjectRef, events: list[Event], chance: random.Random) -> None:
    """Run and print one random event, and reconcile."""
    action, *choices = chance.choice(events)
    arguments = [chance.choice(values) for values in choices]
    print(action.__name__, ref.name, *arguments)
    action(env, ref, *arguments)
    env.check_invariants()
    reconcile(env, ref)


def finish_deletion(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Let the destroy succeed if it can, and abandon the object otherwise."""
    actions.delete(env, ref)  # An event may have replaced the object.
    run_jobs(env, ref, 601)
    reconcile(env, ref)
    if env.has_finalizer(ref) and not env.unfinished_jobs(ref):
        env.cloud.waits_for_person.add("a blocked deletion")
    actions.set_deletion_policy(env, ref, "Destroy")
    actions.abandon(env, ref, "uid")
    for _ in range(4):
        if env.has_finalizer(ref):
            run_jobs(env, ref, 601)
    assert not env.has_finalizer(ref), f"{ref} cannot be deleted: {env.get(*ref)['status']}"


@pytest.mark.parametrize("seed", range(chaos_profile(48).max_examples))
def test_random_deletions_follow_the_rules(module_env: CheckedEnvironment, seed: int) -> None:
    env, chance = module_env, random.Random(seed)
    starting_points.reset(env, chance.choice(STARTS))
    # The cluster is sometimes deleted first, and must then wait.
    early = chance.choice([None, None, None, actions.delete])
    for ref in reversed(ALL_REFS):
        for _ in range(chance.randint(0, 2)):
            play(env, ref, OBSTACLES, chance)
        if propagation := random.Random(f"{seed} prune {ref.name}").choice(
            [None, "Background", "Foreground"]
        ):
            print("prune_protected_cluster", propagation)
            deletion_events.prune_protected_cluster(env, propagation)
        if early:
            early(env, ALL_REFS[0])
            reconcile(env, ALL_REFS[0])
        deletion = random.Random(f"{seed} {ref.name}").choice(DELETIONS)
        print(deletion.__name__, ref.name)
        deletion(env, ref)
        actions.delete(env, ref)
        if chance.random() < 0.3:
            deletion_events.reject_next_job(env, ref)
        for _ in range(3):
            if env.object_of(ref) is not None:
                play(env, ref, [*DURING_DELETION, *chance.sample(OBSTACLES, 3)], chance)
        finish_deletion(env, ref)
        env.collect_garbage()
        actions.recreate_identity(env, ref)
    deletion_events.sweep(env, ref)


@pytest.mark.parametrize(("lag", "kept"), [(0, [2, 3, 4, 5, 6]), (3, [3, 4, 5, 6, 7])])
def test_backups_are_pruned_only_until_the_cache_shows_the_deletion(
    env: CheckedEnvironment, lag: int, kept: list[int]
) -> None:
    starting_points.cluster_ready(env)
    for size in range(11, 16):
        actions.change_size(env, CLUSTER_REF, size)
        run_jobs(env, CLUSTER_REF, 61)
    env.cache.lag({CLUSTER_REF.kind: lag})
    actions.delete(env, CLUSTER_REF)
    env.checked_reconcile(CLUSTER_REF)
    backups = filter(facts.is_backup, env.secrets_of(CLUSTER_REF))
    assert sorted(int(annotations_of(one)[STATE_BACKUP_SERIAL]) for one in backups) == kept


def test_sweep_is_delayed_while_the_cache_shows_a_deleted_cluster(env: CheckedEnvironment) -> None:
    starting_points.all_deleting(env)
    finish_deletion(env, POOL_REF)
    env.cache.lag({CLUSTER_REF.kind: 3600})
    actions.remove_finalizers(env, CLUSTER_REF)
    finish_deletion(env, MACHINE_REF)
    assert not any(map(env.object_of, ALL_REFS))
    assert env.peek(SERVICE_ACCOUNT, RUNNER)
    deletion_events.sweep(env, MACHINE_REF)
    assert env.peek(SERVICE_ACCOUNT, RUNNER) is None
