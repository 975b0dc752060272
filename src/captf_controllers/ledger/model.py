"""The ledger of one object, and the rule that merges its stored copies into facts."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum

from captf_controllers.api import names
from captf_controllers.api.kinds import MUTABLE_KINDS
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.marks import FailedCreations, Marks, StartedApply, StateVersion
from captf_controllers.ledger.stored_inputs import DurableInputs, RunInputs, StoredInputs, VerifiedValues
from captf_controllers.ledger.unfinished import Progress, Unfinished, parse_progress
from captf_controllers.migrations.missing_resources import records_move
from captf_runtime.objects import Object


class EverApplied(IntEnum):
    """The strength of the evidence that an object has applied. A state backup is evidence too, but is not listed."""

    #: No copy shows an apply.
    NO = 0
    #: Only the object's manifest shows an apply, which may have failed halfway. A user may remove this evidence.
    ANNOTATED = 1
    #: The status or a Secret shows that an apply or restore succeeded.
    SUCCEEDED = 2


@dataclass(frozen=True, slots=True)
class Ledger:
    """What is known about the applies of one object.

    The fields are the stored copies, and the properties merge them with one rule: a fact is true if any copy that
    belongs to this object shows it. A lost copy therefore never contradicts one that is left.

    Attributes:
        durable: the inputs of the latest started apply, or None if their Secret does not exist.
        applied: the inputs of the latest successful apply, or None if their Secret does not exist.
        marks: the annotations on the object.
        provisioned: the value of `status.initialization.provisioned` when the ledger was loaded.
        spec_has_outputs: the object's state was never read, but its spec already has outputs of an apply.
        job_running: a Job of the object is running, so an apply that has not ended was not interrupted.
    """

    owner: Owner
    durable: DurableInputs | None = None
    applied: StoredInputs | None = None
    marks: Marks = field(default_factory=Marks)
    provisioned: bool = False
    spec_has_outputs: bool = False
    job_running: bool = False
    terminating: bool = False

    @property
    def mutable(self) -> bool:
        """Whether the object applies a changed spec. Clusters and pools do, and a machine is applied once."""
        return self.owner.kind in MUTABLE_KINDS

    # Has the object applied?

    @property
    def ever_applied(self) -> EverApplied:
        """The strongest evidence of an earlier apply."""
        durable = self.durable
        marked = durable is not None and (durable.applied_marker or bool(durable.image_digest))
        # For a deletion, the applied inputs count only if they pin a digest.
        has_applied_inputs = bool(self.pinned_digest) if self.terminating else self.applied is not None
        if self.provisioned or marked or has_applied_inputs:
            return EverApplied.SUCCEEDED
        # The first reconcile annotates an object that arrives with outputs. Removing the annotation is then enough.
        arrived_with_outputs = self.spec_has_outputs and self.marks.applied_as is None
        return EverApplied.ANNOTATED if self.is_annotated or arrived_with_outputs else EverApplied.NO

    @property
    def has_succeeded(self) -> bool:
        """Whether an apply or restore of the object is known to have succeeded."""
        return self.ever_applied is EverApplied.SUCCEEDED

    @property
    def is_annotated(self) -> bool:
        """Whether `captf.io/applied-as` names the object's own state. A copy under another name has another state."""
        return self.marks.applied_as == self.owner.suffix

    @property
    def never_worked(self) -> bool:
        """Whether the object's own applies created everything in its state, and none of them has succeeded."""
        return self.durable is not None and self.durable.made_state and not self.has_succeeded

    @property
    def observed_state(self) -> StateVersion | None:
        """The version of the state after the object's last apply, if it is recorded."""
        return StateVersion.parse(self.marks.observed_state) if self.is_annotated else None

    # Is an apply unfinished?

    @property
    def unfinished(self) -> Unfinished:
        """What is known about the applies since the last successful one."""
        durable, restored = self.durable, self._restored_job()
        progress, succeeded = (
            self.progress_of(restored),
            self.applied is not None and self.applied.job == restored,
        )
        return Unfinished(
            changed_resources=durable is not None and durable.may_have_applied,
            unconfirmed_job=(durable.unconfirmed_apply if durable else "")
            or self._own_apply(self.marks.unconfirmed_apply or ""),
            restored_job=restored,
            restored_job_ended=bool(restored) and (succeeded or (progress is not None and progress.ended)),
            progress=durable.progress if durable is not None and not self.job_running else None,
        )

    @property
    def failed_creations(self) -> tuple[str, ...]:
        """The resources that may exist outside the state because their creation failed, newest first.

        Some providers record nothing if a creation fails halfway. A later successful apply creates a second resource,
        so only a user removes this record.
        """
        found = FailedCreations.parse(self.marks.failed_creations)
        return found.addresses if found.suffix == self.owner.suffix else ()

    def _restored_job(self) -> str:
        started = StartedApply.parse(self.marks.started_apply)
        if started is None or started.suffix != self.owner.suffix or started.uid == self.owner.uid:
            return ""
        return self._own_apply(started.job)

    def _own_apply(self, job: str) -> str:
        """Return `job` if it is the name of an apply Job of this object, or else ""."""
        return job if job and names.job_op(self.owner.kind, self.owner.name, job) == "apply" else ""

    def needs_another_apply(self, state_hash: str, *, has_apply_job: bool) -> bool:
        """Return whether an unfinished apply must be repeated even if the current inputs match the state.

        Args:
            state_hash: the inputs hash of the state.
            has_apply_job: whether a finished apply Job exists. A move or a restore loses the Jobs.
        """
        durable = self.durable
        if durable is None:
            return False
        if durable.unconfirmed_apply or self.exports_partly_applied:
            return True
        other_inputs = durable.inputs_hash != state_hash or durable.earlier is not None
        return durable.may_have_applied and other_inputs and not has_apply_job

    @property
    def exports_partly_applied(self) -> bool:
        """Whether a change of the cluster module's `exports` output may have been partly applied to this pool."""
        is_pool = self.owner.role == "machinepool"
        return is_pool and self.durable is not None and self.durable.partial_exports is not None

    def started(self, job: str) -> DurableInputs | None:
        """Return the durable inputs if the given Job is the latest started apply, or else None."""
        return self.durable if self.durable is not None and self.durable.job == job else None

    def progress_of(self, job: str) -> Progress | None:
        """Return the progress of the given apply Job, or None if it is unknown."""
        return durable.progress if (durable := self.started(job)) else None

    def step_of(self, job: str) -> str:
        """Describe the progress of the given apply or destroy Job for users. Return "" if it has reported none."""
        progress = self.progress_of(job) or (
            self.durable and parse_progress(self.durable.destroy_progress, job)
        )
        return progress.step if progress else ""

    # Which inputs are stored?

    @property
    def has_inputs(self) -> bool:
        """Whether the durable or the applied inputs exist, which means that an apply was started before."""
        return self.durable is not None or self.applied is not None

    @property
    def secrets(self) -> tuple[Object, ...]:
        """The metadata of the durable and applied inputs Secrets that exist."""
        return tuple(inputs.secret for inputs in (self.durable, self.applied) if inputs is not None)

    @property
    def hash_key(self) -> str:
        """The key of the object's public hashes, or "" if no apply has stored one."""
        keys = (inputs.hash_key for inputs in (self.applied, self.durable) if inputs is not None)
        return next(filter(None, keys), "")

    @property
    def to_reapply(self) -> RunInputs | None:
        """The inputs with which a machine applies again: the applied inputs, or else the durable inputs."""
        return next((inputs for inputs in (self.applied, self.durable) if inputs and inputs.has_files), None)

    @property
    def verified(self) -> VerifiedValues | None:
        """The Jobs' report about the resources, or None if no Job has reported."""
        return self.durable.verified if self.durable is not None else None

    @property
    def is_restored(self) -> bool:
        """Whether the state comes from a backup, and no check or apply has succeeded since."""
        return self.marks.restored is not None

    @property
    def pinned_digest(self) -> str:
        """The image digest that the last successful apply pinned for later Jobs, or ""."""
        return self.applied.image_digest if self.applied is not None else ""

    def digest_of(self, reference: str) -> str:
        """Return the pinned digest if the last successful apply ran this image reference, or else ""."""
        return self.pinned_digest if self.applied is not None and self.applied.image == reference else ""

    @property
    def takes_over(self) -> bool:
        """Whether the latest apply takes over resources that CAPTF did not create."""
        return self.durable is not None and self.durable.files.takes_over

    @property
    def unpullable_images(self) -> tuple[str, ...]:
        """The images that could not be pulled, oldest first."""
        return self.durable.unpullable_images if self.durable is not None else ()

    @property
    def recorded_as_moved(self) -> frozenset[str]:
        """The machine itself, or the members of a pool, whose VM an earlier release has recorded as moved."""
        durable, owner = self.durable, self.owner
        losses = (self.marks.missing, durable.retained_losses if durable else None)
        if any(records_move(one, owner.suffix) for one in losses):
            return frozenset({owner.name})
        return frozenset(
            names.member_name(owner.name, suffix) for suffix in (durable.moved_members if durable else ())
        )

    @property
    def uses_fallback_image(self) -> bool:
        """Whether checks run the tag instead of the pinned digest. The stored outputs may then come from other code."""
        return self.pinned_digest in self.unpullable_images
