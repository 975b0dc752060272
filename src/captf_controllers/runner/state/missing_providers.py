"""Explains an `init` that failed because the state names a provider that the image lacks.

Terraform's error does not say that the state requires the provider. With a registry it would download the provider, but
an image has only the providers that its module names.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from captf_controllers.json_paths import list_at, text_at
from captf_controllers.runner.terraform.diagnostics import Diagnostic

#: The full address of a provider: `host/namespace/type`.
ADDRESS = r"[a-z0-9][a-z0-9.:-]*/[a-z0-9_-]+/[a-z0-9_-]+"
_IN_STATE = re.compile(rf'provider\["({ADDRESS})"\]')
#: More providers do not fit into a condition.
_MAX_NAMED = 4


class MissingProviders(NamedTuple):
    """Providers of the state that the image lacks.

    Attributes:
        addresses: their addresses in the state.
        moved: by such an address, the image's provider of the same type, if it has exactly one.
    """

    addresses: list[str]
    moved: dict[str, str]

    @property
    def message(self) -> str:
        listed = ", ".join(
            f"{one} (the image has {self.moved[one]})" if one in self.moved else one for one in self.addresses
        )
        return (
            f"The state names a provider that the image lacks: {listed}. Use captf state replace-provider if it has "
            "moved, or else add it to the module's required_providers"
        )


def find_missing_providers(
    state: Mapping[str, Any], mirror: Path, errors: Iterable[Diagnostic]
) -> MissingProviders | None:
    """Return the state's providers that the errors name and the mirror lacks, or None if there are none."""
    named = set(re.findall(r"(?<![\w-])(?=([\w-]+/[\w-]+))", " ".join(error.detail for error in errors)))
    in_image = {path.relative_to(mirror).as_posix() for path in mirror.glob("*/*/*/")}
    missing = sorted(one for one in _providers_of(state) - in_image if one.partition("/")[2] in named)
    if not missing:
        return None
    addresses = missing[:_MAX_NAMED]
    moved = {address: new for address in addresses if (new := _only_one_of_type(address, in_image))}
    return MissingProviders(addresses, moved)


def _providers_of(state: Mapping[str, Any]) -> set[str]:
    # OpenTofu records the provider on each instance if the provider block has `for_each`.
    holders = (one for each in list_at(state, "resources") for one in (each, *list_at(each, "instances")))
    return {found[1] for one in holders if (found := _IN_STATE.search(text_at(one, "provider")))}


def _only_one_of_type(address: str, in_image: set[str]) -> str:
    """Return the image's provider of the same type if it has exactly one, or ""."""
    same_type = [one for one in in_image if one.rpartition("/")[2] == address.rpartition("/")[2]]
    return same_type[0] if len(same_type) == 1 else ""
