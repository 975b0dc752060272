"""Tests of validating and merging user variables."""

from __future__ import annotations

import base64
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.contract.variable_sources import OPTED_IN, config_map, merged, ref, rejected

from captf_controllers.api.canonical import Number, parse
from captf_controllers.api.workspace import SourceReference, VariablesSource
from captf_controllers.contract.inputs import CONTRACT_INPUTS
from captf_controllers.contract.variables import (
    META_ARGUMENTS,
    SourceRef,
    Variables,
    merge_variables,
    source_refs,
    variable_name_problem,
)


def secret(data: dict[str, bytes], labels: Any = OPTED_IN) -> Any:
    return {
        "metadata": {"labels": labels},
        "data": {key: base64.b64encode(value).decode() for key, value in data.items()},
    }


@pytest.mark.parametrize("name", ["a", "_", "A-b_9", "machine_name", "captf", "x" * 500])
def test_valid_names_are_accepted(name: str) -> None:
    assert variable_name_problem("cluster", name) is None


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("", "must match"),
        ("9a", "must match"),
        ("a.b", "must match"),
        ("a\n", "must match"),
        ("é", "must match"),
        ("captf_x", "reserved"),
        ("captf_contract", "reserved"),
        ("cluster_network", "module contract"),
        ("kubernetes_version", "module contract"),
        *((name, "meta-argument") for name in META_ARGUMENTS),
    ],
)
def test_malformed_and_reserved_names_are_rejected(name: str, problem: str) -> None:
    assert problem in (variable_name_problem("cluster", name) or "")


def test_contract_inputs_are_reserved_for_their_own_role() -> None:
    assert variable_name_problem("machine", "machine_name") is not None
    assert variable_name_problem("machinepool", "machine_name") is None
    for role, inputs in CONTRACT_INPUTS.items():
        assert all(variable_name_problem(role, name) for name in inputs)


def test_later_sources_and_inline_variables_win_with_their_sensitivity() -> None:
    found = merged(
        {"d": {"x": [1]}, "c": "inline"},
        (ref("Secret", 0), secret({"a": b"1", "b": b"s", "c": b"s"})),
        (ref("ConfigMap", 1), config_map({"a": "2"})),
        (ref("Secret", 2), secret({"e": b"s"})),
    )
    assert found.values == {"a": "2", "b": "s", "c": "inline", "d": {"x": [1]}, "e": "s"}
    assert found.sensitive == {"b", "e"}
    assert list(found.values) == sorted(found.values)


def test_values_are_strings_unless_the_format_is_json() -> None:
    found = merged(
        msgspec.UNSET,
        (ref("ConfigMap", 0), config_map({"text": "1.50"}, binary={"more": b"x"})),
        (ref("Secret", 1, json=True), secret({"number": b" 1.50 ", "object": b'{"b":1,"a":null}'})),
    )
    assert found.values == {
        "text": "1.50",
        "more": "x",
        "number": Number("1.50"),
        "object": {"b": Number("1"), "a": None},
    }
    assert list(found.values["object"]) == ["b", "a"]  # type: ignore[arg-type]


def test_no_sources_give_no_variables() -> None:
    assert merged(msgspec.UNSET) == Variables({}, frozenset())


@pytest.mark.parametrize(
    ("found", "why"),
    [
        (None, "does not exist"),
        (config_map({"a": "1"}, labels={}), "lacks the label"),
        (config_map({}, labels={"captf.io/variables": "yes"}), "lacks the label"),
    ],
)
def test_missing_or_unlabelled_source_blocks_unless_it_is_optional(found: Any, why: str) -> None:
    gate = rejected(msgspec.UNSET, (ref("ConfigMap", 3), found))
    assert (gate.status, gate.reason) == ("False", "VariablesSourceNotFound")
    assert "ConfigMap source-3 (spec.variablesFrom[3])" in gate.message
    assert why in gate.message
    assert merged({"x": 1}, (ref("ConfigMap", 3, optional=True), found)).values == {"x": 1}


