"""Turns the outcomes of newly finished Jobs into transitions of the ledger."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from captf_controllers.api import reasons, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.history import History
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import FinishedJob, crashed, may_have_applied_now, pinned_digest
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.per_run import inputs_of_apply
from captf_controllers.status.events import Events
from captf_controllers.verification.accepted import accept_access
from captf_controllers.verification.protocol import VerificationRequest, read_request
from captf_controllers.verification.results import (
    access_rejected,
    first_apply_unread,
    newly_accepted,
    values_witnessed,
)
from captf_runtime.client.errors import BadRequest, Forbidden, Invalid, NamespaceTerminating, RequestTooLarge
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import Logger

#: API errors that last until a user acts, so the reconcile continues without the write.
PERMANENT_ERRORS = (Invalid, Forbidden, BadRequest, RequestTooLarge)


@dataclass
class OutcomeRecorder:
    """Records outcomes in the ledger of one object.

    Attributes:
        ledger: the ledger as it is stored now.
        store: stores a transition of `ledger`, and returns the stored ledger.
        cluster: the TerraformCluster that stores the accepted access, if it exists.
        rejected: the successful apply Jobs whose records the API server has rejected.
        needs_run_secret: such a Job if the rejected record had its witnessed values, or "". The next attempt can
            read them only from the Job's per-run Secret.
    """

    client: Verbs
    ledger: Ledger
    store: Callable[[Ledger], Ledger]
    events: Events
    logger: Logger
    cluster: Owner | None
    rejected: set[str] = field(default_factory=set)
    needs_run_secret: str = ""
    _requests: dict[str, VerificationRequest | None] = field(default_factory=dict)

    def record_outcomes(self, jobs: History, spec_image: str) -> None:
        """Record the Jobs that no earlier reconcile has recorded. Their per-run Secrets must still exist."""
        if (apply := jobs.newest_success("apply")) and apply.is_new:
            self._record_successful_apply(apply, spec_image)
            if apply != jobs.newest("apply", "plan"):
                self.needs_run_secret = ""  # A newer apply or plan ends the attempts.
        apply = jobs.newest("apply")
        if apply and apply.is_new and not (apply.succeeded or apply.waits_for_approval):
            self._record_failed_apply(apply)
        if jobs.finished and jobs.finished[0].is_new:
            self._record_witnessed_values(jobs.finished[0])

    def _store(self, ledger: Ledger) -> None:
        self.ledger = self.store(ledger)

    def _record_witnessed_values(self, job: FinishedJob) -> None:
        """Record what a Job's credentials could see, for the object and for its cluster."""
        report = job.verification
        if job.result is None or report is None or (request := self._request_of(job)) is None:
            return
        try:
            if job.succeeded if job.op in BACKGROUND else job.result.reached("destroy"):
                self._store(self._with_values_of(job))
            elif job.resources_missing:
                self._store(access_rejected(self.ledger, request, report))
            if self.cluster and (entry := newly_accepted(self.ledger, request, report, job.name)):
                accept_access(self.client, self.cluster, entry)
        except PERMANENT_ERRORS as error:
            self.logger.warning(
                "failed to record the values with which the Job found its resources", job=job.name, err=error
            )

    def _record_successful_apply(self, apply: FinishedJob, spec_image: str) -> None:
        """Record the success of an apply Job that just finished, even if its inputs cannot be stored."""
        if self.ledger.applied is None or self.ledger.applied.job != apply.name:
            self._record_applied_inputs(apply, spec_image)
        self._store(transitions.annotated_as_applied(self.ledger))
        followed = apply.job.annotations.get(storage_keys.AFTER_INTERRUPTED_APPLY, "")
        try:
            self._store(
                transitions.apply_succeeded(self._with_values_of(apply), apply.name, followed=followed)
            )
        except PERMANENT_ERRORS as error:
            self.logger.warning("failed to mark the durable inputs as applied", job=apply.name, err=error)
            self.rejected.add(apply.name)
            self.needs_run_secret = apply.name

    def _record_applied_inputs(self, apply: FinishedJob, spec_image: str) -> None:
        warn = partial(self.events.emit, "Warning", job=apply.job.reference)
        unknown = reasons.EVENT_APPLIED_INPUTS_UNKNOWN
        lost = f"The inputs that Job {apply.name} applied could not be recorded"
        digest = pinned_digest(apply.job.image or spec_image, apply.image_id)
        try:
            inputs = inputs_of_apply(self.client, self.ledger, apply.name)
            if inputs is None:
                warn(
                    unknown, f"{lost}: they are no longer in the Job's Secret or in the durable inputs Secret"
                )
                return
            self._store(transitions.inputs_applied(self.ledger, apply.name, inputs, digest))
        except PERMANENT_ERRORS as error:
            warn(unknown, f"{lost}: the API server rejected the write: {error.reason}")
            if not isinstance(error, NamespaceTerminating):
                self.rejected.add(apply.name)
            return
        if not self.ledger.pinned_digest:
            note = (
                f"The pod of Job {apply.name} reported no image digest, so later Jobs use the image reference "
                "without pinning it"
            )
            warn(reasons.EVENT_DIGEST_UNKNOWN, note)

    def _record_failed_apply(self, apply: FinishedJob) -> None:
        """Record that a newly failed apply may have changed resources, and whether the state lacks those changes."""
        suffix, progress = self.ledger.owner.suffix, self.ledger.progress_of(apply.name)
        may_have_applied = may_have_applied_now(self.client, apply, suffix, progress)
        if may_have_applied:
            self._store(transitions.resources_changed(self._with_values_of(apply), apply.name))
        if apply.result is not None and apply.result.failed_creations:
            self._store(transitions.creations_failed(self.ledger, apply.result.failed_creations))
        elif progress is not None and progress.failed:
            self._store(transitions.creations_failed(self.ledger, progress.failed))
        if apply.result is not None and (cause := apply.result.unsaved_state):
            self._store(transitions.state_unsaved(self.ledger, apply.name, cause))
        # If the durable inputs are missing, the state that the apply wrote may be missing too.
        may_lack_state = may_have_applied and not self.ledger.has_inputs
        # Only the progress record shows whether a failed creation got a response.
        may_lack_hold = progress is None and apply.result is not None and bool(apply.result.failed_creations)
        if crashed(self.client, apply, suffix, progress) or may_lack_state or may_lack_hold:
            self._store(transitions.outcome_unknown(self.ledger, apply.name))

    def _with_values_of(self, job: FinishedJob) -> Ledger:
        """Return the ledger with the values of a Job that has acted on the resources as the witnessed values."""
        if (request := self._request_of(job)) is None:
            return self.ledger
        if job.verification is None:
            # An apply allows missing resources only if its state is empty.
            is_first_apply = job.op == "apply" and request.allow_missing
            return first_apply_unread(self.ledger, request, job.name) if is_first_apply else self.ledger
        apply_job = job.name if job.op == "apply" else ""
        return values_witnessed(self.ledger, request, job.verification, job.finished_at, apply_job=apply_job)

    def _request_of(self, job: FinishedJob) -> VerificationRequest | None:
        if job.name not in self._requests:
            found = read_request(self.client, job.job.reference)
            self._requests[job.name] = found[1] if found else None
        return self._requests[job.name]
