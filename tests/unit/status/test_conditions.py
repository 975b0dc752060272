"""Condition lists and the Ready summary."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from captf_controllers.api import conditions as types
from captf_controllers.api.workspace import Condition, WorkspaceStatus
from captf_controllers.status.conditions import (
    Conditions,
    changed,
    clamp,
    prepare_for_write,
    ready_inputs,
    set_ready,
)
from captf_controllers.status.events import Events, shorten
from captf_controllers.status.observation import facts_to_store, stored_observations
from captf_runtime.resources.conditions import MAX_MESSAGE_BYTES

NOW = datetime(2026, 9, 25, 12, 0, 0, 123456, tzinfo=UTC)
LATER = NOW + timedelta(minutes=1)
KINDS = CLUSTER, MACHINE, POOL = ("TerraformCluster", "TerraformMachine", "TerraformMachinePool")


def test_transition_time_changes_only_with_the_status() -> None:
    first = Conditions().set("Ready", "False", "A", "m", now=NOW, generation=3)
    assert first.items[0].observed_generation == 3
    same = first.set("Ready", "False", "B", "n", now=LATER)
    assert same.get("Ready").last_transition_time == NOW.replace(microsecond=0)  # type: ignore[union-attr]
    assert changed(*first, *same)
    assert not changed(*first, *first.set("Ready", "False", "A", "n", now=LATER))
    other = same.set("Ready", "True", "C", now=LATER)
    assert other.get("Ready").last_transition_time == LATER.replace(microsecond=0)  # type: ignore[union-attr]
    assert len(other.items) == 1


def test_a_reason_is_never_empty() -> None:
    with pytest.raises(ValueError, match="needs a reason"):
        Conditions().set("Ready", "True", "", now=NOW)


def test_written_conditions_are_sorted_and_foreign_ones_are_preserved() -> None:
    foreign = Condition(type="Custom", status="True", reason="X", last_transition_time=NOW)
    conditions = Conditions((foreign,))
    for type_ in ("Deleting", "Paused", "StateReadable", "Ready", "ApplyJobSucceeded"):
        conditions = conditions.set(type_, "True", "X", now=NOW)
    written = prepare_for_write(conditions.without("StateReadable"), 7)
    assert [item.type for item in written] == ["Ready", "ApplyJobSucceeded", "Custom", "Paused", "Deleting"]
    assert (written[0].observed_generation, written[2]) == (7, foreign)


@given(st.text(min_size=1, max_size=60), st.integers(8, 80))
def test_clamp_respects_the_limit_and_character_boundaries(text: str, limit: int) -> None:
    cut = clamp(text, limit)
    assert len(cut.encode(errors="replace")) <= limit
    assert cut == text or text.startswith(cut.removesuffix("…"))


def test_event_note_is_truncated() -> None:
    sent = []
    Events(SimpleNamespace(emit=lambda *event, **_: sent.append(event[-1])), {}).normal("X", "é" * 600)
    assert sent == ["é" * 254 + "…"]


def test_long_message_is_truncated_at_a_character_boundary() -> None:
    conditions = Conditions().set("Ready", "True", "X", "é" * MAX_MESSAGE_BYTES, now=NOW)
    message = conditions.get("Ready").message  # type: ignore[union-attr]
    assert len(message.encode()) <= MAX_MESSAGE_BYTES
    assert message.endswith("é…")
    long = Condition(type="Ready", status="True", reason="X", message="x" * 40000, last_transition_time=NOW)
    assert len(prepare_for_write(Conditions((long,)), 1)[0].message.encode()) == MAX_MESSAGE_BYTES


@pytest.mark.parametrize(
    ("type_", "message", "facts"),
    [
        ("ApplyJobSucceeded", "Job a", ("a", "", "")),
        ("ApplyJobSucceeded", "Job two fields: x", ("", "", "")),
        (
            "ApplyJobSucceeded",
            "Job a: no. Next attempt in 5s. Next attempt not before 2026-01-01T00:01:00Z. Ways out: two.",
            ("a", "", "Job a: no. Next attempt in 5s"),
        ),
        ("DriftDetected", "Job a found drift; remediation Job b runs", ("", "", "Job a found drift")),
        ("Paused", "Cluster c has spec.paused: true; no Job starts", ("", "Cluster", "")),
        (
            "Deleting",
            "The destroy Job waits for its credentials: x. Ways out: y.",
            ("", "WaitingForCredentials", "x"),
        ),
    ],
)
def test_facts_are_parsed_from_messages_only_for_a_v0_1_status(type_, message, facts):
    conditions = Conditions().set(type_, "True", "X", message, now=NOW).items
    stored = stored_observations(WorkspaceStatus(conditions=conditions))
    assert stored[type_][4:7] == facts
    assert (
        stored_observations(WorkspaceStatus(conditions=conditions, condition_facts=facts_to_store(stored)))
        == stored
    )
    assert stored_observations(WorkspaceStatus(conditions=conditions, condition_facts=()))[type_][4:7] == (
        "",
        "",
        "",
    )


def ready_condition(conditions: Conditions, kind: str, provisioned: bool) -> Condition:
    return set_ready(conditions, kind, provisioned=provisioned, now=NOW, generation=1).get("Ready")


def test_ready_is_unknown_for_a_new_object() -> None:
    ready = ready_condition(Conditions(), MACHINE, False)
    assert (ready.status, ready.reason) == ("Unknown", "ReadyUnknown")
    assert ready.message == "* DependenciesReady: Condition DependenciesReady is not yet reported"


FAILED, HEALTH = "ApplyJobSucceeded/False/ApplyFailed/no", "InfrastructureHealthy"


@pytest.mark.parametrize(
    ("kind", "provisioned", "stored", "status", "message"),
    [
        *((kind, False, [FAILED], "False", "* ApplyJobSucceeded: no") for kind in KINDS),
        (POOL, True, [FAILED], "False", "* ApplyJobSucceeded: no"),
        (CLUSTER, True, [FAILED], "True", ""),
        (MACHINE, True, [FAILED], "True", ""),
        (POOL, False, [FAILED, f"{HEALTH}/Unknown/X/"], "False", f"* ApplyJobSucceeded: no\n* {HEALTH}: X"),
        (MACHINE, True, ["Deleting/True/Deleting/", f"{HEALTH}/True/X/ok"], "False", "* Deleting: Deleting"),
        (MACHINE, False, ["StateReadable/False/StateLost/gone"], "False", "* StateReadable: gone"),
        (MACHINE, True, ["StateReadable/False/StateLost/gone"], "Unknown", "* StateReadable: gone"),
        (POOL, True, ["StateReadable/False/StateCorrupt/"], "Unknown", "* StateReadable: StateCorrupt"),
        (CLUSTER, True, ["StateReadable/False/StateLocked/"], "True", ""),
        (MACHINE, True, ["StateReadable/False/ApplyOutcomeUnknown/"], "True", ""),
        (MACHINE, True, [f"{HEALTH}/False/X/a\nb"], "False", f"* {HEALTH}:\n  a\n  b"),
        (MACHINE, True, [f"{HEALTH}/False/X/* y: z"], "False", f"* {HEALTH}:\n  * y: z"),
        (MACHINE, True, [f"{HEALTH}/True/X/ok", "Deleting/False/X/"], "True", f"* {HEALTH}: ok"),
    ],
)
def test_ready_summarizes_the_abnormal_conditions(kind, provisioned, stored, status, message):
    conditions = Conditions()
    fine = [f"{type_}/True/Fine/" for type_ in ready_inputs(kind, provisioned) if type_ != "Deleting"]
    for fields in fine + stored:
        conditions = conditions.set(*fields.split("/"), now=NOW)
    ready = ready_condition(conditions, kind, provisioned)
    assert (ready.status, ready.message) == (status, message)
    assert ready.reason == {"True": "Ready", "False": "NotReady", "Unknown": "ReadyUnknown"}[status]


def test_ready_omits_conditions_that_are_only_consequences() -> None:
    conditions = Conditions().set("DependenciesReady", "False", "VariablesInvalid", "bad", now=NOW)
    conditions = conditions.set("ApplyJobSucceeded", "Unknown", "NoApplyYet", "none yet", now=NOW)
    assert ready_condition(conditions, MACHINE, False).message == "* DependenciesReady: bad"


@given(st.integers(0, 600), st.sampled_from(["", ". More text follows", "); or wait"]))
def test_event_has_all_of_a_command_or_none_of_it(padding: int, rest: str) -> None:
    command = "kubectl delete secrets -n team-a -l captf.io/retained-from-uid=1234"
    note = shorten(f"{'é' * (padding // 2)}{'x' * (padding % 2)} run: {command}{rest}")
    assert len(note.encode()) <= 512
    assert command in note or (note.endswith("…") and "k" not in note)


@given(
    st.dictionaries(
        st.sampled_from(sorted(types.OWNED_TYPES)),
        st.tuples(st.sampled_from(["True", "False", "Unknown"]), st.text()),
    ),
    st.sampled_from(KINDS),
    st.booleans(),
)
def test_ready_is_true_only_if_no_input_is_abnormal_or_unknown(
    found: dict[str, tuple[types.Status, str]], kind: str, provisioned: bool
) -> None:
    conditions = Conditions()
    for type_, (status, message) in found.items():
        conditions = conditions.set(type_, status, "X", message, now=NOW)
    summary = ready_condition(conditions, kind, provisioned)
    fine = all(
        (type_ == "Deleting" and found.get(type_, ("False", ""))[0] == "False")
        or (type_ != "Deleting" and found.get(type_, ("", ""))[0] == "True")
        for type_ in ready_inputs(kind, provisioned)
    )
    assert (summary.status == "True") is fine
