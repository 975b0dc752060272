"""Builds Kubernetes Event objects, with their repeat count, in the `events.k8s.io/v1` or the core `v1` format."""

from __future__ import annotations

import re
from typing import Final

from captf_runtime.events.correlation import Reference, Series
from captf_runtime.objects import EVENT, EVENTS_V1, Object, format_micro_time, format_time

MAX_NOTE_BYTES: Final = 1024
_MAX_NAME: Final = 253
_DNS_LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?")
_CORE_NAMES: Final = {
    "reportingController": "reportingComponent",
    "note": "message",
    "regarding": "involvedObject",
}


def cut(text: str, limit: int) -> str:
    """Truncate a text to at most `limit` bytes of UTF-8, at a character boundary.

    A lone surrogate, as found in some file names, cannot be encoded and becomes a question mark.
    """
    encoded = text.encode("utf-8", "replace")
    return encoded[:limit].decode("utf-8", "ignore")


def event_name(regarding: str, token: str) -> str:
    """Return an Event name of the form `<object name>.<token>`, truncating the object name if necessary.

    An Event's name must be a DNS subdomain. For any other object name, such as `system:auditor`, it is only the token.
    """
    prefix = regarding[: _MAX_NAME - len(token) - 1].rstrip(".-")
    is_valid = all(_DNS_LABEL.fullmatch(label) for label in prefix.split("."))
    return f"{prefix}.{token}" if is_valid else token


def series_of(series: Series) -> Object:
    """Return the `series` field of a Kubernetes Event, which says how often it occurred and when it last did."""
    return {"count": series.count, "lastObservedTime": format_micro_time(series.last)}


def events_v1_event(series: Series) -> Object:
    """Build the `events.k8s.io/v1` Event object for an event and its repeat count."""
    occurrence = series.occurrence
    event: Object = {
        "apiVersion": EVENTS_V1.api_version,
        "kind": EVENTS_V1.kind,
        "metadata": {"name": series.name, "namespace": series.namespace},
        "eventTime": format_micro_time(occurrence.time),
        "reportingController": occurrence.controller,
        "reportingInstance": occurrence.instance,
        "action": occurrence.action,
        "reason": occurrence.reason,
        "type": occurrence.type,
        "note": cut(occurrence.note, MAX_NOTE_BYTES),
        "regarding": _reference(occurrence.regarding),
    }
    if occurrence.related is not None:
        event["related"] = _reference(occurrence.related)
    if series.count > 1:
        event["series"] = series_of(series)
    return event


def core_event(series: Series) -> Object:
    """Build the core `v1` Event object for an event and its repeat count, for servers without `events.k8s.io/v1`."""
    return {_CORE_NAMES.get(name, name): value for name, value in events_v1_event(series).items()} | {
        "apiVersion": EVENT.api_version,
        "firstTimestamp": format_time(series.occurrence.time),
        "lastTimestamp": format_time(series.last),
        "source": {"component": series.occurrence.controller},
    }


def _reference(reference: Reference) -> Object:
    names = ("apiVersion", "kind", "namespace", "name", "uid")
    return {name: value for name, value in zip(names, reference, strict=True) if value}
