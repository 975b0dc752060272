"""Spares a test that runs in real time the three minutes between the two checks that miss an instance."""

from __future__ import annotations

import json

from captf_controllers.api.ledger_keys import MISSING_RESOURCES
from captf_controllers.ledger.missing import SECOND_CHECK_AFTER
from captf_runtime.objects import Object, annotations_of, format_time, parse_time


def backdated_first_miss(obj: Object) -> Object | None:
    """Return the patch after which the next check of an object is the second one, or None before the first miss."""
    record = json.loads(annotations_of(obj).get(MISSING_RESOURCES, "{}"))
    if (first := record.get("firstMiss")) is None:
        return None
    first["time"] = format_time(parse_time(first["time"]) - SECOND_CHECK_AFTER)
    return {"metadata": {"annotations": {MISSING_RESOURCES: json.dumps(record)}}}
