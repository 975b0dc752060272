"""Reads the variables that a module declares, with no more of Terraform's syntax than that needs."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from captf_controllers.json_paths import json_object
from captf_controllers.runner.terraform.layout import configuration_files
from captf_controllers.runner.terraform.syntax import HCL_COMMENT

MAX_FILE_BYTES = 16 << 20

_IN_CODE = re.compile(
    rf"(?P<comment>{HCL_COMMENT})"
    r"|(?P<heredoc><<-?(?P<end>[\w-]+)\r?\n(?s:.*?)(?:(?m:^[ \t]*(?P=end)[ \t\r]*$)|\Z))"
    r'|[\w-]+|==|["{}()\[\]=]'
)
_IN_STRING = re.compile(r'\\.|\$\$\{|%%\{|[$%]\{|"')
_PRIMITIVE_TYPES = ("string", "number", "bool")


class Declaration(NamedTuple):
    """A variable block. With `is_literal`, Terraform takes a `TF_VAR_` value as it is instead of as an expression.

    With `is_const`, Terraform evaluates the variable when it loads the module.
    """

    has_default: bool
    is_literal: bool
    is_const: bool = False


def declared_variables(module: Path, is_opentofu: Callable[[], bool]) -> dict[str, Declaration]:
    """Return the variables of the module in a directory. Unreadable and very large files are skipped.

    Args:
        is_opentofu: Called only if the module has files that only OpenTofu loads.
    """
    names = {path.name for path in configuration_files(module)}
    tofu = {name for name in names if name.endswith((".tofu", ".tofu.json"))}
    if tofu and is_opentofu():
        names -= {".tf".join(name.rsplit(".tofu", 1)) for name in tofu}
    else:
        names -= tofu
    merged: dict[str, dict[str, Any]] = {}
    for name in sorted(names, key=lambda name: (bool(re.search(r"(^|_)override\.", name)), name)):
        for variable, arguments in _blocks(module / name):
            merged.setdefault(variable, {}).update(arguments)
    return {
        name: Declaration(
            "default" in arguments,
            arguments.get("type", "string") in _PRIMITIVE_TYPES,
            arguments.get("const") in (True, "true"),
        )
        for name, arguments in merged.items()
    }


def _blocks(file: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    try:
        data = file.read_bytes() if file.stat().st_size <= MAX_FILE_BYTES else b""
    except OSError:
        return
    if file.suffix != ".json":
        yield from _native_blocks(data.decode("utf-8-sig", "replace"))
        return
    for variables in _objects((json_object(data) or {}).get("variable")):
        for name, blocks in variables.items():
            yield from ((name, block) for block in _objects(blocks))


def _objects(value: object) -> list[dict[str, Any]]:
    """Return the blocks of the JSON syntax, which are an object or a list of objects."""
    return [each for each in (value if isinstance(value, list) else [value]) if isinstance(each, dict)]


def _native_blocks(text: str) -> list[tuple[str, dict[str, str]]]:
    """Return the name of each variable block, and the first token of each of its arguments."""
    blocks: list[tuple[str, dict[str, str]]] = []
    arguments: dict[str, str] = {}
    before = last = ""
    header: list[str] = []
    for depth, token in _tokens(text):
        if depth == 0 and token == "{":
            arguments = {}
            if len(header) == 2 and header[0] == "variable":
                blocks.append((header[1], arguments))
            header = []
        elif depth == 0 and token != "}":
            header.append(token)
        elif depth == 1 and last == "=":
            arguments[before] = token
        before, last = last, token
    return blocks


def _tokens(text: str) -> Iterator[tuple[int, str]]:
    """Yield the names, brackets, equals signs and strings outside of strings, each with its depth of brackets."""
    enclosing: list[str] = []
    position = start = strings = 0
    while True:
        in_string = enclosing[-1:] == ['"']
        if not (match := (_IN_STRING if in_string else _IN_CODE).search(text, position)):
            return
        token, position = match[0], match.end()
        if token == '"' and in_string:
            enclosing.pop()
            strings -= 1
            token = text[start : match.start()] if not strings else ""
        elif token == '"':
            start = start if strings else position
            enclosing.append(token)
            strings += 1
        elif token in ("}", ")", "]"):
            del enclosing[-1:]
        if not strings and match.lastgroup != "comment":
            yield len(enclosing), token
        if match[0] in ("{", "(", "[", "${", "%{"):
            enclosing.append(token)
