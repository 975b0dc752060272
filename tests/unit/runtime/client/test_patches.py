from __future__ import annotations

import copy
import json
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from captf_runtime.client import merge_from
from captf_runtime.objects import Object

values = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(-3, 3), st.text("ab", max_size=2)),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3), st.dictionaries(st.sampled_from("abc"), inner, max_size=3)
    ),
    max_leaves=12,
)
objects = st.dictionaries(st.sampled_from(["spec", "status", "data", "x"]), values, max_size=4)


def apply(target: Any, patch: Any) -> Any:
    """Apply a JSON merge patch as specified in RFC 7386, section 2."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = apply(result.get(key), value)
    return result


def without_nulls(value: Any) -> Any:
    """Remove null values from maps, as the server does. Nulls inside lists are kept."""
    if not isinstance(value, dict):
        return value
    return {key: without_nulls(inner) for key, inner in value.items() if inner is not None}


def as_json(value: Any) -> str:
    """Encode a value for a comparison. Python's `==` would treat `False` and `0` as equal."""
    return json.dumps(value, sort_keys=True)


@given(objects, objects)
@example({"spec": {"a": False}}, {"spec": {"a": 0}})
def test_the_patch_turns_before_into_after(before: Object, after: Object) -> None:
    kept = as_json((before, after))
    patch = merge_from(before, after)
    assert as_json(without_nulls(apply(before, patch))) == as_json(without_nulls(after))
    assert as_json((before, after)) == kept


@given(objects.map(without_nulls))
def test_the_patch_between_equal_objects_is_empty(before: Object) -> None:
    assert merge_from(before, copy.deepcopy(before)) == {}


def test_patch_is_minimal_and_nulls_removed_and_none_values() -> None:
    before = {"spec": {"a": 1, "b": {"c": [1], "d": 2}, "e": 3}, "data": {"x": "1"}}
    after = {"spec": {"a": 1, "b": {"c": [1, 2], "d": 2}, "e": None}}
    assert merge_from(before, after) == {"spec": {"b": {"c": [1, 2]}, "e": None}, "data": None}


def test_booleans_and_numbers_differ() -> None:
    assert merge_from({"spec": {"a": 1}}, {"spec": {"a": True}}) == {"spec": {"a": True}}
    assert merge_from({"spec": {"a": [0]}}, {"spec": {"a": [False]}}) == {"spec": {"a": [False]}}


def test_optimistic_lock_adds_the_old_version_only_to_a_non_empty_patch() -> None:
    before = {"metadata": {"name": "a", "resourceVersion": "7"}, "spec": {"a": 1}}
    after = {"metadata": {"name": "a", "resourceVersion": "9"}, "spec": {"a": 2}}
    assert merge_from(before, after) == {"spec": {"a": 2}}
    assert merge_from(before, after, optimistic_lock=True) == {
        "metadata": {"resourceVersion": "7"},
        "spec": {"a": 2},
    }
    assert merge_from(before, {**before}, optimistic_lock=True) == {}
    with pytest.raises(ValueError, match="resourceVersion"):
        merge_from({"spec": {"a": 1}}, after, optimistic_lock=True)
