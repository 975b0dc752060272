"""The formatting of durations, output types, and the text and JSON forms of a diagnosis."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.cli.output_types import type_expression
from captf_controllers.cli.why.diagnosis import Diagnosis, Finding, age, as_json
from captf_controllers.cli.why.layout import as_text

NOW = datetime(2026, 9, 25, 12, 0, tzinfo=UTC)


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (-5, "0s"),
        (0, "0s"),
        (59.9, "59s"),
        (60, "1m"),
        (61, "1m1s"),
        (3600, "1h"),
        (3660, "1h1m"),
        (90000, "1d1h"),
        (86400 * 400, "400d"),
    ],
)
def test_age_uses_the_two_largest_units(seconds: float, expected: str) -> None:
    assert age(timedelta(seconds=seconds)) == expected


@pytest.mark.parametrize(
    ("encoded", "expected"),
    [
        (b'"string"', "string"),
        (b'["list","string"]', "list(string)"),
        (b'["map",["set","number"]]', "map(set(number))"),
        (b'["tuple",["string","bool"]]', "tuple([string, bool])"),
        (b'["object",{"port":"number","host":"string"}]', "object({host=string, port=number})"),
        (b'["object",{"a":"string"},["a"]]', "object({a=string})"),
        (b'["list",["list",["list",["list",["list","string"]]]]]', "list(list(list(list(…))))"),
        (b"{}", "unknown"),
        (b"nonsense", "unknown"),
        (b"null", "unknown"),
    ],
)
def test_output_types_are_formatted_as_hcl(encoded: bytes, expected: str) -> None:
    assert type_expression(encoded) == expected


@given(st.binary())
def test_any_encoded_type_is_formatted_as_printable_text(encoded: bytes) -> None:
    assert type_expression(encoded).isprintable()


def diagnosis(*findings: Finding, **more: object) -> Diagnosis:
    given_fields: dict[str, object] = {
        "kind": "TerraformMachine",
        "namespace": "team-a",
        "name": "m1",
        "uid": "u",
        "now": NOW,
        "deleting_since": None,
        "summary": findings[0].title if findings else "nothing is wrong",
        **more,
    }
    return Diagnosis(findings=findings, **given_fields)  # type: ignore[arg-type]


FINDING = Finding(
    "StateLost",
    "the deletion is held",
    "The Secret is missing.\nSecond line.",
    since=NOW - timedelta(minutes=5),
    ends="the state reads",
    next_attempt=NOW + timedelta(seconds=30),
    options=(
        RecoveryOption("restore a backup", ("kubectl annotate a b",)),
        RecoveryOption("ask the provider"),
    ),
)


def test_text_format_of_a_diagnosis() -> None:
    text = as_text(diagnosis(FINDING, deleting_since=NOW - timedelta(minutes=6), not_read=("list secrets",)))
    assert text == (
        "TerraformMachine team-a/m1, being deleted since 2026-09-25T11:54:00Z (6m)\n"
        "\n"
        "the deletion is held (5m)\n"
        "  The Secret is missing.\n"
        "  Second line.\n"
        "  Ends when: the state reads\n"
        "  Next attempt: 2026-09-25T12:00:30Z (in 30s)\n"
        "\n"
        "  Options:\n"
        "\n"
        "  1. Restore a backup:\n"
        "     kubectl annotate a b\n"
        "\n"
        "  2. Ask the provider.\n"
        "\n"
        "This diagnosis relies on the object's conditions, because you lack these permissions:\n"
        "  list secrets\n"
    )


def test_healthy_diagnosis_is_one_line() -> None:
    assert as_text(diagnosis()) == "TerraformMachine team-a/m1: nothing is wrong\n"


def test_json_format_of_a_diagnosis() -> None:
    answer = json.loads(as_json(diagnosis(FINDING)))
    assert (answer["healthy"], answer["summary"]) == (False, "the deletion is held")
    assert answer["findings"][0] == {
        "code": "StateLost",
        "title": "the deletion is held",
        "message": "The Secret is missing.\nSecond line.",
        "since": "2026-09-25T11:55:00Z",
        "ends": "the state reads",
        "nextLook": "2026-09-25T12:00:30Z",
        "exits": [
            {"purpose": "restore a backup", "commands": ["kubectl annotate a b"]},
            {"purpose": "ask the provider", "commands": []},
        ],
    }
    assert json.loads(as_json(diagnosis()))["healthy"] is True


def test_escape_sequences_in_a_message_are_not_printed() -> None:
    shown = as_text(diagnosis(Finding("X", "t\x1b[2J", "m\x1b[2J")))
    assert "\x1b" not in shown
