"""The record of the condition types that each operator's reconcile handler has returned. No I/O.

The record is the field `RETURNED_CONDITIONS` of the status. If the status type forbids unknown fields, it is a field of
the Ready condition instead, because a replica that runs version 0.4.0 could not decode the status otherwise.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from captf_runtime.objects import Object
from captf_runtime.resources import ObjectShapeError, model_of
from captf_runtime.resources.conversion import RETURNED_CONDITIONS

READY: Final = "Ready"

SCHEMA: Final = {
    "description": "For each operator, the condition types that it removes when they no longer apply.",
    "type": "object",
    "additionalProperties": {"type": "array", "items": {"type": "string"}},
}


def record_of(status: Object) -> Object:
    """Return the condition types of each operator."""
    ready = [entry for entry in status.get("conditions") or () if entry.get("type") == READY]
    records = (fields.get(RETURNED_CONDITIONS) for fields in (status, *ready))
    return next(filter(None, records), {})


def with_record(status: Object, record: Object, status_type: type[Any]) -> Object:
    """Return the status with this record, or without any if the type accepts it in neither place."""
    record = {operator: types for operator, types in record.items() if types}
    if record == record_of(status):
        return status
    conditions = [_without_record(entry) for entry in status.get("conditions") or ()]
    plain = _without_record(status) | {"conditions": conditions}
    if not record:
        return plain
    field = {RETURNED_CONDITIONS: record}
    in_ready = [entry | field if entry.get("type") == READY else entry for entry in conditions]
    for candidate in (plain | field, plain | {"conditions": in_ready}):
        with suppress(ObjectShapeError):
            model_of(candidate, status_type)
            return candidate
    return plain


def _without_record(fields: Object) -> Object:
    return {key: value for key, value in fields.items() if key != RETURNED_CONDITIONS}
