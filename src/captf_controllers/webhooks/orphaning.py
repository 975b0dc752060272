"""Denies `--cascade=orphan` if it keeps nothing. Cluster API follows the `infrastructureRef`."""

from __future__ import annotations

from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.api.references import pool_member_of
from captf_controllers.webhooks.deletion import Deletion


def check_orphaning(deletion: Deletion) -> str:
    """Return why an object of Cluster API cannot be deleted without its dependents, or ""."""
    options = deletion.request.options or {}
    if options.get("propagationPolicy") != "Orphan" or deletion.is_a(*WORKLOAD_KINDS):
        return ""
    if deletion.continues_another() or not deletion.destroys():
        return ""
    if pool_member_of(deletion.obj):
        how_to_keep = "Retain keeps only a whole pool"
    else:
        how_to_keep = (
            "To keep it, first set spec.deletionPolicy: Retain on its Terraform objects with captf retain"
        )
    return (
        "Cluster API ignores --cascade=orphan, so this deletion would destroy the infrastructure. "
        f"{how_to_keep}. To destroy it, omit that option"
    )
