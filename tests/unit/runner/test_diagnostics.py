from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.fake_runtime import failure

from captf_controllers.runner.terraform import diagnostics
from captf_controllers.runner.terraform.diagnostics import (
    Diagnostic,
    UiReader,
    failed_resources,
    summarize_errors,
)


def error(summary: str = "It failed", detail: str = "", address: str = "", block: str = "") -> Diagnostic:
    return Diagnostic("error", summary, detail, address, block)


@pytest.mark.parametrize(
    ("message", "stream", "text"),
    [
        ({"@message": "a.b: hunter2", "type": "apply_start"}, "stdout", "a.b: *"),
        ("no JSON with hunter2", "stdout", "no JSON with *"),
        ("[1]", "stdout", "[1]"),
        ({"type": "silent"}, "", ""),
        (failure("Old", severity="warning"), "stdout", "Warning: Old"),
        (failure("hunter2", detail="So\nbad.", address="a.b"), "stderr", "Error: *\n  with a.b\nSo\nbad."),
        (failure("Bad", snippet={"code": "key = 1", "values": [{"statement": "x"}]}), "stderr", "Error: Bad"),
    ],
)
def test_ui_messages_are_logged_as_text(message: object, stream: str, text: str) -> None:
    reader = UiReader(lambda text: text.replace("hunter2", "*"))
    printed = reader.read(message if isinstance(message, str) else json.dumps(message))
    assert printed == ([(stream, text)] if text else [])


def test_plan_summary_is_not_reported_as_applied_changes() -> None:
    reader, counts = UiReader(str), {"add": 1, "change": "x", "remove": 3, "import": 4}
    for operation, expected in (
        ("plan", None),
        ("apply", {"add": 1, "change": 0, "destroy": 3, "import": 4}),
    ):
        reader.read(json.dumps({"type": "change_summary", "changes": counts | {"operation": operation}}))
        assert reader.changes == expected


def test_error_summary_prefers_structured_errors() -> None:
    found = [error("One", "first\nsecond"), Diagnostic("warning", "No", "", "", ""), error("Two\nlines", "")]
    assert summarize_errors(found, "Error: raw", "nothing") == "Error: One: first\nError: Two"


def test_error_summary_falls_back_to_stderr() -> None:
    stderr = "noise\n\x1b[31mError: \x1b[0mone\n\n  on main.tf line 1:\n  Error: two\nWarning: three\n\nx\n"
    assert summarize_errors([], stderr, "nothing") == "Error: one\nError: two"
    assert summarize_errors([], "noise", "init failed with exit code 1") == "init failed with exit code 1"
    assert summarize_errors([], "Error loading state: forbidden\n", "") == "Error loading state: forbidden"


def test_error_summary_has_the_first_detail_line_and_no_source_code() -> None:
    stderr = (
        'Error: Precondition failed\n\n  on main.tf line 5, in resource "a" "b":\n   5:   condition = false\n'
        "    │ var.x is 1\n\nThe module is broken.\nIn more words.\n\nError: Other\n\nWhy.\n"
    )
    assert (
        summarize_errors([], stderr, "")
        == "Error: Precondition failed: The module is broken.\nError: Other: Why."
    )


def test_failed_resource_comes_from_diagnostic_hook_or_snippet() -> None:
    found = [
        error("own", address="a.own"),
        error("failed"),
        error("named", address="a.named"),
        error("source", block="data.x.y"),
        error("nowhere"),
        Diagnostic("warning", "not me", "", "a.warning", ""),
    ]
    assert failed_resources(found, ["a.named", "a.first"]) == [
        "a.own: own",
        "a.first: failed",
        "a.named: named",
        "data.x.y: source",
    ]


def test_resources_are_bounded_and_unique() -> None:
    same = [error("x", address="a")] * 3
    assert failed_resources(same, []) == ["a: x"]
    many = [error("x", address=f"a{i}") for i in range(12)]
    assert len(failed_resources(many, [])) == 10
    assert len(failed_resources([error("x" * 600, address="a")], [])[0]) == 512


def test_block_address_is_parsed_from_the_snippet() -> None:
    blocks = {'resource "a" "b"': "a.b", 'data "a" "b"': "data.a.b", 'module "role"': "", None: ""}
    for context, block in blocks.items():
        assert diagnostics.parse_diagnostic({"snippet": {"context": context}}, str).block == block


NAMES = ["type", "diagnostic", "hook", "resource", "addr", "changes", "operation", "add", "@message"]
NAMES += ["severity", "summary", "detail", "address", "snippet", "context", "diagnostics"]
WORDS = ["diagnostic", "apply_errored", "change_summary", "error", "apply", 'resource "a" "b"', "", "\ud800"]
MESSAGES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.sampled_from(WORDS) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=6),
    max_leaves=15,
)


@settings(deadline=None)
@given(st.lists(MESSAGES, max_size=5))
def test_ui_reader_accepts_any_message(messages: list[Any]) -> None:
    reader = UiReader(str)
    for message in messages:
        reader.read(json.dumps(message))
        reader.read(str(message))
        diagnostics.validate_diagnostics(json.dumps(message).encode(), str)
    summarize_errors(reader.diagnostics, "", "none")
    failed_resources(reader.diagnostics, reader.errored)


def test_equal_errors_are_merged_and_leave_room_for_others() -> None:
    quota = "creating instance: " + "opération error, " * 40 + "RequestID: 5f0e1c2{}-77aa, quota reached"
    errors = [Diagnostic("error", quota.format(n), "", f"vm.a[{n}]", "") for n in range(4)]
    tail = summarize_errors([*errors, Diagnostic("error", "no such zone", "", "disk.b", "")], "", "")
    first, second = tail.splitlines()
    assert first.startswith("vm.a[0] and 3 more: Error: creating instance")
    assert first.endswith("quota reached")
    assert second == "disk.b: Error: no such zone"
    assert len(tail.encode()) <= 512
