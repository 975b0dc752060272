"""Durations in the form that Kubernetes tools use on their command lines: ``90s``, ``1h30m``, ``0``."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from captf_controllers.runner.flags import parse_duration

# ParamType is not generic in older versions of click.
if TYPE_CHECKING:
    _FloatParamType = click.ParamType[float]
else:
    _FloatParamType = click.ParamType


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
