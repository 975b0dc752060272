"""Matching paths against `.gitignore` and `.terraformignore` files."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from pathspec import GitIgnoreSpec

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.reading.source import configuration_files, read_text, read_utf8

IGNORE_FILE = ".terraformignore"
MAX_IGNORE_FILE_BYTES = 1 << 20


class IgnoreFiles:
    """The ignore files with one name. Each file is read once.

    Args:
        to_patterns: Converts the lines of the file in a directory to git's patterns.
    """

    def __init__(
        self, name: str, to_patterns: Callable[[Path, list[str]], list[str]] = lambda _, lines: lines
    ) -> None:
        self._name = name
        self._to_patterns = to_patterns
        self._specs: dict[Path, GitIgnoreSpec] = {}

    def ignores(self, path: Path, directories: Iterable[Path]) -> bool:
        """Return whether the files in these parent directories of a path ignore it. The nearest must come first.

        Raises:
            AuthoringError: An ignore file is too large, or a `.terraformignore` is not in UTF-8.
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
            self._specs[directory] = _compile(
                self._to_patterns(directory, _read_lines(directory / self._name))
            )
        return self._specs[directory]


class TerraformIgnoreFiles:
    """The `.terraformignore` files. A path is ignored if Terraform or git would read the patterns that way.

    Terraform's rules are those of github.com/hashicorp/go-slug. It matches `private/*` at any depth, which git does
    not. But only git applies `private` to the files in that directory, as the author of the file surely intends.

    Args:
        module: The real directory of a module that is packed. If a file above it excludes the module's configuration,
            as `examples/` does, the patterns that do so are skipped. They do not single out any of its files.
    """

    def __init__(self, module: Path | None = None) -> None:
        self._module = module
        self._readings = [
            IgnoreFiles(IGNORE_FILE, partial(self._patterns, convert)) for convert in (str, _at_any_depth)
        ]

    def ignores(self, path: Path, directories: Sequence[Path]) -> bool:
        """See `IgnoreFiles.ignores`."""
        return any(reading.ignores(path, directories) for reading in self._readings)

    def has_exceptions(self, directories: Sequence[Path]) -> bool:
        """See `IgnoreFiles.has_exceptions`."""
        return self._readings[0].has_exceptions(directories)

    def _patterns(self, convert: Callable[[str], str], directory: Path, lines: list[str]) -> list[str]:
        patterns = [convert(line) for line in map(str.strip, lines) if line.strip("!/") and line[0] != "#"]
        if patterns and self._module and directory in self._module.parents:
            files = [file.relative_to(directory) for file in configuration_files(self._module)]
            if files and all(map(_compile(patterns).match_file, files)):
                return [each for each in patterns if not _compile([each]).match_file(files[0])]
        return patterns


def repository_directories(directory: Path) -> list[Path]:
    """Return a real directory and its parents, up to the root of its git repository or else of the file system."""
    found = []
    for each in (directory, *directory.parents):
        found.append(each)
        if (each / ".git").exists():
            break
    return found


def _at_any_depth(line: str) -> str:
    """Convert a line of `.terraformignore` to git's syntax. Only a leading slash anchors it."""
    negation = "!" if line.startswith("!") else ""
    pattern = line.removeprefix("!")
    return line if pattern.startswith("/") else f"{negation}**/{pattern}"


def _compile(patterns: list[str]) -> GitIgnoreSpec:
    """Compile patterns. Like git, skip the invalid ones."""
    valid = []
    for pattern in patterns:
        with suppress(ValueError, re.error):
            GitIgnoreSpec.from_lines([pattern])
            valid.append(pattern)
    return GitIgnoreSpec.from_lines(valid)


def _read_lines(file: Path) -> list[str]:
    if not file.is_file():
        return []
    if file.stat().st_size > MAX_IGNORE_FILE_BYTES:
        raise AuthoringError(f"{file} is larger than 1 MiB. Shorten it.")
    # A misread pattern of this file would pack an excluded file. One of .gitignore would only omit a note.
    text = read_text(file) if file.name == IGNORE_FILE else read_utf8(file).decode(errors="replace")
    return text.splitlines()
