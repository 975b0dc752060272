"""The text format of ``captf why``: each finding, followed by its numbered options."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from datetime import datetime, timedelta

from captf_controllers.advice.catalog import USER_ACTS
from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.cli.connection import one_line
from captf_controllers.cli.pasting import pasteable_command, pasteable_text
from captf_controllers.cli.screens.canvas import on_terminal, wrap
from captf_controllers.cli.why.diagnosis import Diagnosis, Finding, age, when
from captf_controllers.deletion.waits import HELD_PREFIX
from captf_controllers.text import printable
from captf_runtime.objects import format_time

_INDENT = "  "
_LIST_MARKER = re.compile(r"\d+\. |[-*] ")


def as_text(diagnosis: Diagnosis) -> str:
    """Format a diagnosis as text, wrapped if it is for a terminal. A command stays on one line, to be copied."""
    blocks = ("\n".join(block) for block in _blocks(diagnosis))
    return printable("\n\n".join(blocks)) + "\n"


def _blocks(diagnosis: Diagnosis) -> Iterator[list[str]]:
    """Yield the groups of lines that an empty line separates."""
    name = f"{diagnosis.kind} {diagnosis.namespace}/{diagnosis.name}"
    if diagnosis.deleting_since is not None:
        name += f", being deleted since {when(diagnosis.deleting_since, diagnosis.now)}"
    yield _paragraph(f"{name}: {diagnosis.summary}" if diagnosis.healthy else name)
    for position, finding in enumerate(diagnosis.findings):
        yield list(_finding(finding, diagnosis.now, "Also: " if position else ""))
        if finding.procedure:
            yield _paragraphs(finding.procedure)
        if finding.options:
            yield _paragraph(_introduction(finding), _INDENT)
        for number, option in enumerate(finding.options, start=1):
            yield _option(number, option)
    for note in diagnosis.notes:
        yield _paragraph(f"Note: {note}")
    if diagnosis.not_read:
        heading = "This diagnosis relies on the object's conditions, because you lack these permissions:"
        yield [*_paragraph(heading), *_paragraphs("\n".join(diagnosis.not_read))]


def _finding(finding: Finding, now: datetime, label: str) -> Iterator[str]:
    duration = f" ({age(now - finding.since)})" if finding.since is not None else ""
    yield from _paragraph(f"{label}{finding.title}{duration}")
    message = finding.message
    if finding.held and message.startswith(HELD_PREFIX):
        message = _capitalized(message.removeprefix(HELD_PREFIX))
    yield from _paragraphs(message)
    if finding.ends and not (finding.ends == USER_ACTS and finding.options):
        yield from _paragraph(f"Ends when: {finding.ends}", _INDENT)
    if finding.next_attempt is not None:
        ahead = finding.next_attempt - now
        left = f" (in {age(ahead)})" if ahead > timedelta() else ""
        yield from _paragraph(f"Next attempt: {format_time(finding.next_attempt)}{left}", _INDENT)


def _introduction(finding: Finding) -> str:
    """Return the line above the options.

    Only a held deletion asks for a choice. Most other findings end by themselves, and an option such as Retain
    must not look like an instruction.
    """
    options = finding.options
    heading = "Choose one" if finding.held and len(options) > 1 else "Options"
    asking = [str(number) for number, option in enumerate(options, start=1) if option.interactive]
    if not asking:
        return f"{heading}:"
    if len(asking) == 1:
        return f"{heading} (command {asking[0]} lists the resources and asks first):"
    if len(asking) == len(options):
        return f"{heading} (each command lists the resources and asks first):"
    return f"{heading} (commands {', '.join(asking[:-1])} and {asking[-1]} list the resources and ask first):"


def _option(number: int, option: RecoveryOption) -> list[str]:
    option = option.in_text or option
    commands = (option.interactive,) if option.interactive else option.commands
    marker = f"{number}. "
    indent = _INDENT + " " * len(marker)
    return [
        *_paragraph(f"{marker}{_capitalized(option.purpose)}{':' if commands else '.'}", _INDENT),
        *(f"{indent}{pasteable_command(command)}" for command in commands),
    ]


def _capitalized(text: str) -> str:
    """Start a sentence with a capital letter, unless its first word is a name such as `spec.variables`."""
    first_word = text.partition(" ")[0].rstrip(",")
    return text[0].upper() + text[1:] if first_word.isalpha() and first_word.islower() else text


def _paragraphs(text: str) -> list[str]:
    """Return the indented lines of a text in which each line is a paragraph."""
    return [line for paragraph in text.splitlines() for line in _paragraph(paragraph, _INDENT)]


def _paragraph(text: str, indent: str = "") -> list[str]:
    """Return the lines of a text. Without a terminal it is one line, so that grep finds a whole message.

    The further lines of a list item start below its first word.
    """
    text = pasteable_text(one_line(text))
    if not (text and on_terminal()):
        return [f"{indent}{text}".rstrip()]
    marker = found[0] if (found := _LIST_MARKER.match(text)) else ""
    hanging = indent + " " * len(marker)
    first, *others = wrap(text.removeprefix(marker), shutil.get_terminal_size().columns - len(hanging)) or [
        ""
    ]
    return [f"{indent}{marker}{first}", *(f"{hanging}{line}" for line in others)]
