"""The file paths in a module, and the check that a Job finds the files that the module reads."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.source import Module, called_directory, is_inside
from captf_controllers.authoring.reading.syntax import Node, Place
from captf_controllers.runner.terraform.working_files import working_directory

#: The functions whose first argument is a path to read. Their result does not contain that path.
FILE_FUNCTIONS = frozenset(
    {"file", "templatefile", "fileexists", "fileset", "filebase64", "filemd5", "filesha1", "filesha256"}
    | {"filesha512", "filebase64sha256", "filebase64sha512"}
)
_READ_ARGUMENTS = (
    ("data", "local_file", "*", "filename"),
    ("data", "local_sensitive_file", "*", "filename"),
    ("data", "archive_file", "*", "source_dir"),
    ("data", "archive_file", "*", "source_file"),
    ("resource", "*", "*", "provisioner", "file", "source"),
    ("resource", "*", "*", "provisioner", "remote-exec", "script"),
)
#: The only file in a Job's home directory. The runner copies it from the credentials.
KNOWN_HOSTS = "~/.ssh/known_hosts"
_MODULE = "${path.module}"
_UNKNOWN = "*"
_MAX_PATH_LENGTH = 1024


class FileRead(NamedTuple):
    """A path that a module reads. In `text`, `*` stands for each part that is known only at run time."""

    place: Place
    text: str

    @property
    def uses_working_directory(self) -> bool:
        """Whether the path is relative to the working directory."""
        return not self.text.startswith((_MODULE, "~", "/"))

    def route(self, working: Path) -> tuple[Path, str]:
        """Return the directory at which the path starts, and the known part of the rest."""
        known, unknown, _ = self.text.partition(_UNKNOWN)
        path = os.path.dirname(known) if unknown else known
        if path.startswith(_MODULE):
            return self.place.file.parent, path.removeprefix(_MODULE).lstrip("/")
        return working, path

    def target(self, working: Path) -> Path:
        """Return the file, or its directory if the rest is unknown. Symbolic links are not resolved."""
        return called_directory(*self.route(working))


def file_reads(module: Module) -> Iterator[FileRead]:
    """Yield the paths that a module reads, if their start is known without the values of its variables."""
    known = {"path.module": _MODULE, "path.root": ".", "path.cwd": "."}
    for level in module.local_levels:
        known.update({name: _static_text(module.locals[name], known) for name in level})
    calls = (node for node in module.files.walk() if node.kind == "call" and node.text in FILE_FUNCTIONS)
    paths = [call.parts[0] for call in calls if call.parts]
    paths += [node for argument in _READ_ARGUMENTS for node in module.files.find(*argument)]
    for node in paths:
        text = _static_text(node, known)
        if text and text.isprintable() and not text.startswith(_UNKNOWN):
            yield FileRead(node.place, text)


def _static_text(node: Node, known: Mapping[str, str]) -> str:
    if node.kind == "reference":
        return known.get(node.text, _UNKNOWN)
    if node.kind == "call" and node.text in ("abspath", "pathexpand") and node.parts:
        return _static_text(node.parts[0], known)
    if node.literals:
        values = [*(_static_text(part, known) for part in node.parts), ""]
        return "".join(text + value for text, value in zip(node.literals, values, strict=True))[
            :_MAX_PATH_LENGTH
        ]
    return node.text[:_MAX_PATH_LENGTH] if node.kind == "string" and not node.parts else _UNKNOWN


def path_findings(modules: Sequence[Module]) -> Iterator[Finding]:
    """Report files that a Job would not find. The module still works if it never evaluates the expression."""
    root = modules[0].directory
    working = working_directory(root)
    for module in modules:
        for read in file_reads(module):
            if problem := _problem(read, root, working):
                yield Finding(read.place, Rule.FILE_PATH, f"The path {read.text} {problem}", "note")


def _problem(read: FileRead, root: Path, working: Path | None) -> str:
    directory = read.place.file.parent
    target = read.target(working or directory)
    if read.text == KNOWN_HOSTS:
        return ""
    if read.text.startswith("~"):
        return "is in your home directory, which a Job does not have. Pass the content in a variable."
    if read.text.startswith("/"):  # A base image or a volume may provide it.
        return ""
    if read.uses_working_directory:
        # Without working files, a path that does not exist here may be one that the Job writes itself.
        if os.path.normpath(read.text).split("/")[0] == ".." or (not working and os.path.exists(target)):
            fixed = os.path.relpath((working or directory) / read.text, directory)
            return (
                f'is relative to the working directory, where a Job cannot find it. Use "{_MODULE}/{fixed}".'
            )
    elif not is_inside(target, root) or not (is_inside(target, directory) or os.path.exists(target)):
        return f"would be missing from the image. Move the file into {directory}, or add a symbolic link to it there."
    return ""
