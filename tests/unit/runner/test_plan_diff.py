"""Tests of the plan diff for cases that the built-in provider cannot produce, and of its size limits."""

from __future__ import annotations

import base64
import gzip
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from captf_controllers.api.plan import MAX_DIFF_LENGTH
from captf_controllers.runner.plan.plan_diff import MAX_DIFF_BYTES, render_diff
from captf_controllers.runner.plan.summary import parse_plan
from captf_controllers.runner.redaction import Redactor

SECRET = "t0p-s3cret"


def resource(name: str, *actions: str, entry: dict[str, Any] | None = None, **details: Any) -> dict[str, Any]:
    named = {"address": f"vm.{name}", "type": "vm", "name": name, **(entry or {})}
    return {**named, "change": {"actions": actions, **details}}


def diff(*resources: dict[str, Any], **document: Any) -> str:
    redactor = Redactor()
    redactor.add(SECRET)
    text = json.dumps({"format_version": "1.2", "resource_changes": resources, **document})
    return render_diff(parse_plan(text.encode()), redactor.redact)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (
            resource("a", "create", "delete", entry={"action_reason": "replace_because_tainted"}),
            '# vm.a must be replaced\n  # (because it is tainted)\n+/- resource "vm" "a" {',
        ),
        (resource("a", "delete", entry={"deposed": "1f"}), "# vm.a (deposed object 1f) will be destroyed"),
        (resource("a", "no-op", entry={"previous_address": "vm.b"}), "has moved\n  # (moved from vm.b)"),
        (resource("a", "no-op", importing={"id": "i-1"}), 'will be imported\n  # (imported from "i-1")'),
        (
            resource("a", "forget", before={"id": "i-1"}),
            'destroyed\n  . resource "vm" "a" {\n        id = "i-1"',
        ),
        (resource("a", "create", "forget"), "the old object will keep running untracked"),
        (resource("a", "read", entry={"mode": "data"}), ' <= data "vm" "a" {'),
        (resource("a", "create", after={"x": 1}, after_sensitive=True), "all attributes are sensitive"),
        (
            resource(
                "a",
                "delete",
                "create",
                before={"disk": [{"size": 1}]},
                after={"disk": [{"size": 2}]},
                replace_paths=[["disk", 0, "size"]],
            ),
            "~ size = 1 -> 2 # forces replacement",
        ),
        (
            resource("a", "update", before={"x": "old"}, after={"x": "new"}, after_sensitive={"x": True}),
            "~ x = (sensitive value)\n",
        ),
        (resource("a", "create", after={"x": {SECRET: 1}}), '+ "(sensitive)" = 1'),
        (resource("a", "update", before={"x": [1]}, after={"x": [1, None]}), "+ null,"),
        (resource("a", "update", before={"x": 1}, after={"x": True}), "~ x = 1 -> true"),
        (
            resource("a", "update", before={"x": "a\nb"}, after={"x": "a\nb\n"}),
            "~ x = <<-EOT # whitespace changes",
        ),
    ],
)
def test_change_is_described(change: dict[str, Any], expected: str) -> None:
    assert expected in diff(change)


def test_invoked_action_is_named() -> None:
    invocation = {"address": "action.reboot.a", "config_values": {"key": "unmarked"}}
    assert diff(action_invocations=[invocation]) == "  # action.reboot.a will be invoked"


def test_secret_is_hidden_before_a_long_value_is_truncated() -> None:
    text = diff(resource("a", "create", after={"cut": "x" * 995 + SECRET, "long": "x" * 1500}))
    assert "+ cut  = (sensitive value)" in text
    assert "x... (truncated: 502 more characters)" in text


def test_large_plan_names_every_resource_and_prefers_the_attributes_of_destroyed_ones() -> None:
    attributes = {f"key{index}": "é" * 400 for index in range(50)}
    created = [resource(f"new{index}", "create", after=attributes) for index in range(30)]
    text = diff(*created, resource("database", "delete", before={"id": "db-1"}))
    assert len(text.encode()) <= MAX_DIFF_BYTES <= MAX_DIFF_LENGTH
    assert text.count("will be created") == text.count("(truncated: more attributes are not shown") == 30
    assert text.endswith('- id = "db-1" -> null\n    }')


def test_plan_with_too_many_resources_counts_the_omitted_ones() -> None:
    text = diff(*(resource(f"new{index}", "create") for index in range(2000)), resource("database", "delete"))
    assert len(text.encode()) <= MAX_DIFF_BYTES
    assert "vm.database will be destroyed" in text
    assert f"(truncated: {2000 - text.count('will be created')} more resources are not shown" in text


TEXTS = st.text(max_size=5) | st.builds(
    "{}{}{}".format, st.text(max_size=3), st.just(SECRET), st.text(max_size=3)
)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | TEXTS,
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3) | inner.map(json.dumps)
    ),
    max_leaves=8,
)


@given(before=VALUES, after=VALUES, unknown=VALUES, sensitive=VALUES)
def test_any_change_is_rendered_without_secrets_or_control_characters(
    before: Any, after: Any, unknown: Any, sensitive: Any
) -> None:
    parts = {"before": before, "after": after, "after_unknown": unknown, "after_sensitive": sensitive}
    text = diff(resource("a", "update", **{name: {"x": part} for name, part in parts.items()}))
    assert SECRET not in text
    assert text.replace("\n", "").replace("\t", "").isprintable()


def test_compressed_value_without_a_mark_is_hidden() -> None:
    # The data source cloudinit_config computes such a value from the bootstrap data, and the mark does not carry over.
    rendered = base64.b64encode(gzip.compress(f"token: {SECRET}".encode())).decode()
    text = diff(
        resource("a", "update", before={"user_data": rendered}, after_unknown={"user_data": True}, after={})
    )
    assert "user_data = (sensitive value) -> (known after apply)" in text
