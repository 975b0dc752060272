"""Matching paths against `.gitignore` and `.terraformignore` files, which have the same syntax."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pathspec import GitIgnoreSpec

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.source import read_utf8

MAX_IGNORE_FILE_BYTES = 1 << 20


class IgnoreFiles:
    """The ignore files with one name. Each file is read once."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._specs: dict[Path, GitIgnoreSpec] = {}

    def ignores(self, path: Path, directories: Iterable[Path]) -> bool:
        """Return whether the files in these parent directories of a path ignore it. The nearest must come first.

        Raises:
            AuthoringError: An ignore file is too large.
        """
        suffix = "/" if path.is_dir() else ""
        for directory in directories:
            result = self._spec(directory).check_file(path.relative_to(directory).as_posix() + suffix)
            if result.include is not None:
                return result.include
        return False

    def has_exceptions(self, directories: Iterable[Path]) -> bool:
        """Return whether a file has a pattern that starts with `!`, which may match below an ignored directory."""
        return any(
            each.include is False for directory in directories for each in self._spec(directory).patterns
        )

    def _spec(self, directory: Path) -> GitIgnoreSpec:
        if directory not in self._specs:
            self._specs[directory] = GitIgnoreSpec.from_lines(_valid_lines(directory / self._name))
        return self._specs[directory]


def _valid_lines(file: Path) -> list[str]:
    """Return the lines of an ignore file. Like git, skip invalid patterns."""
    if not file.is_file():
        return []
    if file.stat().st_size > MAX_IGNORE_FILE_BYTES:
        raise AuthoringError(f"{file} is larger than 1 MiB. Shorten it.")
    lines = []
    for line in read_utf8(file).decode(errors="replace").splitlines():
        with suppress(ValueError, re.error):
            GitIgnoreSpec.from_lines([line])
            lines.append(line)
    return lines
