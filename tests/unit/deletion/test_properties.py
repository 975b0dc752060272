"""Property tests of the deletion decision: no untracked resource, no blind destroy, always a recovery option."""

from __future__ import annotations

import copy
import dataclasses
import re
import string
from datetime import UTC, datetime, timedelta
from typing import Literal

from hypothesis import assume, example, given, settings
from hypothesis import strategies as st
from tests.support.examples import examples
from tests.support.strategies import builds_all
from tests.unit.deletion.situation import FAILED, STARTABLE, Situation, decide

from captf_controllers.advice.catalog import options_for
from captf_controllers.advice.recovery import context_of
from captf_controllers.api import causes
from captf_controllers.api.causes import AWAITING_RESCUE
from captf_controllers.api.reasons import SIDE_EFFECTS
from captf_controllers.contract.rendering import Files
from captf_controllers.deletion import decision
from captf_controllers.deletion.decision import AdoptRetained, Cleanup, Start, Step
from captf_controllers.deletion.waits import Wait
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.ledger.marks import ACCEPT_STATE, START_FRESH
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import DurableInputs
from captf_controllers.ledger.unfinished import Progress
from captf_controllers.missing.explanation import Explanation
from captf_controllers.observe.evidence import (
    NO_INPUTS,
    TERMINATING,
    TOO_LARGE,
    Dependent,
    Subject,
    credentials_blocker,
)
from captf_controllers.observe.holds import StateHold, may_list_resources, present_state
from captf_controllers.observe.side_effects import MoveEvidence, SideEffect, is_left_behind
from captf_controllers.reconcile import next_job as live
from captf_controllers.state.parsing import State
from captf_controllers.state.restore import RestoreEvaluation
from captf_controllers.status.observation import Observation

UID = "5f1d3c2a-0000-4000-8000-00000000000a"
RETAIN = "spec.deletionPolicy: Retain"
ABANDON = f"captf.io/abandon-infrastructure={UID}"
CONFIRM_DESTROY = re.compile(f"captf.io/destroy-infrastructure={UID}(?!/allow-missing)")
CAUSES = (causes.NO_CREDENTIALS, TERMINATING, NO_INPUTS)
#: Each step occurs at most once: dependents, adoption, restore, side effect, drain, destroy, backoff, cleanup.
MAX_STEPS = 8

NOW = datetime(2026, 9, 25, 12, 0, tzinfo=UTC)
moments = st.one_of(
    st.none(), st.integers(-(10**6), 10**4).map(lambda seconds: NOW + timedelta(seconds=seconds))
)
subjects = st.sampled_from(
    [
        Subject(kind, "team-a", name, UID)
        for kind in ("TerraformCluster", "TerraformMachine", "TerraformMachinePool")
        for name in ("m1", "n" * 253)
    ]
)
texts = st.text(max_size=60)
#: A Kubernetes name cannot start with a hyphen. No command is offered for such a value, because it reads as a flag.
names = st.text(string.ascii_lowercase + string.digits + "-", min_size=1, max_size=20).filter(
    lambda name: not name.startswith("-")
)
dependents = builds_all(
    Dependent,
    kind=st.sampled_from(("TerraformMachine", "TerraformMachinePool")),
    name=names,
    deleting=st.booleans(),
    owned=st.booleans(),
)
unreadable = builds_all(
    StateHold,
    reason=st.sampled_from(("StateLost", "StateCorrupt", "StateEncrypted", "StateInconsistent")),
    detail=texts,
    job=st.just(""),
    annotation=st.sampled_from(("", "", ACCEPT_STATE, START_FRESH)),
    too_large=st.booleans(),
    too_many_outputs=st.booleans(),
).map(
    lambda hold: dataclasses.replace(
        hold,
        annotation=hold.annotation if hold.reason == "StateLost" else "",
        too_large=hold.too_large and hold.reason == "StateCorrupt",
        too_many_outputs=hold.too_many_outputs and hold.too_large and hold.reason == "StateCorrupt",
    )
)
unknown_outcome = st.builds(StateHold, st.just("ApplyOutcomeUnknown"), texts, names)  # type: ignore[arg-type]
abandons = st.one_of(st.none(), st.just(UID), st.sampled_from((UID.upper(), f" {UID}", "")), texts)
restores = st.sampled_from(
    (
        RestoreEvaluation(),
        RestoreEvaluation(not_found="x"),
        RestoreEvaluation(not_found="x", blocks_destroy=True),
        RestoreEvaluation(consumed=True),
        STARTABLE,
    )
)
failures = st.builds(
    FAILED._replace,
    reason=st.sampled_from(("DestroyFailed", "JobDeadlineExceeded", "ImagePullFailed", "ImageInvalid")),
    error=texts,
)
blockers = st.one_of(
    st.builds(
        Observation,
        st.sampled_from(("IdentityAllowed", "CredentialsMirrored", "RunnerRBACReady")),
        st.sampled_from(("False", "Unknown")),
        st.sampled_from(("NamespaceNotAllowed", "IdentityNotFound", "SecretNotFound", "MirrorFailed")),
        texts,
    ).map(credentials_blocker),
    st.builds(Blocker, st.sampled_from((TERMINATING, NO_INPUTS, TOO_LARGE)), texts),
    st.builds(
        Blocker,
        st.sampled_from(("WaitingForJobSlot", "WaitingForRunLease", "WaitingForClusterOperation")),
        texts,
        st.floats(1, 60),
    ),
)


