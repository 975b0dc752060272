"""Gives a wrapped root configuration its files in the working directory, so that its relative paths keep working."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

#: This optional file of a module contains the relative path of the directory with the working files.
MARKER_FILE = "captf-workdir"
_MAX_MARKER_BYTES = 4096
# Files are copied, so that the module can overwrite them. Larger ones, such as disk images, are linked.
_MAX_COPIED_BYTES = 1 << 20
# The runtime or the runner would load these paths as a part of the generated root module.
_RESERVED = re.compile(
    r"[^/]*\.(tf|tofu|auto\.tfvars|tfstate)(\.json)?|terraform\.(tfvars(\.json)?|d|tfstate\..*)|\.terraform.*"
    r"|.*\.(tftest|tofutest|tfquery)\.(hcl|json)|job-uid|secret-name|verify\.json"
)


def is_reserved(relative: Path) -> bool:
    """Return whether a path in the root module's directory is, or is below, one of Terraform's or the runner's own."""
    return any(_RESERVED.fullmatch(name) for name in (relative.as_posix(), *relative.parts[:1]))


def working_directory(module: Path) -> Path | None:
    """Return the directory that the module's marker file names, or None if it names none inside the module."""
    if not os.path.isfile(module / MARKER_FILE):
        return None
    with (module / MARKER_FILE).open("rb") as file:
        relative = Path(file.read(_MAX_MARKER_BYTES).decode("utf-8-sig", "replace").strip())
    is_inside = not relative.is_absolute() and ".." not in relative.parts
    return module / relative if is_inside and os.path.isdir(module / relative) else None


def copy_working_files(module: Path, root: Path) -> None:
    """Copy the module's working files, if any, into the directory of the root module. Existing paths are kept."""
    if source := working_directory(module):
        _copy(source.absolute(), root, Path())


def _copy(source: Path, root: Path, directory: Path) -> None:
    for entry in (source / directory).iterdir():
        relative = directory / entry.name
        target = root / relative
        if is_reserved(relative) or os.path.lexists(target):
            continue
        if entry.is_symlink() or entry.stat().st_size > _MAX_COPIED_BYTES:
            target.symlink_to(entry)
        elif entry.is_dir():
            target.mkdir()
            _copy(source, root, relative)
        else:
            shutil.copy(entry, target)
