"""Builds the sources of a module's variables, and merges them."""

from __future__ import annotations

import base64
from typing import Any

from captf_controllers.contract.variables import SourceRef, Variables, merge_variables
from captf_controllers.status.gate import Gate

OPTED_IN = {"captf.io/variables": "true"}


def config_map(
    data: dict[str, str], *, binary: dict[str, bytes] | None = None, labels: Any = OPTED_IN
) -> Any:
    return {
        "metadata": {"labels": labels},
        "data": data,
        "binaryData": {key: base64.b64encode(value).decode() for key, value in (binary or {}).items()},
    }


def ref(kind: str = "ConfigMap", index: int = 0, *, optional: bool = False, json: bool = False) -> SourceRef:
    return SourceRef(index, kind, f"source-{index}", optional, json)


def merged(inline: Any, *sources: tuple[SourceRef, Any], role: Any = "cluster") -> Variables:
    found = merge_variables(role, inline, sources)
    assert isinstance(found, Variables)
    return found


def rejected(inline: Any, *sources: tuple[SourceRef, Any], role: Any = "cluster") -> Gate:
    found = merge_variables(role, inline, sources)
    assert isinstance(found, Gate)
    return found