side_effects = st.builds(SideEffect, st.sampled_from(sorted(SIDE_EFFECTS)), texts)
rarely = st.sampled_from((False, False, False, True))


def make_consistent(facts: Situation) -> Situation:
    """Remove the combinations that no reconcile can observe."""
    return dataclasses.replace(
        facts,
        has_state=facts.has_state and facts.state_hold is None,
        retain_loses_state=facts.retain_loses_state and facts.namespace_terminating,
        destroy_backoff=facts.destroy_backoff if facts.failed_destroy else 0.0,
    )


def all_facts() -> st.SearchStrategy[Situation]:
    """Generate the facts that a reconcile can gather, with a readable, an unreadable or no state."""
    return builds_all(
        Situation,
        subject=subjects,
        destroy_succeeded=st.integers(0, 9).map(lambda number: number == 9),
        cluster_name=names,
        dependents=st.just(()) | st.lists(dependents, max_size=6).map(tuple),
        owner_is_live=st.booleans(),
        policy=st.sampled_from(("Destroy", "Destroy", "Retain")),
        adopt_retained=st.booleans(),
        retained_by=st.sampled_from(("", "", "", "another-uid")),
        has_state=st.sampled_from((True, True, False)),
        state_hold=sometimes(unreadable | unknown_outcome),
        abandon=abandons,
        restore=restores,
        side_effect=sometimes(side_effects),
        namespace_terminating=rarely,
        retain_loses_state=st.booleans(),
        drain=st.sampled_from(("", "", "Waiting for the drain of Node n1")),
        failed_creations=st.sampled_from(((), ("module.role.aws_instance.node",))),
        failed_destroy=st.none() | failures,
        resources_missing=st.booleans(),
        missing=st.none()
        | st.builds(Explanation, st.sampled_from(sorted(causes.ASKS_PERSON - {causes.MAY_BE_IN_USE}))),
        destroy_backoff=st.just(0.0) | st.floats(0.001, 600),
        next_attempt=st.sampled_from(("", "2026-09-25T12:01:00Z")),
    ).map(make_consistent)


def sometimes(values: st.SearchStrategy) -> st.SearchStrategy:
    """Generate mostly None, so that enough examples reach the last rules of the decision."""
    return rarely.flatmap(lambda is_set: values if is_set else st.none())


def retains(facts: Situation, step: Step) -> bool:
    """Return whether the step keeps the state. In a terminating namespace, that needs `captf rescue` first."""
    if facts.retain_loses_state:
        return isinstance(step, Wait) and step.reason == AWAITING_RESCUE
    return step == Cleanup("retained")


