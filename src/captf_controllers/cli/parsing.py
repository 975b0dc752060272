"""The click classes of ``captf``. They accept kubectl's spellings of flags, and report I/O errors in one line."""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import click

from captf_controllers.cli.completion import rejoin_bash_words

#: Python's default is 700 or 2,000, depending on its version.
_ALLOCATIONS_PER_COLLECTION: Final = 100_000
#: The values that kubectl accepts for a boolean flag.
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}


class Command(click.Command):
    """A command that also accepts `-n=team` and `--wait=false`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, list(_respell(self, args)))


class Group(Command, click.Group):
    """A group whose commands and subgroups are a `Command`.

    With `sections`, the help lists the commands under these headings instead of alphabetically.
    """

    command_class = Command
    group_class = type

    def __init__(
        self, *args: Any, sections: Mapping[str, Sequence[str]] | None = None, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self._sections = sections

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for heading, names in (self._sections or {"Commands": self.list_commands(ctx)}).items():
            # The formatter wraps a long summary, so none has to be cut off.
            rows = [
                (name.ljust(width), self.commands[name].get_short_help_str(sys.maxsize)) for name in names
            ]
            with formatter.section(heading):
                formatter.write_dl(rows)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Run as the process's program. Code that embeds the commands calls `main`, which changes no global setting."""
        # Most objects of a command are modules and classes, which live until it exits. Searching them for garbage
        # during the imports and again at exit would take about a sixth of its CPU time.
        gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
        atexit.register(gc.freeze)
        return super().__call__(*args, **kwargs)

    def main(self, *args: Any, **kwargs: Any) -> Any:
        """Run the program. An error of the operating system, such as a full disk, ends it with status 1."""
        rejoin_bash_words()
        try:
            return super().main(*args, **kwargs)
        except OSError as error:
            place = f"{error.filename}: " if error.filename else ""
            with suppress(OSError):
                click.ClickException(f"{place}{error.strerror or error}").show()
            try:
                sys.stdout.flush()
            except OSError:  # Python would try again at exit, and print a second error.
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            sys.exit(1)


def _respell(command: click.Command, arguments: Sequence[str]) -> Iterator[str]:
    """Yield the arguments in click's spelling. Option values and a subcommand's arguments are not changed."""
    options = {
        name: option
        for option in command.params
        if isinstance(option, click.Option)
        for name in (*option.opts, *option.secondary_opts)
    }
    words = iter(arguments)
    for word in words:
        if word == "--" or (isinstance(command, click.Group) and not word.startswith("-")):
            yield from (word, *words)
            return
        # Split a group of short flags, such as -Ao=json.
        while (flag := options.get(word[:2])) and flag.is_flag and word[2:3].isalpha():
            yield word[:2]
            word = f"-{word[2:]}"
        name, has_value, value = word.partition("=")
        option = options.get(name)
        if option is None:
            yield word
        elif not option.is_flag:
            yield name
            yield from [value] if has_value else islice(words, 1)
        elif has_value and value in _BOOLEANS:
            opposite = option.secondary_opts if name in option.opts else option.opts
            yield from [name] if _BOOLEANS[value] else opposite[:1]
        else:
            yield word
