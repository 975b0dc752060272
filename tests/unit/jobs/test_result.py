"""Tests of parsing the result document, which is untrusted input from the module's pod."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.job_objects import result

from captf_controllers.api import workspace
from captf_controllers.jobs.result import MAX_PROVIDER_LENGTH, parse_result
from captf_controllers.migrations.job_results import failed_addresses
from captf_controllers.runner.protocol.result import (
    EMPTY_PLAN_HASH,
    PREVENT_DESTROY,
    Changes,
    PlanSummary,
    ResourceError,
    Result,
    RunError,
    Step,
)
from captf_controllers.runner.protocol.verification import StopCause, VerificationReport

EXAMPLE = {"version": 2, "runtime_version": "1.11.4", "steps": [["init", 0, 1.2]], "changes": {"add": 1}}


def test_result_of_0_12_0_is_read_whole():
    member, odd = 'vm.a["m1"]', 'disk.a["x: y, z"]'
    document = {
        "version": 1,
        "op": "destroy",
        "image": {"ref": "registry/x:1", "providersMirror": True},
        "runtime": {"command": ["/captf/runtime"], "version": "1.11.4"},
        "steps": [{"name": "init", "exit": 0, "seconds": 1.2}],
        "drift": None,
        "error": {
            "kind": "step",
            "step": "destroy",
            "tail": "Error: boom",
            "resources": [f"{member}: Instance cannot be destroyed", f"{odd}: quota: exceeded"],
            "movedProviders": [["registry.terraform.io/a/b", "registry.opentofu.org/a/b"]],
        },
        "changes": {"add": 1, "change": 0, "destroy": 0, "import": 1},
        "plan": {
            "hash": "p2:00ff",
            "import": 1,
            "outputChanges": 2,
            "changedSettings": "exports",
            "vms": [f"{member} (replace, tainted)", "3 more"],
        },
        "verification": {"credentials": "ab", "providers": ["a/b"], "unproven": ["a/b"], "blocked": True},
        "forgotten": f"{member}, {odd} and 7 more",
        "forgottenIds": ["0123abcd", "4567abcd"],
        "omitted": "vm.b (replace)",
        "failedCreations": ["a.a", "a.b", "a.c", "a.d", "a.e", "9 more"],
        "unsavedState": "connection refused",
    }
    assert parse_result(json.dumps(document)) == Result(
        runtime_version="1.11.4",
        steps=[Step("init", 0, 1.2)],
        error=RunError(
            "step",
            "destroy",
            "Error: boom",
            (ResourceError(member, "Instance cannot be destroyed"), ResourceError(odd, "quota: exceeded")),
            PREVENT_DESTROY,
            (("registry.terraform.io/a/b", "registry.opentofu.org/a/b"),),
        ),
        changes=Changes(add=1, imported=1),
        plan=PlanSummary(
            "p2:00ff",
            imported=1,
            output_changes=2,
            changed_settings="exports",
            vms=tuple(document["plan"]["vms"]),
            tainted_vms=(member,),
        ),
        verification=VerificationReport(
            "ab", untested=("a/b",), providers=("a/b",), knows_providers=True, stop=StopCause.CREDENTIALS
        ),
        forgotten=(member, odd),
        omitted="vm.b (replace)",
        failed_creations=tuple(document["failedCreations"]),
        unsaved_state="connection refused",
    )


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "null",
        "[]",
        json.dumps({**EXAMPLE, "version": 3}),
        json.dumps({key: value for key, value in EXAMPLE.items() if key != "version"}),
        json.dumps(EXAMPLE)[:-1],
        json.dumps({**EXAMPLE, "steps": "none"}),
        json.dumps({**EXAMPLE, "steps": [["init", 2**31, 0]]}),
        json.dumps({**EXAMPLE, "verification": {"credentials": "not a fingerprint"}}),
        json.dumps({**EXAMPLE, "changes": {"add": -1}}),
        json.dumps({**EXAMPLE, "plan": {"hash": "not a hash"}}),
        json.dumps({**EXAMPLE, "padding": "x" * 5000}),
        json.dumps(EXAMPLE) + " trailing",
    ],
)
def test_invalid_or_unsupported_document_is_ignored(text):
    assert parse_result(text) is None


def test_status_of_0_12_0_has_the_failed_addresses_only_in_its_lines():
    lines = ('vm.a["x: y"]: quota: exceeded', "vm.b: in use")
    assert failed_addresses(workspace.RunError(kind="step", resources=lines)) == ['vm.a["x: y"]', "vm.b"]


def test_unknown_fields_are_accepted():
    assert parse_result(json.dumps({**EXAMPLE, "new": True})) is not None


def test_strings_are_bounded_and_lose_control_characters():
    error = {
        "kind": "step",
        "step": "s" * 100,
        "tail": "\x1b[31mé" + "é" * 400,
        "resources": [{"address": f"a{i}", "summary": "x" * 90} for i in range(12)],
    }
    found = parse_result(json.dumps({**EXAMPLE, "error": error, "plan": None}, ensure_ascii=False))
    assert len(found.error.step.encode()) <= 64
    assert len(found.error.tail.encode()) <= 512
    assert "\x1b" not in found.error.tail
    assert len(found.error.resources) == 10


def test_provider_with_an_unusable_name_is_omitted():
    names = ["example/cloud", "x" * (MAX_PROVIDER_LENGTH + 1), "*"]
    found = parse_result(result(verification=VerificationReport("ab", tested=names)))
    assert found.verification.tested == ("example/cloud",)


def test_long_address_is_omitted_instead_of_truncated():
    drift = {"detected": True, "update": 2, "resources": ["a" * 513, "b"]}
    found = parse_result(result(drift=drift))
    assert found.drift.resources == ("b",)
    assert found.drift.update == 2


def test_long_plan_line_is_omitted_and_marks_the_plan_as_truncated():
    fits = "c" * 600
    plan = {"hash": "p2:ab", "delete": 3, "resources": ["a (delete)", "b" * 601, fits]}
    found = parse_result(result(plan=plan))
    assert found.plan.resources == ("a (delete)", fits)
    assert found.plan.truncated


def test_empty_plan_is_recognized_by_its_hash():
    found = parse_result(result(plan={"hash": EMPTY_PLAN_HASH}))
    assert found.plan.is_empty


@given(
    st.text(max_size=300) | st.binary(max_size=300).map(lambda raw: raw.decode("utf-8", "surrogateescape"))
)
def test_arbitrary_text_never_raises(text):
    parse_result(text)


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=8,
)


@given(
    st.fixed_dictionaries(
        {"version": st.sampled_from([1, 2])},
        optional={
            "steps": _JSON,
            "error": _JSON,
            "drift": _JSON,
            "plan": _JSON,
            "changes": _JSON,
            "op": _JSON,
            "report": _JSON,
            "forgotten": _JSON,
        },
    )
)
def test_arbitrary_json_never_raises(document):
    parse_result(json.dumps(document))
