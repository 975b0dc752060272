"""Runs the image's Terraform or OpenTofu one command at a time, redacts its output, and records each step."""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NoReturn

from captf_controllers.json_paths import json_object, text_at
from captf_controllers.runner.log import Log
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.protocol.result import Step
from captf_controllers.runner.redaction import MountedSecrets, Redactor
from captf_controllers.runner.report.document import Failure, round_seconds
from captf_controllers.runner.terraform import diagnostics
from captf_controllers.runner.terraform.diagnostics import Diagnostic, UiReader
from captf_controllers.runner.terraform.held_output import HeldOutput
from captf_controllers.runner.terraform.layout import check_role, exec_error, explain_unreadable
from captf_controllers.runner.terraform.lines import MAX_MESSAGE_BYTES, Capture, LineSplitter, Tail
from captf_controllers.runner.terraform.process import Companion, Exit, Interruption, run_child
from captf_controllers.runner.terraform.workspace import Workspace
from captf_controllers.text import truncate

#: The limit of `status.source.runtimeVersion`.
MAX_VERSION_BYTES = 64
_VERSION_LIMIT = 60.0
# The errors of a program that the kernel cannot execute. ELIBBAD exists only on Linux, and EBADARCH only on macOS.
_EXEC_ERRORS = ("ENOEXEC", "EACCES", "ENOENT", "EPERM", "ELIBBAD", "EBADARCH")
# Source: opentofu/opentofu#3774, which affects the releases 1.11.0 to 1.11.5.
_EPHEMERAL_BUG = "OpenTofu generated planned resource changes in a refresh-only plan"


