"""The operation `restore`, which stores a backup or an edited state."""

from __future__ import annotations

from pathlib import Path

from captf_controllers.runner.operations.commands import Run
from captf_controllers.runner.plan.resource_types import is_data_source
from captf_controllers.runner.state.registries import with_image_registries
from captf_controllers.runner.terraform.lines import Capture


def restore(run: Run) -> None:
    if run.settings.op == "restore":
        backup = run.backup_file.read_bytes()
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


def managed_count(listing: str) -> int:
    """Count the managed resources in the output of `terraform state list`."""
    return sum(not is_data_source(line.strip()) for line in listing.splitlines() if line.strip())
