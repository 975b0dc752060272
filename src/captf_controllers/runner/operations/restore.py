"""The operation `restore`, which stores a backup or an edited state."""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

from captf_controllers.json_paths import json_object
from captf_controllers.runner.missing.states import before_restore, list_in
from captf_controllers.runner.operations.commands import Run
from captf_controllers.runner.plan.resource_types import is_data_source
from captf_controllers.runner.plan.summary import Number, PlanError, canonical
from captf_controllers.runner.report.document import Failure
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.state.registries import with_image_registries
from captf_controllers.runner.terraform.lines import Capture
from captf_controllers.text import encoded


def restore(run: Run) -> None:
    if run.settings.op == "restore":
        backup = _with_current_entries(run, run.backup_file.read_bytes())
        run.backup_file.write_bytes(with_image_registries(backup, Path(run.settings.providers)))
    captured, expected = Capture(), run.settings.restore_resources
    timeout = run.settings.lock_timeout_argument
    run.runtime.step("state-push", "state", "push", "-force", timeout, str(run.backup_file))
    run.save_state()
    run.runtime.step("state-list", "state", "list", capture=captured)
    listing = captured.take()
    run.runtime.printer("stdout").feed(listing)
    if expected > 0 and not managed_count(listing.decode("utf-8", "replace")):
        run.runtime.reject(f"the restored state lists 0 managed resources, but the backup had {expected}")


def _with_current_entries(run: Run, backup: bytes) -> bytes:
    """Add the missing resources of the stored state to a backup. A lost or damaged state has none."""
    try:
        current = list_in(run.backend.read_replaced())
    except ApiError as error:
        if error.status == HTTPStatus.PRECONDITION_FAILED:
            return backup
        text = f"the current state could not be read, so nothing was restored: {error}"
        raise Failure("step", run.runtime.current, text) from None
    with suppress(PlanError):
        if current.entries and (restored := before_restore(json_object(backup, Number) or {}, current)):
            return encoded(canonical(restored))
    return backup


def managed_count(listing: str) -> int:
    """Count the managed resources in the output of `terraform state list`."""
    return sum(not is_data_source(line.strip()) for line in listing.splitlines() if line.strip())
