"""Complete the partial objects that the API server sends to a conversion webhook. No I/O.

During a server-side apply, the API server converts objects that are neither defaulted nor validated, and from which it
has removed the fields of one manager. A field that is missing from the result counts as removed from the manifest. The
result must therefore contain exactly the fields that come from fields of the input.

A convert handler needs a complete object. It is called twice, with different placeholders for the missing required
fields. The parts in which the two results differ depend on the placeholders, and are omitted.
"""

from __future__ import annotations

from typing import Any, Final

from captf_runtime.objects import Object

_STRINGS: Final = {
    "date-time": ("2001-01-01T00:00:00Z", "2002-02-02T02:02:02Z"),
    "date": ("2001-01-01", "2002-02-02"),
    "time": ("01:01:01", "02:02:02"),
    "duration": ("PT1S", "P2DT2S"),
    "uuid": ("11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"),
    "byte": ("MQ==", "Mg=="),
    "uri": ("https://one.invalid/", "https://two.invalid/"),
    "ipv4": ("192.0.2.1", "192.0.2.2"),
}


def is_partial(value: Any, schema: Object) -> bool:
    """Return whether a value lacks a field that a stored object always has: a required or a defaulted one."""
    if isinstance(value, list):
        return any(is_partial(item, schema.get("items", {})) for item in value)
    if not isinstance(value, dict):
        return False
    required = schema.get("required", ())
    return any(
        value.get(name) is None and (name in required or "default" in inner)
        for name, inner in schema.get("properties", {}).items()
    ) or any(is_partial(inner, _schema_of(name, schema)) for name, inner in value.items())


def completed(value: Any, schema: Object, variant: int) -> Any:
    """Return a copy with a placeholder for each missing required field. `variant` is 0 or 1."""
    if isinstance(value, list):
        return [completed(item, schema.get("items", {}), variant) for item in value]
    if not isinstance(value, dict):
        return value
    present = {
        name: completed(inner, _schema_of(name, schema), variant)
        for name, inner in value.items()
        if inner is not None or name not in schema.get("properties", ())
    }
    missing = (name for name in schema.get("required", ()) if name not in present)
    return present | {name: _placeholder(_schema_of(name, schema), variant) for name in missing}


def common_part(first: Any, second: Any) -> Any:
    """Return the parts that two values share, or None."""
    if first == second:
        return first
    if isinstance(first, dict) and isinstance(second, dict):
        parts = {key: common_part(inner, second.get(key)) for key, inner in first.items()}
        return {key: part for key, part in parts.items() if part is not None} or None
    if isinstance(first, list) and isinstance(second, list) and len(first) == len(second):
        return [part for part in map(common_part, first, second) if part is not None] or None
    return None


def without_defaults(value: Any, schema: Object) -> Any:
    """Return a copy without the fields that have their CRD default, which the API server applies again later."""
    if isinstance(value, list):
        return [without_defaults(item, schema.get("items", {})) for item in value]
    if not isinstance(value, dict):
        return value
    properties = schema.get("properties", {})
    return {
        name: without_defaults(inner, _schema_of(name, schema))
        for name, inner in value.items()
        if name not in properties or properties[name].get("default") != inner
    }


def without_empty_fields(value: Any, schema: Object) -> Any:
    """Return a copy without the optional fields that are empty. A CRD does not have their Python defaults."""
    if isinstance(value, list):
        return [without_empty_fields(item, schema.get("items", {})) for item in value]
    if not isinstance(value, dict):
        return value
    optional = schema.get("properties", {}).keys() - schema.get("required", ())
    return {
        name: without_empty_fields(inner, _schema_of(name, schema))
        for name, inner in value.items()
        if name not in optional or inner not in ("", [], {})
    }


def _schema_of(name: str, parent: Object) -> Object:
    schema: Object = parent.get("properties", {}).get(name) or parent.get("additionalProperties") or {}
    return schema


def _placeholder(schema: Object, variant: int) -> Any:
    """Return one of two values that differ and meet the simple limits of a schema."""
    if "enum" in schema:
        return schema["enum"][-variant]
    match schema.get("type"):
        case "boolean":
            return bool(variant)
        case "integer" | "number":
            step = schema.get("multipleOf", 1)
            low = (
                schema["minimum"] + step * schema.get("exclusiveMinimum", 0) if "minimum" in schema else None
            )
            high = (
                schema["maximum"] - step * schema.get("exclusiveMaximum", 0) if "maximum" in schema else None
            )
            if low is None:
                low = step if high is None else min(step, high - step)
            number = low + variant * 1000 * step
            return number if high is None else min(number, high)
        case "array":
            return [_placeholder(schema.get("items", {}), variant)] * (schema.get("minItems") or 1)
        case "object" if "properties" in schema:
            return completed({}, schema, variant)
        case "object":
            return {str(variant + 1): _placeholder(schema.get("additionalProperties", {}), variant)}
    return _STRINGS.get(schema.get("format", ""), [digit * (schema.get("minLength") or 1) for digit in "12"])[
        variant
    ]