def blocking_dependents(facts: Situation) -> list[Dependent]:
    """Retain after a side effect must not require the deletion of a running cluster's machines."""
    keeps_cluster = facts.side_effect is not None and facts.policy == "Retain"
    return [dependent for dependent in facts.dependents if dependent.deleting or not keeps_cluster]


def describes_resources(facts: Situation) -> bool:
    """Return True if live resources may exist, because the state is readable, unreadable or lost."""
    return facts.has_state or facts.state_hold is not None


def all_steps(facts: Situation, blocker: Blocker | None) -> list[Step]:
    """Return the decided step, followed by the step for the blocked start if there is one."""
    step = decide(facts)
    if isinstance(step, Start) and blocker is not None:
        return [step, decision.decide_blocked(facts, facts.state, step.operation, blocker)]
    return [step]


def final_step(facts: Situation, blocker: Blocker | None) -> Step:
    return all_steps(facts, blocker)[-1]


def message(facts: Situation, blocker: Blocker | None) -> str:
    """Join all condition messages. The conditions of a start are set even if it is blocked."""
    steps = [step for step in all_steps(facts, blocker) if isinstance(step, Wait | Start)]
    return " ".join(condition.message for step in steps for condition in step.conditions)


class TestSafety:
    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_the_finalizer_stays_while_a_state_may_describe_resources(self, facts, blocker):
        for step in all_steps(facts, blocker):
            if not isinstance(step, Cleanup):
                continue
            match step.mode:
                case "destroyed":
                    assert facts.destroy_succeeded
                case "no-state":
                    assert not describes_resources(facts)
                    assert not facts.retained_by
                case "retained":
                    assert facts.policy == "Retain"
                    assert not facts.retain_loses_state
                case "abandoned":
                    assert facts.abandon == UID
                    assert facts.policy != "Retain"
                    assert step.detail
                case "released":
                    assert step.retaining_uid == facts.retained_by != ""
                    assert not facts.adopt_retained

    @settings(max_examples=examples(400))
    @given(all_facts())
    def test_destroy_never_starts_on_an_unreadable_state_or_during_a_drain(self, facts):
        step = decide(facts)
        if isinstance(step, Start) and step.operation == "destroy":
            assert facts.has_state
            assert facts.state_hold is None
            assert facts.side_effect is None
            assert not facts.drain
            assert not facts.retained_by
            assert facts.policy == "Destroy"
        if isinstance(step, Start) and step.operation == "restore":
            assert facts.state_hold is not None
            assert facts.restore.start is not None

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_retain_takes_precedence_over_abandon_backoff_holds_and_restores(self, facts, blocker):
        facts = dataclasses.replace(facts, policy="Retain", retained_by="")
        assume(not facts.destroy_succeeded and not facts.dependents)
        assert retains(facts, final_step(facts, blocker))

    @given(all_facts())
    def test_successful_destroy_always_leads_to_cleanup(self, facts):
        assert decide(dataclasses.replace(facts, destroy_succeeded=True)) == Cleanup("destroyed")

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_cluster_always_waits_for_its_machines(self, facts, blocker):
        assume(blocking_dependents(facts) and not facts.destroy_succeeded)
        step = final_step(facts, blocker)
        assert isinstance(step, Wait)
        assert step.requeue_after == 30

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_retained_secrets_of_another_object_are_never_used_by_a_job(self, facts, blocker):
        facts = dataclasses.replace(facts, retained_by="another-uid")
        assume(not facts.destroy_succeeded and not facts.dependents)
        step = final_step(facts, blocker)
        expected = AdoptRetained if facts.adopt_retained else Cleanup
        assert isinstance(step, expected)
        if isinstance(step, Cleanup):
            assert step.mode == "released"

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_another_value_than_the_uid_never_abandons(self, facts, blocker):
        assume(facts.abandon != UID)
        without = dataclasses.replace(facts, abandon=None)
        step, other = final_step(facts, blocker), final_step(without, blocker)
        assert not (isinstance(step, Cleanup) and step.mode == "abandoned")
        assert type(step) is type(other)

    @given(all_facts(), blockers)
    def test_abandon_applies_only_if_the_destroy_cannot_start(self, facts, blocker):
        """With a readable state and no failed destroy, only a blocker in this reconcile allows an abandon."""
        facts = dataclasses.replace(facts, failed_destroy=None, side_effect=None, abandon=UID)
        step = decide(facts)
        if facts.has_state:
            assert not (isinstance(step, Cleanup) and step.mode == "abandoned")
        if isinstance(step, Start):
            ended = decision.decide_blocked(facts, facts.state, step.operation, blocker)
            cause = blocker.reason in CAUSES
            assert isinstance(ended, Cleanup if cause else Wait)


