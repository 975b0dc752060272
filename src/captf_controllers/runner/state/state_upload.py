"""Uploads a state that exists only in the pod.

There are two such states: the `errored.tfstate` that the runtime writes when its backend fails, and the local file of
a run that does not use the backend (see `large_state`). Either one is the only complete record of the infrastructure,
so the upload is retried until Kubernetes stops the pod at the Job's deadline.

The runner writes the Secrets itself where it can. `terraform state push` cannot replace a state whose chunks were
written only in part, and OpenTofu cannot write more than one Secret.
"""

from __future__ import annotations

import gzip
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from captf_controllers.runner.backoff import for_seconds, retry
from captf_controllers.runner.report.document import Failure, Step
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.state.restoration import is_plain_state
from captf_controllers.runner.state.state_lock import StateLock
from captf_controllers.runner.state.state_secrets import CHUNK_BYTES, StateSecrets
from captf_controllers.runner.terraform.runtime import UPLOAD_GRACE, Runtime
from captf_controllers.runner.text import first_line, json_object

STEP = "state-push"

# A run outside a Job has no deadline that would end the retries.
_RETRY_SECONDS_WITHOUT_JOB = 2.0


class UploadError(Exception):
    """The state could not be uploaded. The message gives the cause and contains no value from the state."""


@dataclass(frozen=True, slots=True)
class StateUploader:
    """Uploads a Terraform state file from the pod to the state backend.

    `secrets` (the state Secrets) and `lock` (the state lock) are None if the state is not stored in the pod's cluster.
    """

    runtime: Runtime
    secrets: StateSecrets | None
    lock: StateLock | None

    def upload(self, path: Path, on_delay: Callable[[str], None], *, force: bool = False) -> None:
        """Upload the state file, and report this as the step `state-push` in the Job's result.

        If the runner takes the state lock for the upload, it still holds the lock afterwards.

        Args:
            path: the state file.
            on_delay: called with the cause when an attempt fails for a new reason.
            force: replace the stored state even if it is newer or has another lineage.

        Raises:
            UploadError: the pod is being stopped, or the stored state conflicts with the file.
        """
        runtime, started, causes = self.runtime, time.monotonic(), set[str]()
        steps_before, status = len(runtime.steps), 1
        without_job = for_seconds(_RETRY_SECONDS_WITHOUT_JOB)

        def should_retry(error: ApiError) -> bool:
            runtime.log.warning("the state upload failed", reason=str(error))
            if str(error) not in causes:
                causes.add(str(error))
                on_delay(str(error))
            if self.secrets is None:
                return without_job(error)
            stopped = runtime.interruption.since
            return stopped is None or time.monotonic() < max(stopped, started) + UPLOAD_GRACE

        try:
            retry(lambda: self._attempt(path, force), should_retry)
            status = 0
        except ApiError as error:
            raise UploadError(str(error)) from None
        finally:
            runtime.steps[steps_before:] = [Step(STEP, status, time.monotonic() - started)]

    def _attempt(self, path: Path, force: bool) -> None:
        content = path.read_bytes()
        state = json_object(content)
        if self.secrets is None or self.lock is None or state is None or not is_plain_state(state):
            self._push_with_runtime(path)
            return
        self.lock.acquire()
        present = self.secrets.present()
        if not force and (stored := self.secrets.document(present)) is not None:
            _check_no_conflict(state, stored)
        packed = gzip.compress(content, mtime=0)
        chunks = [packed[start : start + CHUNK_BYTES] for start in range(0, len(packed), CHUNK_BYTES)]
        self.secrets.replace(present, chunks)

    def _push_with_runtime(self, path: Path) -> None:
        if self.lock is not None:
            self.lock.release_own()
        timeout = self.runtime.settings.lock_timeout_argument
        try:
            self.runtime.step(STEP, "state", "push", timeout, str(path), uninterruptible=True)
        except Failure as failure:
            raise ApiError(first_line(failure.tail)) from None


def _check_no_conflict(state: dict[str, Any], stored: dict[str, Any]) -> None:
    """Raise `UploadError` if another process wrote the stored state. The rules are those of `terraform state push`."""
    if stored.get("lineage") != state.get("lineage"):
        if stored.get("resources"):
            raise UploadError("the stored state was replaced by a state with another lineage")
        return
    ours, theirs = state.get("serial", 0), stored.get("serial", 0)
    if theirs > ours or (theirs == ours and stored.get("resources") != state.get("resources")):
        raise UploadError(f"another process wrote serial {theirs} of the state during the run")
