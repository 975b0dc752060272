"""Structured logging for the library and for programs built on it.

Call `configure` once at startup. In each module, create `logger = get_logger(__name__)` and log messages with
key-value pairs. Wrap a unit of work in `bound(...)` to add pairs to every line that it logs, from any module.
`set_level` changes the level at runtime.

- A call below the current level costs one comparison.
- Values under keys that commonly hold secrets, such as `token` and `password`, are redacted.
- Debug records of the standard `logging` module are dropped, because some libraries log request bodies there.
- Until `configure` is called, warnings and errors are written to stderr as text.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping
from typing import Any, Final, Literal, TextIO

from captf_runtime.log_output import add_traceback, bound_pairs, render_json, render_text, sink, threshold

__all__ = ["LEVELS", "Format", "Logger", "bound", "configure", "get_level", "get_logger", "set_level"]

Format = Literal["text", "json"]

LEVELS: Final[Mapping[str, int]] = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
"""The log levels by name, from most to least verbose."""


class Logger:
    """An immutable, thread-safe logger that carries key-value pairs. `get_logger` creates one.

    Pass an exception as `err=exception`. Use `exception(...)` to include its traceback.
    """

    def __init__(self, pairs: Mapping[str, Any]) -> None:
        self._pairs = pairs

    def bind(self, **pairs: Any) -> Logger:
        """Return a logger that also adds these pairs to every line."""
        return Logger({**self._pairs, **pairs})

    def debug(self, message: str, **pairs: Any) -> None:
        """Log details for troubleshooting, such as decisions and individual requests."""
        if threshold.number <= logging.DEBUG:
            sink.log("debug", message, {**self._pairs, **pairs})

    def info(self, message: str, **pairs: Any) -> None:
        """Log an event of normal operation."""
        if threshold.number <= logging.INFO:
            sink.log("info", message, {**self._pairs, **pairs})

    def warning(self, message: str, **pairs: Any) -> None:
        """Log a problem that may need attention."""
        if threshold.number <= logging.WARNING:
            sink.log("warning", message, {**self._pairs, **pairs})

    def error(self, message: str, **pairs: Any) -> None:
        """Log a failed operation."""
        sink.log("error", message, {**self._pairs, **pairs})

    def exception(self, message: str, **pairs: Any) -> None:
        """Log an error with the traceback of `err`, which defaults to the exception that is being handled."""
        add_traceback(pairs)
        self.error(message, **pairs)


def get_logger(name: str = "", **pairs: Any) -> Logger:
    """Return a logger that adds `pairs` to every line. `name` appears in the `logger` field of JSON lines."""
    return Logger({"logger": name, **pairs} if name else pairs)


def configure(level: str = "info", format: Format = "json", stream: TextIO | None = None) -> None:
    """Set the level, format and destination of all loggers.

    Records of the standard `logging` module at level INFO or higher are forwarded too, if their logger emits them.

    Args:
        level: A key of `LEVELS`.
        format: "json" for one JSON object per line, or "text" for human-readable lines.
        stream: The destination. Defaults to stdout for JSON and stderr for text.

    Raises:
        ValueError: The level or the format is unknown.
    """
    if format not in ("text", "json"):
        raise ValueError(f"format: must be text or json, got {format!r}")
    set_level(level)
    sink.redirect(stream if stream is not None else (sys.stdout if format == "json" else None))
    sink.render = render_json if format == "json" else render_text
    root = logging.getLogger()
    if not any(isinstance(handler, _Bridge) for handler in root.handlers):
        root.addHandler(_Bridge(logging.INFO))


def set_level(level: str) -> None:
    """Change the level of all loggers immediately, in all threads.

    Raises:
        ValueError: The level is not a key of `LEVELS`.
    """
    if level not in LEVELS:
        raise ValueError(f"level: must be one of {', '.join(LEVELS)}, got {level!r}")
    threshold.number, threshold.name = LEVELS[level], level


def get_level() -> str:
    """Return the name of the current log level."""
    return threshold.name


class bound:
    """A context manager that adds key-value pairs to every line that the current thread or task logs."""

    def __init__(self, **pairs: Any) -> None:
        self._pairs = pairs

    def __enter__(self) -> None:
        outer = bound_pairs.get()
        self._token = bound_pairs.set(lambda: {**outer(), **self._pairs})

    def __exit__(self, *_: object) -> None:
        bound_pairs.reset(self._token)


class _Bridge(logging.Handler):
    """Forwards records from the standard `logging` module. Debug records are excluded: they may contain bodies."""

    def emit(self, record: logging.LogRecord) -> None:
        logger = get_logger(record.name, caller=f"{record.filename}:{record.lineno}")
        try:
            message = record.getMessage()
        except (TypeError, ValueError):
            # The format string does not match its arguments. Log it unformatted.
            message = str(record.msg)
        pairs: dict[str, Any] = {}
        if record.exc_info and record.exc_info[1] is not None:
            pairs["err"] = record.exc_info[1]
            add_traceback(pairs)
        elif stack := record.exc_text or record.stack_info:
            # A record from another process has its traceback only as text.
            pairs["stack"] = stack
        if record.levelno >= logging.ERROR:
            logger.error(message, **pairs)
        elif record.levelno >= logging.WARNING:
            logger.warning(message, **pairs)
        else:
            logger.info(message, **pairs)