move_evidence = builds_all(
    MoveEvidence,
    confirmed=st.booleans(),
    marked_for_move=st.booleans(),
    owner_missing=st.booleans(),
    paused_since=moments,
    deleting_since=moments,
    pause_observable=st.booleans(),
)


class TestLeftBehind:
    @given(move_evidence)
    def test_owner_deleted_during_a_pause_holds_the_deletion_until_confirmed(self, evidence):
        asked_before = (
            None not in (evidence.paused_since, evidence.deleting_since)
            and evidence.deleting_since < evidence.paused_since
        )
        if evidence.owner_missing and evidence.paused_since is not None and not asked_before:
            assert is_left_behind(evidence) != evidence.confirmed

    @given(move_evidence)
    def test_deletion_by_cluster_api_is_never_held(self, evidence):
        """Cluster API keeps the owner until the infrastructure is deleted, even if the Cluster is paused."""
        assert not is_left_behind(dataclasses.replace(evidence, owner_missing=False, marked_for_move=False))


class TestTotality:
    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_decision_is_deterministic_and_does_not_modify_the_facts(self, facts, blocker):
        before = copy.deepcopy(facts)
        assert all_steps(facts, blocker) == all_steps(copy.deepcopy(facts), copy.deepcopy(blocker))
        assert facts == before

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_requeue_delay_is_between_one_second_and_ten_minutes(self, facts, blocker):
        for step in all_steps(facts, blocker):
            if isinstance(step, Wait) and step.reason != "DeletingBackoff":
                assert 1 <= step.requeue_after <= 600

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_the_order_of_dependents_changes_nothing(self, facts, blocker):
        reordered = dataclasses.replace(facts, dependents=facts.dependents[::-1])
        assert final_step(reordered, blocker) == final_step(facts, blocker)


def commands_of(facts, wait):
    options = options_for(wait.conditions[0], context_of(facts.subject, **wait.context))
    return " ".join(command for option in options for command in option.commands)


