"""Durations in the form that Kubernetes tools use on their command lines: ``90s``, ``1h30m``, ``0``."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import click

# ParamType is not generic in older versions of click.
if TYPE_CHECKING:
    _FloatParamType = click.ParamType[float]
else:
    _FloatParamType = click.ParamType

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = re.compile(rf"(\d+(?:\.\d*)?|\.\d+)({'|'.join(_UNITS)})", re.ASCII)


def parse_duration(text: str) -> float:
    """Return the seconds of a Go duration such as `300s`, `1h30m` or `0`. Raise `ValueError` for other text."""
    if text in ("0", "+0", "-0"):
        return 0.0
    if not re.fullmatch(f"[+-]?(?:{_DURATION_PART.pattern})+", text, re.ASCII):
        raise ValueError(f"{text!r} is not a duration: write it like 90s, 1h30m or 0")
    seconds = sum(float(number) * _UNITS[unit] for number, unit in _DURATION_PART.findall(text))
    return -seconds if text.startswith("-") else seconds


def format_duration(seconds: float) -> str:
    """Format seconds as a duration flag value, such as `10m`, `1h30m` or `1.5s`."""
    if seconds < 0:
        return f"-{format_duration(-seconds)}"
    hours, rest = divmod(seconds, 3600)
    minutes, rest = divmod(rest, 60)
    parts = [f"{int(hours)}h"] if hours else []
    parts += [f"{int(minutes)}m"] if minutes else []
    parts += [f"{rest:g}s"] if rest else []
    return "".join(parts) or "0s"


class Duration(_FloatParamType):
    """A click type for durations; its values are seconds."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, int | float):
            return float(value)
        try:
            return parse_duration(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


DURATION = Duration()
