"""Reading the provider versions in a dependency lock file."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.source import SourceError, read_utf8
from captf_controllers.authoring.reading.syntax import Node, Place, parse_native
from captf_controllers.runner.terraform.working_files import MARKER_FILE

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


def mirror_versions(directory: Path) -> dict[str, str]:
    """Return the version of each provider to take from the mirror of `--providers`.

    Only a wrapped root configuration has such versions. Other modules run the newest match in the mirror whatever their
    lock file selects, so following that file could downgrade the provider of an existing state.
    """
    # The directory that the marker names does not exist before a remote source is vendored.
    locked = locked_versions(directory) if (directory / MARKER_FILE).is_file() else {}
    return {address: version.text for address, version in locked.items()}


def lock_findings(directory: Path, command: str) -> Iterator[Finding]:
    """Report a lock file that is malformed or is not for `command`, the image's runtime: `terraform` or `tofu`."""
    try:
        locked = locked_versions(directory)
    except SourceError as error:
        yield Finding(error.place, Rule.LOCK_FILE, error.cause, "note")
        return
    by_host = {address.partition("/")[0]: version for address, version in locked.items()}
    for other, host in _DEFAULT_REGISTRIES.items():
        if host in by_host and _DEFAULT_REGISTRIES[command] not in by_host:
            message = (
                f"The lock file is for {host}, so {command} may select other provider versions. "
                f"Use --runtime {other}, or update the lock file with {command} init."
            )
            yield Finding(by_host[host].place, Rule.LOCK_FILE, message, "note")