class TestRecoveryOptions:
    @settings(max_examples=examples(600))
    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_every_wait_lists_its_recovery_options(self, facts, blocker):
        step = final_step(facts, blocker)
        if not isinstance(step, Wait):
            return
        text = message(facts, blocker)
        if step.reason == "DependentsExist":
            for kind in {dependent.kind for dependent in blocking_dependents(facts)}:
                assert kind in text
            return
        assert RETAIN in text
        if facts.state_hold is not None and step.reason == "DeletionHeld":
            annotation = "captf.io/confirm-no-resources" if facts.state_hold.job else "captf.io/restore-state"
            # A backup must not replace a state that is only too large.
            assert (annotation in text) != facts.state_hold.too_large
        commands = commands_of(facts, step)
        assert bool(CONFIRM_DESTROY.search(text)) == (step.reason == "LeftBehind")
        assert bool(CONFIRM_DESTROY.search(commands)) == (step.reason in SIDE_EFFECTS)
        assert facts.resources_missing or "/allow-missing" not in text + commands

    @settings(max_examples=examples(600))
    @given(all_facts(), st.one_of(st.none(), blockers))
    @example(
        Situation(
            subject=Subject("TerraformMachine", "team-a", "m1", UID),
            has_state=True,
            failed_destroy=FAILED._replace(reason="JobDeadlineExceeded"),
            resources_missing=True,
            destroy_backoff=60,
        ),
        None,
    )
    def test_recovery_option_is_offered_if_and_only_if_it_works(self, facts, blocker):
        step = final_step(facts, blocker)
        if not isinstance(step, Wait) or step.reason == "DependentsExist":
            return
        text = commands_of(facts, step)
        retained = final_step(dataclasses.replace(facts, policy="Retain"), blocker)
        assert retains(facts, retained)
        abandoned = final_step(dataclasses.replace(facts, abandon=UID), blocker)
        assert (ABANDON in text) == isinstance(abandoned, Cleanup)
        if step.reason not in SIDE_EFFECTS:
            assert (ABANDON in message(facts, blocker)) == isinstance(abandoned, Cleanup)

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_retain_finishes_the_deletion(self, facts, blocker):
        path = walk(facts, blocker, "retain")
        assert isinstance(path[-1], Cleanup), path

    @given(all_facts(), st.one_of(st.none(), blockers))
    def test_abandon_finishes_the_deletion_once_a_destroy_failed_or_cannot_start(self, facts, blocker):
        assume(blocker is None or blocker.reason in CAUSES)
        # An outdated edit of the state is no cause for an abandon: the user repeats or withdraws it.
        assume(facts.failed_destroy or not facts.restore.blocks_destroy)
        path = walk(facts, blocker, "abandon")
        assert isinstance(path[-1], Cleanup), path

    @given(all_facts(), unreadable)
    def test_a_restore_leads_a_held_object_to_its_destroy(self, facts, hold):
        facts = dataclasses.replace(facts, state_hold=hold, has_state=False, policy="Destroy", abandon=None)
        path = walk(facts, None, "restore")
        assert path[-1] in (Cleanup("destroyed"), Cleanup("released", retaining_uid="another-uid")), path

    @given(all_facts(), unknown_outcome)
    def test_a_confirmation_ends_an_unknown_outcome(self, facts, hold):
        facts = dataclasses.replace(facts, state_hold=hold, has_state=False, policy="Destroy", abandon=None)
        path = walk(facts, None, "confirm")
        assert isinstance(path[-1], Cleanup), path
        assert path[-1].mode in {"no-state", "destroyed", "released"}


addresses = st.sampled_from(
    [f"module.role.aws_{kind}.it{key}" for kind in "abc" for key in ("", "[0]", '["a.b"]')]
)
times = st.sampled_from([f"2026-09-25T12:00:0{second}Z" for second in range(10)])
lineages = st.sampled_from(["known", "other"])


@st.composite
def progresses(draw: st.DrawFn) -> Progress | None:
    """Generate the progress of the newest apply, or None if its runner reported none."""
    if not draw(st.booleans()):
        return None
    creating = draw(st.dictionaries(addresses, times))
    replacing = frozenset(address for address in creating if draw(st.integers(0, 3)) == 0)
    since = draw(st.sampled_from(["", "2026-09-25T12:00:00Z"]))
    if not since:
        return Progress("the-apply")
    ended = draw(st.booleans())
    return Progress("the-apply", since, ended, {} if ended else creating, frozenset() if ended else replacing)


def ledger_with(progress: Progress | None, *, applied: bool, unconfirmed: bool) -> Ledger:
    durable = DurableInputs(Files(b"{}", b"{}"), "", "", "", "", "the-apply", progress=progress)
    durable = dataclasses.replace(durable, unconfirmed_apply="the-apply" if unconfirmed else "")
    return Ledger(Subject("TerraformMachine", "team-a", "m1", UID), durable, provisioned=applied)


