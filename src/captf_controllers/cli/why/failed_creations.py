"""The note of ``captf why`` about resources that a failed creation may have left on your platform."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from captf_controllers.cli import inventory
from captf_controllers.cli.inspection import Inspection
from captf_controllers.jobs.summaries import failed_creations_clause
from captf_controllers.ledger.marks import FAILED_CREATIONS
from captf_controllers.state.parsing import StateUnreadable


def failed_creation_notes(inspection: Inspection) -> Iterator[str]:
    """Yield a note if a creation has failed. It advises a deletion only if it can say which resources must stay."""
    if failed := inspection.ledger.failed_creations:
        yield f"{failed_creations_clause(failed)}. {_advice(inspection, failed)}"


def _advice(inspection: Inspection, failed: Sequence[str]) -> str:
    if (job := inspection.active) and job.op == "apply":
        return (
            f"Delete nothing yet: Job {job.name} may be creating a resource that the state does not list yet."
        )
    keep = _resources_to_keep(inspection, failed)
    if keep is None:
        return "Delete nothing yet: without a complete and readable state, it is unknown which resources are in use."
    dismiss = inspection.owner.command("annotate", f"{FAILED_CREATIONS}-")
    return (
        f"{keep} On your platform, delete only the leftovers of the failed attempts, including anything that their "
        f"provisioners created. An older resource with the same name or ID may belong to another machine. "
        f"Then run: {dismiss}"
    )


def _resources_to_keep(inspection: Inspection, failed: Sequence[str]) -> str | None:
    """Return the sentences that name the resources in use, or None if they are unknown."""
    if inspection.facts is None or inspection.state_hold:
        return None
    with suppress(StateUnreadable):
        found = inventory.of_state(inspection.client, inspection)
        if not found.known:
            return None
        if not found.resources:
            return "The state has no resource yet. A retry may create one, so run captf why again before you delete."
        everything = f"every resource that this command lists: {inventory.list_command(inspection.owner)}."
        in_use = [
            inventory.resource_line(one, found.resources[one]) for one in failed if one in found.resources
        ]
        if in_use:
            return f"Keep {', '.join(in_use)}, which this object uses, and {everything}"
        return f"Keep {everything} A retry may add to that list, so run it again before you delete."
    return None