@pytest.mark.parametrize(
    ("source", "reference", "key"),
    [
        (config_map({"captf_x": "s3cret"}), ref(), "captf_x"),
        (secret({"bad.name": b"s3cret"}), ref("Secret"), "bad.name"),
        (secret({"a": b"s3cret\xff"}), ref("Secret"), '"a"'),
        (secret({"a": b"{s3cret"}), ref("Secret", json=True), '"a"'),
        (secret({"a": b"NaN"}), ref("Secret", json=True), '"a"'),
        (secret({"a": b"[" * 500}), ref("Secret", json=True), '"a"'),
        (config_map({}, binary={"a": b"\xff"}), ref(), '"a"'),
    ],
)
def test_a_bad_key_or_value_names_the_key_and_never_the_value(
    source: Any, reference: SourceRef, key: str
) -> None:
    gate = rejected(msgspec.UNSET, (reference, source))
    assert (gate.status, gate.reason) == ("False", "VariablesInvalid")
    assert key in gate.message
    assert "source-0" in gate.message
    assert "s3cret" not in gate.message


def test_inline_null_is_treated_as_unset() -> None:
    found = merged(
        {"a": None, "b": {"c": None, "d": [None, {"e": None}]}},
        (ref("Secret"), secret({"a": b"of the source"})),
    )
    assert found == Variables({"a": "of the source", "b": {"d": [None, {}]}}, frozenset({"a"}))


@pytest.mark.parametrize("inline", [None, [], "x", 1])
def test_inline_variables_must_be_an_object(inline: Any) -> None:
    assert rejected(inline).reason == "VariablesInvalid"


def test_invalid_inline_name_is_reported_without_its_value() -> None:
    gate = rejected({"ok": 1, "bad name": "s3cret"})
    assert '"bad name" of spec.variables' in gate.message
    assert "s3cret" not in gate.message


def test_first_problem_is_reported() -> None:
    gate = rejected(
        {"bad name": 1}, (ref("ConfigMap", 0), config_map({"captf_x": ""})), (ref("ConfigMap", 1), None)
    )
    assert gate.reason == "VariablesInvalid"
    assert "spec.variablesFrom[0]" in gate.message


def test_names_in_messages_are_bounded_and_printable() -> None:
    gate = rejected({"\n" + "x" * 1000: 1})
    assert "\n" not in gate.message
    assert len(gate.message) < 300


def test_each_entry_must_refer_to_one_source() -> None:
    sources = (
        VariablesSource(config_map_ref=SourceReference(name="a"), optional=True),
        VariablesSource(secret_ref=SourceReference(name="b"), format="JSON"),
        VariablesSource(secret_ref=SourceReference(name="b")),
    )
    assert source_refs(sources) == (
        SourceRef(0, "ConfigMap", "a", True, False),
        SourceRef(1, "Secret", "b", False, True),
        SourceRef(2, "Secret", "b", False, False),
    )
    assert source_refs(None) == ()
    with pytest.raises(ValueError, match=r"variablesFrom\[0\]"):
        source_refs((VariablesSource(),))


@given(
    st.dictionaries(st.from_regex(r"v[a-z]{0,3}", fullmatch=True), st.text(max_size=5), max_size=6),
    st.randoms(),
)
def test_the_order_of_keys_in_a_source_does_not_matter(data: dict[str, str], random: Any) -> None:
    keys = list(data)
    random.shuffle(keys)
    one = merged(msgspec.UNSET, (ref(), config_map(data)))
    other = merged(msgspec.UNSET, (ref(), config_map({key: data[key] for key in keys})))
    assert list(one.values.items()) == list(other.values.items())


def test_nulls_that_were_applied_stay_until_their_variable_changes() -> None:
    applied: Any = parse('{"a": null, "b": {"c": null, "d": 1.5}, "e": {"c": null, "d": 1}}')
    same = {"a": None, "b": {"c": None, "d": 1.5}}
    found = merge_variables("cluster", {**same, "e": {"c": None, "d": 2}, "f": None}, [], lambda: applied)
    assert found == Variables({**same, "e": {"d": 2}})


@pytest.mark.parametrize(("text", "json"), [("größe", False), ('"größe"', True)])
def test_byte_order_mark_is_not_a_part_of_the_value(text: str, json: bool) -> None:
    source = secret({"a": text.encode("utf-8-sig")})
    assert merged(msgspec.UNSET, (ref("Secret", json=json), source)).values == {"a": "größe"}


@pytest.mark.parametrize(("applied", "expected"), [("\ufeffa", "\ufeffa"), ("\ufeffold", "a"), ("a", "a")])
def test_byte_order_mark_that_was_applied_stays_until_the_value_changes(applied: str, expected: str) -> None:
    sources = [(ref(), config_map({"x": "\ufeffa"}))]
    assert merge_variables("cluster", msgspec.UNSET, sources, lambda: {"x": applied}) == Variables(
        {"x": expected}
    )