@st.composite
def histories(draw: st.DrawFn) -> tuple[Ledger, State, frozenset[str]]:
    """Generate the evidence of an object's applies, its state, and the addresses that the state lists."""
    listed = draw(st.frozensets(addresses))
    progress = draw(progresses())
    crashed = draw(st.booleans()) if progress is None else progress.interrupted
    applied = draw(st.booleans())
    ledger = ledger_with(progress, applied=applied, unconfirmed=crashed)
    state = State(1, draw(lineages), "", {}, len(listed), (), 1, "h2:a" if applied and listed else "")
    return ledger, state, listed


class TestInterruptedApply:
    @given(histories())
    def test_object_is_held_while_a_created_resource_is_missing_from_the_state(self, history):
        """The same hold stops both a deletion and another apply."""
        ledger, state, listed = history
        hold = present_state(ledger, "base", state, lambda: ["known"], lambda: listed)
        progress = ledger.unfinished.progress
        missing = progress.untracked(listed) if progress is not None else {}
        if missing:
            assert hold is not None
        if hold is not None and hold.reason == "ApplyOutcomeUnknown" and progress is not None:
            assert hold.job == progress.job
            for address, since in missing.items():
                assert f"{address} (aws_{address[16]}, since {since})" in hold.detail

    @given(histories(), st.booleans())
    def test_apply_that_never_began_or_ended_normally_causes_no_hold(self, history, ended):
        """A first apply that had not begun, or whose result is known, needs no confirmation."""
        _, state, listed = history
        progress = (
            Progress("the-apply", "2026-09-25T12:00:00Z", ended=True) if ended else Progress("the-apply")
        )
        # A Job that was deleted after it finished is still recorded as unconfirmed.
        known = ledger_with(progress, applied=False, unconfirmed=ended)
        state = dataclasses.replace(state, inputs_hash="")
        assert present_state(known, "base", state, lambda: ["known"], lambda: listed) is None
        assert may_list_resources(state, None) is bool(listed)


Action = Literal["retain", "abandon", "restore", "confirm"]


def walk(facts: Situation, blocker: Blocker | None, action: Action) -> list[Step]:
    """Return the sequence of decisions after one user action, simulating the effect of each step on the facts.

    A destroy fails if the action is abandon and succeeds otherwise. Dependents are deleted, retained Secrets are
    adopted if that was requested, and a deletion that is a side effect is confirmed. A drain ends, and the user
    rescues a retained object from a terminating namespace.
    """
    facts = _apply_action(facts, action)
    path: list[Step] = []
    for _ in range(MAX_STEPS):
        step = final_step(facts, blocker)
        path.append(step)
        match step:
            case Cleanup():
                return path
            case AdoptRetained():
                facts = dataclasses.replace(facts, retained_by="")
            case Wait("DependentsExist"):
                facts = dataclasses.replace(facts, dependents=())
            case Wait(reason) if reason in SIDE_EFFECTS:
                facts = dataclasses.replace(facts, side_effect=None)
            case Wait("WaitingForDrain"):
                facts = dataclasses.replace(facts, drain="")
            case Wait(reason) if reason == AWAITING_RESCUE:
                facts = dataclasses.replace(facts, namespace_terminating=False, retain_loses_state=False)
            case Wait("DeletingBackoff"):
                facts = dataclasses.replace(facts, destroy_backoff=0.0)
            case Start("restore"):
                facts = dataclasses.replace(
                    facts, state_hold=None, has_state=True, restore=RestoreEvaluation()
                )
            case Start("destroy") if action == "abandon":
                facts = dataclasses.replace(facts, failed_destroy=FAILED, destroy_backoff=60.0)
            case Start("destroy"):
                facts = dataclasses.replace(facts, destroy_succeeded=True)
            case _:
                return path
    return path


def _apply_action(facts: Situation, action: Action) -> Situation:
    match action:
        case "retain":
            return dataclasses.replace(facts, policy="Retain")
        case "abandon":
            return dataclasses.replace(facts, abandon=UID)
        case "restore":
            return dataclasses.replace(facts, restore=STARTABLE)
        case "confirm":
            return dataclasses.replace(facts, state_hold=None)


