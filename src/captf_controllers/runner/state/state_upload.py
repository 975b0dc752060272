"""Uploads the `errored.tfstate` that Terraform or OpenTofu writes when it cannot store its state.

That file is the only complete record of the infrastructure, so the upload is retried until Kubernetes stops the pod at
the Job's deadline. The runner sends it to the sidecar itself, because `terraform state push` cannot replace a state
whose chunks were written only in part.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from captf_controllers.runner.backoff import for_seconds, retry
from captf_controllers.runner.report.document import Failure, Step
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES
from captf_controllers.runner.terraform.runtime import UPLOAD_GRACE, Runtime
from captf_controllers.runner.text import first_line

#: The seconds to wait for the sidecar, which makes several Kubernetes requests for one state.
STATE_TIMEOUT = 120.0
STEP = "state-push"

# A run outside a Job has no deadline that would end the retries.
_RETRY_SECONDS_WITHOUT_JOB = 2.0


class UploadError(Exception):
    """The state could not be uploaded. The message gives the cause and contains no value from the state."""


@dataclass(frozen=True, slots=True)
class StateUploader:
    """Uploads a Terraform state file from the pod to the state backend. `sidecar` is None outside a Job."""

    runtime: Runtime
    sidecar: Sidecar | None

    def upload(self, path: Path, on_delay: Callable[[str], None]) -> None:
        """Upload the state file, and report this as the step `state-push` in the Job's result.

        The sidecar takes the state lock for the upload, and still holds it afterwards.

        Args:
            path: the state file.
            on_delay: called with the cause when an attempt fails for a new reason.

        Raises:
            UploadError: the pod is being stopped, or the stored state conflicts with the file.
        """
        runtime, started, causes = self.runtime, time.monotonic(), set[str]()
        steps_before, status = len(runtime.steps), 1
        without_job = for_seconds(_RETRY_SECONDS_WITHOUT_JOB)

        def should_retry(error: ApiError) -> bool:
            if error.status == HTTPStatus.PRECONDITION_FAILED:
                return False
            runtime.log.warning("the state upload failed", reason=str(error))
            if str(error) not in causes:
                causes.add(str(error))
                on_delay(str(error))
            if self.sidecar is None:
                return without_job(error)
            stopped = runtime.interruption.since
            return stopped is None or time.monotonic() < max(stopped, started) + UPLOAD_GRACE

        try:
            retry(lambda: self._attempt(path), should_retry)
            status = 0
        except ApiError as error:
            raise UploadError(str(error)) from None
        finally:
            runtime.steps[steps_before:] = [Step(STEP, status, time.monotonic() - started)]

    def _attempt(self, path: Path) -> None:
        if self.sidecar:
            if path.stat().st_size > MAX_STORED_BYTES:
                raise UploadError(f"the state is larger than {MAX_STORED_BYTES} bytes")
            self.sidecar.call("POST", "/state", path.read_bytes(), timeout=STATE_TIMEOUT)
            return
        timeout = self.runtime.settings.lock_timeout_argument
        try:
            self.runtime.step(STEP, "state", "push", timeout, str(path), uninterruptible=True)
        except Failure as failure:
            raise ApiError(first_line(failure.tail)) from None
