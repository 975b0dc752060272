"""The runner's own executable: `runner copy` copies it into another container, and `runner version` describes it."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from captf_controllers import __version__

NAME = "captf-runner"


def is_frozen() -> bool:
    """Return whether this process was started from the self-contained executable."""
    return bool(getattr(sys, "frozen", False))


def describe() -> str:
    """Return the program name, version and build information in one line."""
    build = "self-contained" if is_frozen() else "from source"
    return f"{NAME} {__version__} ({build}, Python {sys.version.split()[0]}, {os.uname().machine})"


def copy_to(destination: str) -> None:
    """Copy the executable that started this process to `destination`, with mode 0755.

    A runner that was started from source writes a shell script that runs the same source with the same interpreter.

    Raises:
        OSError: the executable cannot be read or the destination cannot be written.
    """
    target = Path(destination)
    temporary = target.with_name(f".{target.name}.{os.getpid()}")
    try:
        if is_frozen():
            shutil.copyfile(sys.executable, temporary)
        else:
            temporary.write_bytes(_launcher().encode())
        temporary.chmod(0o755)
        # The rename is atomic, so a partly written file is never executed.
        temporary.replace(target)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise


def _launcher() -> str:
    source = str(Path(__file__).absolute().parents[2])
    start = f"import sys; sys.path.append({source!r}); from {__package__}.cli import main; sys.exit(main(sys.argv[1:]))"
    # dash would drop a variable such as TF_VAR_api-key.
    shell = "/bin/bash -p" if os.path.exists("/bin/bash") else "/bin/sh"
    return f'#!{shell}\nexec {shlex.join([sys.executable, "-IS", "-c", start])} "$@"\n'
