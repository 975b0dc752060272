"""Evidence that must hold an object by itself. In a whole reconcile, other evidence usually comes with it."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.contract.rendering import Files
from captf_controllers.ledger.marks import Marks, StartedApply
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import StoredInputs
from captf_controllers.ledger.unfinished import Progress
from captf_controllers.observe.holds import _untracked, present_state
from captf_controllers.observe.side_effects import Crd, Ownership, caused_by_crd, caused_by_stale_owner
from captf_controllers.state.parsing import State

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize("owner_is_missing", [True, False])
def test_missing_crd_holds_a_deletion_only_if_it_took_the_owner_with_it(owner_is_missing: bool) -> None:
    crd = Crd("machines.cluster.x-k8s.io", missing=True, of_missing_owner=owner_is_missing)
    assert bool(caused_by_crd([crd], created=NOW, deleted=NOW)) == owner_is_missing


@pytest.mark.parametrize(
    ("verified", "restored_secrets", "held"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_missing_owner_is_stale_unless_this_object_was_seen_with_it(
    verified: bool, restored_secrets: bool, held: bool
) -> None:
    ownership = Ownership(
        owner="Machine m1", missing=True, verified=verified, restored_secrets=restored_secrets
    )
    assert bool(caused_by_stale_owner(ownership)) == held


def test_unsaved_state_holds_an_apply_that_created_no_new_address() -> None:
    assert _untracked(Progress("apply-1", since="then"), ()) is None
    hold = _untracked(Progress("apply-1", since="then", uncertain="could not save its state"), ())
    assert hold is not None
    assert (hold.reason, hold.job) == ("ApplyOutcomeUnknown", "apply-1")


@pytest.mark.parametrize(("serial", "reason"), [(4, "ApplyOutcomeUnknown"), (5, None)])
def test_restored_state_counts_as_the_result_of_an_ended_apply_only_if_it_is_newer(
    serial: int, reason: str | None
) -> None:
    """A backup tool can read the state before the apply has written it, and the inputs after the apply has ended."""
    owner = Owner("TerraformCluster", "team-a", "prod", "new-uid")
    job = names.job_name(owner.kind, owner.name, "apply", 1, "hash")
    started = StartedApply(job, owner.suffix, "old-uid")
    marks = Marks(applied_as=owner.suffix, started_apply=str(started), observed_state="4/1/lineage")
    ledger = Ledger(
        owner, marks=marks, applied=StoredInputs(Files(b"", b""), "hash", "image", "identity", "", job)
    )
    state = State(serial, "lineage", "1.9.0", {}, 1, (), 100, "hash")
    hold = present_state(ledger, "tfstate", state, tuple, tuple)
    assert (hold and hold.reason) == reason
