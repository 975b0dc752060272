"""Turns the outcomes of newly finished Jobs into transitions of the ledger."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from captf_controllers.api import reasons, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.history import History
from captf_controllers.jobs.outcomes import FinishedJob, crashed, may_have_applied_now, pinned_digest
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.per_run import inputs_of_apply, read_verification_request
from captf_controllers.migrations.missing_resources import AccountGroup
from captf_controllers.missing.tested_credentials import store_tested
from captf_controllers.status.events import Events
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
        cluster: the TerraformCluster that stores the tested credentials, if it exists.
        cluster_group: returns the result of `missing.situation.cluster_group`.
        rejected: the successful apply Jobs whose records the API server has rejected.
    """

    client: Verbs
    ledger: Ledger
    store: Callable[[Ledger], Ledger]
    events: Events
    logger: Logger
    cluster: Owner | None
    cluster_group: Callable[[], AccountGroup]
    rejected: set[str] = field(default_factory=set)

    def record_outcomes(self, jobs: History, spec_image: str) -> None:
        """Record the Jobs that no earlier reconcile has recorded. Their per-run Secrets must still exist."""
        if (apply := jobs.newest_success("apply")) and apply.is_new:
            self._record_successful_apply(apply, spec_image)
        apply = jobs.newest("apply")
        if apply and apply.is_new and not (apply.succeeded or apply.waits_for_approval):
            self._record_failed_apply(apply)
        if jobs.finished and jobs.finished[0].is_new:
            self._record_report(jobs.finished[0])

    def _store(self, ledger: Ledger) -> None:
        self.ledger = self.store(ledger)

    def _record_report(self, job: FinishedJob) -> None:
        """Record what a Job has found with its settings and credentials, for the object and for its cluster."""
        report = job.verification
        if report is None or (found := read_verification_request(self.client, job.job.reference)) is None:
            return
        request, group, ledger = found[1], self.cluster_group(), self.ledger
        # An apply that has not changed anything may have run with settings that are never applied.
        if job.op not in ("apply", "plan") and report.has_found_resources:
            ledger = transitions.resources_found(ledger, request, report, group)
        if report.knows_providers:
            ledger = transitions.providers_reported(ledger, report.providers, group)
        is_in_group = ledger.verified is None or ledger.verified.group == group
        newly_tested = [name for name in report.tested if name not in report.matched]
        try:
            if self.cluster and is_in_group and newly_tested:
                hashes = dict.fromkeys(newly_tested, (request.salt, report.credentials))
                store_tested(self.client, self.cluster, request.source, hashes)
            self._store(ledger)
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
                transitions.apply_succeeded(self._with_providers_of(apply), apply.name, followed=followed)
            )
        except PERMANENT_ERRORS as error:
            self.logger.warning("failed to mark the durable inputs as applied", job=apply.name, err=error)
            self.rejected.add(apply.name)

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
            self._store(transitions.resources_changed(self._with_providers_of(apply), apply.name))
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

    def _with_providers_of(self, apply: FinishedJob) -> Ledger:
        """Return the ledger with the providers of the state after an apply that may have changed resources."""
        report = apply.verification
        providers = report.providers if report and report.knows_providers else None
        return transitions.providers_reported(self.ledger, providers, self.cluster_group())
