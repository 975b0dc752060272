"""Copying a module's files, without the files that must not be published."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from fnmatch import fnmatch
from pathlib import Path

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.lock_file import LOCK_FILE
from captf_controllers.authoring.source import CONFIGURATION_FILE, read_utf8

#: The file in a wrapper that has the variable values of the wrapped configuration.
MANIFEST_FILE = ".variables.yaml"
# A working directory accumulates these files, and they often contain secrets.
_WORKING_FILES = (
    ".env*",
    "*~",
    "*.tfstate",
    "*.tfstate.*",
    "*.tfvars",
    "*.tfvars.json",
    "*tfplan*",
    "crash.log",
)


def is_excluded_by_name(path: Path, include: Sequence[str], *, hidden: bool) -> bool:
    """Return whether a relative path is a working file or, with `hidden`, a hidden file, and is not in `include`."""
    if any(
        fnmatch(name, pattern) for name in (path.name, path.as_posix()) for pattern in (LOCK_FILE, *include)
    ):
        return False
    if hidden and path.name.startswith("."):
        return True
    is_configuration = CONFIGURATION_FILE.fullmatch(path.name)  # for example tfplan.tf
    return not is_configuration and any(fnmatch(path.name, pattern) for pattern in _WORKING_FILES)


def copy_module(
    source: Path, target: Path, *, include: Sequence[str] = (), skip: Path | None = None
) -> list[Path]:
    """Copy a module. Symbolic links are followed, and configuration files are converted to UTF-8.

    Args:
        include: Patterns for files to copy although they are excluded by default. A pattern matches the name, or
            the path relative to `source`.
        skip: A file or directory that is never copied, such as the output of the build.

    Returns:
        The files and directories that were excluded.

    Raises:
        AuthoringError: A symbolic link is broken or circular.
    """
    excluded: list[Path] = []

    def is_excluded(path: Path) -> bool:
        if skip and path.exists() and path.resolve() == skip.resolve():
            return True
        if path == source / MANIFEST_FILE and MANIFEST_FILE not in include:  # not by a pattern such as *.yaml
            return True
        return is_excluded_by_name(path.relative_to(source), include, hidden=True)

    def copy(directory: Path, destination: Path, ancestors: tuple[Path, ...]) -> None:
        destination.mkdir(parents=True)
        for path in sorted(directory.iterdir()):
            if is_excluded(path):
                excluded.append(path)
            elif not path.exists() or any(each.is_relative_to(path.resolve()) for each in ancestors):
                raise AuthoringError(f"{path} is a broken or circular symbolic link. Fix or remove it.")
            elif path.is_dir():
                copy(path, destination / path.name, (*ancestors, path.resolve()))
            elif CONFIGURATION_FILE.fullmatch(path.name):
                (destination / path.name).write_bytes(read_utf8(path))
            else:
                shutil.copy(path, destination / path.name)

    copy(source, target, (source.resolve(),))
    return excluded
