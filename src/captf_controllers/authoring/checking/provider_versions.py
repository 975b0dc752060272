"""The version of a provider that a module would get, as far as its files show it, and whether that version is safe."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.checking.lock_file import locked_versions
from captf_controllers.authoring.checking.provider_table import PROVIDERS
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.source import Module, SourceError

# A constraint that allows nothing above its minor version, such as `0.8.3` or `~> 0.8.1`.
_PINNED = re.compile(r"(?:=|~>)?\s*v?(\d+\.\d+\.\d+)")
# One part of a constraint: its operator and its version.
_BOUND = re.compile(r"(=|~>|<=|<)?\s*v?(\d{1,9}(?:\.\d{1,9}){0,2})")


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


def unsafe_version_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report a resource whose provider a lock file or a constraint keeps at a version that can lose it."""
    modules = [scope.module for scope in scopes]
    for provider in PROVIDERS:
        if not (unsafe := provider.unsafe_versions):
            continue
        path = ("terraform", "required_providers", provider.name, "version")
        constraints = [each.text for module in modules for each in module.files.find(*path)]
        blocks = [
            block for module in modules for block in module.files.find("resource", unsafe.resource_type, "*")
        ]
        if not blocks:
            continue
        parts = ",".join([provider_version(modules, provider.name), *constraints]).split(",")
        if any(_allows_only_older(part, unsafe.fixed_in) for part in parts):
            message = (
                f"The selected version of the provider {provider.name} {unsafe.harm}. Require version "
                f"{unsafe.fixed_in} or later, and update the lock file with init -upgrade."
            )
            yield Finding(blocks[0].place, Rule.PROVIDER_VERSION, message, "note")


def _allows_only_older(constraint: str, version: str) -> bool:
    """Return whether one part of a constraint allows neither `version` nor a later one."""
    if not (found := _BOUND.fullmatch(constraint.strip())):
        return False
    bound = [int(number) for number in found[2].split(".")]
    wanted = [int(number) for number in version.split(".")]
    if found[1] == "~>":  # Only the last number may rise.
        fixed = bound[: max(len(bound) - 1, 1)]
        return fixed < wanted[: len(fixed)]
    bound += [0] * (len(wanted) - len(bound))
    return bound <= wanted if found[1] == "<" else bound < wanted
