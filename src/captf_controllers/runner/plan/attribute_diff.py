"""Formats the difference between two values of `plan_values` in the notation of `terraform plan`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from itertools import zip_longest
from typing import Any

from captf_controllers.runner.plan.plan_values import JsonDocument, Sensitive, Unknown
from captf_controllers.runner.plan.summary import Number

MAX_VALUE_CHARACTERS = 1000

#: Unchanged attributes that are shown anyway, because they identify the object.
_IDENTIFYING = ("id", "name")
_IDENTIFIER = re.compile(r"[A-Za-z_][\w-]*", re.ASCII)
#: Matching the items of two lists takes quadratic time. With more pairs than this, they are compared by position.
_MAX_MATCHED_PAIRS = 250_000
#: A missing attribute or list item. A list item can also be null.
_ABSENT: Any = object()

Path = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AttributeDiff:
    """Formats the attributes of one resource. `replace_paths` are the attributes that force its replacement."""

    redact: Callable[[str], str]
    replace_paths: Collection[Path] = ()

    def members(self, before: dict[str, Any], after: dict[str, Any], path: Path = ()) -> Iterator[str]:
        """Yield the lines for the changed members of an object, followed by the number of unchanged ones."""
        pairs = {
            name: (before.get(name, _ABSENT), after.get(name, _ABSENT)) for name in sorted(before | after)
        }
        labels = {
            name: self._key(name)
            for name, (old, new) in pairs.items()
            if old != new
            or (name in _IDENTIFYING and isinstance(old, str))
            or (*path, name) in self.replace_paths
        }
        width = max(map(len, labels.values()), default=0)
        for name, label in labels.items():
            yield from self._value(f"{label:<{width}} = ", *pairs[name], (*path, name))
        yield from _unchanged(len(pairs) - len(labels), "attribute", path)

    def _key(self, name: str) -> str:
        shown = self.redact(name)
        return _shortened(shown if _IDENTIFIER.fullmatch(shown) else _scalar(shown))

    def _value(self, label: str, before: Any, after: Any, path: Path, comma: str = "") -> Iterator[str]:
        symbol = "+" if before is _ABSENT else "-" if after is _ABSENT else " " if before == after else "~"
        if symbol in "+- ":
            lines = self._nested(before, after, path)
        elif isinstance(after, Sensitive) or (
            isinstance(before, Sensitive) and not isinstance(after, Unknown)
        ):
            lines = [_scalar(Sensitive(b""))]  # One side may reveal the other, so both are hidden.
        elif _brackets(before) and _brackets(before) == _brackets(after):
            lines = self._nested(before, after, path)
        else:
            lines, (opening, *rest) = self._nested(before, _ABSENT, path), self._nested(_ABSENT, after, path)
            lines[-1] += f" -> {opening}"
            lines += rest
        lines[0] = f"{_indent(path)}{symbol} {label}{lines[0]}"
        lines[-1] += comma or (" -> null" if symbol == "-" and len(path) == 1 else "")
        if path in self.replace_paths:
            lines[0] += " # forces replacement"
        yield from lines

    def _nested(self, before: Any, after: Any, path: Path) -> list[str]:
        """Return the lines for two values of the same shape, one of which may be absent. The first is not indented."""
        present = before if after is _ABSENT else after
        if not (brackets := _brackets(present)):
            return [_scalar(present)]
        old, new = (type(present)() if side is _ABSENT else side for side in (before, after))
        if isinstance(present, dict):
            body = list(self.members(old, new, path))
        elif isinstance(present, list):
            body = list(self._items(old, new, path))
        else:
            body = list(_text_lines(old, new, path))
        opening, closing = brackets
        if isinstance(present, str) and old != new and old.split() == new.split():
            opening += " # whitespace changes"
        return [opening, *body, f"{_indent(path)}  {closing}"] if body else [opening + closing]

    def _items(self, before: list[Any], after: list[Any], path: Path) -> Iterator[str]:
        for start, old, new in _aligned(before, after):
            if old == new:
                yield from _unchanged(len(old), "element", path)
                continue
            for index, (removed, added) in enumerate(zip_longest(old, new, fillvalue=_ABSENT), start):
                yield from self._value("", removed, added, (*path, str(index)), ",")


def _text_lines(before: str, after: str, path: Path) -> Iterator[str]:
    for _, old, new in _aligned(
        *(text.removesuffix("\n").split("\n") if text else [] for text in (before, after))
    ):
        if old == new:
            yield from _unchanged(len(old), "line", path)
            continue
        for symbol, lines in (("-", old), ("+", new)):
            yield from (f"{_indent(path)}    {symbol} {_shortened(line)}" for line in lines)


def _aligned(
    before: Sequence[Any], after: Sequence[Any]
) -> Iterator[tuple[int, Sequence[Any], Sequence[Any]]]:
    """Split two lists into pairs of corresponding runs. Yield each pair with the start of its run in `before`."""
    if len(before) * len(after) > _MAX_MATCHED_PAIRS:
        for start in range(max(len(before), len(after))):
            yield start, before[start : start + 1], after[start : start + 1]
        return
    matcher = SequenceMatcher(None, list(map(repr, before)), list(map(repr, after)))
    for _, start, end, new_start, new_end in matcher.get_opcodes():
        yield start, before[start:end], after[new_start:new_end]


def _brackets(value: object) -> tuple[str, str] | None:
    """Return the delimiters of a value that is printed on several lines, or None for any other value."""
    if isinstance(value, dict):
        return ("jsonencode({", "})") if isinstance(value, JsonDocument) else ("{", "}")
    if isinstance(value, list):
        return "[", "]"
    return ("<<-EOT", "EOT") if isinstance(value, str) and "\n" in value.strip() else None


def _scalar(value: object) -> str:
    if isinstance(value, Sensitive):
        return "(sensitive value)"
    if isinstance(value, Unknown):
        return "(known after apply)"
    return _shortened(value.literal if isinstance(value, Number) else json.dumps(value, ensure_ascii=False))


def _shortened(text: str) -> str:
    omitted = len(text) - MAX_VALUE_CHARACTERS
    return f"{text[:MAX_VALUE_CHARACTERS]}... (truncated: {omitted} more characters)" if omitted > 0 else text


def _unchanged(count: int, noun: str, path: Path) -> Iterator[str]:
    if count:
        yield f"{_indent(path)}      # ({count} unchanged {noun}{'s' if count > 1 else ''} hidden)"


def _indent(path: Path) -> str:
    return " " * (4 * len(path) + 2)