hashes = st.sampled_from(("h2:a", "h2:b", "h2:c"))
intervals = st.sampled_from((0.0, 60.0, 300.0, 1800.0))
snapshots = builds_all(
    live.Snapshot,
    now=st.just(NOW),
    uid=st.sampled_from(("", "uid-1", UID)),
    created=moments.map(lambda moment: moment or NOW),
    mutable=st.booleans(),
    held=st.booleans(),
    has_state=st.booleans(),
    state_hash=st.one_of(st.just(""), hashes),
    current_hash=st.one_of(st.none(), hashes),
    restore=st.booleans(),
    changes_access=st.booleans(),
    last_apply_failed=st.booleans(),
    backoff=st.dictionaries(st.sampled_from(("apply", "plan", "refresh", "drift")), st.floats(0, 600)),
    approval=builds_all(
        live.Approval,
        policy=st.sampled_from(("Automatic", "Manual")),
        wanted_hash=st.one_of(st.none(), hashes),
        plan=st.one_of(
            st.none(),
            builds_all(
                live.LivePlan,
                name=st.just("plan-1"),
                reason=st.sampled_from(("Manual", "Destructive", "ExportsChange")),
                plan_hash=hashes,
                inputs_hash=hashes,
                approved=st.booleans(),
                missing_since=moments,
            ),
        ),
        blocked_hash=st.one_of(st.none(), hashes),
        blocked_at=moments,
        empty_plan_hash=st.one_of(st.none(), hashes),
    ),
    schedule=builds_all(
        live.Schedule,
        refresh_after_apply=st.booleans(),
        requested=st.sampled_from((None, None, "refresh", "drift")),
        resources_missing=rarely,
        second_check=moments,
        delays_apply=rarely,
        awaits_address=st.booleans(),
        node_refresh_trigger=moments,
        plan_withheld=rarely,
        fleet_size=st.sampled_from((0, 100, 10_000)),
        converging=st.booleans(),
        health_pending=st.booleans(),
        pending_refreshes=st.integers(-1, 10**6),
        membership_interval=intervals,
        health_interval=intervals,
        drift_interval=intervals,
        last_refresh=moments,
        last_drift_check=moments,
        newest_successful_apply=moments,
    ),
    remediation=builds_all(
        live.Remediation,
        enabled=st.booleans(),
        drift_detected=st.booleans(),
        failures=st.integers(0, 5),
        limit=st.integers(0, 4),
    ),
)


class TestLiveObjects:
    @settings(max_examples=examples(300))
    @given(snapshots)
    def test_every_decision_follows_the_rules(self, snapshot):
        """The rules share their examples, because generating a snapshot takes much longer than checking it."""
        decided = live.decide(snapshot)
        self.assert_never_destroyed_and_not_applied_while_held(snapshot, decided)
        self.assert_deterministic_and_requeued_in_finite_time(snapshot, decided)
        self.assert_nothing_runs_without_its_approval(snapshot, decided)

    def assert_never_destroyed_and_not_applied_while_held(self, snapshot, decided):
        assert decided.operation != "destroy"
        if snapshot.held:
            assert decided.operation == ("restore" if snapshot.restore else None)
            assert decided.operation or decided.requeue_after == 60

    def assert_deterministic_and_requeued_in_finite_time(self, snapshot, decided):
        assert decided == live.decide(copy.deepcopy(snapshot))
        assert 0 <= decided.requeue_after < 10**7
        if decided.operation is not None:
            assert decided.requeue_after == 0
            approval = snapshot.approval
            is_newly_approved = decided.plan is not None and approval.blocked_hash == approval.wanted_hash
            assert snapshot.restore or is_newly_approved or not snapshot.backoff.get(decided.operation)

    def assert_nothing_runs_without_its_approval(self, snapshot, decided):
        plan = snapshot.approval.plan
        if decided.plan is not None:
            assert plan is not None
            assert plan.approved
            assert plan.inputs_hash == snapshot.approval.wanted_hash
        if decided.operation == "apply" and snapshot.approval.policy == "Manual" and snapshot.has_state:
            assert decided.expect_plan is not None
