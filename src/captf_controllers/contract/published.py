"""Passes the outputs listed in `spec.outputs` through the state to a Secret or ConfigMap.

Each one becomes an output of the root module, with a name prefix that identifies its target. All functions are pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from captf_controllers.api.canonical import Json
from captf_controllers.api.workspace import PublishedOutputs
from captf_controllers.state.parsing import Output
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind

MAX_PUBLISHED_BYTES: Final = 1 << 20
"""The API server's limit for the data of a Secret or ConfigMap."""

_PREFIXES: Final = {SECRET: "captf_secret_", CONFIG_MAP: "captf_config_map_"}


def root_outputs(chosen: PublishedOutputs | None) -> dict[str, Json]:
    """Return the root module's output blocks for `spec.outputs`, by name.

    Outputs for the ConfigMap are not marked sensitive, so Terraform fails the plan if one has a sensitive value.
    """
    if chosen is None:
        return {}
    return {
        _PREFIXES[kind] + name: {"value": f"${{module.role.{name}}}", "sensitive": kind == SECRET}
        for kind, listed in ((SECRET, chosen.secret), (CONFIG_MAP, chosen.config_map))
        for name in listed or ()
    }


def published_data(kind: Kind, outputs: Mapping[str, Output]) -> dict[str, str]:
    """Return the data of the outputs Secret or ConfigMap from the outputs in a state.

    Strings are used unchanged, other values are encoded as JSON, and nulls are omitted.
    """
    prefix = _PREFIXES[kind]
    return {
        name.removeprefix(prefix): _text(output.value)
        for name, output in outputs.items()
        if name.startswith(prefix) and output.value != b"null" and (kind == SECRET or not output.sensitive)
    }


def _text(value: bytes) -> str:
    text = value.decode(errors="replace")
    return (
        msgspec.json.decode(text, type=str) if text.startswith('"') else msgspec.json.format(text, indent=-1)
    )
