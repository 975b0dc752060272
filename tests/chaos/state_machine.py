"""The Hypothesis state machine that drives a cluster, a machine and a pool with random events."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, get_args

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from tests.chaos import actions, deletion_events, moves, starting_points
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, ObjectRef
from tests.chaos.invariants import REJECTING_WEBHOOK, assert_no_secret, conditions_of
from tests.chaos.profile import chaos_profile, lags
from tests.chaos.simulated_runner import Effect
from tests.chaos.starting_points import StartingPoint
from tests.support.cluster_backup import RestoreOptions, Tool
from tests.support.environment import Outcome

from captf_runtime.objects import JOB, POD, is_deleting, labels_of, name_of, uid_of
from captf_runtime.testing import faults


@dataclass(frozen=True, repr=False)
class Action:
    """A function of `actions.py` with its remaining arguments."""

    function: Callable[..., object]
    arguments: tuple[Any, ...]

    def __call__(self, env: CheckedEnvironment, ref: ObjectRef) -> None:
        self.function(env, ref, *self.arguments)

    def __repr__(self) -> str:
        return f"Action(actions.{self.function.__name__}, {self.arguments!r})"

    def _repr_pretty_(self, printer: Any, _cycle: bool) -> None:
        """Without this method, Hypothesis prints the expression that created the action."""
        printer.text(repr(self))


def calls(function: Callable[..., object], *arguments: st.SearchStrategy[Any]) -> st.SearchStrategy[Action]:
    return st.tuples(*arguments).map(lambda values: Action(function, values))


refs = st.sampled_from(ALL_REFS)
failures = "failed", "no-result", "interrupted", "deadline", "image-layout", "pull-failed"
outcomes = st.sampled_from(["succeeded", "succeeded", *failures])
effects = st.sampled_from(get_args(Effect))
accounts = st.sampled_from([actions.HOME_ACCOUNT, actions.OTHER_ACCOUNT])
policies = st.sampled_from(["Retain", "Destroy", None])

fault_actions = st.one_of(
    *(
        st.builds(action, after_commit=st.booleans())
        for action in (faults.conflict, faults.internal_error, faults.reset)
    ),
    st.sampled_from([faults.too_many_requests(None), faults.too_many_requests(1), faults.unavailable()]),
)
api_faults = st.one_of(
    st.builds(
        ApiFault,
        action=fault_actions,
        verb=st.just("create,update,patch,delete"),
        after=st.integers(0, 5),
        times=st.sampled_from([1, 1, 2, 6]),
    ),
    st.builds(ApiFault, action=fault_actions, after=st.integers(0, 20), times=st.sampled_from([1, 6])),
    st.builds(
        ApiFault,
        action=fault_actions,
        resource=st.sampled_from(["secrets", "leases", "jobs", "terraformmachines", "terraformclusters"]),
        after=st.integers(0, 3),
        times=st.sampled_from([1, 6]),
    ),
)
rejections = st.builds(
    ApiFault,
    action=st.sampled_from(
        [
            faults.forbidden(f'admission webhook "{REJECTING_WEBHOOK}" denied the request'),
            faults.error(500, "InternalError", f'failed calling webhook "{REJECTING_WEBHOOK}"'),
        ]
    ),
    verb=st.sampled_from(["create,update,patch,delete", "create", "update,patch", "delete", "get,list"]),
    resource=st.sampled_from(
        [None, "secrets", "jobs", "leases", "terraformplans", *(f"{ref.kind.lower()}s" for ref in ALL_REFS)]
    ),
    subresource=st.just(""),
    times=st.none(),
)
job_events = st.one_of(
    calls(actions.finish_job, st.just("failed"), effects),
    calls(actions.finish_job, outcomes, effects, st.integers(1, 3)),
    calls(actions.start_job),
    calls(actions.delete_running_job, effects, st.booleans()),
    calls(actions.api_outage_during_run, st.sampled_from(get_args(actions.OutageEnding))),
    calls(actions.lose_response),
    calls(actions.lose_result, st.sampled_from(get_args(actions.UnreadEnding)), st.booleans()),
    calls(actions.take_backup),
    calls(actions.replace_key, accounts),
)
background_events = st.one_of(
    calls(actions.finish_job, outcomes, effects, st.integers(1, 3)),
    calls(actions.start_job),
    calls(actions.delete_running_job, effects, st.booleans()),
    calls(actions.orphan_job),
    calls(actions.hide_jobs_from_cache, st.booleans()),
    calls(actions.advance_time, st.sampled_from([1, 6, 31, 61, 121, 601, 2000, 5000])),
    calls(actions.restart_manager),
    calls(deletion_events.sweep),
    calls(actions.take_backup),
)
propagations = st.sampled_from(["Background", *get_args(actions.Propagation)])
drain_events = st.one_of(
    calls(actions.start_drain, st.sampled_from(["Background", "Foreground"])),
    calls(actions.delete_directly, propagations),
    calls(actions.end_drain),
    calls(actions.collect_garbage),
)
common_actions = st.one_of(
    calls(actions.create, st.sampled_from([None, None, "Retain", "Destroy"]), st.booleans()),
    calls(actions.delete, propagations),
    calls(actions.abandon, st.sampled_from(["uid", "uid", "wrong value", None])),
    calls(actions.request_state_restore, st.sampled_from(["newest", "oldest", "not a number", "999", None])),
    calls(actions.confirm_no_resources, st.booleans()),
    calls(actions.set_deletion_policy, policies),
    calls(actions.set_default_deletion_policy, policies),
    calls(actions.set_adopt, st.booleans()),
    calls(actions.delete_secrets, st.sampled_from(get_args(actions.SecretGroup))),
    calls(actions.delete_finished_jobs),
    calls(actions.replace_with_manifest),
)
rare_actions = st.one_of(
    calls(actions.pause_object, st.booleans()),
    calls(actions.pause_cluster, st.booleans()),
    calls(actions.manage_externally, st.booleans()),
    calls(actions.corrupt_state, st.sampled_from(get_args(actions.Corruption))),
    calls(actions.corrupt_backups),
    calls(actions.delete_retained_secrets),
    calls(actions.delete_owner),
    calls(actions.remove_finalizers),
    st.sampled_from(
        [
            actions.deny_namespace,
            actions.delete_credentials,
            actions.delete_identity,
            *[actions.recreate_identity] * 2,
        ]
    ).flatmap(calls),
    calls(actions.collect_garbage),
    calls(actions.delete_namespace, st.sampled_from(["unchanged", "unrecorded"])),
    calls(actions.create_namespace),
    calls(actions.confirm_destroy, st.booleans()),
    st.sampled_from(
        [
            deletion_events.require_approvals,
            deletion_events.break_job_policy,
            deletion_events.delete_bootstrap_data,
            deletion_events.delete_runner_access,
            deletion_events.lock_state,
            deletion_events.unlock_state,
            deletion_events.add_neighbours,
        ]
    ).flatmap(calls),
)
value_changes = st.one_of(
    calls(actions.change_region, st.sampled_from(["south", "north"])),
    calls(actions.change_zone, st.sampled_from(["a", "b"])),
    calls(actions.replace_key, accounts),
    calls(actions.delete_by_hand),
    calls(actions.change_size, st.integers(1, 3)),
    calls(actions.change_identity, accounts),
    calls(actions.rotate_password, st.integers(1, 2)),
    calls(actions.approve_plans),
    calls(actions.set_destroy_image),
)
host_events = st.one_of(
    calls(actions.respond_not_found, st.sampled_from([30, 150, 900])),
    calls(actions.delete_inventory_record),
    calls(actions.cut_off_node, st.booleans()),
    calls(actions.rename_server),
    calls(actions.set_power, st.booleans()),
)
run_requests = calls(
    actions.request_run,
    st.sampled_from(["retry", "retry", "refresh", "drift"]),
    st.sampled_from(["a", "b", "c", None]),
)
restore_options = st.builds(
    RestoreOptions, st.sampled_from([Tool.VELERO, *Tool]), st.booleans(), st.booleans(), st.booleans()
)
disasters = st.one_of(
    calls(actions.restore_backup, restore_options),
    calls(actions.restore_backup, st.builds(RestoreOptions, st.just(Tool.KUBECTL), jobs=st.booleans())),
    calls(actions.api_outage_during_run, st.sampled_from(get_args(actions.OutageEnding))),
    calls(actions.restore_with_old_owner, st.sampled_from(get_args(actions.OwnerKind))),
    calls(actions.restore_late_secrets),
    st.sampled_from([actions.reinstall_crd, actions.delete_crd]).flatmap(calls),
    calls(actions.hand_over, st.booleans()),
    calls(moves.move_cluster, st.none() | value_changes | run_requests | calls(actions.start_drain)),
)
#: These actions tolerate a webhook that fails closed.
outage_events = st.one_of(
    calls(actions.hand_over, st.booleans()),
    drain_events,
    calls(actions.finish_job, outcomes, effects),
    calls(actions.delete, propagations),
    calls(actions.delete_owner),
    calls(actions.replace_with_manifest),
    calls(actions.delete_crd),
    calls(actions.delete_namespace, st.just("unchanged")),
)


class ManagementCluster(RuleBasedStateMachine):
    """Random events in one namespace.

    Hypothesis disables random rules in each example. Actions are grouped into a few rules so that most examples
    still contain reconciles, crashes and faults.
    """

    def __init__(self, env: CheckedEnvironment, start: StartingPoint) -> None:
        super().__init__()
        self.env = env
        self.ends_with_hand_over = False
        starting_points.reset(env, start)

    @initialize(job_ttl=st.booleans(), cache_lags=st.just({}) | lags, ending=st.integers(0, 3))
    def set_up(self, job_ttl: bool, cache_lags: dict[str, int], ending: int) -> None:
        # Little can happen after a hand-over, so it is rare as a step and frequent as the end of an example.
        self.ends_with_hand_over = ending == 0
        self.env.jobs_expire = job_ttl
        self.env.cache.lag(cache_lags)

    @rule(ref=refs, count=st.integers(1, 3))
    def reconcile(self, ref: ObjectRef, count: int) -> None:
        for _ in range(count):
            self.env.checked_reconcile(self._existing(ref))
            actions.update_node(self.env, MACHINE_REF)
            actions.check_health(self.env, MACHINE_REF)

    @rule(ref=refs, after=st.integers(1, 6), count=st.integers(1, 3), finish_jobs=st.booleans())
    def reconcile_with_crash(self, ref: ObjectRef, after: int, count: int, finish_jobs: bool) -> None:
        ref = self._existing(ref)
        for number in range(count):
            if finish_jobs:
                self._finish_jobs(ref)
            self.env.checked_reconcile(ref, crash_after=after + number)

    @rule(ref=refs, fault=api_faults, finish_jobs=st.booleans())
    def reconcile_with_fault(self, ref: ObjectRef, fault: ApiFault, finish_jobs: bool) -> None:
        ref = self._existing(ref)
        if finish_jobs:
            self._finish_jobs(ref)
        self.env.checked_reconcile(ref, fault=fault)

    @rule(
        ref=refs,
        rejection=rejections,
        events=st.lists(common_actions | value_changes | job_events, min_size=1, max_size=3),
        seconds=st.sampled_from([61, 601, 2000]),
    )
    def lasting_rejection(
        self, ref: ObjectRef, rejection: ApiFault, events: list[Action], seconds: int
    ) -> None:
        """Reject one kind of the manager's requests for minutes or hours, while users act and Jobs finish."""
        ref = self._existing(ref)
        for action in events:
            action(self.env, ref)
            for _ in range(2):
                self.env.checked_reconcile(ref, fault=rejection)
                self._finish_jobs(ref)
                actions.advance_time(self.env, ref, seconds)

    @rule(ref=refs, all_objects=st.booleans(), seconds=st.sampled_from([31, 61, 601]))
    def run_normally(self, ref: ObjectRef, all_objects: bool, seconds: int) -> None:
        """Collect garbage, let Jobs succeed, advance the clock and reconcile."""
        self.env.collect_garbage()
        for target in ALL_REFS if all_objects else (self._existing(ref),):
            if self.env.object_of(target) is not None:
                self._finish_jobs(target)
                actions.advance_time(self.env, target, seconds)
                self.reconcile(target, 3)

    @rule(ref=refs, action=background_events)
    def background_event(self, ref: ObjectRef, action: Action) -> None:
        action(self.env, ref)

    @rule(ref=refs, action=common_actions, reconciles=st.integers(0, 2))
    def common_action(self, ref: ObjectRef, action: Action, reconciles: int) -> None:
        action(self.env, ref)
        self.reconcile(ref, reconciles)

    @rule(ref=refs, action=rare_actions, reconciles=st.integers(0, 2))
    def rare_action(self, ref: ObjectRef, action: Action, reconciles: int) -> None:
        action(self.env, ref)
        self.reconcile(ref, reconciles)

    @rule(ref=refs, action=value_changes, then=st.none() | job_events)
    def change_values(self, ref: ObjectRef, action: Action, then: Action | None) -> None:
        """Change an input. Optionally reconcile, and let an event hit the Job that this starts."""
        ref = self._existing(ref)
        action(self.env, ref)
        if then is not None:
            self._hit_next_job(ref, then)

    @rule(ref=refs, action=run_requests, fail_first=st.booleans(), then=st.none() | job_events)
    def request_run(self, ref: ObjectRef, action: Action, fail_first: bool, then: Action | None) -> None:
        """Request a run, optionally after the running Job has failed, and let an event hit the requested Job."""
        ref = self._existing(ref)
        if fail_first:
            self._finish_jobs(ref, "failed")
            self.reconcile(ref, 1)
        action(self.env, ref)
        if then is not None:
            self._hit_next_job(ref, then)

    @rule(ref=refs, action=disasters, reconciles=st.integers(0, 3))
    def disaster(self, ref: ObjectRef, action: Action, reconciles: int) -> None:
        action(self.env, self._existing(ref))
        self.env.check_invariants()
        for _ in range(reconciles):
            for target in ALL_REFS:
                self.env.checked_reconcile(target)

    @rule(
        events=st.lists(st.tuples(refs, outage_events), min_size=1, max_size=3), retried_at_once=st.booleans()
    )
    def manager_outage(self, events: list[tuple[ObjectRef, Action]], retried_at_once: bool) -> None:
        """Let events happen without a manager. The garbage collector retries before or after the first reconciles."""
        with self.env.manager_down():
            for ref, action in events:
                action(self.env, ref)
            actions.advance_time(self.env, CLUSTER_REF, 61)
        if retried_at_once:
            self.env.collect_garbage()
        for _ in range(2):
            for ref in ALL_REFS:
                self.env.checked_reconcile(ref)
            self.env.collect_garbage()

    @rule(events=st.lists(drain_events, min_size=1, max_size=3), reconciles=st.integers(0, 2))
    def drain(self, events: list[Action], reconciles: int) -> None:
        for action in events:
            action(self.env, MACHINE_REF)
            self.reconcile(MACHINE_REF, reconciles)

    @precondition(lambda self: MACHINE_REF in self.env.cloud.health_checks)
    @rule(action=host_events, pauses=st.lists(st.sampled_from([31, 121, 181]), min_size=1, max_size=3))
    def host_fault(self, action: Action, pauses: list[int]) -> None:
        """Let something happen to the machine's host, and let a few checks run."""
        action(self.env, MACHINE_REF)
        for seconds in pauses:
            self.reconcile(MACHINE_REF, 2)
            self._finish_jobs(MACHINE_REF)
            self.reconcile(MACHINE_REF, 1)
            actions.advance_time(self.env, MACHINE_REF, seconds)

    @rule(ref=refs, action=job_events)
    def disturb_next_job(self, ref: ObjectRef, action: Action) -> None:
        self._hit_next_job(self._existing(ref), action)

    @invariant()
    def safety_invariants_hold(self) -> None:
        self.env.check_invariants()

    def teardown(self) -> None:
        """Check that every object can be deleted, unless the example has already failed."""
        if sys.exc_info()[0] is not None:
            return
        env = self.env
        if self.ends_with_hand_over:
            self.manager_outage([(CLUSTER_REF, Action(actions.hand_over, ()))], retried_at_once=False)
        env.cache.hidden.clear()
        actions.pause_cluster(env, CLUSTER_REF, False)
        for ref in reversed(ALL_REFS):
            if (obj := env.object_of(ref)) is not None:
                actions.pause_object(env, ref, False)
                actions.manage_externally(env, ref, False)
                if not is_deleting(obj):
                    actions.delete(env, ref)
                actions.end_drain(env, ref)
                # The UID is seeded, so this picks one of the two options reproducibly.
                self._complete_deletion(ref, try_abandon=uid_of(obj) >= "8")
                if env.object_of(ref) is not None:
                    env.server.step()  # Only the garbage collector removes the finalizer `foregroundDeletion`.
        if env.late_secrets.items:
            actions.restore_late_secrets(env, CLUSTER_REF)
            env.check_invariants()
        deletion_events.sweep(env, CLUSTER_REF)
        assert_no_secret(env.scrape(), "the metrics")

    def _existing(self, ref: ObjectRef) -> ObjectRef:
        """Return `ref`, or another object if it does not exist: reconciling a missing object tests little."""
        return next((other for other in (ref, *ALL_REFS) if self.env.object_of(other) is not None), ref)

    def _hit_next_job(self, ref: ObjectRef, action: Action) -> None:
        self.reconcile(ref, 2)
        action(self.env, ref)
        self.env.check_invariants()
        self.reconcile(ref, 2)

    def _finish_jobs(self, ref: ObjectRef, outcome: Outcome = "succeeded") -> None:
        for job in self.env.unfinished_jobs(ref):
            self.env.runner.finish(job, outcome)

    def _complete_deletion(self, ref: ObjectRef, *, try_abandon: bool) -> None:
        """Let the destroy run. If the deletion is held, use the recovery options that the conditions suggest."""
        env = self.env
        actions.recreate_identity(env, ref)
        self._reconcile_until_deleted(ref, "succeeded")
        if env.has_finalizer(ref):
            env.cloud.waits_for_person.add("a blocked deletion")
        if env.has_finalizer(ref) and not try_abandon:
            actions.confirm_destroy(env, ref, allow_missing=True)
            self._reconcile_until_deleted(ref, "succeeded")
        if env.has_finalizer(ref) and (try_abandon or env.namespace_is_terminating()):
            actions.set_deletion_policy(env, ref, "Destroy")
            actions.abandon(env, ref, "uid")
            self._reconcile_until_deleted(ref, "failed")
        if env.has_finalizer(ref):
            actions.set_deletion_policy(env, ref, "Retain")
            self._reconcile_until_deleted(ref, "failed")
        assert not env.has_finalizer(ref), (
            f"{ref} cannot be deleted: {conditions_of(env.object_of(ref) or {})}"
        )

    def _reconcile_until_deleted(self, ref: ObjectRef, outcome: Outcome) -> None:
        for _ in range(10):
            if not self.env.has_finalizer(ref):
                return
            self._finish_jobs(ref, outcome)
            self._remove_orphaned_pods()
            actions.advance_time(self.env, ref, max(self.env.checked_reconcile(ref).requeue, 1))

    def _remove_orphaned_pods(self) -> None:
        jobs = {name_of(job) for job in self.env.stored(JOB)}
        for pod in self.env.stored(POD):
            if labels_of(pod).get("job-name") not in jobs:
                self.env.remove(POD, name_of(pod))


PROFILE = chaos_profile(4)


def run_sequence(
    machine: type[ManagementCluster], env: CheckedEnvironment, start: StartingPoint, seed: int
) -> None:
    # Within one run, Hypothesis derives most examples from earlier ones. Separate seeds cover more for the same
    # time. Each run has two examples, because the first is always the simplest possible.
    examples = itertools.count()

    @hypothesis.seed(f"{start.__name__} {seed}")
    def factory() -> ManagementCluster:
        example = machine(env, start)
        if next(examples) == 0 and seed != 0:
            example.teardown = lambda: None  # The simplest example is the same for every seed.
        return example

    run_state_machine_as_test(factory, settings=hypothesis.settings(PROFILE, max_examples=2))
