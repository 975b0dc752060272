"""Manages the Terraform state during a Job.

It initialises the backend, verifies the lineage (the state's unique ID), and uploads a state that Terraform or OpenTofu
could not store.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from captf_controllers.runner.backoff import for_seconds, retry
from captf_controllers.runner.report.document import Failure
from captf_controllers.runner.service_account import ApiError, ServiceAccount
from captf_controllers.runner.state.large_state import LocalState, is_large
from captf_controllers.runner.state.state_lock import StateLock
from captf_controllers.runner.state.state_secrets import StateSecrets
from captf_controllers.runner.state.state_upload import StateUploader
from captf_controllers.runner.terraform.runtime import Runtime
from captf_controllers.runner.terraform.workspace import PrepareError, drop_checksums

_LOCK_NOT_HELD = ("state is already unlocked", "does not match existing lock")
_UNLOCK_RETRY_SECONDS = 3.0
# Per operation: the verb for "nothing was ...", and the consequence of a run on the wrong state.
_CONSEQUENCES = {
    "apply": ("applied", "the apply may have created existing resources a second time"),
    "plan": ("planned", "the plan is not valid"),
    "refresh": ("refreshed", "the result of the refresh is not valid"),
    "drift": ("checked", "the result of the drift check is not valid"),
    "destroy": ("destroyed", "the destroy may have missed resources"),
}


class Backend:
    """The Terraform state backend of one Job.

    Most methods do nothing if the state is not stored in Secrets of the pod's cluster.
    """

    def __init__(self, runtime: Runtime, environ: Mapping[str, str]) -> None:
        self.runtime, self.settings, self.log = runtime, runtime.settings, runtime.log
        self._root = runtime.workspace.root
        self._secrets: StateSecrets | None = None
        try:
            self._secrets = StateSecrets.of(ServiceAccount.of(environ), self.settings.backend_config)
        except ApiError as error:
            self.log.warning(
                "the runner cannot access the state Secrets, so it does not check them", reason=str(error)
            )
        self._lock = StateLock(self._secrets, environ) if self._secrets else None
        self._local: LocalState | None = None
        self._errored = self._root / "errored.tfstate"
        self._may_hold_lock = False

    @property
    def in_cluster(self) -> bool:
        """Whether the state is stored in Secrets of the pod's cluster, as it is in every Job."""
        return self._secrets is not None

    def initialise(self, backup: Sequence[bytes] = ()) -> None:
        """Verify the stored state, run `terraform init` and release a stale state lock.

        In a restore Job, `backup` holds the compressed chunks of the state backup.
        """
        self._errored.unlink(missing_ok=True)  # Only a file that the runtime writes may be uploaded.
        stale_lock, present = self.settings.force_unlock, self._read_for_check(before=True)
        claimed = self._claim(present or ())
        if present is not None:
            self._compare_lineage(claimed, before=True)
        if backup:
            self._replace_unreadable_state(backup)
        elif stale_lock and not claimed:
            self._release_lock_of_missing_state()
        init = ("init", "init", "-input=false", "-no-color", self.settings.lock_timeout_argument)
        chunks = self._secrets.chunks(claimed) if self._secrets else []
        if self._secrets and (is_large(chunks) or is_large(backup)) and self.runtime.is_opentofu():
            self._download()
            self.runtime.step(*init)
            drop_checksums(self._root)
            return
        self.runtime.step(*init, *(f"-backend-config={value}" for value in self.settings.backend_config))
        drop_checksums(self._root)
        if stale_lock:  # It is not an error if the lock was released or taken over in the meantime.
            self.runtime.step(
                "force-unlock", "force-unlock", "-force", stale_lock, ignored_errors=_LOCK_NOT_HELD
            )
        if not claimed:  # `init` has created the Secret.
            self._claim()

    def unsaved_file(self) -> Path | None:
        """Return the state file in the pod that is newer than the stored state, or None if there is none."""
        if self._errored.exists():
            return self._errored
        return self._local.path if self._local and self._local.needs_upload() else None

    def save(self, path: Path, on_delay: Callable[[str], None]) -> None:
        """Upload the state file that exists only in the pod, as found by `unsaved_file`. See `StateUploader.upload`."""
        self.log.info("uploading a Terraform state that exists only in this pod", file=path.name)
        self._may_hold_lock = True
        uploader = StateUploader(self.runtime, self._secrets, self._lock)
        uploader.upload(path, on_delay, force=self.settings.op == "restore")
        if self._local:
            self._local.stored = self._local.path.read_bytes()

    def close(self) -> None:
        """Release the state lock that the runner took. If that fails, the next Job releases it as a stale lock."""
        if self._lock and self._may_hold_lock:
            try:
                retry(self._lock.release_own, for_seconds(_UNLOCK_RETRY_SECONDS))
            except ApiError as error:
                self.log.warning("the state lock could not be released", reason=str(error))

    def verify_lineage(self) -> None:
        """Raise `Failure` if the stored Terraform state was removed or replaced while the Job ran."""
        if (present := self._read_for_check()) is not None:
            self._compare_lineage(present)

    def _download(self) -> None:
        """Lock the state, download it to a file, and make OpenTofu use that file instead of the state Secrets."""
        secrets, lock, settings = self._secrets, self._lock, self.settings
        assert secrets is not None
        assert lock is not None
        deadline, self._may_hold_lock = time.monotonic() + settings.lock_timeout, True
        try:
            retry(
                lambda: lock.acquire(settings.force_unlock),
                lambda _error: not self.runtime.interruption and time.monotonic() < deadline,
            )
            # The previous holder of the lock may have changed the state.
            present = secrets.present()
        except ApiError as error:
            kind = "interrupted" if self.runtime.interruption else "step"
            raise Failure(kind, "init", f"{error}; nothing was changed") from None
        if secrets.lineage(present) is None:
            raise Failure("step", "init", "the stored state cannot be read; nothing was changed")
        self.log.info("the state is too large for OpenTofu's backend, so the runner stores it")
        self._local = LocalState.set_up(self._root, secrets.chunks(present))

    def _claim(self, present: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        try:
            return self._secrets.claim(present) if self._secrets else []
        except ApiError as error:
            raise Failure("step", "init", f"{error}; nothing was changed") from None

    def _release_lock_of_missing_state(self) -> None:
        """Release the stale lock that an `init` leaves if it is killed while it creates the first state.

        The next `init` would wait for that lock, and `force-unlock` works only after `init`.
        """
        try:
            if self._lock:
                self._lock.release(self.settings.force_unlock)
        except ApiError as error:
            self.log.warning("the stale state lock could not be released", reason=str(error))

    def _read_for_check(self, *, before: bool = False) -> list[dict[str, Any]] | None:
        """List the state Secrets, to check that the state was not replaced. Return None if there is nothing to check.

        A failed request fails every run before it starts. Afterwards it fails only a destroy, because a successful
        destroy lets the manager delete the state.
        """
        if not self.settings.state_lineage or self.settings.op == "restore" or self._secrets is None:
            return None
        try:
            return self._secrets.present()
        except ApiError as error:
            if before or self.settings.op == "destroy":
                raise self._wrong_state(str(error), before) from None
            self.log.warning("the state could not be checked after the run", reason=str(error))
            return None

    def _compare_lineage(self, present: list[dict[str, Any]], *, before: bool = False) -> None:
        """Raise `Failure` unless the stored state has the lineage (unique ID) that the Job was created for.

        The runtime treats a missing state as empty. A destroy would succeed without removing anything, an apply would
        create everything again, and a refresh would store an empty state.
        """
        if self._secrets and (lineage := self._secrets.lineage(present)) != self.settings.state_lineage:
            operation = "drift check" if self.settings.op == "drift" else self.settings.op
            found = "it cannot be read" if lineage is None else "it has another lineage"
            text = f"the state is not the one that the {operation} was started for"
            raise self._wrong_state(f"{text}: {found if present else 'it is missing'}", before)

    def _wrong_state(self, cause: str, before: bool) -> Failure:
        verb, consequence = _CONSEQUENCES[self.settings.op]
        return Failure(
            "step", self.settings.op, f"{cause}; {f'nothing was {verb}' if before else consequence}"
        )

    def _replace_unreadable_state(self, backup: Sequence[bytes]) -> None:
        """In a restore Job, write the state backup over a missing or unreadable Terraform state.

        A readable state is replaced later, under the state lock.
        """
        secrets, lock = self._secrets, self._lock
        if secrets is None or lock is None or self.runtime.interruption:
            return
        try:
            present = secrets.present()
            if secrets.lineage(present) is not None:
                return
            if (holder := lock.holder()) not in ("", self.settings.force_unlock):
                raise PrepareError(f"the state cannot be read and is locked by {holder}: nothing was written")
            self.log.info("replacing the missing or unreadable state with the backup", secrets=len(present))
            secrets.replace(present, backup)
        except ApiError as error:
            raise PrepareError(str(error)) from None
