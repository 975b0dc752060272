"""Checking variables against the schema of an image: its cost and its hints."""

import json
import time

import pytest

from captf_controllers.images.schema import variable_problems


def test_long_value_that_is_almost_a_number_is_rejected_quickly() -> None:
    schema = json.dumps({"properties": {"size": {"type": "number"}}})
    started = time.thread_time()
    problems = variable_problems(schema, {"size": "1" * 30_000 + "x"})
    assert time.thread_time() - started < 1
    assert problems == ['the variable "size" must be a number']


@pytest.mark.parametrize(
    ("declared", "value", "has_hint"),
    [
        ({"type": "array"}, '["a"]', True),
        ({"type": "object"}, '{"a": 1}', True),
        ({"type": "array"}, {"a": 1}, False),
        ({"type": "array", "items": {"type": "array"}}, ["a"], False),
        ({"type": "number"}, "many", False),
    ],
)
def test_string_in_place_of_a_collection_suggests_the_json_format(
    declared: dict[str, object], value: object, has_hint: bool
) -> None:
    (problem,) = variable_problems(json.dumps({"properties": {"a": declared}}), {"a": value})
    assert ("format: JSON" in problem) == has_hint
