"""Renders and writes the lines of all loggers."""

from __future__ import annotations

import logging
import re
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from datetime import datetime
from typing import Any, Final, TextIO

import msgspec

from captf_runtime.encoding import encodable
from captf_runtime.forks import reset_in_child

_SECRET_KEYS: Final = frozenset(
    {"token", "password", "authorization", "body", "data", "stringdata", "secret", "kubeconfig"}
)
_REDACTED: Final = "[redacted]"
_OWN_KEYS: Final = frozenset({"event", "level", "logger", "caller", "err", "stack"})
_LOGGING_MODULES: Final = ("captf_runtime.log", "captf_runtime.log_output")

Event = dict[str, Any]


class _Threshold:
    """The current log level, shared by all loggers."""

    number: int = logging.WARNING
    name: str = "warning"


threshold = _Threshold()


class _Sink:
    """Renders events, and writes their lines to a stream without interleaving them."""

    def __init__(self) -> None:
        self.render: Callable[[Event], str] = render_text
        self._stream: TextIO | None = None
        self._create_lock()
        reset_in_child(self._create_lock)

    def _create_lock(self) -> None:
        # Reentrant, because a signal handler may log while the same thread is writing a line.
        self._lock = threading.RLock()

    def redirect(self, stream: TextIO | None) -> None:
        with self._lock:
            self._stream = stream

    def log(self, level: str, message: str, pairs: Mapping[str, Any]) -> None:
        line = self.render(_event_of(level, message, pairs))
        with self._lock:
            # Resolve sys.stderr on each write, because a program or a test may replace it.
            stream = self._stream if self._stream is not None else sys.stderr
            try:
                stream.write(line + "\n")
                stream.flush()
            except (OSError, ValueError, RuntimeError):
                # A closed or full stream, or a reentrant write, must not make the caller fail.
                return


bound_pairs: ContextVar[Callable[[], Mapping[str, Any]]] = ContextVar("captf_runtime_log", default=dict)
"""Returns the pairs set by `bound`. It holds a function so that the pairs are built only when a line is logged."""


def add_traceback(pairs: dict[str, Any]) -> None:
    """Add the traceback of `err`, which defaults to the exception that is being handled."""
    current = pairs.setdefault("err", sys.exc_info()[1])
    if isinstance(current, BaseException):
        pairs.setdefault("stack", "".join(traceback.format_exception(current)).rstrip())


def _event_of(level: str, message: str, pairs: Mapping[str, Any]) -> Event:
    event = {**bound_pairs.get()(), **pairs, "event": message, "level": level}
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals.get("__name__") in _LOGGING_MODULES:
        frame = frame.f_back
    event.setdefault("caller", f"{frame.f_code.co_filename.rpartition('/')[2]}:{frame.f_lineno}")
    if isinstance(event.get("err"), BaseException):
        event["err"] = _format_error(event["err"])
    return {key: _REDACTED if key.lower() in _SECRET_KEYS else value for key, value in event.items()}


def _format_error(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):
        return f"{error.message}: {'; '.join(map(_format_error, error.exceptions))}"
    text = str(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _to_string(value: Any) -> Any:
    return value.isoformat() if isinstance(value, datetime) else encodable(str(value))


def _to_json(value: Any) -> str:
    try:
        encoded = msgspec.json.encode(value, enc_hook=_to_string)
    except UnicodeEncodeError:
        encoded = msgspec.json.encode(encodable(value), enc_hook=_to_string)
    return encoded.decode()


def render_json(event: Event) -> str:
    """Return an event as one JSON object."""
    line: dict[str, Any] = {
        "ts": round(time.time() * 1000, 3),
        "level": event.pop("level"),
        "caller": event.pop("caller"),
        "msg": event.pop("event"),
    }
    line.update(event)
    return _to_json(line)


_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def _text_value(value: Any) -> str:
    if isinstance(value, Mapping) and set(value) == {"namespace", "name"}:
        value = f"{value['namespace']}/{value['name']}" if value["namespace"] else value["name"]
    elif isinstance(value, (dict, list, tuple)):
        value = _to_json(value)
    text = str(value).replace("\\", "\\\\").replace('"', '\\"')
    # Indent continuation lines, so that a multi-line value cannot be mistaken for a new log line.
    return '"' + text.replace("\n", "\n    ") + '"'


def render_text(event: Event) -> str:
    """Return an event as a line for humans."""
    stamp = datetime.now().astimezone().isoformat(timespec="milliseconds")
    message = str(event["event"]).replace("\n", "\n    ")
    head = f"{stamp} {event['level'].upper():<7} {message}"
    pairs = [f"{key}={_text_value(value)}" for key, value in event.items() if key not in _OWN_KEYS]
    if "err" in event:
        pairs.append(f"err={_text_value(event['err'])}")
    text = " ".join([head, *pairs])
    if "stack" in event:
        text += "\n    " + str(event["stack"]).replace("\n", "\n    ")
    # Values are untrusted and the output may be a terminal, so escape control characters.
    return _CONTROL.sub(lambda match: f"\\x{ord(match.group()):02x}", encodable(text))


sink = _Sink()
