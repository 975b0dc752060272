"""The working directory of a run, and the environment of the runtime's commands."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from captf_controllers.runner.flags import Settings
from captf_controllers.runner.log import Log

# `TF_*` and `KUBE_*` steer the runtimes and their backend: only those that CAPTF sets itself pass.
_KEPT = {"TF_IN_AUTOMATION", "TF_INPUT", "KUBE_NAMESPACE"}
_BOOTSTRAP_PREFIXES = ("_PYI_", "_MEIPASS", "STATICX_")
# Three segments cover the providers of every registry: one that the mirror lacks fails `init`, and is not downloaded.
_MIRROR_ONLY = """provider_installation {
  filesystem_mirror {
    path    = %s
    include = ["*/*/*"]
  }
  direct {
    exclude = ["*/*/*"]
  }
}
"""


class PrepareError(Exception):
    """The run cannot be prepared. The text names the path or the flag, never a content."""


class Workspace(NamedTuple):
    """Where every command of the runtime runs, which is the root module, and with what environment."""

    root: Path
    environment: dict[str, str]


def original_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """The environment as it was before a self-extracting build changed it."""
    restored = {name: value for name, value in environ.items() if not name.startswith(_BOOTSTRAP_PREFIXES)}
    restored.pop("LD_LIBRARY_PATH", None)
    if "LD_LIBRARY_PATH_ORIG" in restored:
        restored["LD_LIBRARY_PATH"] = restored.pop("LD_LIBRARY_PATH_ORIG")
    return restored


def prepare(settings: Settings, environ: Mapping[str, str], log: Log) -> Workspace:
    """Creates the root, copies the rendered files into it and builds the environment.

    Only top-level regular files of the configuration are copied, and none whose name starts with a dot: a
    Secret volume also holds the links by which it is updated, and a restore's chunks.

    Raises:
        PrepareError: something cannot be created, read or written.
    """
    directory = Path(os.path.abspath(settings.workdir))
    root = directory / "root"
    if dropped := sorted(name for name in environ.keys() - _KEPT if name.startswith(("TF_", "KUBE_"))):
        log.info("environment variables dropped", names=dropped)
    environment = {name: value for name, value in environ.items() if name not in dropped}
    environment |= {"HOME": str(directory), "TF_DATA_DIR": str(directory / ".terraform")}
    try:
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        for source in sorted(Path(settings.config).iterdir()):
            if not source.name.startswith(".") and source.is_file():
                write_private(root / source.name, source.read_bytes())
        if settings.op not in ("apply", "plan"):
            _drop_imports(root / "main.tf.json")
        if not environment.get("TMPDIR"):
            temporary = directory / "tmp"
            temporary.mkdir(mode=0o700, exist_ok=True)
            environment["TMPDIR"] = str(temporary)
        if os.path.isdir(settings.providers):
            configuration = directory / "cli.tfrc"
            write_private(
                configuration, (_MIRROR_ONLY % _quoted(os.path.abspath(settings.providers))).encode()
            )
            environment["TF_CLI_CONFIG_FILE"] = str(configuration)
    except OSError as error:
        raise PrepareError(
            f"the working directory cannot be prepared: {error.filename or directory}: {error.strerror}"
        ) from None
    return Workspace(root, environment)


def _drop_imports(path: Path) -> None:
    """Only an apply imports: any other run would take over, or destroy, what nobody has approved."""
    if path.exists() and b'"import"' in (text := path.read_bytes()):
        path.write_text(
            json.dumps({name: block for name, block in json.loads(text).items() if name != "import"})
        )


def drop_checksums(root: Path) -> None:
    """Takes the checksums out of the lock file that `init` has just written; the versions stay.

    With them every command reads each provider whole, a gigabyte for a big cloud, to compare it with itself.
    """
    path = root / ".terraform.lock.hcl"
    if path.exists():
        path.write_bytes(re.sub(rb"hashes\s*=\s*\[[^]]*]", b"", path.read_bytes()))


def write_private(path: Path, data: bytes) -> None:
    """Writes a file that only its owner can read (0600), replacing one that is there."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(data)


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("${", "$${").replace("%{", "%%{")
    return f'"{escaped}"'
