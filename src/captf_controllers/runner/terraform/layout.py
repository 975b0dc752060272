"""Checks that the module image has the layout that the module contract requires."""

from __future__ import annotations

import json
import mmap
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

CONFIGURATION_SUFFIXES = (".tf", ".tf.json", ".tofu", ".tofu.json")
# For each role, an output that the contract requires only of that role.
_ROLES = {"failure_domains": "cluster", "interruptible": "machine", "provider_id_list": "machinepool"}
_OUTPUT = re.compile(r'^\s*output\s+"?(\w+)', re.MULTILINE)
# The line of Go's build information that names the main package. It is near the end of the binary.
_MAIN_PACKAGE_PREFIX = b"path\tgithub.com/"
_MAIN_PACKAGES = (b"hashicorp/terraform\n", b"opentofu/opentofu/cmd/tofu\n")
_SEARCHED_BYTES = 32 << 20


class LayoutError(Exception):
    """The module image violates the module contract. The message names the path and the fix."""


def configuration_files(directory: Path) -> list[Path]:
    """Return the files that Terraform or OpenTofu may load from a module's directory. Both ignore hidden files."""
    paths = sorted(path for path in directory.iterdir() if not path.name.startswith("."))
    return [path for path in paths if path.name.endswith(CONFIGURATION_SUFFIXES) and os.path.isfile(path)]


def check_role(module: str, root: Path) -> None:
    """Raise `LayoutError` if the module's outputs show that it is for another role (cluster, machine or pool).

    The root module that CAPTF generated determines the expected role.
    """
    try:
        read = json.loads((root / "main.tf.json").read_bytes()).get("output", {})
        files = [path for path in Path(module).iterdir() if path.suffix in (".tf", ".tofu")]
        declared = {name for path in files for name in _OUTPUT.findall(path.read_text("utf-8"))}
    except (OSError, ValueError):
        return
    wanted, found = ([role for name, role in _ROLES.items() if name in names] for names in (read, declared))
    if len(wanted) == len(found) == 1 and wanted != found:
        raise LayoutError(
            f"the image holds a {found[0]} module: spec.source.image must name one for {wanted[0]}"
        )


def check_module(module: str) -> None:
    """Raise `LayoutError` unless the directory is readable and contains a configuration file."""
    try:
        with os.scandir(module) as entries:
            found = any(
                entry.name.endswith(CONFIGURATION_SUFFIXES) and not entry.is_dir() for entry in entries
            )
    except PermissionError:
        raise LayoutError(_unreadable(module)) from None
    except OSError as error:
        raise LayoutError(
            f"the image's module directory {module} cannot be read: {error.strerror}; put the module there"
        ) from None
    if not found:
        raise LayoutError(
            f"the image's module directory {module} holds no configuration: put at least one "
            "*.tf, *.tf.json, *.tofu or *.tofu.json file at its top level"
        )


def check_runtime(program: str) -> None:
    """Raise `LayoutError` unless the image's Terraform or OpenTofu binary exists and is executable."""
    if not program:
        raise LayoutError("the runtime command is empty: name the terraform or tofu binary of the image")
    if "/" not in program:
        if shutil.which(program) is None:
            raise LayoutError(f"the Terraform or OpenTofu binary {program} is not on the image's PATH")
        return
    try:
        os.stat(program)
    except PermissionError:
        raise LayoutError(_unreadable(program)) from None
    except OSError as error:
        raise LayoutError(
            f"the image's runtime {program} cannot be found: {error.strerror}; put the terraform or tofu "
            "binary there, or a link to it within the image"
        ) from None
    if os.path.isdir(program):
        raise LayoutError(f"the image's runtime {program} is a directory, not the terraform or tofu binary")
    if not os.access(program, os.X_OK):
        raise LayoutError(
            f"the image's runtime {program} is not executable by user {os.geteuid()}: give it mode 0755"
        )


def is_plain_runtime(command: Sequence[str]) -> bool:
    """Return whether the command is Terraform or OpenTofu itself.

    A wrapper may give providers other credentials, or buffer the output.
    """
    with (
        suppress(OSError, ValueError),
        open(shutil.which(command[0]) or command[0], "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as binary,
    ):
        if len(command) != 1 or binary[:4] != b"\x7fELF":
            return False
        if (line := binary.rfind(_MAIN_PACKAGE_PREFIX, max(len(binary) - _SEARCHED_BYTES, 0))) < 0:
            return False
        binary.seek(line + len(_MAIN_PACKAGE_PREFIX))
        return binary.read(64).startswith(_MAIN_PACKAGES)
    return False


def explain_unreadable(error: str, *directories: str) -> str:
    """Return advice if Terraform's error names a file in `directories` that the Job's user cannot read, else ""."""
    for directory in directories:
        for parent, folders, files in os.walk(directory):
            for name in (*folders, *files):
                path = os.path.join(parent, name)
                if name in error and _is_permission_denied(path):
                    return _unreadable(path)
    return ""


def _is_permission_denied(path: str) -> bool:
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _unreadable(path: str) -> str:
    """Return the message for a path that the Job's user cannot read. Its owner is often root."""
    try:
        owner = os.stat(path).st_uid
    except OSError:
        owner = 0
    way = f", or set jobs.podSecurityContext.runAsUser to {owner}, its owner" if owner else ""
    return (
        f"the Job runs as user {os.geteuid()}, who cannot read {path}: make it and its parent directories "
        f"readable for all users in the image (chmod a+rX){way}"
    )


def exec_error(program: str, error: OSError) -> LayoutError:
    """Return the error for a Terraform or OpenTofu binary that cannot be executed, as on the wrong architecture."""
    return LayoutError(
        f"the image's runtime {program} cannot be executed: {error.strerror}; build the image for this "
        "node's architecture, with a statically linked runtime"
    )
