"""The runner as a file: what `copy` puts into another container, and what `version` says of it."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

NAME = "captf-runner"
VERSION = "0.2.0"


def is_frozen() -> bool:
    """Whether this process was started from a self-contained executable."""
    return bool(getattr(sys, "frozen", False))


def describe() -> str:
    """Program name and build information, in a line."""
    build = "self-contained" if is_frozen() else "from source"
    return f"{NAME} {VERSION} ({build}, Python {sys.version.split()[0]}, {os.uname().machine})"


def copy_to(destination: str, environ: Mapping[str, str]) -> None:
    """Copies the artefact that this process was started from, with mode 0755.

    Of a self-extracting build that is the outer file, not what it has unpacked. A runner started from source
    writes a script that starts the same source with the same interpreter.

    Raises:
        OSError: the artefact cannot be read or the destination cannot be written.
    """
    target = Path(destination)
    temporary = target.with_name(f".{target.name}.{os.getpid()}")
    try:
        if is_frozen():
            shutil.copyfile(environ.get("STATICX_PROG_PATH") or sys.executable, temporary)
        else:
            temporary.write_bytes(_launcher().encode())
        temporary.chmod(0o755)
        # Renamed into place, so that nobody ever executes half a file.
        temporary.replace(target)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise


def _launcher() -> str:
    source = str(Path(__file__).absolute().parents[2])
    start = f"import sys; sys.path.append({source!r}); from {__package__}.cli import main; sys.exit(main(sys.argv[1:]))"
    return f'#!/bin/sh\nexec {shlex.join([sys.executable, "-IS", "-c", start])} "$@"\n'