@dataclass(eq=False, repr=False)
class Runtime:
    """Runs the Terraform or OpenTofu commands of one Job.

    Each step is appended to `steps`. `current` is the name of the latest step, and `ended` is its outcome.
    If `shared_provider` is set, it returns the provider process of each step. See `operations.shared_provider`.
    `register_state_secrets` reads the state, so it is called only for output that may quote a value. A clean check
    has none.
    """

    settings: Request
    workspace: Workspace
    interruption: Interruption
    redactor: Redactor
    log: Log
    steps: list[Step]
    mounted_secrets: MountedSecrets
    current: str = "prepare"
    ended: Exit | None = None
    #: The version in the `-json` output of a step, or "".
    printed_version: str = ""
    shared_provider: Callable[[], Companion | None] | None = None
    register_state_secrets: Callable[[], bool] = lambda: False

    @property
    def crashed(self) -> bool:
        """Whether the latest Terraform command crashed or was killed, so that it may not have saved its state."""
        return self.ended is not None and self.ended.code not in (0, 1)

    def version(self) -> str:
        """Return the version of Terraform or OpenTofu, or "" if it reports none."""
        if self.interruption:
            return ""
        ended, output = self._query("version", "-json", limit=_VERSION_LIMIT)
        return (
            truncate(text_at(json_object(output), "terraform_version"), MAX_VERSION_BYTES)
            if ended.code == 0
            else ""
        )

    def is_opentofu(self) -> bool:
        """Return whether the image's binary is OpenTofu rather than Terraform. Only the plain `version` shows that."""
        return b"OpenTofu" in self._query("version", limit=_VERSION_LIMIT)[1]

    def install_modules(self) -> bool:
        """Run `get`, the part of `init` that needs no provider. Return whether it succeeded."""
        return not self.interruption and self._query("get")[0].code == 0

    def raise_validation_errors(self) -> None:
        """Run `validate` after a step failed without changing anything. If it finds errors, raise them as the failure.

        A plan finds the same errors, but does not distinguish an invalid module from an unreachable cloud API.
        """
        if self.interruption or self.settings.op not in ("apply", "plan"):
            return
        ended, output = self._query("validate", "-json", "-no-color")
        self.mounted_secrets.scan(self.redactor)
        found = diagnostics.validate_diagnostics(output, self.redactor.redact)
        if not self.interruption and (tail := diagnostics.summarize_errors(found, "", "")):
            self.steps[-1] = Step("validate", 1, self.steps[-1].seconds + ended.seconds)
            check_role(self.settings.module, self.workspace.root)
            self._fail(tail, found)

    def step(
        self,
        name: str,
        *arguments: str,
        ui: UiReader | None = None,
        capture: Capture | LineSplitter | None = None,
    ) -> int:
        """Run one Terraform or OpenTofu command and return its exit status.

        Args:
            ui: the parser for the standard output of a command that runs with `-json`.
            capture: collects the standard output, which is then not logged.

        Raises:
            Failure: the step failed, or it was not started because the run was interrupted.
        """
        self.current, self.ended = name, None
        if self.interruption:
            self.steps.append(Step(name, 1, 0.0))
            raise Failure("interrupted", name, f"the run was interrupted before {name} started")
        self.log.info("step started", step=name)
        held = HeldOutput(partial(self._print, "stdout", ui), self.log)
        stdout = LineSplitter(held.add) if ui is None else LineSplitter(held.add, MAX_MESSAGE_BYTES)
        stderr = self.printer("stderr")
        errors = Tail()
        needs_state_secrets = arguments[0] in ("plan", "apply")

        def on_stdout(data: bytes) -> None:
            self.mounted_secrets.scan(self.redactor)
            (capture or stdout).feed(data)
            if ui is not None:
                ui.on_caught_up(ui.done, len(ui.planned))

        def on_stderr(data: bytes) -> None:
            nonlocal needs_state_secrets
            if needs_state_secrets:
                needs_state_secrets = False
                self.register_state_secrets()
            self.mounted_secrets.scan(self.redactor)
            errors.feed(data)
            stderr.feed(data)

        provider = None
        if self.shared_provider and (provider := self.shared_provider()) is None:
            raise Failure("step", name, "the provider did not start")
        with closing(provider) if provider else nullcontext():
            self.ended = ended = self._spawn(arguments, on_stdout, on_stderr, companion=provider)
        stdout.close()
        # After a crash, the state may lack the resources that the command has created.
        held.release(lambda: self.register_state_secrets() and not self.crashed)
        stderr.close()
        if ui is not None and ui.version:
            self.printed_version = truncate(ui.version, MAX_VERSION_BYTES)
        self.steps.append(Step(name, ended.recorded, ended.seconds))
        accepted = (0, 2) if "-detailed-exitcode" in arguments else (0,)
        if ended.code in accepted:
            self.log.info("step succeeded", step=name, exit=ended.code, seconds=round_seconds(ended.seconds))
            return ended.recorded
        found, errored = (ui.diagnostics, ui.errored) if ui is not None else ([], [])
        text = self.redactor.redact(errors.text())
        tail = diagnostics.summarize_errors(found, text, f"{name} {ended}")
        self._fail(tail, diagnostics.text_diagnostics(text) if name == "init" else found, errored)

    def reject(self, why: str) -> NoReturn:
        """Mark the latest Terraform command as failed, because it exited successfully but its output is unusable."""
        self.steps[-1] = self.steps[-1]._replace(exit=1)
        self._fail(why)

    def printer(self, stream: str) -> LineSplitter:
        """Return a consumer that redacts output line by line and writes it to `stdout` or `stderr`."""
        return LineSplitter(partial(self._print, stream, None))

    def _print(self, stream: str, ui: UiReader | None, line: str) -> None:
        for to, text in ui.read(line) if ui is not None else [(stream, self.redactor.redact_line(line))]:
            self.log.write_line(getattr(sys, to), text)

    @contextmanager
    def deferred_diff(self) -> Iterator[LineSplitter]:
        """Yield a consumer for the text output of `plan` that collects the diff, and logs it if the block succeeds.

        The diff can show unmarked copies of sensitive values, such as the previous value of a rotated password. The
        block must register these values from the JSON plan. The progress lines before the diff end at the first empty
        line, and are logged immediately.
        """
        printer = self.printer("stdout")
        diff, in_diff = Capture(), False

        def on_line(line: str) -> None:
            nonlocal in_diff
            in_diff = in_diff or not line
            (diff if in_diff else printer).feed(f"{line}\n".encode())

        splitter = LineSplitter(on_line)
        yield splitter
        splitter.close()
        if diff.overflowed:
            self.log.warning("the text of the plan is too large to be logged")
        text = diff.take()
        if b"Warning: " in text:
            self.register_state_secrets()
        printer.feed(text)

    def _fail(self, tail: str, found: Sequence[Diagnostic] = (), errored: Sequence[str] = ()) -> NoReturn:
        name, status, seconds = self.steps[-1]
        self.log.error("step failed", step=name, exit=status, seconds=round_seconds(seconds))
        if cause := explain_unreadable(tail, self.settings.module, self.settings.providers):
            tail = f"{cause}\n{tail}"
        if _EPHEMERAL_BUG in tail:
            tail = f"Rebuild the image with OpenTofu 1.11.6 or later, which can refresh ephemeral resources\n{tail}"
        kind = "interrupted" if self.interruption else "step"
        raise Failure(kind, name, tail, diagnostics.failed_resources(found, errored), found)

    def _query(self, *arguments: str, limit: float = float("inf")) -> tuple[Exit, bytes]:
        """Run a command that is neither logged nor recorded as a step. Return its outcome and its standard output."""
        captured = Capture()
        return self._spawn(arguments, captured.feed, limit=limit), captured.take()

    def _spawn(
        self,
        arguments: Sequence[str],
        on_stdout: Callable[[bytes], None],
        on_stderr: Callable[[bytes], None] = lambda _data: None,
        *,
        limit: float = float("inf"),
        companion: Companion | None = None,
    ) -> Exit:
        """Run a command. Before the first step, raise `LayoutError` if the binary cannot be executed."""
        program, *rest = self.settings.command
        ended = run_child(
            [str(Path(program).absolute()) if "/" in program else program, *rest, *arguments],
            cwd=str(self.workspace.root),
            env=self.workspace.environment,
            on_stdout=on_stdout,
            on_stderr=on_stderr,
            interruption=self.interruption,
            stop_timeout=self.settings.stop_timeout,
            limit=limit,
            companion=companion,
        )
        error = ended.start_error
        if error and not self.steps and errno.errorcode.get(error.errno or 0) in _EXEC_ERRORS:
            raise exec_error(program, error)
        return ended
