from __future__ import annotations

import hashlib
import hmac
import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.examples import examples
from tests.support.fake_runtime import change

from captf_controllers.runner.plan.summary import (
    SENSITIVE_EXPORTS,
    Number,
    PlanError,
    canonical,
    effect,
    parse_plan,
)
from captf_controllers.runner.plan.varying import PlanDigests
from captf_controllers.runner.protocol.result import EMPTY_PLAN_HASH
from captf_controllers.runner.redaction import Redactor, add_plan

KEY = bytes(range(32))

CREATED = """{"address": "module.role.terraform_data.a", "change": {"actions": ["create"], "before": null,
 "after": {"input": "x", "n": 1.50}, "after_unknown": {"id": true, "output": true, "tags": {}},
 "after_sensitive": {"tags": {}}}}"""
UPDATED = """{"address": "module.role.lb", "change": {"actions": ["update"],
 "before": {"size": 1, "desired": 3, "rv": "7", "tags": {"a": "x"}},
 "after": {"size": 2, "desired": 3, "tags": {"a": "x"}}, "after_unknown": {"rv": true}}}"""


def document(*resources: str, outputs: str = "{}") -> bytes:
    joined = ",".join(resources)
    text = f'{{"format_version":"1.2","resource_changes":[{joined}],"output_changes":{outputs}}}'
    return text.encode()


def planned(type_: str, actions: str, reason: str = "", **details: Any) -> str:
    item = {"address": f"{type_}.a", "type": type_, "action_reason": reason}
    return json.dumps(item | {"change": {"actions": actions.split(","), **details}})


SEED_FILE = planned("libvirt_cloudinit_disk", "create", after={"name": "a"}, after_unknown={"path": True})
SEED_VOLUME = planned("libvirt_cloudinit_disk", "create", after={"pool": "a"}, after_unknown={"id": True})
NEW_URL: dict[str, Any] = {
    "before": {"url": "a", "size": 1},
    "after": {"size": 1},
    "after_unknown": {"url": True},
}
UPLOAD = planned("upload", "update", **NEW_URL)


@pytest.mark.parametrize(
    ("resources", "drifted"),
    [
        ([SEED_FILE], ""),
        ([SEED_VOLUME], "libvirt_cloudinit_disk.a"),
        ([SEED_FILE, UPLOAD], ""),
        ([SEED_FILE, planned("upload", "delete,create", **NEW_URL)], ""),
        ([UPLOAD], "upload.a"),
        ([SEED_FILE, planned("upload", "update", **NEW_URL | {"after": {"size": 2}})], "upload.a"),
        ([SEED_FILE, planned("upload", "delete,create", "replace_because_tainted", **NEW_URL)], "upload.a"),
        ([SEED_FILE, UPLOAD, planned("vm", "create", after_unknown={"id": True})], "upload.a vm.a"),
    ],
)
def test_files_of_the_job_cause_no_drift(resources: list[str], drifted: str) -> None:
    assert parse_plan(document(*resources)).drift().resources == drifted.split()


def effect_text(actions: str, **details: Any) -> str:
    plan = parse_plan(document(json.dumps(change("a", *actions.split(), **details))))
    return effect(plan.resources[0]).decode()


def test_fingerprint_vectors() -> None:
    assert [parse_plan(document(one)).summarise(KEY).hash for one in (CREATED, UPDATED)] == [
        "p2:88cbdcb078b7e7222f6b3b5bfa59550d616fbe50d532919cf8429520de15ad74",
        "p2:449c4dc030bd11ae3be483da905cf43d62da79c27755f563554b675c795cf50d",
    ]


def test_plan_without_effects_has_the_empty_hash() -> None:
    noop = json.dumps(change("a", "no-op", before={"x": 1}, after={"x": 1}))
    nothing = json.dumps(change("b"))
    plan = parse_plan(document(noop, nothing, outputs='{"o":{"actions":["no-op"]}}'))
    assert plan.summarise(KEY).hash == EMPTY_PLAN_HASH
    assert plan.summarise(b"k" * 40).hash == EMPTY_PLAN_HASH


def test_hash_depends_on_the_key_and_not_on_the_order() -> None:
    forward = parse_plan(document(CREATED, UPDATED)).summarise(KEY).hash
    assert forward == parse_plan(document(UPDATED, CREATED)).summarise(KEY).hash
    assert forward != parse_plan(document(CREATED, UPDATED)).summarise(KEY[::-1]).hash


