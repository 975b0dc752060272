"""Reports the `Warning` headers that the API server sends for deprecated APIs, unknown fields and admission."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from typing import Final

from cachetools import LRUCache

from captf_runtime.forks import reset_in_child
from captf_runtime.log import get_logger

WarningHandler = Callable[[str], None]
"""Receives the text of one warning. It is called in the thread that sent the request."""

_REMEMBERED_WARNINGS: Final = 1024
# RFC 7234, section 5.5: a code, an agent and a quoted text. Repeated headers are joined by commas.
_WARNING: Final = re.compile(r'(\d{3}) \S+ "((?:[^"\\]|\\.)*+)"')
_KUBERNETES_CODE: Final = "299"

_logger = get_logger(__name__)


class WarningLogger:
    """The default warning handler. It logs each distinct text once, so a reconcile loop cannot flood the log."""

    def __init__(self) -> None:
        self._start_empty()
        reset_in_child(self._start_empty)

    def _start_empty(self) -> None:
        self._lock = threading.Lock()
        self._logged: LRUCache[str, bool] = LRUCache(_REMEMBERED_WARNINGS)

    def __call__(self, text: str) -> None:
        with self._lock:
            if self._logged.get(text):
                return
            self._logged[text] = True
        _logger.warning("the API server returned a warning", warning=text)


def report_warnings(header: str, handler: WarningHandler) -> None:
    """Call `handler` for each Kubernetes warning in a header value that was decoded as Latin-1.

    Malformed entries and the warnings of HTTP caches are ignored. An exception in the handler is logged: the server
    has already executed the request, so the call must not fail.
    """
    for code, quoted in _WARNING.findall(header.encode("latin-1").decode("utf-8", "replace")):
        if code == _KUBERNETES_CODE and quoted:
            try:
                handler(re.sub(r"\\(.)", r"\1", quoted))
            except Exception:
                _logger.exception("the on_warning handler failed")
