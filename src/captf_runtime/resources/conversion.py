"""Convert unstructured objects to msgspec structs, dataclasses or pydantic models. No I/O.

This module never imports pydantic, so programs that do not use it do not pay for the import.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, TypeVar, cast

import msgspec

from captf_runtime.objects import Object, key_of, kind_name_of
from captf_runtime.resources.formats import normalize
from captf_runtime.resources.schema import schema_of

T = TypeVar("T")

RETURNED_CONDITIONS: Final = "returnedConditions"
"""The status field in which each `Operator` lists the condition types that its reconcile handler has returned.

`managedFields` cannot supply them: a declared list of conditions is atomic by default, so its last writer owns every
entry. An annotation would need the `patch` permission on the object, which an operator without a finalizer lacks.
"""

_PATH = re.compile(r"`\$([^`]*)`$")
_MISSING = re.compile(r"Object missing required field `(\w+)`")


class ObjectShapeError(ValueError):
    """An object does not match the Python type of its kind.

    The message names the object and the field. It never contains the value, which may be sensitive.
    """


def spec_of(obj: Mapping[str, Any], spec_type: type[T]) -> T:
    """Convert the `spec` of an object to `spec_type`.

    Raises:
        ObjectShapeError: The spec does not match the type.
    """
    return _convert(obj, "spec", obj.get("spec") or {}, spec_type)


def status_of(obj: Mapping[str, Any], status_type: type[T]) -> T:
    """Convert the `status` of an object to `status_type`. A missing status is treated as empty.

    Raises:
        ObjectShapeError: The status does not match the type.
    """
    status = obj.get("status") or {}
    if isinstance(status, dict) and RETURNED_CONDITIONS in status:  # The type may forbid unknown fields.
        status = {key: value for key, value in status.items() if key != RETURNED_CONDITIONS}
    return _convert(obj, "status", status, status_type)


def model_of(obj: Mapping[str, Any], model: type[T]) -> T:
    """Convert a whole object to a model class, for example `kubernetes.client.V1Deployment`.

    Fields that a model of the official client does not know are ignored, so a newer API server is no problem.

    Raises:
        ObjectShapeError: The object does not match the model.
    """
    return _convert(obj, "object", obj, model)


def _convert(obj: Mapping[str, Any], part: str, content: object, type_: type[T]) -> T:
    try:
        return _decode(type_, content)
    except (msgspec.ValidationError, ValueError) as error:
        problem = _describe(error)
    # The API server admits some notations that Python does not parse. They are rare, so they get the slow path.
    with suppress(msgspec.ValidationError, ValueError):
        return _decode(type_, normalize(content, _schema_or_empty(cast(Any, type_))))
    raise ObjectShapeError(f"{kind_name_of(obj)} {key_of(obj)}: {part}{problem}")


def _decode(type_: type[T], content: object) -> T:
    model: Any = type_
    if not hasattr(model, "model_validate"):
        return msgspec.convert(content, type_, str_keys=True, dec_hook=_decode_nested_model)
    if model.__module__.startswith("kubernetes."):
        return cast(T, model.model_validate(content, extra="ignore"))
    # JSON mode, because a strict model would otherwise reject a string as a datetime or an enum.
    return cast(T, model.model_validate_json(msgspec.json.encode(content)))


def _decode_nested_model(type_: type[Any], content: object) -> Any:
    if not hasattr(type_, "model_validate"):
        raise TypeError(f"{type_.__name__} is not a supported field type")
    return _decode(type_, content)


@lru_cache(64)
def _schema_or_empty(type_: Any) -> Object:
    try:
        return schema_of(type_, "")
    except TypeError:
        return {}


def _describe(error: Exception) -> str:
    # A decoder's message may quote the value, so only the path and the field name are taken from it.
    if errors := getattr(error, "errors", None):
        first = errors()[0]
        return "".join(f".{step}" for step in first["loc"]) + f" is rejected by the model ({first['type']})"
    path = _PATH.search(str(error))
    where = path.group(1) if path else ""
    if missing := _MISSING.match(str(error)):
        return f"{where} lacks the required field {missing.group(1)}"
    return f"{where} does not have the type that the kind declares"


def narrow(value: object, expected: type[T]) -> T:
    """Return `value`, typed as `expected`. This is `typing.cast` with a runtime check.

    Raises:
        TypeError: The value is not an instance of `expected`.
    """
    if not isinstance(value, expected):
        raise TypeError(f"expected a {expected.__name__}, got a {type(value).__name__}")
    return value