def test_approval_holds_whether_or_not_the_state_has_the_marks_of_the_exports() -> None:
    marks = json.dumps({SENSITIVE_EXPORTS: {"actions": ["create"], "after": {"token": True}}})
    plain, marked = (parse_plan(document(CREATED, outputs=outputs)) for outputs in ("{}", marks))
    assert marked.summarise(KEY) == plain.summarise(KEY)
    assert PlanDigests.of(marked, b"", KEY).shape == PlanDigests.of(plain, b"", KEY).shape


def test_hash_includes_output_names() -> None:
    output = '{"o": {"actions": ["create"], "before": null, "after": "v", "after_unknown": false}}'
    plan = parse_plan(document(outputs=output))
    mac = hmac.new(KEY, b'{"after":"v"}', hashlib.sha256).hexdigest()
    line = f"output.o|create|{mac}".encode()
    assert plan.summarise(KEY).hash == "p2:" + hashlib.sha256(line).hexdigest()
    assert plan.summarise(KEY).output_changes == 1


@pytest.mark.parametrize(
    ("action", "details", "expected"),
    [
        ("create", {"after": {}}, '{"after":{}}'),
        ("create", {"after": None, "after_unknown": [False]}, "{}"),
        (
            "create",
            {"after_unknown": [False, {"a": True, "b": []}, {}]},
            '{"after_unknown":[null,{"a":true},null]}',
        ),
        ("read", {"after": 1, "after_sensitive": {"a": True}}, '{"after":1,"after_sensitive":{"a":true}}'),
        ("delete", {"before": {"a": 1}}, "{}"),
        ("forget", {"before": {"a": 1}}, "{}"),
        ("no-op", {"importing": {"id": "i"}, "before": 1, "after": 1}, '{"importing":{"id":"i"}}'),
        ("no-op", {"previous_address": "old.x"}, '{"previous_address":"old.x"}'),
        ("update", {"before": [], "after": [], "after_unknown": []}, "{}"),
    ],
)
def test_hashed_fields_depend_on_the_action(action: str, details: dict[str, Any], expected: str) -> None:
    assert effect_text(action, **details) == expected


NEITHER = '"before":null,"after":null'


@pytest.mark.parametrize(
    ("before", "after", "markers", "leaf"),
    [
        ({"a": None}, {}, {}, f'["a"],{NEITHER},"after_absent":true'),
        ({}, {"a": None}, {}, f'["a"],{NEITHER},"before_absent":true'),
        (1, 1.0, {}, '[],"before":1,"after":1.0'),
        (True, 1, {}, '[],"before":true,"after":1'),
        ({"x": 1}, [1], {}, '[],"before":{"x":1},"after":[1]'),
        ({"l": [1, 2]}, {"l": [1, 3]}, {}, '["l",1],"before":2,"after":3'),
        ([1], [1, 4], {}, '[1],"before":null,"after":4,"before_absent":true'),
        (["a"], ["a"], {"after_unknown": [False, True]}, f'[1],{NEITHER},"unknown":true'),
        ({}, {}, {"after_unknown": {"k": True}}, '[],"before":{},"after":{},"unknown":{"k":true}'),
        ([1], [1], {"after_sensitive": [True]}, '[0],"before":1,"after":1,"after_sensitive":true'),
        (
            [[1]],
            [[2]],
            {"before_sensitive": True, "after_sensitive": True},
            '[0,0],"before":1,"after":2,"before_sensitive":true,"after_sensitive":true',
        ),
        (
            [1],
            [],
            {"after_unknown": True, "before_sensitive": [True]},
            f'[],{NEITHER},"unknown":true,"before_sensitive":[true]',
        ),
    ],
)
def test_update_is_hashed_by_its_differences(before: Any, after: Any, markers: Any, leaf: str) -> None:
    for actions in ("update", "delete create"):
        assert (
            effect_text(actions, before=before, after=after, **markers) == '{"paths":[{"path":' + leaf + "}]}"
        )


def test_canonical_text_is_escaped_and_sorted() -> None:
    value = [{"é": None, "a": "<>&\u2028\u2029", "z": '"\\\n\r\t\b\f\x01/'}, Number("1e+2"), True]
    assert canonical(value).encode() == (
        b'[{"a":"\\u003c\\u003e\\u0026\\u2028\\u2029","z":"\\"\\\\\\n\\r\\t\\b\\f\\u0001/",'
        b'"\xc3\xa9":null},1e+2,true]'
    )


@settings(deadline=None)
@given(
    st.recursive(
        st.none() | st.booleans() | st.text(),
        lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
        max_leaves=12,
    )
)
def test_canonical_text_is_json_of_the_same_value(value: Any) -> None:
    assert json.loads(canonical([value])) == [json.loads(json.dumps(value))]


