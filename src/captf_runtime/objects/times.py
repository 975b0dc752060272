"""Parses and formats the RFC 3339 timestamps of the Kubernetes API."""

from __future__ import annotations

import re
from datetime import UTC, datetime

_TIME = re.compile(
    r"(\d{4}-\d{2}-\d{2})[Tt](\d{2}:\d{2}:\d{2})(?:\.(\d{1,12}))?([Zz]|[+-]\d{2}:\d{2})", re.ASCII
)


def parse_time(text: str) -> datetime:
    """Parse an RFC 3339 timestamp into a datetime in UTC, truncated to microseconds.

    Raises:
        ValueError: The text is not an RFC 3339 timestamp with a time zone, or is out of range.
    """
    match = _TIME.fullmatch(text)
    if match is None:
        raise ValueError(f"not an RFC 3339 timestamp such as 2026-09-25T12:00:00Z: {text[:64]!r}")
    day, time, fraction, zone = match.groups()
    micro = (fraction or "")[:6].ljust(6, "0")
    offset = "+00:00" if zone in ("Z", "z") else zone
    try:
        return datetime.fromisoformat(f"{day}T{time}.{micro}{offset}").astimezone(UTC)
    except OverflowError:
        # Converting the first or last representable day to UTC can overflow.
        raise ValueError(f"timestamp is outside the years 1 to 9999: {text[:64]!r}") from None


def format_time(time: datetime) -> str:
    """Format a datetime as a Kubernetes `Time`: UTC, truncated to seconds, such as "2026-09-25T12:00:00Z".

    Raises:
        ValueError: The datetime has no time zone.
    """
    return _utc(time).isoformat(timespec="seconds").replace("+00:00", "Z")


def format_micro_time(time: datetime) -> str:
    """Format a datetime as a Kubernetes `MicroTime`: UTC with exactly six fractional digits.

    Raises:
        ValueError: The datetime has no time zone.
    """
    return _utc(time).isoformat(timespec="microseconds").replace("+00:00", "Z")


def _utc(time: datetime) -> datetime:
    if time.tzinfo is None:
        raise ValueError("the datetime has no time zone: pass one with tzinfo=UTC")
    return time.astimezone(UTC)
