"""A fake Terraform binary for runner tests: a shell script that records its calls and runs scripted steps."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from hack.sidecar_api import STATE_FIELDS, serve_state_file
from tests.support.forked import ForkedRunner
from tests.support.job_requests import fields_of
from tests.support.paths import REPOSITORY

from captf_controllers.migrations.job_results import upgraded_result
from captf_controllers.runner.protocol.request import Request, encode_request
from captf_controllers.runner.protocol.result import Result

SOURCE = REPOSITORY / "src"
#: The static executable that the tests start instead of the source, or "".
STATIC_RUNNER = os.environ.get("CAPTF_RUNNER", "")
_FROM_SOURCE = (sys.executable, "-Sm", "captf_controllers.runner")
RUNNER = (STATIC_RUNNER,) if STATIC_RUNNER else _FROM_SOURCE
_DENY_SIGNALS = """
import os, sys
def deny(*_): raise PermissionError(13, "Permission denied")
os.kill = os.killpg = deny
from captf_controllers.runner import cli
sys.exit(cli.main(sys.argv[1:]))
"""
#: Starts a runner that may send no signals, as under some AppArmor profiles.
WITHOUT_SIGNALS = (sys.executable, "-Sc", _DENY_SIGNALS)

Process = ForkedRunner | subprocess.Popen[str]

_SCRIPT = """#!/bin/sh
name=$1
[ "$1" = state ] && name=state-$2
[ "$1" = show ] && name=show-json
case "$*" in *-refresh-only*) name=apply-refresh-only ;; apply*/destroy.tfplan) name=destroy ;; esac
{ for argument; do printf '%s\\037' "$argument"; done; printf '\\n'; } >>"$FAKE/calls"
env >"$FAKE/environment-$name"
if [ -f "$FAKE/$name.sh" ]; then . "$FAKE/$name.sh"; exit 0; fi
[ "$name" = version ] && echo '{"terraform_version": "1.99.0"}'
exit 0
"""


@dataclass(slots=True)
class FakeImage:
    """A directory that simulates a module image with the fake runtime, and the volumes that a Job's pod mounts.

    `runner` is the command that starts the runner, without its arguments. Each run has a real sidecar. Between runs,
    the state is in `state_file`. A test with its own API server sets `api_access`, and must call `stop_sidecar`.
    """

    directory: Path
    environ: dict[str, str] = field(default_factory=dict)
    runner: Sequence[str] = RUNNER
    api_access: dict[str, str] = field(default_factory=dict)
    #: Fields of the request of every run.
    fields: dict[str, Any] = field(default_factory=dict)
    sidecar: Process | None = None
    runs: int = 0

    def __post_init__(self) -> None:
        for name in ("fake", "module", "config"):
            (self.directory / name).mkdir()
        (self.directory / "module" / "main.tf").write_text("")
        self.write_root({}, {})
        self.runtime.write_text(_SCRIPT)
        self.runtime.chmod(0o755)
        self.key.write_bytes(bytes(range(32)))
        self.environ = {
            "PATH": os.environ["PATH"],
            "FAKE": str(self.directory / "fake"),
            "CAPTF_RESULT": str(self.result_path),
        }

    @property
    def runtime(self) -> Path:
        return self.directory / "runtime"

    @property
    def key(self) -> Path:
        return self.directory / "key"

    @property
    def config(self) -> Path:
        return self.directory / "config"

    @property
    def result_path(self) -> Path:
        return self.directory / "result"

    @property
    def state_file(self) -> Path:
        return self.directory / "state"

    def existing_state(self) -> str:
        """Store an empty state unless there is a state, and return the word of the request that names its lineage."""
        if not self.state_file.exists():
            self.state_file.write_text(json.dumps({"version": 4, "serial": 1, "lineage": "x"}))
        return f"--state-lineage={json.loads(self.state_file.read_bytes())['lineage']}"

    def write_root(self, main: Mapping[str, Any], values: Mapping[str, Any]) -> None:
        (self.config / "main.tf.json").write_text(json.dumps(main))
        (self.config / "terraform.tfvars.json").write_text(json.dumps(values))

    def script(self, step: str, body: str) -> None:
        """Set the shell code that the fake runtime runs for a step."""
        (self.directory / "fake" / f"{step}.sh").write_text(body)

    def plan(self, *resources: Mapping[str, Any], exit: int = 2, **document: Any) -> None:
        """Set the exit status of `plan` and the resource changes that `show -json` prints."""
        self.script("plan", f"exit {exit}")
        text = json.dumps({"format_version": "1.2", "resource_changes": list(resources), **document})
        (self.directory / "fake" / "plan.json").write_text(text)
        self.script("show-json", 'cat "$FAKE/plan.json"')

    def backup(self, *pieces: bytes) -> str:
        """Mount the chunks of a state backup, and return the word of the request that gives their number."""
        (self.config / "restore").mkdir()
        for index, piece in enumerate(pieces):
            (self.config / "restore" / str(index)).write_bytes(piece)
        return f"--restore-chunks={len(pieces)}"

    def arguments(self, op: str, *flags: str) -> list[str]:
        """Return the command line of a run. `flags` set fields of its request; see `job_requests`."""
        fields = {
            "command": [str(self.runtime)],
            "module": str(self.directory / "module"),
            "providers": str(self.directory / "providers"),
            "workdir": str(self.directory / "work"),
            "config": str(self.config),
            "plan_key_file": str(self.key),
            "lock_timeout": 300,
        }
        request = Request(op, **fields | STATE_FIELDS | self.fields | fields_of(flags))
        return [*self.runner, "run", encode_request(request)]

    def start_sidecar(self, op: str, *flags: str, restart: bool = False) -> None:
        """Start the sidecar of a run, in place of the previous one. With `restart`, it belongs to the same pod."""
        assert self.api_access, "start the run in the block of `api_server`"
        self.stop_sidecar()
        address = self.directory / "sidecar.json"
        if not restart:
            address.unlink(missing_ok=True)
        self.environ["CAPTF_SIDECAR"] = str(address)
        arguments = self.arguments(op, *flags)
        arguments[len(self.runner)] = "sidecar"
        self.sidecar = self._spawn(arguments, self.environ | self.api_access, capture=False)

    def stop_sidecar(self) -> None:
        if self.sidecar:
            self.sidecar.kill()
            self.sidecar.wait()

    @contextmanager
    def api_server(self) -> Iterator[None]:
        """Serve `state_file` to the sidecars that start in this block, unless the test has its own API server."""
        if self.api_access:
            yield
            return
        with serve_state_file(self.state_file) as self.api_access:
            try:
                yield
            finally:
                self.stop_sidecar()
                self.api_access = {}

    def start(self, op: str, *flags: str) -> Process:
        self.runs += 1
        self.start_sidecar(op, *flags)
        self.result_path.write_bytes(b"")
        shutil.rmtree(self.directory / "work", ignore_errors=True)
        return self._spawn(self.arguments(op, *flags), self.environ, capture=True)

    def _spawn(self, command: list[str], environ: Mapping[str, str], *, capture: bool) -> Process:
        """Start the runner. From source, it is forked unless the test changes how the interpreter starts."""
        variables = {**environ, "PYTHONPATH": str(SOURCE)}
        if self.runner == _FROM_SOURCE and not any(
            name.startswith(("PYTHON", "LANG", "LC_")) for name in environ
        ):
            # Consecutive runs use different servers, so that a result that depends on the order of a set differs.
            arguments = command[len(_FROM_SOURCE) :]
            return ForkedRunner(arguments, variables, self.directory, capture=capture, server=self.runs % 2)
        output = subprocess.PIPE if capture else None
        return subprocess.Popen(
            command, env=variables, cwd=self.directory, stdout=output, stderr=output, text=True
        )

    def run(
        self, op: str, *flags: str, until: str = "", signals: Sequence[int] = (signal.SIGTERM,)
    ) -> RunnerResult:
        """Run the runner until it exits. If `until` is set, send the signals once the output contains that text."""
        with self.api_server():
            process, seen = self.start(op, *flags), b""
            if until:
                while until.encode() not in seen and (more := os.read(process.stdout.fileno(), 4096)):
                    seen += more
                for number in signals:
                    process.send_signal(number)
            stdout, stderr = process.communicate(timeout=200)
        return self.ran(process.returncode, seen.decode() + stdout, stderr)

    def ran(self, exit: int, stdout: str, stderr: str) -> RunnerResult:
        text = self.result_path.read_bytes()
        assert len(text) <= 4096
        result = (
            msgspec.json.encode(asdict(msgspec.convert(upgraded_result(json.loads(text)), Result)))
            if text
            else b"{}"
        )
        calls = self.directory / "fake" / "calls"
        lines = calls.read_text().splitlines() if calls.exists() else []
        return RunnerResult(
            exit, stdout, stderr, json.loads(result), [line.split("\037")[:-1] for line in lines]
        )

    def environment_of(self, step: str) -> dict[str, str]:
        """Return the environment variables that the runtime received for a step."""
        lines = (self.directory / "fake" / f"environment-{step}").read_text().splitlines()
        return dict(line.split("=", 1) for line in lines if "=" in line)


@dataclass(frozen=True, slots=True)
class RunnerResult:
    """The exit status, output and result document of the runner, and the calls that it made to the runtime.

    `result` has all fields of `Result`, including the empty ones.
    """

    exit: int
    stdout: str
    stderr: str
    result: dict[str, Any]
    calls: Sequence[list[str]]

    @property
    def log(self) -> str:
        return self.stdout + self.stderr

    @property
    def steps(self) -> list[tuple[str, int]]:
        return [(name, status) for name, status, _ in self.result["steps"]]

    @property
    def error(self) -> dict[str, Any]:
        error: dict[str, Any] = self.result["error"]
        return error


def runner(*arguments: str, **environ: str) -> subprocess.CompletedProcess[str]:
    command = [*RUNNER, *arguments]
    return subprocess.run(command, env={"PYTHONPATH": str(SOURCE), **environ}, capture_output=True, text=True)


def prints(*messages: object) -> str:
    """Return shell code that prints each message as a line of JSON."""
    return "".join(f"cat <<'E'\n{json.dumps(message)}\nE\n" for message in messages)


def failure(summary: str, **more: object) -> dict[str, Any]:
    return {"type": "diagnostic", "diagnostic": {"severity": "error", "summary": summary, **more}}


def change(address: str, *actions: str, **details: Any) -> dict[str, Any]:
    """Return a resource change for a plan document. All details except `previous_address` go under `change`."""
    previous = details.pop("previous_address", None)
    resource: dict[str, Any] = {"address": address, "change": {"actions": list(actions), **details}}
    if previous is not None:
        resource["previous_address"] = previous
    return resource
