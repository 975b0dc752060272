"""The truth table of the deletion decision, and the messages that it produces."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.unit.deletion.situation import FAILED, STARTABLE, Situation, decide

from captf_controllers.advice import messages
from captf_controllers.api import causes
from captf_controllers.api.reasons import CRD_DELETED, LEFT_BEHIND, RUNNER_MISMATCH, SIDE_EFFECTS
from captf_controllers.deletion import decision, waits
from captf_controllers.deletion.decision import AdoptRetained, Cleanup, Start, Step
from captf_controllers.deletion.waits import Wait
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.evidence import (
    TERMINATING,
    Dependent,
    Subject,
    credentials_blocker,
    missing_inputs_blocker,
)
from captf_controllers.observe.holds import StateHold
from captf_controllers.observe.previous import FailedJob
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.state.restore import RestoreEvaluation
from captf_controllers.status.conditions import MAX_NOTE_BYTES
from captf_controllers.status.observation import Observation

UID = "5f1d3c2a-0000-4000-8000-00000000000a"
SUBJECT = Subject("TerraformMachine", "team-a", "m1", UID)
HELD_REASONS = ("StateLost", "StateCorrupt", "StateEncrypted", "StateInconsistent")
IDENTITY_DENIED = credentials_blocker(
    Observation("IdentityAllowed", "False", "NamespaceNotAllowed", "team-a is not listed")
)
MIRROR_FAILED = credentials_blocker(
    Observation("CredentialsMirrored", "False", "MirrorFailed", "a foreign Secret has the name")
)
INPUTS_MISSING = missing_inputs_blocker(SUBJECT)

STATES: dict[str, dict[str, object]] = {
    "none": {},
    "readable": {"has_state": True},
    "failed": {"has_state": True, "failed_destroy": FAILED, "destroy_backoff": 60.0},
    "failed, due again": {"has_state": True, "failed_destroy": FAILED},
    "no inputs": {"has_state": True},
    "unknown": {"state_hold": StateHold("ApplyOutcomeUnknown", "Job j ended without a result", job="j")},
    **{reason: {"state_hold": StateHold(reason, f"cause of {reason}")} for reason in HELD_REASONS},  # type: ignore[arg-type]
}
ANNOTATIONS: dict[str, dict[str, object]] = {
    "none": {},
    "abandon ok": {"abandon": UID},
    "abandon wrong": {"abandon": "yes"},
    "restore ok": {"restore": STARTABLE},
    "restore bad": {"restore": RestoreEvaluation(not_found="seven")},
    "abandon ok, restore ok": {"abandon": UID, "restore": STARTABLE},
    "abandon wrong, restore ok": {"abandon": "yes", "restore": STARTABLE},
}


def facts(**changes: Any) -> Situation:
    return Situation(subject=SUBJECT, **changes)


def resolve(given: Situation, *blockers: Blocker) -> Step:
    """Return the decided step. If it starts a Job and a blocker is given, return the step for the blocked start."""
    step = decide(given)
    if isinstance(step, Start) and blockers:
        return decision.decide_blocked(given, given.state, step.operation, blockers[0])
    return step


def outcome(step: Step) -> str:
    """Return the short label that the truth table uses for a step."""
    match step:
        case Cleanup("no-state"):
            return "no state"
        case Cleanup("retained"):
            return "retain"
        case Cleanup("abandoned", cause):
            if cause.startswith("StateReadable "):
                return "abandon: held"
            if cause.startswith("the last destroy failed: ApplyJobSucceeded "):
                return "abandon: failed"
            if cause.startswith("the destroy cannot start: it waits for its credentials: "):
                return "abandon: credentials"
            return (
                "abandon: inputs"
                if cause.endswith("the durable inputs Secret is missing")
                else "abandon: other"
            )
        case Start("destroy"):
            return "destroy"
        case Start("restore"):
            return "restore"
        case Wait("DeletingBackoff"):
            return "backoff"
        case Wait("IdentityNotAllowed"):
            return "wait: identity"
        case Wait("WaitingForCredentials", _, conditions):
            return (
                "wait: restore credentials"
                if conditions[-1].message.startswith("The restore Job")
                else "wait: credentials"
            )
        case Wait("DestroyFailed"):
            return "wait: inputs"
        case Wait("DeletionHeld", _, conditions):
            if any(condition.reason == "RestoreBackupNotFound" for condition in conditions):
                return "held: no backup"
            return "held: wrong UID" if "is ignored" in conditions[0].message else "held"
        case _:
            return repr(step)


def rows() -> list[tuple[str, str, str, str, str]]:
    """Return rows of: state, annotation, and the outcome with ready, denied and unprepared credentials."""
    table: list[tuple[str, str, str, str, str]] = []

    def row(state: str, notes: str, ok: str, denied: str, missing: str) -> None:
        table.extend((state, note, ok, denied, missing) for note in notes.split("|"))

    row("none", "none|abandon ok|abandon wrong|restore bad", "no state", "no state", "no state")
    row(
        "readable",
        "none|abandon wrong|restore ok|restore bad",
        "destroy",
        "wait: identity",
        "wait: credentials",
    )
    row("readable", "abandon ok", "destroy", "abandon: credentials", "abandon: credentials")
    row("failed", "none|abandon wrong|restore ok|restore bad", "backoff", "backoff", "backoff")
    row(
        "failed, due again",
        "none|abandon wrong|restore ok|restore bad",
        "destroy",
        "wait: identity",
        "wait: credentials",
    )
    row("failed", "abandon ok", "abandon: failed", "abandon: failed", "abandon: failed")
    row("failed, due again", "abandon ok", "abandon: failed", "abandon: failed", "abandon: failed")
    row(
        "no inputs",
        "none|abandon wrong|restore ok|restore bad",
        "wait: inputs",
        "wait: identity",
        "wait: credentials",
    )
    row("no inputs", "abandon ok", "abandon: inputs", "abandon: credentials", "abandon: credentials")
    for state in (*HELD_REASONS, "unknown"):
        row(state, "none", "held", "held", "held")
        row(state, "abandon ok|abandon ok, restore ok", "abandon: held", "abandon: held", "abandon: held")
        row(state, "abandon wrong", "held: wrong UID", "held: wrong UID", "held: wrong UID")
        row(
            state,
            "restore ok|abandon wrong, restore ok",
            "restore",
            "wait: restore credentials",
            "wait: restore credentials",
        )
        row(state, "restore bad", "held: no backup", "held: no backup", "held: no backup")
    return table


@pytest.mark.parametrize("policy", ["Destroy", "Retain"])
@pytest.mark.parametrize(("state", "annotation", "ok", "denied", "missing"), rows())
def test_truth_table(state: str, annotation: str, ok: str, denied: str, missing: str, policy: str) -> None:
    given = facts(**STATES[state], **ANNOTATIONS[annotation], policy=policy)
    inputs = (INPUTS_MISSING,) if state == "no inputs" else ()
    outcomes = [
        outcome(resolve(given, *inputs)),
        outcome(resolve(given, IDENTITY_DENIED)),
        outcome(resolve(given, MIRROR_FAILED)),
    ]
    assert outcomes == (["retain"] * 3 if policy == "Retain" else [ok, denied, missing])


@pytest.mark.parametrize("reason", sorted(SIDE_EFFECTS))
@pytest.mark.parametrize("state", ["readable", "failed", "failed, due again"])
def test_side_effect_holds_the_deletion_even_after_a_failed_destroy(state: str, reason: str) -> None:
    step = decide(facts(**STATES[state], side_effect=SideEffect(reason, "a cause")))
    assert isinstance(step, Wait)
    assert step.reason == reason


@pytest.mark.parametrize("annotation", ANNOTATIONS)
def test_retain_waits_for_a_rescue_if_the_namespace_would_delete_the_state(annotation: str) -> None:
    given = facts(has_state=True, policy="Retain", retain_loses_state=True, **ANNOTATIONS[annotation])
    step = decide(given)
    assert isinstance(step, Wait)
    assert step.reason == "AwaitingRescue"


UNINSTALLED = SideEffect(CRD_DELETED, "a cause")
LIVE = [Dependent("TerraformMachine", "m", deleting=False)]
NO_SLOT = Blocker("WaitingForSlot", "too many Jobs run")
#: The facts of an object with a readable state, and the next step or the reason of its wait.
PRECEDENCE: dict[str, tuple[dict[str, Any], Step | str]] = {
    "destroy has succeeded": ({"destroy_succeeded": True, "policy": "Retain"}, Cleanup("destroyed")),
    "Retain waits for machines": ({"policy": "Retain", "dependents": LIVE}, "DependentsExist"),
    "side effect waits for machines": ({"side_effect": UNINSTALLED, "dependents": LIVE}, "DependentsExist"),
    "Retain after a side effect leaves live machines": (
        {"policy": "Retain", "side_effect": UNINSTALLED, "dependents": LIVE},
        Cleanup("retained"),
    ),
    "state of an earlier object": ({"retained_by": "old"}, Cleanup("released", retaining_uid="old")),
    "adoption": ({"retained_by": "old", "adopt_retained": True}, AdoptRetained("old")),
    "edit that cannot be stored": ({"restore": RestoreEvaluation(blocks_destroy=True)}, "DeletionHeld"),
    "drain": ({"drain": "the Node is being drained"}, "WaitingForDrain"),
    "abandon after an uninstall": (
        {"abandon": UID, "side_effect": UNINSTALLED},
        Cleanup("abandoned", "Paused CRDDeleted"),
    ),
    "abandon after a move": (
        {"abandon": UID, "side_effect": SideEffect(LEFT_BEHIND, "a cause")},
        Cleanup("abandoned", "clusterctl move may have left this object behind"),
    ),
    "nothing to abandon": (
        {"abandon": UID, "side_effect": UNINSTALLED, "has_state": False},
        Cleanup("no-state"),
    ),
    "abandon after a destroy that has not run": (
        {"abandon": UID, "failed_destroy": FAILED._replace(reason=RUNNER_MISMATCH), "destroy_backoff": 1},
        "DeletingBackoff",
    ),
}


@pytest.mark.parametrize("situation", PRECEDENCE)
def test_order_of_the_checks(situation: str) -> None:
    changes, expected = PRECEDENCE[situation]
    step = decide(facts(**{"has_state": True} | changes))
    assert (step.reason if isinstance(step, Wait) else step) == expected


@pytest.mark.parametrize(
    ("blocker", "failed_destroy", "is_abandonable"),
    [
        (NO_SLOT, None, False),
        (NO_SLOT, FAILED, True),
        (MIRROR_FAILED, None, True),
        (Blocker("WaitingForDrain", "a budget blocks the drain", cause=causes.DRAIN_BLOCKED), None, True),
    ],
)
def test_blocked_start_offers_an_abandon_exactly_if_it_would_take_effect(
    blocker: Blocker, failed_destroy: FailedJob | None, is_abandonable: bool
) -> None:
    given = facts(has_state=True, failed_destroy=failed_destroy)
    step = resolve(given, blocker)
    assert isinstance(step, Wait)
    assert step.context["abandonable"] == is_abandonable
    assert isinstance(resolve(replace(given, abandon=UID), blocker), Cleanup) == is_abandonable


class TestMessages:
    """Every wait reports its cause and names its recovery options."""

    def held(self, **changes: object) -> str:
        step = decide(facts(state_hold=StateHold("StateLost", "the state Secret x is missing"), **changes))
        assert isinstance(step, Wait)
        return step.conditions[0].message

    def test_held_message_names_the_cause_and_every_recovery_option(self) -> None:
        message = self.held()
        for part in (
            "Deletion is held",
            "the state Secret x is missing",
            "captf.io/restore-state=<serial>",
            "status.stateBackups",
            f"captf.io/abandon-infrastructure={UID}",
            "spec.deletionPolicy: Retain",
            "Details: captf why tfm/m1 -n team-a",
        ):
            assert part in message

    @pytest.mark.parametrize("value", ["yes", f" {UID}", f"{UID} ", UID.upper(), ""])
    def test_abandon_value_other_than_the_uid_is_reported_as_ignored(self, value: str) -> None:
        message = self.held(abandon=value)
        assert messages.quoted(value) in message
        assert "of captf.io/abandon-infrastructure is ignored" in message
        assert f"captf.io/abandon-infrastructure={UID}" in message

    def test_unknown_outcome_offers_confirmation_but_no_restore(self) -> None:
        step = decide(facts(**STATES["unknown"]))
        assert isinstance(step, Wait)
        message = step.conditions[0].message
        assert "captf.io/confirm-no-resources=j" in message
        assert "applied before" not in message
        assert "captf.io/restore-state" not in message

    def test_credential_waits_start_with_the_documented_text(self) -> None:
        denied = resolve(facts(has_state=True), IDENTITY_DENIED)
        missing = resolve(facts(has_state=True), MIRROR_FAILED)
        assert isinstance(denied, Wait)
        assert isinstance(missing, Wait)
        assert denied.conditions[0].message.startswith(
            "Destroy waits until the identity allows this namespace again"
        )
        assert missing.conditions[0].message.startswith(
            "The destroy Job waits for its credentials: CredentialsMirrored is False (MirrorFailed)"
        )
        assert {denied.requeue_after, missing.requeue_after} == {30.0}

    def test_abandon_applies_when_a_terminating_namespace_rejects_the_job(self) -> None:
        step = resolve(facts(has_state=True, abandon=UID), Blocker(TERMINATING, "leases is forbidden"))
        assert step == Cleanup(
            "abandoned",
            detail="the destroy cannot start: it waits for its credentials: leases is forbidden",
        )

    @pytest.mark.parametrize("error", ["exit status 1. Output:", "it is used.", "no"])
    def test_terraform_error_is_followed_by_exactly_one_period(self, error: str) -> None:
        failed = facts(has_state=True, destroy_backoff=1, failed_destroy=FAILED._replace(error=f"j: {error}"))
        step = decide(failed)
        assert isinstance(step, Wait)
        stored = FAILED._replace(error=step.conditions[0].finding)
        assert decide(replace(failed, failed_destroy=stored)) == step
        message = step.conditions[0].message
        assert f": {error.rstrip('.:')}. Next attempt after the backoff. Recovery options: " in message

    def test_abandon_event_has_the_documented_text(self) -> None:
        assert messages.abandoned_note(SUBJECT, "StateReadable StateLost") == (
            "Removed finalizer terraformmachine.infrastructure.cluster.x-k8s.io without a destroy "
            "(StateReadable StateLost): captf.io/abandon-infrastructure names this object's uid. Whatever "
            "the module created keeps running and is no longer managed; the state backups go with the object"
        )

    def test_abandon_event_truncates_only_a_long_cause(self) -> None:
        note = messages.abandoned_note(SUBJECT, "x" * 2000)
        assert len(note.encode()) <= MAX_NOTE_BYTES
        assert note.endswith("the state backups go with the object")

    def test_dependents_message_does_not_depend_on_list_order(self) -> None:
        dependents = [
            Dependent("TerraformMachinePool", "p"),
            *(Dependent("TerraformMachine", name) for name in ("d", "b", "c", "a")),
        ]
        texts = set()
        for order in (dependents, dependents[::-1]):
            step = decide(facts(dependents=tuple(order), cluster_name="prod"))
            assert isinstance(step, Wait)
            texts.add(step.conditions[0].message)
        assert len(texts) == 1
        assert texts.pop().startswith(
            "Waiting for 4 TerraformMachines (a, b, c and 1 more) and 1 TerraformMachinePool (p) of Cluster prod"
        )


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (facts(), Cleanup("no-state")),
        (facts(dependents=[Dependent("TerraformMachine", "m2")]), None),
        (facts(failed_creations=["server.main"]), None),
        (facts(has_state=True), None),
        (facts(**STATES["StateLost"]), None),
        (facts(retained_by="earlier"), None),
    ],
    ids=["nothing", "dependents", "failed creation", "state", "held", "retained by another"],
)
def test_object_without_an_owner_skips_the_checks_only_with_nothing_to_destroy(
    given: Situation, expected: Cleanup | None
) -> None:
    assert decision.decide_without_owner(given, given.state) == expected


def test_object_without_an_owner_is_not_cleaned_up_before_its_state_is_checked() -> None:
    assert decision.decide_without_owner(facts(), None) is None


def test_externally_managed_object_is_retained_whatever_its_policy() -> None:
    assert decision.decide_externally_managed(facts(policy="Destroy", abandon=UID)) == Cleanup("retained")


def test_externally_managed_object_waits_for_a_rescue_and_offers_no_abandon() -> None:
    step = decision.decide_externally_managed(facts(retain_loses_state=True))
    assert step == waits.for_rescue(SUBJECT, can_abandon=False)
