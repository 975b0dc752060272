"""Reading the provider versions in a dependency lock file."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from captf_controllers.authoring.findings import Finding, Rule
from captf_controllers.authoring.source import SourceError, read_utf8
from captf_controllers.authoring.syntax import Node, Place, parse_native

LOCK_FILE = ".terraform.lock.hcl"
MAX_LOCK_FILE_BYTES = 1 << 20
_DEFAULT_REGISTRIES = {"terraform": "registry.terraform.io", "tofu": "registry.opentofu.org"}


def locked_versions(directory: Path) -> dict[str, Node]:
    """Return the `version` argument of each provider in a directory's lock file, by `host/namespace/type`.

    Raises:
        SourceError: The lock file is malformed or too large.
    """
    file = directory / LOCK_FILE
    if not file.is_file():
        return {}
    if file.stat().st_size > MAX_LOCK_FILE_BYTES:
        raise SourceError(Place(file, 1), "The lock file is larger than 1 MiB. Create it again with init.")
    tree, error_line = parse_native(read_utf8(file), file)
    if error_line is not None:
        raise SourceError(
            Place(file, error_line), "The lock file is malformed. Restore it from version control."
        )
    return {block.name: version for block in tree.find("provider", "*") if (version := block.get("version"))}


def lock_findings(directory: Path, command: str) -> Iterator[Finding]:
    """Report a lock file that the other product wrote. `command` is the image's runtime: `terraform` or `tofu`."""
    by_host = {address.partition("/")[0]: version for address, version in locked_versions(directory).items()}
    for other, host in _DEFAULT_REGISTRIES.items():
        if host in by_host and _DEFAULT_REGISTRIES[command] not in by_host:
            message = (
                f"The lock file is for {host}, so {command} may select other provider versions. "
                f"Use --runtime {other}, or update the lock file with {command} init."
            )
            yield Finding(by_host[host].place, Rule.LOCK_FILE, message, "warning")