def test_counts_and_listed_resources() -> None:
    listed = {
        "z (create)": change("z", "create"),
        "y (update)": change("y", "update"),
        "x (replace)": change("x", "delete", "create"),
        "w (replace)": change("w", "create", "delete"),
        "v (delete)": change("v", "delete"),
        "u (forget)": change("u", "forget"),
        "t (read)": change("t", "read"),
        "s (import)": change("s", "no-op", importing={"id": "1"}),
        "r (update, move)": change("r", "update", previous_address="q"),
        "o (create,forget)": change("o", "create", "forget"),
    }
    endpoint = {"control_plane_endpoint": {"actions": ["update"], "before": {"host": "a"}}}
    outputs = json.dumps({"a": {"actions": ["create"]}, "b": {"actions": ["no-op"]}, **endpoint})
    plan = parse_plan(document(*map(json.dumps, [*listed.values(), change("p", "no-op")]), outputs=outputs))
    summary = plan.summarise(KEY)
    assert (summary.create, summary.update, summary.replace, summary.delete) == (2, 2, 2, 1)
    assert (summary.forget, summary.imported, summary.move, summary.output_changes) == (2, 1, 1, 2)
    assert summary.resources == sorted([*listed, "output.control_plane_endpoint (update)"])
    assert not summary.truncated
    assert [item.name for item in plan.needing_approval()] == ["x", "w", "v", "o"]
    drift = plan.drift()
    assert (drift.create, drift.update, drift.replace, drift.delete) == (2, 2, 2, 1)
    assert tuple(drift.resources) == ("z", "y", "x", "w", "v", "r", "o")
    assert drift.detected


def test_long_resource_lists_are_truncated() -> None:
    plan = parse_plan(document(*(json.dumps(change(f"r{i:03}", "create")) for i in range(51))))
    summary = plan.summarise(KEY)
    assert len(summary.resources) == 50
    assert summary.truncated
    assert plan.drift().resources == [f"r{i:03}" for i in range(20)]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        "{}",
        '{"format_version":"1.2","resource_changes":{}}',
        '{"format_version":"1.2","resource_changes":[{}]}',
        '{"format_version":"1.2","resource_changes":[{"address":"a"}]}',
        '{"format_version":"1.2","resource_changes":[{"address":"a","change":{"actions":"create"}}]}',
        '{"format_version":"1.2","output_changes":[1]}',
        '{"format_version":"1.2","x":NaN}',
        "[" * 100_000,
    ],
)
def test_invalid_plan_document_is_rejected(text: str) -> None:
    with pytest.raises(PlanError):
        parse_plan(text.encode())


PLAN_NAMES = ["format_version", "resource_changes", "output_changes", "address", "previous_address", "change"]
PLAN_NAMES += ["actions", "importing", "before", "after"]
PLAN_NAMES += ["after_unknown", "before_sensitive", "after_sensitive"]
PLAN_WORDS = ["create", "update", "delete", "no-op", "read", "forget", "1.2", ""]
PLAN_PARTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.sampled_from(PLAN_WORDS),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(PLAN_NAMES), inner, max_size=6)
    ),
    max_leaves=20,
)
CHANGES = st.fixed_dictionaries(
    {
        "address": st.sampled_from(["a", "b"]),
        "change": st.dictionaries(st.sampled_from(PLAN_NAMES), PLAN_PARTS),
    }
)


@settings(deadline=None, max_examples=examples(50))
@given(PLAN_PARTS | st.lists(CHANGES).map(lambda listed: {"format_version": "1", "resource_changes": listed}))
def test_parser_raises_only_plan_errors(document: Any) -> None:
    try:
        plan = parse_plan(json.dumps(document).encode())
    except PlanError:
        return
    plan.summarise(KEY)
    plan.drift()
    add_plan(Redactor(), plan.document)


def test_forgets_deposed_objects_and_actions_are_counted_listed_and_hashed() -> None:
    def summary(deposed: str = "00ab", payload: str = "x") -> Any:
        plan = {
            "format_version": "1.2",
            "resource_changes": [
                change("b", "forget", "create"),
                change("c", "delete") | {"deposed": deposed},
            ],
            "action_invocations": [{"address": "action.d", "config_values": {"payload": payload}}],
        }
        return parse_plan(json.dumps(plan).encode()).summarise(KEY)

    found = summary()
    assert (found.create, found.forget, found.replace, found.delete, found.invoke) == (1, 1, 0, 1, 1)
    assert found.resources == ["action.d (invoke)", "b (forget,create)", "c (delete, deposed)"]
    assert len({found.hash, summary(deposed="").hash, summary(payload="y").hash}) == 3
