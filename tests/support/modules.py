"""Terraform modules, git repositories and stub binaries for the tests of `captf module`."""

from __future__ import annotations

import json
import shlex
import struct
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from captf_controllers.cli.captf import main

GLIBC_LOADER = "/lib64/ld-linux-x86-64.so.2"
#: The start of a state, by which the build recognizes a copy with an ambiguous name.
STATE_HEADER = '{\n  "version": 4,\n  "serial": 1,\n  "lineage": "0b5f1c1e-7a52-4c3e-9d0e-3f6a1b2c4d5e"\n}'


def captf_module(arguments: str) -> Result:
    """Run `captf module` in this process."""
    # click 8.1 mixes stderr into stdout by default. Later versions do not have the option.
    options = {"mix_stderr": False} if hasattr(CliRunner(), "mix_stderr") else {}
    return CliRunner(**options).invoke(main, ["module", *shlex.split(arguments)], catch_exceptions=False)


def write_files(directory: Path | str, files: Mapping[str, str | bytes]) -> Path:
    """Write files by their relative paths, and return the directory."""
    for name, content in files.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
    return Path(directory)


def git_source(directory: Path) -> str:
    """Commit a directory to a new git repository, and return its module source."""
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for command in (["init"], ["add", "--all", "--force"], ["commit", "--message=Add the module"]):
        subprocess.run([*git, *command], cwd=directory, check=True, capture_output=True)
    return f"git::{directory.absolute().as_uri()}"


def stub_binary(architecture: str, *, loader: str = "") -> bytes:
    """Return an ELF header without code. It is packed much faster than a real binary."""
    machine = {"amd64": 62, "arm64": 183}[architecture]
    header = struct.pack("<16sHHIQQQI6H", b"\x7fELF\2\1\1", 2, machine, 1, 0, 64, 0, 0, 64, 56, 1, 64, 0, 0)
    segment = struct.pack("<II6Q", 3 if loader else 1, 0, 120, 0, 0, len(loader), 0, 0)
    return header + segment + loader.encode()


def build(options: str = "", directory: str = "module") -> Result:
    """Build a module to the directory `image`, with the files of the `workdir` fixture. Later options win."""
    defaults = "--tag example.com/machine:v1 --runtime ./arm64 --providers empty --output image"
    return captf_module(f"build {directory} {defaults} {options}")


def image_config() -> Any:
    """Return the configuration of the image in the directory `image`."""
    (manifest,) = json.loads(Path("image/manifest.json").read_text())
    return json.loads(Path("image", manifest["Config"]).read_text())


def image_files() -> dict[str, tuple[int, bytes]]:
    """Return the mode and content of each regular file of the image in the directory `image`."""
    (manifest,) = json.loads(Path("image/manifest.json").read_text())
    files = {}
    for layer in manifest["Layers"]:
        with tarfile.open(f"image/{layer}") as archive:
            for entry in archive:
                if entry.isfile() and (content := archive.extractfile(entry)):
                    files[entry.name] = (entry.mode, content.read())
    return files
