from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.fake_runtime import failure

from captf_controllers.runner.protocol.result import Changes, ResourceError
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
        ("apply", Changes(add=1, change=0, destroy=3, imported=4)),
    ):
        reader.read(json.dumps({"type": "change_summary", "changes": counts | {"operation": operation}}))
        assert reader.changes == expected


def test_slow_state_lock_is_not_the_start_of_an_apply() -> None:
    reader = UiReader(str)
    for kind in ("version", "state_lock_acquire", "diagnostic", "state_lock_release"):
        reader.read(json.dumps({"type": kind}))
    assert not reader.began
    reader.read(json.dumps({"type": "planned_change"}))
    assert reader.began


def test_error_summary_prefers_structured_errors() -> None:
    found = [error("One", "first\nsecond"), Diagnostic("warning", "No", "", "", ""), error("Two\nlines", "")]
    assert summarize_errors(found, "Error: raw", "nothing") == "Error: One: first second\nError: Two lines"


def test_error_summary_falls_back_to_stderr() -> None:
    stderr = "noise\n\x1b[31mError: \x1b[0mone\n\n  on main.tf line 1:\n  Error: two\nWarning: three\n\nx\n"
    assert summarize_errors([], stderr, "nothing") == "main.tf:1: Error: one\nError: two"
    assert summarize_errors([], "noise", "init failed with exit code 1") == "init failed with exit code 1"
    assert summarize_errors([], "Error loading state: forbidden\n", "") == "Error loading state: forbidden"


def test_error_summary_has_the_location_and_the_detail_but_no_source_code() -> None:
    stderr = (
        'Error: Precondition failed\n\n  on ../../module/vm/main.tf line 999, in resource "a" "b":\n'
        " 999:   condition = (\n1000:     false)\n    │ var.x is 1\n\nThe module is broken.\nIn more words.\n\n"
        'Error: Other\n\n  with module.role.a.c,\n  on main.tf line 1, in resource "a" "c":\n   1: resource {\n\n'
        "1 error occurred:\n\t* no route to host\n"
    )
    assert summarize_errors([], stderr, "").splitlines() == [
        "a.b (vm/main.tf:999): Error: Precondition failed: The module is broken. In more words.",
        "module.role.a.c: Error: Other: 1 error occurred: * no route to host",
    ]


@pytest.mark.parametrize(
    "detail",
    [
        "An error occurred.\n\nURI: qemu+tls://host/system\nError: the cause",
        "long " * 200 + "the cause\n" + "advice " * 200,
        "An error occurred.\nthe cause\n" + "advice " * 200,
        "long " * 200 + "\n" + "output\n" * 200 + "the cause",
    ],
    ids=["short", "end of the first line", "second line", "last line"],
)
def test_error_summary_keeps_the_cause(detail: str) -> None:
    tail = summarize_errors([error(detail=detail), error("Other", detail)], "", "")
    assert ["the cause" in line for line in tail.splitlines()] == [True, True]
    assert len(tail.encode()) <= 512


IN_MODULE = {"range": {"filename": "../../module/outputs.tf", "start": {"line": 7}}}


@pytest.mark.parametrize(
    ("message", "subject", "may_depend_on_refresh"),
    [
        (failure("Invalid index", **IN_MODULE), "outputs.tf:7", True),
        (failure("No image", address="module.role.data.a.b", **IN_MODULE), "module.role.data.a.b", True),
        (failure("Outage", address="module.role.a.b", **IN_MODULE), "module.role.a.b", False),
        (failure("Invalid key", address='provider["a"]', **IN_MODULE), 'provider["a"]', False),
        (failure("Plugin did not respond"), "", False),
        (failure("module.role.data.terraform_remote_state.a: Unable to read remote state"), "", True),
        (failure("Invalid value for variable", range={"filename": "main.tf.json"}), "", False),
        (failure("Instance cannot be destroyed", **IN_MODULE), "outputs.tf:7", False),
    ],
)
def test_errors_of_the_module_are_distinguished_from_errors_of_a_provider(
    message: dict[str, Any], subject: str, may_depend_on_refresh: bool
) -> None:
    found = diagnostics.parse_diagnostic(message["diagnostic"], str)
    assert (found.subject, found.may_depend_on_refresh) == (subject, may_depend_on_refresh)


