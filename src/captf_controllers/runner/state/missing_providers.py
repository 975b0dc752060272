"""Explains an `init` that failed because the state names a provider that the image lacks.

Terraform's error does not say that the state requires the provider. With a registry it would download the provider, but
an image has only the providers that its module names.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from captf_controllers.json_paths import list_at, text_at
from captf_controllers.runner.terraform.diagnostics import Diagnostic

#: The full address of a provider: `host/namespace/type`.
ADDRESS = r"[a-z0-9][a-z0-9.:-]*/[a-z0-9_-]+/[a-z0-9_-]+"
_IN_STATE = re.compile(rf'provider\["({ADDRESS})"\]')
_MOVED = re.compile(rf"({ADDRESS}) \(the image has ({ADDRESS})\)")
#: More providers do not fit into a condition.
_MAX_NAMED = 4


def explain_missing_providers(state: Mapping[str, Any], mirror: Path, errors: Iterable[Diagnostic]) -> str:
    """Return a sentence about the state's providers that the errors name and the mirror lacks, or ""."""
    named = set(re.findall(r"(?<![\w-])(?=([\w-]+/[\w-]+))", " ".join(error.detail for error in errors)))
    in_image = {path.relative_to(mirror).as_posix() for path in mirror.glob("*/*/*/")}
    missing = sorted(one for one in _providers_of(state) - in_image if one.partition("/")[2] in named)
    if not missing:
        return ""
    listed = ", ".join(_describe(address, in_image) for address in missing[:_MAX_NAMED])
    return (
        f"The state names a provider that the image lacks: {listed}. Use captf state replace-provider if it has "
        "moved, or else add it to the module's required_providers"
    )


def moved_providers(message: str) -> list[tuple[str, str]]:
    """Return the old and the new address of each provider for which such a sentence in a message has both."""
    return _MOVED.findall(message)


def _providers_of(state: Mapping[str, Any]) -> set[str]:
    # OpenTofu records the provider on each instance if the provider block has `for_each`.
    holders = (one for each in list_at(state, "resources") for one in (each, *list_at(each, "instances")))
    return {found[1] for one in holders if (found := _IN_STATE.search(text_at(one, "provider")))}


def _describe(address: str, in_image: set[str]) -> str:
    """Name the provider, and the image's provider of the same type if it has exactly one."""
    same_type = [one for one in in_image if one.rpartition("/")[2] == address.rpartition("/")[2]]
    return f"{address} (the image has {same_type[0]})" if len(same_type) == 1 else address
