"""The runner's command line: `copy`, `run`, `sidecar` and `version`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress

from captf_controllers import __version__
from captf_controllers.runner import executable
from captf_controllers.runner.log import FORMATS, LEVELS, Log
from captf_controllers.runner.protocol.request import OTHER_VERSION, UsageError, decode_request

USAGE = """\
usage: runner copy <dest>                 copy this program to <dest>
       runner run --request=<JSON>        run one operation of the module image's runtime
       runner sidecar --request=<JSON>    serve the state and the reports of that run
       runner version | runner --version  print the version

environment: CAPTF_LOG_LEVEL=debug|info|warning|error  CAPTF_LOG_FORMAT=text|json
             CAPTF_RESULT=<file for the result, instead of /dev/termination-log>
"""


def main(arguments: Sequence[str]) -> int:
    """Run the command in `arguments`. Return the exit status: 0 for success, 1 for failure, 2 for a usage error."""
    command, *rest = arguments or [""]
    if "--version" in arguments or (command == "version" and not rest):
        sys.stdout.write(executable.describe() + "\n")
        return 0
    if "--help" in arguments or "-h" in arguments or command == "help":
        sys.stdout.write(USAGE)
        return 0
    try:
        match command:
            case "run":
                return _run(rest)
            case "sidecar":
                return _sidecar(rest)
            case "copy":
                return _copy(rest)
            case "version":
                raise UsageError("version takes no arguments")
        raise UsageError(f"unknown command {command!r}" if command else "a command is required")
    except UsageError as error:
        sys.stderr.write(f"runner: {error}\n{USAGE}")
        return 2


def _run(arguments: Sequence[str]) -> int:
    """Execute `runner run`. A usage error also writes a result."""
    # Block signals until the handlers are installed. Otherwise an early one would end the run without a result.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})
    # These imports are deferred because `copy` does not need them and runs with a low memory limit.
    from captf_controllers.runner import run
    from captf_controllers.runner.protocol.result import encode_usage_error
    from captf_controllers.runner.report.document import write_message
    from captf_controllers.runner.terraform import process

    interruption = process.Interruption()
    interruption.install()
    try:
        log = _log()
        request = decode_request(arguments)
        # The sidecar does not check this, so that it starts and this container can report the mismatch.
        if request.manager_version not in ("", __version__):
            raise UsageError(f"{OTHER_VERSION} {__version__}, but the manager has {request.manager_version}")
    except UsageError as error:
        with suppress(OSError):
            write_message(encode_usage_error(str(error)), os.environ)
        raise
    return run.execute(request, os.environ, interruption, log)


def _sidecar(arguments: Sequence[str]) -> int:
    """Execute `runner sidecar`, which takes the request of the run that it serves."""
    from captf_controllers.runner.sidecar import client, server

    request = decode_request(arguments)
    if not os.environ.get(client.VARIABLE):
        raise UsageError(f"{client.VARIABLE} must name the file in which the sidecar publishes its address")
    return server.serve(request, os.environ, _log())


def _copy(arguments: Sequence[str]) -> int:
    if len(arguments) != 1:
        raise UsageError(f"copy takes exactly one destination, got {len(arguments)}")
    destination = arguments[0]
    log = _log()
    try:
        executable.copy_to(destination)
    except OSError as error:
        log.error(
            "the runner cannot be copied", path=str(error.filename or destination), reason=error.strerror
        )
        return 1
    log.info("runner copied", path=destination)
    return 0


def _log() -> Log:
    return Log(_choice("CAPTF_LOG_LEVEL", LEVELS) or "info", _choice("CAPTF_LOG_FORMAT", FORMATS))


def _choice(variable: str, choices: Sequence[str]) -> str:
    """Return the value of an environment variable, or "" if it is unset."""
    if (value := os.environ.get(variable, "")) and value not in choices:
        raise UsageError(f"environment variable {variable}: {value!r} is not one of {', '.join(choices)}")
    return value
