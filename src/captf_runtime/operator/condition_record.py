"""The record of the condition types that each operator's reconcile handler has returned. No I/O.

The record is the field `RETURNED_CONDITIONS` of the status. If the status type forbids unknown fields and its condition
type does not, it is a field of the Ready condition instead, so that a replica of version 0.4.0 can decode the status.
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
    for fields in (status, *(status.get("conditions") or ())):
        if fields.get(RETURNED_CONDITIONS):
            return dict(fields[RETURNED_CONDITIONS])
    return {}


def with_record(status: Object, record: Object, status_type: type[Any]) -> Object:
    """Return the status with this record."""
    record = {operator: types for operator, types in record.items() if types}
    if record == record_of(status):
        return status
    conditions = [_without_record(entry) for entry in status.get("conditions") or ()]
    plain = _without_record(status) | {"conditions": conditions}
    field = {RETURNED_CONDITIONS: record} if record else {}
    in_ready = [entry | field if entry.get("type") == READY else entry for entry in conditions]
    for candidate in (plain | field, plain | {"conditions": in_ready}):
        with suppress(ObjectShapeError):
            model_of(candidate, status_type)
            return candidate
    return plain | field


def _without_record(fields: Object) -> Object:
    return {key: value for key, value in fields.items() if key != RETURNED_CONDITIONS}
