"""Checking user variables against the schema that `captf module build` records in an image.

The check follows Terraform's type conversions, and it accepts every value that it is not sure about. Messages name
variables and attributes from the schema, but never contain a value or a map key.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from captf_controllers.contract.variables import shown_name
from captf_controllers.runner.redaction import VARIABLE_PREFIX
from captf_controllers.runner.terraform.diagnostics import JSON_FORMAT_HINT

_MAX_SHOWN = 5
# The quantifiers are possessive, because backtracking over a long value would block the manager.
_NUMBER = re.compile(r"[-+]?((\d++\.?\d*+|\.\d++)([eEpP][-+]?\d++)?|[iI]nf)")
_TYPE_NAMES = {
    "string": "a string",
    "number": "a number",
    "boolean": "a bool",
    "array": "a list",
    "object": "a map or object",
}


def variable_problems(
    label: str, variables: Mapping[str, Any], credential_keys: Callable[[], Collection[str]] = tuple
) -> list[str] | None:
    """Check a user's variables against the JSON Schema in a label of the module image.

    Return the problems that would fail an apply, or None if the label is not a usable schema.

    Args:
        credential_keys: returns the keys of the credentials Secret. It is called only for an unset required variable.
    """
    try:
        schema = json.loads(label)
        declared = schema["properties"]
        problems: list[str] = []
        for name in sorted(variables.keys() - declared.keys()):
            if schema.get("additionalProperties") is False:
                # Each suggestion compares with all names, so compute only those that are shown.
                unset = declared.keys() - variables.keys() if len(problems) < _MAX_SHOWN else set()
                similar = get_close_matches(name, unset, 1)
                hint = f" (did you mean {shown_name(similar[0])}?)" if similar else ""
                problems.append(f"the module has no variable {shown_name(name)}{hint}")
        for name in schema.get("required", ()):
            if name not in variables and VARIABLE_PREFIX + name not in credential_keys():
                problems.append(f"the required variable {shown_name(name)} is not set")
        for name in sorted(variables.keys() & declared.keys()):
            # Without format: JSON, only a whole variable is a string, and never one of its elements.
            lacks_format = isinstance(variables[name], str) and declared[name].get("type") in (
                "array",
                "object",
            )
            hint = f" ({JSON_FORMAT_HINT})" if lacks_format else ""
            found = _type_problems(declared[name], variables[name], name)
            problems += dict.fromkeys(problem + hint for problem in found)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return None  # Anyone who can push the image can write any label.
    return problems


def rejection_message(image: str, problems: Sequence[str]) -> str:
    """Return the condition message for variables that do not match the schema."""
    more = f"; and {len(problems) - _MAX_SHOWN} more" if problems[_MAX_SHOWN:] else ""
    return (
        f"The variables do not match the module in {image}: {'; '.join(problems[:_MAX_SHOWN])}{more}. "
        "No Job was started. Correct spec.variables, the sources in spec.variablesFrom, or the keys TF_VAR_<name> of "
        "the credentials."
    )


def _type_problems(schema: Mapping[str, Any], value: Any, path: str) -> Iterator[str]:
    expected = schema.get("type")
    if value is None or expected not in _TYPE_NAMES:
        return
    if not _converts(value, expected):
        yield f"the variable {shown_name(path)} must be {_TYPE_NAMES[expected]}"
    elif expected == "array":
        for item in value:
            yield from _type_problems(schema.get("items", {}), item, f"{path}[*]")
    elif expected == "object":
        # Terraform drops attributes that an object type does not declare.
        attributes, others = schema.get("properties", {}), schema.get("additionalProperties") or {}
        for name in schema.get("required", ()):
            if name not in value:
                yield f"the variable {shown_name(path)} needs the attribute {shown_name(name)}"
        for key, item in value.items():
            if key in attributes:
                yield from _type_problems(attributes[key], item, f"{path}.{key}")
            elif others is not True:
                yield from _type_problems(others, item, f"{path}[*]")


def _converts(value: Any, expected: str) -> bool:
    """Return whether Terraform can convert a JSON value to a type, without looking at its elements."""
    if isinstance(value, Mapping):
        return expected == "object"
    if isinstance(value, list):
        return expected == "array"
    if isinstance(value, str) and expected == "number":
        return bool(_NUMBER.fullmatch(value))
    if isinstance(value, str) and expected == "boolean":
        return value in ("true", "false", "1", "0")
    return expected in ("string", "boolean" if isinstance(value, bool) else "number")
