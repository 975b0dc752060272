"""The rules of `captf module check`, their findings, and how findings are suppressed."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.source import Module, read_utf8
from captf_controllers.authoring.syntax import Place

#: A note never fails a command. A new rule reports notes, so that a module that passed `--strict` keeps passing.
Severity = Literal["error", "warning", "note"]

_SUPPRESSION = re.compile(rb"(?:#|//) *captf:ignore=([\w,-]+)")


class Rule(StrEnum):
    """The ID of a rule. Users write these IDs in their modules, so they must not change."""

    SYNTAX = "syntax"
    FILE_ENCODING = "file-encoding"
    MISSING_INPUT = "missing-input"
    MISSING_OUTPUT = "missing-output"
    DUPLICATE = "duplicate"
    INPUT_TYPE = "input-type"
    INPUT_NULLABLE = "input-nullable"
    INPUT_SENSITIVE = "input-sensitive"
    UNUSED_INPUT = "unused-input"
    OUTPUT_TYPE = "output-type"
    OUTPUT_SENSITIVE = "output-sensitive"
    PLACEHOLDER = "placeholder"
    RESERVED_NAME = "reserved-name"
    BACKEND = "backend"
    ENCRYPTION = "encryption"
    LOCAL_FILE = "local-file"
    IMPORT_BLOCK = "import-block"
    PROVIDER_ALIAS = "provider-alias"
    MODULE_SOURCE = "module-source"
    STORED_BOOTSTRAP_DATA = "stored-bootstrap-data"
    LITERAL_CREDENTIAL = "literal-credential"
    TOFU_FILE = "tofu-file"
    NEEDS_SHELL = "needs-shell"
    FILE_PATH = "file-path"
    LOCK_FILE = "lock-file"
    RUNTIME = "runtime"


class Finding(NamedTuple):
    """A problem at one line. An error means that the module cannot work; with a warning it still can."""

    place: Place
    rule: Rule
    message: str
    severity: Severity = "error"

    def __str__(self) -> str:
        return f"{self.place}: {self.severity}: {self.message} [{self.rule}]"

    def fails(self, *, strict: bool) -> bool:
        """Return whether the finding makes the command fail."""
        return self.severity == "error" or (strict and self.severity == "warning")

    def as_json(self) -> dict[str, object]:
        """Return the finding as `captf module check -o json` prints it."""
        where = {"file": str(self.place.file), "line": self.place.line}
        return {**where, "rule": self.rule, "severity": self.severity, "message": self.message}


def parse_rules(options: Iterable[str]) -> set[Rule]:
    """Parse the values of `--ignore`, each of which is a comma-separated list of rule IDs.

    Raises:
        AuthoringError: An ID is unknown.
    """
    names = {name.strip() for option in options for name in option.split(",")}
    if unknown := names - set(Rule):
        raise AuthoringError(f"--ignore: unknown rule {min(unknown)!r}. The rules are: {', '.join(Rule)}.")
    return set(map(Rule, names))


def unsuppressed(
    findings: Iterable[Finding], modules: Sequence[Module], ignored: Collection[Rule]
) -> list[Finding]:
    """Sort findings by file and line, and drop the ones that `--ignore` or a `captf:ignore` comment suppresses."""
    trees = {file.place.file: file for module in modules for file in module.files.parts}

    @cache
    def suppressions(file: Path) -> list[tuple[range, list[str]]]:
        if file not in trees:
            return []
        spans = {node.span[0]: node.span[2] for node in trees[file].walk() if node.span[2]}
        return list(_suppressed_lines(read_utf8(file), spans))

    return sorted(
        finding
        for finding in set(findings)
        if finding.rule not in ignored
        if not any(
            finding.place.line in lines and finding.rule in rules
            for lines, rules in suppressions(finding.place.file)
        )
    )


def _suppressed_lines(data: bytes, spans: dict[int, int]) -> Iterator[tuple[range, list[str]]]:
    """Yield the lines that each comment covers: its own line, or the following block if it stands alone."""
    for comment in _SUPPRESSION.finditer(data):
        end = comment.end()
        if not data[data.rfind(b"\n", 0, comment.start()) + 1 : comment.start()].strip():
            end = spans.get(min((start for start in spans if start > end), default=-1), end)
        lines = range(data.count(b"\n", 0, comment.start()) + 1, data.count(b"\n", 0, end) + 2)
        yield lines, comment[1].decode().split(",")
