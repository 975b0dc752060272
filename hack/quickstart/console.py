"""The output and the exit status of the make targets that create and remove clusters."""

from __future__ import annotations

import argparse
import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from captf_runtime.testing.programs import ProgramMissing
from hack.commands import CommandError
from hack.quickstart import QuickstartError
from hack.release import ReleaseError

STARTED = time.monotonic()


def report(text: str) -> None:
    """Print a line with the elapsed time."""
    minutes, seconds = divmod(int(time.monotonic() - STARTED), 60)
    print(f"{minutes:2}:{seconds:02}  {text}", flush=True)


def shown(path: Path) -> str:
    """Return a path as the user would type it in the current folder."""
    return shlex.quote(str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path))


def run_command(module: str, **commands: Callable[[Mapping[str, str]], None]) -> int:
    """Run the command that the arguments name, with the process's environment, and return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m {module}")
    parser.add_argument("command", choices=commands)
    command = commands[parser.parse_args().command]
    try:
        command(os.environ)
    except (QuickstartError, CommandError, ReleaseError, ProgramMissing, OSError) as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nInterrupted. Run the same command again to continue.", file=sys.stderr)
        return 130
    return 0
