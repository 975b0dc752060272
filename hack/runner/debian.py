"""Gets the build tools, and the source of the interpreter, from the APT repositories of this machine."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from hack.runner.errors import BuildError

#: The Dockerfile installs the same packages.
PACKAGES = ("dpkg-dev", "gcc", "libc6-dev", "libexpat1-dev", "libpython3.11-dev", "libssl-dev", "zlib1g-dev")

_SOURCE_PACKAGE = "python3.11"
_APT_FOLDER = Path("/etc/apt")


def install_packages() -> None:
    """Install the missing `PACKAGES`. Raise `BuildError` if that needs root."""
    missing = [package for package in PACKAGES if not _is_installed(package)]
    if not missing:
        return
    if os.geteuid() != 0:
        raise BuildError(f"install these packages first: {' '.join(missing)}")
    subprocess.run(["apt-get", "update", "-qq"], check=True)
    install = ["apt-get", "install", "--yes", "-qq", "--no-install-recommends", *missing]
    subprocess.run(install, check=True, env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"})


def download_interpreter_source(folder: Path) -> Path:
    """Download the source with Debian's patches into an empty folder, and return its root. APT verifies it.

    APT gets its own lists in that folder, so this needs no root and changes no setting of the machine.
    """
    repositories = folder / "repositories"
    repositories.mkdir()
    (folder / "lists" / "partial").mkdir(parents=True)
    for file in (*_APT_FOLDER.glob("sources.list"), *_APT_FOLDER.glob("sources.list.d/*")):
        text = re.sub(r"(?m)^(Types: *)?deb(?=\s)", r"\1deb-src", file.read_text())
        if _has_debian_12(text):
            (repositories / file.name).write_text(text)
    options = {
        "Dir::Etc::SourceList": os.devnull,
        "Dir::Etc::SourceParts": repositories,
        "Dir::State::Lists": folder / "lists",
        "Dir::Cache": folder,
        "APT::Sandbox::User": "root",  # The user _apt cannot write to the folder.
    }
    apt = ["apt-get", "-qq", *(f"--option={name}={value}" for name, value in options.items())]
    for command in (["update"], ["source", _SOURCE_PACKAGE]):
        subprocess.run([*apt, *command], check=True, cwd=folder, stdout=subprocess.DEVNULL)
    return next(folder.glob(f"{_SOURCE_PACKAGE}-*/"))


def _has_debian_12(repositories: str) -> bool:
    """Return whether a file of APT names that release. The repositories of other vendors often have no sources."""
    return re.search(r"\sbookworm(-security|-updates)?\s", repositories) is not None


def _is_installed(package: str) -> bool:
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}\n", package]
    return "installed" in subprocess.run(query, check=False, capture_output=True, text=True).stdout.split()
