"""Converts the evidence about a terminating object into the facts for `decision`. All functions are pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from captf_controllers.api import annotations as keys
from captf_controllers.api.workspace import DeletionPolicy
from captf_controllers.capi.node_health import is_machine_draining, waiting_for_drain
from captf_controllers.jobs.history import backoff_remaining
from captf_controllers.observe.evidence import Dependent, Evidence, Subject, find_failed_destroy
from captf_controllers.observe.holds import CheckedState, StateHold, may_list_resources
from captf_controllers.observe.previous import FailedJob
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.state.restore import RestoreEvaluation
from captf_runtime.objects import (
    format_time,
    is_deleting,
)

if TYPE_CHECKING:  # `captf why` must not import the manager's cache.
    from captf_controllers.missing.explanation import Explanation


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The input of the deletion decision apart from the state, for an unpaused object without a running Job."""

    subject: Subject
    destroy_succeeded: bool = False
    cluster_name: str = ""
    dependents: Sequence[Dependent] = ()
    #: The Cluster API owner exists and is not terminating, so it has not requested the deletion.
    owner_is_live: bool = False
    policy: DeletionPolicy = "Destroy"
    adopt_retained: bool = False
    abandon: str | None = None
    restore: RestoreEvaluation = field(default_factory=RestoreEvaluation)
    #: Set if a move, a restore or an uninstall may have caused the deletion.
    side_effect: SideEffect | None = None
    namespace_terminating: bool = False
    #: Retain would leave a state, a backup or the inputs of a held object in a terminating namespace.
    retain_loses_state: bool = False
    #: Describes the drain of the Machine's Node, if the destroy must wait for it.
    drain: str = ""
    #: See `Ledger.failed_creations`.
    failed_creations: Sequence[str] = ()
    failed_destroy: FailedJob | None = None
    #: The last destroy could not find resources, which may exist in another cloud account or region.
    resources_missing: bool = False
    #: What that stop waits for now. Only the manager knows it.
    missing: Explanation | None = None
    #: The seconds until the next destroy may start, and the same point in time in RFC 3339 format.
    destroy_backoff: float = 0.0
    next_attempt: str = ""

    @property
    def abandon_requested(self) -> bool:
        """True if the value of the abandon annotation is exactly the object's UID."""
        return self.abandon == self.subject.uid


def checked_state(evidence: Evidence, hold: StateHold | None) -> CheckedState:
    """Return the result of the state check. The state has been read, and `hold` is the result of `find_hold`."""
    has_state = may_list_resources(evidence.state, evidence.lock)
    return CheckedState(has_state=has_state, hold=hold, retained_by=evidence.retained_by)


def gather_facts(evidence: Evidence, policy: DeletionPolicy, failed_limit: int) -> Facts:
    """Build the facts of a deletion from the evidence. Pure."""
    failures, has_state = evidence.jobs.failures("destroy"), may_list_resources(evidence.state, evidence.lock)
    newest = evidence.jobs.newest("apply", "destroy")
    due = evidence.jobs.retry_at("destroy", failed_limit)
    # A state that a user pushed and that was never applied here is not destroyed. The user still has the file.
    pushed = evidence.push_pending or (evidence.state is not None and evidence.state.pushed)
    worth_keeping = not pushed and (has_state or (evidence.state_hold is not None and bool(evidence.secrets)))
    return Facts(
        subject=evidence.owner,
        destroy_succeeded=evidence.destroy_succeeded,
        cluster_name=evidence.cluster_name,
        dependents=evidence.dependents or (),
        owner_is_live=evidence.owners.owner is not None and not is_deleting(evidence.owners.owner),
        policy="Retain" if pushed else policy,
        adopt_retained=bool(evidence.spec.adopt_retained_state),
        abandon=evidence.annotation(keys.ABANDON_INFRASTRUCTURE),
        restore=evidence.restore,
        side_effect=evidence.side_effect,
        namespace_terminating=evidence.namespace_terminating,
        retain_loses_state=evidence.namespace_terminating and worth_keeping,
        failed_creations=evidence.ledger.failed_creations,
        failed_destroy=find_failed_destroy(
            evidence.jobs, evidence.previous.failed_destroy, evidence.ineffective_destroy
        ),
        resources_missing=newest is not None and newest.op == "destroy" and newest.resources_missing,
        drain=_unfinished_drain(evidence),
        destroy_backoff=0.0
        if evidence.edit_ends_backoff("destroy")
        else backoff_remaining(failures, failed_limit, evidence.now),
        next_attempt=format_time(due) if due else "",
    )


def _unfinished_drain(evidence: Evidence) -> str:
    """Describe the drain or hook of the owning Machine that the deletion has overtaken, or return "".

    Cluster API does not drain a Machine without a Cluster, and no destroy starts in a terminating namespace.
    """
    machine = evidence.owners.owner
    if machine is None or not is_machine_draining(machine):
        return ""
    if evidence.owners.cluster is None or evidence.namespace_terminating:
        return ""
    return waiting_for_drain(machine)
