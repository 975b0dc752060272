"""The runner's command line: `copy`, `run`, `sidecar` and `version`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence

from captf_controllers.runner import executable
from captf_controllers.runner.flags import Settings, UsageError, parse_global, parse_run, split_command
from captf_controllers.runner.log import Log

USAGE = """\
usage: runner copy <dest>                 copy this program to <dest>
       runner run --op=<operation> ...    run one operation of the module image's runtime
       runner sidecar --op=<op> ...       serve the state and the reports of that run
       runner version | runner --version  print the version

operations: apply, destroy, refresh, drift, plan, restore
global flags: --log-level=debug|info|warning|error  --log-format=text|json
"""


def main(arguments: Sequence[str]) -> int:
    """Run the command in `arguments`. Return the exit status: 0 for success, 1 for failure, 2 for a usage error."""
    leading, command, rest = split_command(arguments)
    flags = [*leading, *rest]
    if "--version" in flags or (command == "version" and not rest):
        sys.stdout.write(executable.describe() + "\n")
        return 0
    if "--help" in flags or "-h" in flags or command == "help":
        sys.stdout.write(USAGE)
        return 0
    settings = Settings()
    if command == "run":
        return _run(settings, leading, rest)
    if command == "sidecar":
        return _sidecar(settings, leading, rest)
    try:
        positional = parse_global(settings, flags, os.environ)
    except UsageError as error:
        return _usage_error(str(error))
    if command == "copy":
        if len(positional) != 1:
            return _usage_error(f"copy takes exactly one destination, got {len(positional)}")
        return _copy(positional[0], settings)
    if command == "version":
        return _usage_error("version takes no arguments")
    return _usage_error(f"unknown command {command!r}" if command else "a command is required")


def _run(settings: Settings, leading: Sequence[str], arguments: Sequence[str]) -> int:
    """Execute `runner run`. A usage error also writes a result, to `--result` if that flag was already parsed."""
    # Block signals until the handlers are installed. Otherwise an early one would end the run without a result.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})
    # These imports are deferred because `copy` does not need them and runs with a low memory limit.
    from captf_controllers.runner import run
    from captf_controllers.runner.report import document
    from captf_controllers.runner.terraform import process

    interruption = process.Interruption()
    interruption.install()
    problem = ""
    try:
        parse_global(settings, leading, os.environ)
    except UsageError as error:
        problem = str(error)
    try:
        parse_run(settings, arguments)  # also after an error, to get `--result`
    except UsageError as error:
        problem = problem or str(error)
    log = Log(settings.log_level, settings.log_format)
    if problem:
        failure = document.Failure("step", "flags", problem)
        document.write_result(
            settings.result, document.Result(settings.op, settings.image, error=failure), log
        )
        return _usage_error(problem)
    return run.execute(settings, os.environ, interruption, log)


def _sidecar(settings: Settings, leading: Sequence[str], arguments: Sequence[str]) -> int:
    """Execute `runner sidecar`, which takes the flags of the run that it serves."""
    from captf_controllers.runner.sidecar import client, server

    try:
        parse_global(settings, leading, os.environ)
        parse_run(settings, arguments)
    except UsageError as error:
        return _usage_error(str(error))
    if not os.environ.get(client.VARIABLE):
        return _usage_error(
            f"{client.VARIABLE} must name the file in which the sidecar publishes its address"
        )
    return server.serve(settings, os.environ, Log(settings.log_level, settings.log_format))


def _copy(destination: str, settings: Settings) -> int:
    log = Log(settings.log_level, settings.log_format)
    try:
        executable.copy_to(destination)
    except OSError as error:
        log.error(
            "the runner cannot be copied", path=str(error.filename or destination), reason=error.strerror
        )
        return 1
    log.info("runner copied", path=destination)
    return 0


def _usage_error(problem: str) -> int:
    sys.stderr.write(f"runner: {problem}\n{USAGE}")
    return 2
