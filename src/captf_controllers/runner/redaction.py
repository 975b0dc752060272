"""Keeping secrets out of everything that a run prints or reports.

Invariants: a redactor only grows during a run; text is redacted before lines are selected from it and before
anything is cut, so that no half of a secret slips through; the text of a secret never appears in an error.
"""

from __future__ import annotations

import base64
import bisect
import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from captf_controllers.runner.text import at, json_object, list_at, quoted

REPLACEMENT = "(sensitive)"

SHORTEST = 4
SHORTEST_BULK_LINE = 16

_PLAIN_NAMES = {
    "TF_DATA_DIR", "HOME", "TMPDIR", "TF_CLI_CONFIG_FILE", "TF_IN_AUTOMATION", "TF_INPUT",
    "KUBE_NAMESPACE", "PATH", "CAPTF_PROGRESS_RECORD",
    # The pod's name: it is the lock holder that people look for in the messages about a held lock.
    "HOSTNAME",
}  # fmt: skip
_TELLING_WORDS = ("KEY", "SECRET", "TOKEN", "PASS", "CREDENTIAL", "PRIVATE", "AUTH", "CERT", "SESSION")
_LONG_VALUE = 16


class Redactor:
    """Replaces known secrets in text.

    A secret also matches in its JSON-escaped form, without the space around it (a file's last newline is
    seldom printed with it), and, when it has several lines, by each of its trimmed lines. Overlapping matches
    are replaced as one, so the longest wins and nothing of a shorter one is left.
    """

    def __init__(self) -> None:
        self._values: set[str] = set()
        self._lines: dict[str, int] = {}
        self._needles: list[str] = []

    def add(self, secret: str, *, line_minimum: int = SHORTEST) -> None:
        """Registers a secret.

        Args:
            secret: the value; shorter than four bytes it is ignored, since it would match everywhere.
            line_minimum: the shortest line, in bytes, that is matched on its own. A line that several secrets
                hold takes the largest of their minimums.
        """
        if _size(secret) < SHORTEST:
            return
        self._needles = []
        self._values.update(text for text in (secret, secret.strip()) if _size(text) >= SHORTEST)
        lines = secret.splitlines()
        if len(lines) > 1:
            for line in map(str.strip, lines):
                self._lines[line] = max(line_minimum, self._lines.get(line, SHORTEST))

    def redact(self, text: str) -> str:
        """`text` with every match replaced by `(sensitive)`."""
        if not self._needles:
            self._index()
        spans: list[tuple[int, int]] = []
        for needle in self._needles[: bisect.bisect_right(self._needles, len(text), key=len)]:
            start = -1
            while (start := text.find(needle, start + 1)) >= 0:
                spans.append((start, start + len(needle)))
        pieces: list[str] = []
        done = 0
        for start, end in sorted(spans):
            if start >= done:
                pieces += (text[done:start], REPLACEMENT)
            done = max(done, end)
        pieces.append(text[done:])
        return "".join(pieces)

    def _index(self) -> None:
        texts = set(self._values)
        texts.update(line for line, minimum in self._lines.items() if _size(line) >= minimum)
        needles = {form for text in texts for form in _forms(text)}
        self._needles = sorted(needles, key=len)


def add_environment(redactor: Redactor, environ: Mapping[str, str]) -> None:
    """Registers the environment's values that have a telling name or are long enough to be a secret."""
    for name, value in environ.items():
        if name in _PLAIN_NAMES or name.startswith("KUBERNETES_"):
            continue
        if any(word in name.upper() for word in _TELLING_WORDS) or len(os.fsencode(value)) >= _LONG_VALUE:
            redactor.add(value)


def add_inputs(redactor: Redactor, root: Path) -> None:
    """Registers what the rendered files of a root hold: values of sensitive variables, and bootstrap data.

    Files that cannot be read or parsed register nothing: the runtime refuses them right after.
    """
    main = _object(root / "main.tf.json")
    values = _object(root / "terraform.tfvars.json")
    variables = main.get("variable")
    for name, declaration in variables.items() if isinstance(variables, dict) else ():
        if at(declaration, "sensitive") is True:
            for leaf in _strings(values.get(name)):
                redactor.add(leaf)
    bootstrap = values.get("bootstrap_data")
    if isinstance(bootstrap, str):
        redactor.add(bootstrap, line_minimum=SHORTEST_BULK_LINE)
        with suppress(ValueError):
            redactor.add(base64.b64decode(bootstrap, validate=True).decode(), line_minimum=SHORTEST_BULK_LINE)


def add_plan(redactor: Redactor, plan: Mapping[str, Any]) -> None:
    """Registers the strings that a plan marks sensitive: in its resource changes, before and after, and in
    the data resources of its prior state. Output changes are left out: every re-exported output is marked.
    """
    for change in list_at(plan, "resource_changes"):
        for side in ("before", "after"):
            _add_marked(redactor, at(change, "change", side), at(change, "change", f"{side}_sensitive"))
    modules = [at(plan, "prior_state", "values", "root_module")]
    while modules:
        module = modules.pop()
        for resource in list_at(module, "resources"):
            if at(resource, "mode") == "data":
                _add_marked(redactor, resource.get("values"), resource.get("sensitive_values"))
        modules += list_at(module, "child_modules")


def _add_marked(redactor: Redactor, value: object, marker: object) -> None:
    if marker is True:
        for leaf in _strings(value):
            redactor.add(leaf, line_minimum=SHORTEST_BULK_LINE)
    elif isinstance(marker, dict) and isinstance(value, dict):
        for key, part in marker.items():
            _add_marked(redactor, value.get(key), part)
    elif isinstance(marker, list) and isinstance(value, list):
        for item, part in zip(value, marker, strict=False):
            _add_marked(redactor, item, part)


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _strings(part)


def _object(path: Path) -> dict[str, Any]:
    return (json_object(path.read_bytes()) if path.is_file() else None) or {}


def _forms(text: str) -> list[str]:
    escaped = (json.dumps(text, ensure_ascii=False), json.dumps(text), quoted(text))
    return [text, *(each[1:-1] for each in escaped)]


def _size(text: str) -> int:
    return len(text.encode("utf-8", "surrogatepass"))
