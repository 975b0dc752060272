"""Uploads the `errored.tfstate` that Terraform or OpenTofu writes when it cannot store its state or crashes.

That file is the only complete record of the infrastructure, so the upload is retried until Kubernetes stops the pod at
the Job's deadline. The runner sends it to the sidecar itself, because `terraform state push` cannot replace a state
whose chunks were written only in part.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path

from captf_controllers.runner.backoff import retry
from captf_controllers.runner.protocol.result import Step
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES
from captf_controllers.runner.terraform.runtime import Runtime

#: The seconds to wait for the sidecar, which makes several Kubernetes requests for one state.
STATE_TIMEOUT = 120.0
STEP = "state-push"
#: The seconds for which the upload continues after a stop signal. The pod's grace period is 30 s longer than the stop
#: timeout, which leaves time for the upload and the result even if the runtime had to be killed.
UPLOAD_GRACE = 20.0


def upload(runtime: Runtime, sidecar: Sidecar, path: Path, on_delay: Callable[[str], None]) -> None:
    """Upload a state file, and report this as the step `state-push` in the Job's result.

    The sidecar takes the state lock for the upload, and still holds it afterwards. `on_delay` is called with the cause
    when an attempt fails for a new reason.

    Raises:
        ApiError: the pod is being stopped, the file is too large, or the stored state conflicts with it.
    """
    started, causes = time.monotonic(), set[str]()
    status = 1
    # A file that the runtime wrote while it crashed may have an outdated serial.
    endpoint = "/state/crashed" if runtime.crashed else "/state"

    def should_retry(error: ApiError) -> bool:
        if error.status == HTTPStatus.PRECONDITION_FAILED:
            return False
        runtime.log.warning("the state upload failed", reason=str(error))
        if str(error) not in causes:
            causes.add(str(error))
            on_delay(str(error))
        stopped = runtime.interruption.since
        return stopped is None or time.monotonic() < max(stopped, started) + UPLOAD_GRACE

    try:
        if path.stat().st_size > MAX_STORED_BYTES:
            raise ApiError(f"the state is larger than {MAX_STORED_BYTES} bytes")
        retry(lambda: sidecar.call("POST", endpoint, path.read_bytes(), timeout=STATE_TIMEOUT), should_retry)
        status = 0
    finally:
        runtime.steps.append(Step(STEP, status, time.monotonic() - started))
