"""Loggers for the modules that a short command imports, such as the client.

Importing structlog also imports asyncio, and rich if it is installed, which would take about a quarter of the CPU time
of `captf why`. These loggers write their lines without it. They must not import it at their first line either: most
lines report an error, and an import fails if that error is a full file table.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, cast

from captf_runtime.log_output import add_traceback, processors, sink, threshold

if TYPE_CHECKING:
    from captf_runtime.log import Logger


class _LazyLogger:
    def __init__(self, name: str) -> None:
        self._name = name

    def debug(self, message: str, **pairs: Any) -> None:
        self._write(logging.DEBUG, "debug", message, pairs)

    def info(self, message: str, **pairs: Any) -> None:
        self._write(logging.INFO, "info", message, pairs)

    def warning(self, message: str, **pairs: Any) -> None:
        self._write(logging.WARNING, "warning", message, pairs)

    def error(self, message: str, **pairs: Any) -> None:
        self._write(logging.ERROR, "error", message, pairs)

    def exception(self, message: str, **pairs: Any) -> None:
        add_traceback(pairs)
        self.error(message, **pairs)

    def _write(self, number: int, level: str, message: str, pairs: dict[str, Any]) -> None:
        if number < threshold.number:
            return
        line: Any = {"logger": self._name, **pairs, "event": message}
        for processor in processors:
            line = processor(sink, level, line)
        sink.write(line)

    def __getattr__(self, attribute: str) -> Any:
        from captf_runtime.log import get_logger

        return getattr(get_logger(self._name), attribute)


def lazy_logger(name: str) -> Logger:
    """Return a logger like `get_logger(name)`. Only its other methods, such as `bind`, import structlog."""
    return cast("Logger", _LazyLogger(name))
