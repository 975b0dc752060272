"""The copies of the status fields that must survive a `clusterctl move` or a restore. All functions are pure.

Both operations drop the status. Most of it is recomputed from the state, but these two fields cannot be, and losing
them destroys something:

- Without `status.lastRestoredSerial`, a restore request that failed long ago would overwrite the current state.
- Without `status.effectiveDeletionPolicy`, a machine that inherited Retain would be destroyed if its TerraformCluster
  is missing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from captf_controllers.api.workspace import WorkspaceSpec, WorkspaceStatus
from captf_controllers.ledger.encoding import decode_marks
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.transitions import with_marks
from captf_controllers.state.restore import requested_serial


def recovered_status(ledger: Ledger, status: WorkspaceStatus) -> WorkspaceStatus:
    """Return the status with its missing fields filled from their copies."""
    if status.last_restored_serial is None and ledger.marks.consumed_restore:
        status = replace(status, last_restored_serial=requested_serial(ledger.marks.consumed_restore))
    if status.effective_deletion_policy is None and ledger.marks.inherited_deletion_policy == "Retain":
        status = replace(status, effective_deletion_policy="Retain")
    return status


def status_copied(
    ledger: Ledger, spec: WorkspaceSpec, status: WorkspaceStatus, restore_request: str
) -> Ledger:
    """Update the copies from the status, and remove those that are no longer needed.

    Args:
        restore_request: the serial that a restore request or an edit names, or "".
    """
    serial = status.last_restored_serial
    pending = serial is not None and serial == requested_serial(restore_request)
    inherits_retain = spec.deletion_policy is None and status.effective_deletion_policy == "Retain"
    return with_marks(
        ledger,
        consumed_restore=str(serial) if pending else None,
        inherited_deletion_policy="Retain" if inherits_retain else None,
    )


def restore_has_run(obj: Mapping[str, Any], serial: int) -> bool:
    """Return whether the object's status or its copy shows that a Job has run for the restore of this serial."""
    in_status = (obj.get("status") or {}).get("lastRestoredSerial")
    return in_status == serial or decode_marks(obj).consumed_restore == str(serial)