CALL = "plugin6.(*GRPCProvider).ApplyResourceChange"


@pytest.mark.parametrize(
    ("detail", "lost"),
    [
        (f"The plugin encountered an error, and failed to respond to the {CALL} call.", True),
        (f"The {CALL} request was cancelled.", True),
        (f"The plugin returned an unexpected error from {CALL}: rpc error: code = Internal", True),
        ("... produced an unexpected new value: Root object was present, but now absent.", True),
        ("After applying a Create plan, the provider returned a null object for a.lost.", True),
        ('Provider "a" produced an invalid value after apply for a.lost.', True),
        ("... produced an unexpected new value: .name: was null, but now cty.StringVal(x).", False),
        ("The plugin6.(*GRPCProvider).ReadDataSource request was cancelled.", False),
    ],
)
@pytest.mark.parametrize("address", ["", "a.lost"])
def test_outcome_is_unknown_if_the_runtime_has_no_result(detail: str, lost: bool, address: str) -> None:
    found = [error(detail=detail, address=address), error("Quota exceeded", address="a.rejected")]
    reader = UiReader(str, diagnostics=found, errored=["a.lost", "a.rejected"])
    assert reader.unknown_outcome == ({"a.lost"} if lost else set())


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
        ResourceError("a.own", "own"),
        ResourceError("a.first", "failed"),
        ResourceError("a.named", "named"),
        ResourceError("data.x.y", "source"),
    ]


def test_resources_are_bounded_and_unique() -> None:
    same = [error("x", address="a")] * 3
    assert failed_resources(same, []) == [ResourceError("a", "x")]
    many = [error("x", address=f"a{i}") for i in range(12)]
    assert len(failed_resources(many, [])) == 10
    assert len(failed_resources([error("x" * 600, address="a")], [])[0].summary) == 512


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


START = "Failed to Start Domain"


@pytest.mark.parametrize(
    ("type_", "summary", "detail", "may_exist"),
    [
        ("libvirt_volume", "Pool Not Found", "Storage pool 'fast' not found", False),
        (
            "libvirt_volume",
            "Volume Creation Failed",
            "inaccessible backing store volume /debian.qcow2",
            False,
        ),
        ("libvirt_domain", START, "Cannot get interface MTU on 'br7': No such device", False),
        ("libvirt_domain", START, "failed to start: procedure interrupted while awaiting response", True),
        ("libvirt_domain", START, "failed to start: invalid argument", True),
        ("libvirt_domain", "Domain Creation Failed", "domain 'a' already exists with uuid 1", True),
        ("libvirt_domain", "Failed to Get Autostart Status", "", True),
        ("other_domain", START, "", True),
    ],
)
def test_failed_creation_is_not_reported_if_the_provider_cleans_up(
    type_: str, summary: str, detail: str, may_exist: bool
) -> None:
    address = f"module.role.{type_}.vm[0]"
    reader = UiReader(str, diagnostics=[error(summary, detail=detail, address=address)])
    for kind in ("apply_start", "apply_errored"):
        reader.read(json.dumps({"type": kind, "hook": {"resource": {"addr": address}, "action": "create"}}))
    assert reader.failed_creations == ([address] if may_exist else [])


@pytest.mark.parametrize(
    ("file", "cause", "has_hint"),
    [
        ("main.tf.json", "list of string required.", True),
        ("main.tf.json", "object required, but have string.", True),
        ("main.tf.json", "map of string required, but have number.", False),
        ("main.tf.json", 'attribute "a": list of string required, but have string.', False),
        ("main.tf.json", "a number is required.", False),
        ("../../module/main.tf", "list of string required.", False),
    ],
)
def test_string_in_place_of_a_collection_suggests_the_json_format(
    file: str, cause: str, has_hint: bool
) -> None:
    detail = (
        f"The given value is not suitable for module.role.var.a declared at ../../module/a.tf:1,1-13: {cause}"
    )
    found = Diagnostic("error", "Invalid value for input variable", detail, "", "", file)
    assert ("format: JSON" in summarize_errors([found], "", "")) == has_hint
