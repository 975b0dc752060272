"""Writes the runner's own log to standard error, as text or JSON."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TextIO

from captf_controllers.runner.terraform.lines import Tail

LEVELS = ("debug", "info", "warning", "error")
FORMATS = ("text", "json")


class Log:
    """A structured logger. It does not redact: callers must not pass values of variables or credentials.

    `tail` keeps the end of everything that was written.
    """

    def __init__(self, level: str = "info", form: str = "") -> None:
        self._threshold = LEVELS.index(level)
        self._form = form or ("text" if sys.stderr.isatty() else "json")
        self.info = partial(self._write, "info")
        self.warning = partial(self._write, "warning")
        self.error = partial(self._write, "error")
        self.tail = Tail()

    def write_line(self, stream: TextIO, line: str) -> None:
        """Write a line as it is. Errors are ignored, so that a closed stream does not end the run."""
        self.tail.feed(f"{line}\n".encode(errors="replace"))
        with suppress(OSError):
            stream.write(line + "\n")
            stream.flush()

    def _write(self, level: str, message: str, **fields: object) -> None:
        if LEVELS.index(level) < self._threshold:
            return
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        if self._form == "json":
            line = json.dumps(
                {"time": time, "level": level, "logger": "runner", "message": message, **fields}
            )
        else:
            tail = "".join(f" {name}={json.dumps(value)}" for name, value in fields.items())
            line = f"{time} {level.upper():<7} {message}{tail}"
        self.write_line(sys.stderr, line)
