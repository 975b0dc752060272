"""Manages the Terraform state during a Job.

It points Terraform at the sidecar, verifies the lineage (the state's unique ID), and uploads a state that Terraform or
OpenTofu could not store.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

from captf_controllers.json_paths import json_object
from captf_controllers.runner.backoff import retry
from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.plan.summary import Number, canonical
from captf_controllers.runner.protocol.result import Step
from captf_controllers.runner.redaction import add_state
from captf_controllers.runner.report.document import Failure
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.runner.state.local_files import restore_files
from captf_controllers.runner.state.missing_providers import find_missing_providers
from captf_controllers.runner.state.state_upload import STATE_TIMEOUT, upload
from captf_controllers.runner.terraform.runtime import Runtime
from captf_controllers.runner.terraform.workspace import configuration_texts, drop_checksums, write_private
from captf_controllers.text import encoded

_EXPLAIN_TIMEOUT = 2.0
_SECRETS_TIMEOUT = 20.0
_SIDECAR_START_SECONDS = 120.0
# Per operation: the verb for "nothing was ...", and the consequence of a run on the wrong state.
_CONSEQUENCES = {
    "apply": ("applied", "the apply may have created existing resources a second time"),
    "plan": ("planned", "the plan is not valid"),
    "refresh": ("refreshed", "the result of the refresh is not valid"),
    "drift": ("checked", "the result of the drift check is not valid"),
    "destroy": ("destroyed", "the destroy may have missed resources"),
}


class Backend:
    """The Terraform state backend of one run, which the Job's sidecar serves.

    Raises:
        PrepareError: the sidecar does not start.
    """

    def __init__(self, runtime: Runtime, environ: Mapping[str, str]) -> None:
        self.runtime, self.settings, self.log = runtime, runtime.settings, runtime.log
        self._root = runtime.workspace.root
        try:
            self._sidecar = Sidecar.of(environ, _SIDECAR_START_SECONDS, lambda: bool(runtime.interruption))
        except ApiError as error:
            if runtime.interruption:
                runtime.steps.append(Step("init", 1, 0.0))
                raise Failure("interrupted", "init", "the run was interrupted before init started") from None
            raise PrepareError(str(error)) from None
        runtime.redactor.add(self._sidecar.password)
        self._errored = self._root / "errored.tfstate"
        self._may_hold_lock = False

    def configure(self) -> None:
        """Verify the stored state, release a stale state lock and point the root module at the sidecar."""
        self._errored.unlink(missing_ok=True)  # Only a file that the runtime writes may be uploaded.
        if not self.runtime.interruption:
            self._compare_lineage(self._open(), before=True)
        # The stored inputs name the `kubernetes` backend, and are covered by the inputs hash.
        main = json.loads((self._root / "main.tf.json").read_bytes())
        main.setdefault("terraform", {})["backend"] = self._sidecar.backend()
        write_private(self._root / "main.tf.json", json.dumps(main).encode())

    def initialise(self) -> None:
        """Run `terraform init`, and write the files of the state again. Call `configure` first."""
        try:
            self.runtime.step(
                "init", "init", "-input=false", "-no-color", self.settings.lock_timeout_argument
            )
        except Failure as failure:
            self._explain_missing_providers(failure)
            raise
        drop_checksums(self._root)
        if self.settings.state_lineage:
            texts = list(configuration_texts(self.settings.module, self.runtime.workspace))
            restore_files(self._root, texts, self.read, self.log)

    def _explain_missing_providers(self, failure: Failure) -> None:
        mirror = Path(self.settings.providers)
        errors = [error for error in failure.found if "provider" in error.summary.lower()]
        if failure.kind == "step" and errors and mirror.is_dir():
            with suppress(ApiError):
                if missing := find_missing_providers(self.read(), mirror, errors):
                    failure.tail = f"{missing.message}\n{failure.tail}"
                    failure.moved_providers = list(missing.moved.items())

    def read(self) -> dict[str, Any]:
        """Return the stored state, with each fraction as a `Number`. Raise `ApiError` if it cannot be read."""
        return self._sidecar.call("GET", "/state", timeout=STATE_TIMEOUT, parse_float=Number)

    def read_replaced(self) -> dict[str, Any]:
        """Return the state that a restore will replace, for which `read` returns an empty one. Raise like `read`."""
        return self._sidecar.call("GET", "/state/copy", timeout=STATE_TIMEOUT)

    def register_secrets(self) -> bool:
        """Register the sensitive values of the newest state for redaction. Return whether it could be read.

        A failure is not retried for long, because an interrupted Job must still save its state and its result.
        """
        timeout = _EXPLAIN_TIMEOUT if self.runtime.interruption else _SECRETS_TIMEOUT
        try:
            if unsaved := self.unsaved_file():
                state = json_object(unsaved.read_bytes())
            else:
                state = self._sidecar.call("GET", "/state/copy", timeout=timeout)
        except (ApiError, OSError):
            return False
        add_state(self.runtime.redactor, state or {})
        return state is not None

    def stage(self, state: dict[str, Any]) -> None:
        """Make a state that the runner has built the `unsaved_file`. Each `Number` keeps all its digits."""
        write_private(self._errored, encoded(canonical(state)))

    def unsaved_file(self) -> Path | None:
        """Return the state file in the pod that is newer than the stored state, or None if there is none."""
        return self._errored if self._errored.exists() else None

    def save(self, path: Path, on_delay: Callable[[str], None]) -> None:
        """Upload the state file that exists only in the pod, as found by `unsaved_file`. See `state_upload.upload`."""
        self.log.info("uploading a Terraform state that exists only in this pod", file=path.name)
        self._may_hold_lock = True
        upload(self.runtime, self._sidecar, path, on_delay)
        path.unlink()

    def explain(self, failure: Failure) -> None:
        """Add to a failure why the sidecar could not serve the state. Terraform reports only a status code."""
        with suppress(ApiError):
            for cause in self._sidecar.call("GET", "/state/errors", timeout=_EXPLAIN_TIMEOUT).values():
                if cause not in failure.tail:
                    failure.tail = f"{cause}\n{failure.tail}"

    def close(self) -> None:
        """Release the state lock that an upload took. If that fails, the next Job releases it as a stale lock."""
        if self._may_hold_lock:
            try:
                self._sidecar.call("UNLOCK", "/state")
            except ApiError as error:
                self.log.warning("the state lock could not be released", reason=str(error))

    def verify_lineage(self) -> None:
        """Raise `Failure` if the stored Terraform state was removed or replaced while the Job ran.

        A failed request fails only a destroy, because a successful destroy lets the manager delete the state.
        """
        if not self.settings.state_lineage:
            return
        try:
            self._compare_lineage(self._sidecar.call("GET", "/state/lineage", timeout=STATE_TIMEOUT))
        except ApiError as error:
            if self.settings.op == "destroy":
                raise self._wrong_state(str(error), before=False) from None
            self.log.warning("the state could not be checked after the run", reason=str(error))

    def _open(self) -> dict[str, Any]:
        """Have the sidecar prepare the state. If that needs the lock, wait for it as Terraform would."""
        interruption, deadline = self.runtime.interruption, time.monotonic() + self.settings.lock_timeout
        try:
            return retry(
                lambda: self._sidecar.call("POST", "/state/open", timeout=STATE_TIMEOUT),
                lambda error: (
                    error.status == HTTPStatus.LOCKED and not interruption and time.monotonic() < deadline
                ),
            )
        except ApiError as error:
            if self.settings.op == "restore" and not interruption:
                raise PrepareError(str(error)) from None
            if self.settings.state_lineage:
                raise self._wrong_state(str(error), before=True) from None
            kind = "interrupted" if interruption else "step"
            raise Failure(kind, "init", f"{error}; nothing was changed") from None

    def _compare_lineage(self, found: Mapping[str, Any], *, before: bool = False) -> None:
        """Raise `Failure` unless the stored state has the lineage (unique ID) that the Job was created for."""
        if self.settings.state_lineage not in ("", lineage := found["lineage"]):
            operation = "drift check" if self.settings.op == "drift" else self.settings.op
            problem = "it cannot be read" if lineage is None else "it has another lineage"
            text = f"the state is not the one that the {operation} was started for"
            raise self._wrong_state(f"{text}: {problem if found['present'] else 'it is missing'}", before)

    def _wrong_state(self, cause: str, before: bool) -> Failure:
        verb, consequence = _CONSEQUENCES[self.settings.op]
        return Failure(
            "step", self.settings.op, f"{cause}; {f'nothing was {verb}' if before else consequence}"
        )
