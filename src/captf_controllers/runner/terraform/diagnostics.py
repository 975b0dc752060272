"""Parses the progress messages, errors and warnings that Terraform or OpenTofu prints with `-json`.

All input is untrusted. A diagnostic's source snippet may contain secrets, so only the address of the block that it
belongs to is used.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal

from captf_controllers.runner.plan.resource_types import STATE_ONLY_PROVIDERS, is_data_source
from captf_controllers.runner.text import (
    at,
    elide_middle,
    encoded,
    first_line,
    join_first,
    json_object,
    list_at,
    text_at,
    truncate,
)

TAIL_LIMIT = 512
RESOURCE_LIMIT = 512
MAX_RESOURCES = 10
_MAX_ERRORS = 3
# The column at which the runtimes wrap lines when their output is not a terminal.
_WIDTH = 77

Stream = Literal["stdout", "stderr"]

_ANSI = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
# This also matches errors that are not diagnostics, such as `Error loading state: …`.
_HEADLINE = re.compile(r"(Error|Warning)(?: [a-z][a-z ]*)?: ")
_BLOCK = re.compile(r'^(resource|data) "([^"]+)" "([^"]+)"')
# Request and resource IDs, which are ignored when errors are compared.
_IDENTIFIER = re.compile(r"[0-9a-f]{8}[0-9a-f-]*")
_STEPS = {"create": 1, "update": 1, "delete": 1, "replace": 2}
#: The part of the summary of a `prevent_destroy` error that Terraform and OpenTofu share, in lowercase.
PREVENT_DESTROY = "instance cannot be destroyed"
_PROVIDER_CRASHED = "Plugin did not respond"


@dataclass(frozen=True, slots=True)
class Diagnostic:
    """An error or warning from Terraform or OpenTofu, with secrets already redacted.

    Attributes:
        address: the affected resource, or "" if the runtime named none.
        block: the address of the source block that the diagnostic points at, or "" if that is not a resource.
        in_root: whether the diagnostic points at the root module that CAPTF rendered.
    """

    severity: str
    summary: str
    detail: str
    address: str
    block: str
    in_root: bool = False

    @property
    def may_come_from_data_source(self) -> bool:
        """Whether this belongs to a data source or to an expression, and not to a managed resource or a provider."""
        if PREVENT_DESTROY in self.summary.lower():
            return False  # This error of a managed resource has no address.
        return not self.address or is_data_source(self.address)

    @property
    def headline(self) -> str:
        """The diagnostic in one line: `Error: <summary>[: <first line of detail>]`."""
        detail = first_line(self.detail)
        return f"Error: {first_line(self.summary)}" + (f": {detail}" if detail else "")


def parse_diagnostic(value: object, redact: Callable[[str], str]) -> Diagnostic:
    """Parse an error or warning from the `-json` output of Terraform or OpenTofu, and redact its secrets."""
    found = _BLOCK.match(text_at(value, "snippet", "context"))
    return Diagnostic(
        severity=text_at(value, "severity"),
        summary=redact(text_at(value, "summary")),
        detail=redact(text_at(value, "detail")),
        address=redact(text_at(value, "address")),
        block=redact(".".join(found.groups()).removeprefix("resource.")) if found else "",
        in_root=at(value, "range", "filename") == "main.tf.json",
    )


def render_diagnostic(diagnostic: Diagnostic) -> tuple[Stream, str]:
    """Return the output stream and the text with which a Terraform error or warning is logged. Errors go to stderr."""
    is_error = diagnostic.severity == "error"
    lines = [f"{'Error' if is_error else 'Warning'}: {diagnostic.summary}"]
    if diagnostic.address:
        lines.append(f"  with {diagnostic.address}")
    if diagnostic.detail:
        lines.append(diagnostic.detail)
    return ("stderr" if is_error else "stdout"), "\n".join(lines)


@dataclass(slots=True)
class UiReader:
    """Reads the output of `terraform plan -json` and `apply -json`, which has one JSON object per line.

    Terraform calls this format its machine-readable UI. "The runtime" below is Terraform or OpenTofu.

    Attributes:
        redact: applied to all text that is stored or returned.
        on_create: called when a creation starts, with the address and whether it replaces a resource.
        on_plan_create: called with the same arguments when a creation is planned.
        on_wait: called with the runtime's progress line when a resource has taken 2 minutes, then 4, 8 and so on.
        on_caught_up: called with the numbers of completed and planned changes after all pending output is read.
        diagnostics: the errors and warnings, in order.
        errored: the addresses of resources whose change failed, in order.
        forgotten: the addresses of resources that are removed from the state without being destroyed.
        started: the addresses of resources whose change has started.
        changes: the final summary, or None until the runtime prints it.
        began: whether the runtime got past the validation of the configuration.
        reading: whether the runtime started to read a data source.
        refreshed: whether the runtime started to refresh a resource.
        planned: the number of remaining steps of each planned change, by address.
        done: the number of planned changes that are complete.
    """

    redact: Callable[[str], str]
    on_create: Callable[[str, bool], None] = lambda _address, _replaces: None
    on_plan_create: Callable[[str, bool], None] = lambda _address, _replaces: None
    on_wait: Callable[[str], None] = lambda _line: None
    on_caught_up: Callable[[int, int], None] = lambda _done, _planned: None
    diagnostics: list[Diagnostic] = field(default_factory=list)
    errored: list[str] = field(default_factory=list)
    forgotten: list[str] = field(default_factory=list)
    started: set[str] = field(default_factory=set)
    changes: dict[str, int] | None = None
    began: bool = False
    reading: bool = False
    refreshed: bool = False
    planned: dict[str, int] = field(default_factory=dict)
    done: int = 0
    _next_wait_seconds: int = 120
    _replaced: set[str] = field(default_factory=set)
    _in_state_only: set[str] = field(default_factory=set)

    @property
    def unknown_outcome(self) -> frozenset[str]:
        """The addresses of resources whose provider crashed during their change. Their outcome is unknown."""
        found = {item.address for item in self.diagnostics if item.summary == _PROVIDER_CRASHED}
        return frozenset(self.errored if "" in found else found)

    def read(self, line: str) -> list[tuple[Stream, str]]:
        """Process one line of Terraform's `-json` output, and return the text to log for it.

        A line that is not a JSON object is returned with only its secrets redacted.
        """
        message = json_object(line)
        if message is None:
            return [("stdout", self.redact(line))]
        kind = message.get("type")
        self.began |= kind not in ("version", "diagnostic", "log")
        self.reading |= kind == "apply_start" and at(message, "hook", "action") == "read"
        self.refreshed |= kind == "refresh_start"
        if kind == "diagnostic":
            self.diagnostics.append(parse_diagnostic(message.get("diagnostic"), self.redact))
            return [render_diagnostic(self.diagnostics[-1])]
        if kind in ("planned_change", "apply_start", "provision_start", "apply_complete", "apply_errored"):
            self._track_change(kind, message.get("change" if kind == "planned_change" else "hook"))
        elif kind == "change_summary":
            self._summarise(message.get("changes"))
        text = self.redact(text_at(message, "@message"))
        if (
            kind == "apply_progress"
            and _count(at(message, "hook", "elapsed_seconds")) >= self._next_wait_seconds
        ):
            self._next_wait_seconds *= 2
            self.on_wait(text)
        return [("stdout", text)] if text else []

    def _track_change(self, kind: str, change: object) -> None:
        address, action = self.redact(text_at(change, "resource", "addr")), text_at(change, "action")
        if not address:
            return
        if kind == "apply_start" and action != "read":
            self.started.add(address)
        if kind == "apply_errored":
            self.errored.append(address)
        elif kind == "apply_complete":
            if self.planned.get(address):
                self.planned[address] -= 1
                self.done += not self.planned[address]
        elif kind == "planned_change":
            if steps := _STEPS.get(action):
                self.planned[address] = self.planned.get(address, 0) + steps
            if action in ("create", "replace"):
                self.on_plan_create(address, action == "replace")
            if action == "replace":
                self._replaced.add(address)
            elif action in ("remove", "forget"):
                self.forgotten.append(address)
        elif (
            kind == "apply_start" and text_at(change, "resource", "implied_provider") in STATE_ONLY_PROVIDERS
        ):
            if action == "create":
                self._in_state_only.add(address)
        elif action == "create" or address in self._in_state_only:
            self._in_state_only.discard(address)
            self.on_create(address, address in self._replaced)

    def _summarise(self, counts: object) -> None:
        if at(counts, "operation") in ("apply", "destroy"):
            names = {"add": "add", "change": "change", "destroy": "remove"}
            self.changes = {ours: _count(at(counts, theirs)) for ours, theirs in names.items()}
            if imported := _count(at(counts, "import")):
                self.changes["import"] = imported


def validate_diagnostics(document: bytes, redact: Callable[[str], str]) -> list[Diagnostic]:
    """Parse the diagnostics in the output of `validate -json`."""
    return [parse_diagnostic(item, redact) for item in list_at(json_object(document), "diagnostics")]


def summarize_errors(diagnostics: Iterable[Diagnostic], stderr: str, otherwise: str) -> str:
    """Summarize why a Terraform or OpenTofu command failed, in at most 512 bytes.

    Equal errors are reported once, with the affected resources. Long errors are shortened so that all get room.

    Args:
        diagnostics: the structured diagnostics of the step. Their errors take precedence.
        stderr: the redacted standard error. If there are no structured errors, its `Error: ` lines are used, each
            with the first line of its detail.
        otherwise: the text to return if neither contains an error.
    """
    errors = [(item.headline, item.address or item.block) for item in diagnostics if item.severity == "error"]
    alike: dict[str, list[tuple[str, str]]] = {}
    for line, address in errors or [(line, "") for line in _error_lines(stderr)]:
        alike.setdefault(_IDENTIFIER.sub("", line), []).append((line, address))
    lines = [_merge_errors(same) for same in alike.values()]
    if len(lines) > _MAX_ERRORS:
        lines[_MAX_ERRORS:] = [f"and {len(lines) - _MAX_ERRORS} more in the log"]
    room = TAIL_LIMIT - len(lines) + 1
    for done, index in enumerate(sorted(range(len(lines)), key=lambda index: len(lines[index]))):
        lines[index] = elide_middle(lines[index], room // (len(lines) - done))
        room -= len(encoded(lines[index]))
    return "\n".join(lines) or truncate(otherwise, TAIL_LIMIT)


def _merge_errors(errors: Sequence[tuple[str, str]]) -> str:
    """Merge equal errors, each a pair of a message and an address, into one line."""
    line = errors[0][0]
    addresses = list(dict.fromkeys(address for _, address in errors if address))
    return f"{join_first(addresses, 1)}: {line}" if addresses else line


def _error_lines(stderr: str) -> list[str]:
    """Extract the errors from human-readable output, in the format of `Diagnostic.headline`.

    The indented source snippet between an error's first line and its detail is skipped.
    """
    lines: list[str] = []
    joint, previous = "", ""
    for line in _ANSI.sub("", stderr).splitlines():
        text = line.strip()
        if headline := _HEADLINE.match(text):
            joint = ": " if headline[1] == "Error" else ""
            lines += [text] if joint else []
        elif joint == " " and (not text or len(previous) + len(text.split()[0]) < _WIDTH - 1):
            joint = ""
        elif joint and text and not line[0].isspace():
            lines[-1] += joint + text
            joint, previous = " ", text
    return lines


def failed_resources(diagnostics: Sequence[Diagnostic], errored: Sequence[str]) -> list[str]:
    """Return a line `<resource address>: <first line of summary>` for up to ten distinct Terraform errors.

    The address is the first that exists of: the diagnostic's own address, the next failed change that no diagnostic
    names, and the diagnostic's source block. An error without any of these is omitted.
    """
    errors = [diagnostic for diagnostic in diagnostics if diagnostic.severity == "error"]
    named = {diagnostic.address for diagnostic in errors}
    unnamed = [address for address in errored if address not in named]
    found: list[str] = []
    for diagnostic in errors:
        address = diagnostic.address or (unnamed.pop(0) if unnamed else diagnostic.block)
        if address:
            found.append(truncate(f"{address}: {first_line(diagnostic.summary)}", RESOURCE_LIMIT))
    return list(dict.fromkeys(found))[:MAX_RESOURCES]


def _count(value: object) -> int:
    return value if isinstance(value, int) and not isinstance(value, bool) and value >= 0 else 0
