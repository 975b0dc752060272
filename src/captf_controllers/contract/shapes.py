"""Validators for the values of module outputs. Each returns the validated value or raises `ContractError`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Any, TypeAlias, TypeVar

T = TypeVar("T")
Shape: TypeAlias = Callable[[Any], T]

_NAMES = {
    bool: "a boolean",
    str: "a string",
    int: "a whole number",
    float: "a fraction",
    list: "a list",
    dict: "an object",
}


class ContractError(ValueError):
    """An output violates the module contract. The message never quotes the output's value."""


def boolean(value: Any) -> bool:
    return _check_type(value, bool)


def string(shortest: int = 0, longest: float = inf) -> Shape[str]:
    def check(value: Any) -> str:
        if not shortest <= len(text := _check_type(value, str)) <= longest:
            raise ContractError(f"must have {shortest} to {longest} characters, not {len(text)}")
        return text

    return check


def whole(lowest: int, highest: int) -> Shape[int]:
    def check(value: Any) -> int:
        if not lowest <= (number := _check_type(value, int)) <= highest:
            raise ContractError(f"must be between {lowest} and {highest}")
        return number

    return check


def one_of(choices: Sequence[str]) -> Shape[str]:
    def check(value: Any) -> str:
        if value not in choices:
            raise ContractError(f"must be one of {', '.join(choices)}")
        return str(value)

    return check


def list_of(entry: Shape[T], most: float = inf) -> Shape[tuple[T, ...]]:
    def check(value: Any) -> tuple[T, ...]:
        if len(_check_type(value, list)) > most:
            raise ContractError(f"has {len(value)} entries, more than {most}")
        return tuple(_within(f"is invalid at entry {at}:", entry, item) for at, item in enumerate(value))

    return check


def map_of(member: Shape[T]) -> Shape[dict[str, T]]:
    return lambda value: {
        name: _attribute(name, member, item) for name, item in _check_type(value, dict).items()
    }


def object_of(make: Callable[..., T], required: Mapping[str, Shape[Any]], **optional: Shape[Any]) -> Shape[T]:
    """Return a validator for an object whose attributes are passed to `make`. Unknown attributes are ignored."""

    def check(value: Any) -> T:
        found = {}
        for name, shape in (*required.items(), *optional.items()):
            if _check_type(value, dict).get(name) is not None:
                found[name] = _attribute(name, shape, value[name])
            elif name in required:
                raise ContractError(f"lacks the attribute {name}")
        return make(**found)

    return check


def _check_type(value: Any, wanted: type[T]) -> T:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if type(value) is not wanted:
        raise ContractError(f"must be {_NAMES[wanted]}, not {_NAMES.get(type(value), 'null')}")
    return value


def _attribute(name: str, shape: Shape[T], value: Any) -> T:
    shown = name if name.isidentifier() and len(name) <= 64 else "…"
    return _within(f"has an attribute {shown} that", shape, value)


def _within(where: str, shape: Shape[T], value: Any) -> T:
    try:
        return shape(value)
    except ContractError as error:
        raise ContractError(f"{where} {error}") from None
