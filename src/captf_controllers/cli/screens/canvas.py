"""Render lines of coloured text for a terminal or as an SVG image.

All text is escaped, so it cannot inject control sequences into a terminal or markup into an image.
"""

from __future__ import annotations

import os
import re
import sys
import textwrap
from collections.abc import Iterator, Sequence
from html import escape
from typing import Final, Literal, NamedTuple

import click

from captf_controllers.text import printable

Tone = Literal["plain", "strong", "faint", "red", "yellow", "green", "blue", "magenta"]

#: The ANSI code and the SVG colour of each tone.
_TONES: Final[dict[Tone, tuple[int, str]]] = {
    "plain": (0, "#d0d7de"),
    "strong": (1, "#ffffff"),
    "faint": (2, "#8b949e"),
    "red": (31, "#ff7b72"),
    "yellow": (33, "#e3b341"),
    "green": (32, "#56d364"),
    "blue": (36, "#6cb6ff"),
    "magenta": (35, "#d2a8ff"),
}
#: The width of an SVG image, in characters.
PAGE: Final = 140
SOLID: Final = "█"
SHADED: Final = "░"
_OPACITY: Final = {SOLID: 1.0, SHADED: 0.45}
#: The width of a character, the height of a line and the margin of an SVG image, in pixels.
_CHAR_WIDTH, _LINE_HEIGHT, _MARGIN = 8, 20, 16
#: The last column starts on a line of its own if fewer characters are left beside the others.
_MIN_DETAIL_WIDTH: Final = 40
#: A command that a user can paste: a whole line, or the words up to the end of a clause if they name a namespace.
_COMMAND: Final = re.compile(
    r"^(?:kubectl|ssh) .*"
    r"|\b(?:kubectl|captf|clusterctl)(?: [^ ()]*[^ ().,;:]){1,12}? -n .*?(?=[.,;] |\)|$)"
)
#: Stands for the spaces of a command during wrapping. Printable text does not contain it.
_GLUE: Final = "\0"


class Span(NamedTuple):
    text: str
    tone: Tone = "plain"


Line = Sequence[Span]


def on_terminal() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def in_colour() -> bool:
    return on_terminal() and not os.environ.get("NO_COLOR")


def draw(lines: Sequence[Line], output: str) -> None:
    """Print lines as SVG or as text. Text is coloured only on a terminal, and never truncated."""
    if output == "svg":
        click.echo(as_svg(lines).encode())
        return
    click.echo("\n".join(as_text(line, colour=in_colour()) for line in lines))


def table(rows: Sequence[Line]) -> list[Line]:
    """Align rows in columns by padding every cell but the last of each row."""
    widths = [max(len(span.text) for span in column) + 2 for column in zip(*rows, strict=True)]
    return [
        [
            *(Span(text.ljust(width), tone) for (text, tone), width in zip(row[:-1], widths, strict=False)),
            row[-1],
        ]
        for row in rows
    ]


def wrap(text: str, width: int, *, break_words: bool = False) -> list[str]:
    """Break text between words into lines of at most `width` characters. A command is never broken.

    With `break_words`, a word or command that is longer than a line is broken too.
    """
    text = printable(text, keep="", replacement=" ")
    glued = _COMMAND.sub(lambda command: command[0].replace(" ", _GLUE), text)
    lines = textwrap.wrap(glued, max(width, 1), break_on_hyphens=False, break_long_words=break_words)
    return [line.replace(_GLUE, " ") for line in lines]


def wrapped(row: Line, width: int, *, break_words: bool = False) -> list[Line]:
    """Wrap the last column of a row onto further lines, so that error messages are never truncated."""
    if len(as_text(row)) <= width:
        return [row]
    *cells, (text, tone) = row
    left = sum(len(span.text) for span in cells)
    lines = wrap(text, width - left, break_words=break_words)
    is_cramped = width - left < _MIN_DETAIL_WIDTH or any(left + len(line) > width for line in lines)
    if is_cramped and as_text(cells):
        below = wrap(text, width - 4, break_words=break_words)
        return [cells, *([Span("    "), Span(line, tone)] for line in below)]
    first, *rest = lines or [""]
    return [[*cells, Span(first, tone)], *([Span(" " * left), Span(line, tone)] for line in rest)]


def as_text(line: Line, width: int | None = None, *, colour: bool = False) -> str:
    """Render a line as text, truncated to ``width`` and with ANSI colours if ``colour`` is set."""
    return "".join(
        f"\x1b[{_TONES[tone][0]}m{text}\x1b[0m" if colour else text for _, text, tone in _placed(line, width)
    ).rstrip()


def as_svg(lines: Sequence[Line], width: int = PAGE) -> str:
    """Render lines as a self-contained SVG image. A truncated line shows its full text as a tooltip."""
    columns = max(len(as_text(line, width)) for line in lines)
    wide, high = columns * _CHAR_WIDTH + 2 * _MARGIN, len(lines) * _LINE_HEIGHT + 2 * _MARGIN
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{wide}" height="{high}" viewBox="0 0 {wide} {high}" '
        'font-family="ui-monospace, Menlo, Consolas, monospace" font-size="13" xml:space="preserve">',
        '<rect width="100%" height="100%" rx="8" fill="#161b22"/>',
    ]
    for number, line in enumerate(lines):
        whole = as_text(line)
        title = f"<title>{escape(whole)}</title>" if len(whole) > width else ""
        shapes = (_shape(number, *placed) for placed in _placed(line, width) if placed[1].strip())
        parts.append(f"<g>{title}{''.join(shapes)}</g>")
    return "\n".join([*parts, "</svg>"])


def _shape(row: int, column: int, padded: str, tone: Tone) -> str:
    text, fill = padded.strip(), _TONES[tone][1]
    x, y, length = (
        _MARGIN + (column + padded.index(text)) * _CHAR_WIDTH,
        _MARGIN + row * _LINE_HEIGHT,
        len(text) * _CHAR_WIDTH,
    )
    if text[0] in _OPACITY and len(set(text)) == 1:
        opacity = _OPACITY[text[0]]
        return f'<rect x="{x}" y="{y + 3}" width="{length}" height="14" rx="2" fill="{fill}" opacity="{opacity}"/>'
    weight = ' font-weight="bold"' if tone == "strong" else ""
    return f'<text x="{x}" y="{y + 15}" textLength="{length}" fill="{fill}"{weight}>{escape(text)}</text>'


def _placed(line: Line, width: int | None) -> Iterator[tuple[int, str, Tone]]:
    """Yield the start column, printable text and colour of each piece of a line, truncated at `width` characters."""
    column = 0
    for text, tone in line:
        text = printable(text, keep="", replacement=" ")
        if width is not None and column + len(text) > width:
            yield column, text[: width - column - 1] + "…" if column < width else "", tone
            return
        yield column, text, tone
        column += len(text)
