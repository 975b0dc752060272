"""Steps that create the object of a scenario and bring it to a starting point."""

from __future__ import annotations

from tests.support import situations
from tests.support.deletion_case import Case


def unreconciled_object(case: Case) -> None:
    """Create the object without reconciling it."""
    case.add()


def new_object(case: Case) -> None:
    """Create the object and reconcile it once, which starts no Job yet."""
    case.add()
    case.reconcile()


def running_apply(case: Case) -> None:
    """Create the object and reconcile it until its first apply Job runs."""
    case.add()
    case.settle()


def provisioned(case: Case) -> None:
    """Create the object and apply it successfully."""
    case.provision()


def running_destroy(case: Case) -> None:
    """Provision and delete the object, and start its destroy Job."""
    case.destroying()


def held_deletion(case: Case) -> None:
    """Provision the object, delete its state and then the object, and reconcile once."""
    situations.state_lost(case)


def left_behind_by_move(case: Case) -> None:
    """Provision the object, then delete its owners while the Cluster is paused, as a move does."""
    situations.left_behind(case)


def retained_state_found(case: Case) -> None:
    """Retain the state of an object, and create a new object with the same name."""
    situations.found_retained(case)
