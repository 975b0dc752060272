"""The version of a provider that a module would get, as far as its files show it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress

from captf_controllers.authoring.checking.lock_file import locked_versions
from captf_controllers.authoring.reading.source import Module, SourceError

# A constraint that allows nothing above its minor version, such as `0.8.3` or `~> 0.8.1`.
_PINNED = re.compile(r"(?:=|~>)?\s*v?(\d+\.\d+\.\d+)")


def provider_version(modules: Iterable[Module], provider: str) -> str:
    """Return the version of a provider that a lock file or a constraint selects, or "" if it may be the newest."""
    for module in modules:
        with suppress(SourceError):  # The rule `lock-file` reports it.
            for address, version in locked_versions(module.directory).items():
                if address.endswith(f"/{provider}"):
                    return version.text
        for constraint in module.files.find("terraform", "required_providers", provider, "version"):
            if pinned := _PINNED.fullmatch(constraint.text.strip()):
                return pinned[1]
    return ""
