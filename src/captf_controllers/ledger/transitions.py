"""The events that change a ledger, in the order of an apply's life.

Each function is pure and returns the next ledger, which `storage.store` writes. Each is also idempotent, so a
reconcile that crashed halfway can repeat it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from msgspec import structs

from captf_controllers.api.names import member_suffix
from captf_controllers.contract.rendering import MAX_INPUTS_BYTES, Files
from captf_controllers.ledger.data_disks import members_that_keep_disks
from captf_controllers.ledger.encoding import encode_earlier
from captf_controllers.ledger.marks import FailedCreations, StartedApply, StateVersion
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import DurableInputs, RunInputs, StoredInputs, VerifiedValues
from captf_controllers.ledger.unfinished import Progress
from captf_controllers.migrations.missing_resources import AccountGroup, records_move
from captf_controllers.runner.protocol.verification import VerificationReport, VerificationRequest
from captf_controllers.state.parsing import State
from captf_runtime.objects import format_time

_MAX_UNPULLABLE: Final = 20


def with_marks(ledger: Ledger, **marks: str | None) -> Ledger:
    """Return the ledger with other annotations on the object. Only transitions call this."""
    if all(getattr(ledger.marks, name) == value for name, value in marks.items()):
        return ledger
    return replace(ledger, marks=replace(ledger.marks, **marks))


def with_durable(ledger: Ledger, **facts: Any) -> Ledger:
    """Return the ledger with other facts in the durable inputs Secret, if it exists. Only transitions call this."""
    durable = ledger.durable
    if durable is None or all(getattr(durable, name) == value for name, value in facts.items()):
        return ledger
    return replace(ledger, durable=replace(durable, **facts))


# An apply starts


def apply_announced(ledger: Ledger, job: str) -> Ledger:
    """Name the apply Job that is about to be created, so that a backup of the object taken during the run shows it."""
    return with_marks(ledger, started_apply=str(StartedApply(job, ledger.owner.suffix, ledger.owner.uid)))


def apply_started(ledger: Ledger, inputs: RunInputs, *, makes_state: bool = False) -> Ledger:
    """Make the inputs of a new apply Job the durable inputs, and keep the history. Store this before its pod can run.

    Args:
        makes_state: whether the apply starts without a state.
    """
    before = ledger.durable or DurableInputs(**inputs.run_fields())
    earlier, exports = _earlier_inputs(before, inputs), before.applied_exports
    size = inputs.files.size + len(encode_earlier(earlier) if earlier else b"") + len(exports or b"")
    durable = replace(
        before,
        **inputs.run_fields(),
        progress=ledger.progress_of(inputs.job) or Progress(inputs.job),  # An adopted Job may have begun.
        made_state=(makes_state or before.made_state) and not inputs.files.takes_over,
        image_digest=before.image_digest if before.image == inputs.image else "",
        earlier=earlier,
        members_with_disks=members_that_keep_disks(ledger, inputs),
        applied_exports=exports if size <= MAX_INPUTS_BYTES else None,
    )
    return replace(ledger, durable=durable)


def _earlier_inputs(before: DurableInputs, inputs: RunInputs) -> RunInputs | None:
    """Return the inputs of the previous, unsuccessful apply if it may have changed resources.

    A destroy needs them, because the new apply may never run. Their files are dropped if they do not fit in the Secret.
    """
    if not (before.may_have_applied or before.earlier):
        return None
    ran = RunInputs(**before.last_run.run_fields())
    if replace(ran, job=inputs.job).run_fields() == inputs.run_fields():
        return None
    size = inputs.files.size + len(encode_earlier(ran)) + len(before.applied_exports or b"")
    return ran if size <= MAX_INPUTS_BYTES else replace(ran, files=Files(b"", b""))


def image_unpullable(ledger: Ledger, image: str, fallbacks: Sequence[str] = ()) -> Ledger:
    """Remember that an image could not be pulled. The next Jobs try its `fallbacks`, even if those failed earlier."""
    images = dict.fromkeys((*ledger.unpullable_images, image))
    listed = tuple(one for one in images if one not in fallbacks)
    return with_durable(ledger, unpullable_images=listed[-_MAX_UNPULLABLE:])


def image_fallback_ended(ledger: Ledger) -> Ledger:
    """Forget the images that could not be pulled, so that the next Job tries the pinned digest again."""
    return with_durable(ledger, unpullable_images=())


# An apply succeeds


def annotated_as_applied(ledger: Ledger) -> Ledger:
    """Show on the object itself that it has applied.

    A terminating namespace rejects new Secrets and deletes existing ones. The annotation is then the only evidence of
    the apply. Without it, deleting the object would leave the infrastructure running.
    """
    return with_marks(ledger, applied_as=ledger.owner.suffix)


def inputs_applied(ledger: Ledger, job: str, inputs: RunInputs, image_digest: str) -> Ledger:
    """Make the inputs of a successful apply Job the applied inputs. Store this before its per-run Secret is deleted.

    Args:
        image_digest: the `repository@sha256:…` that the Job's pod ran, or "" if it could not be read.
    """
    before = ledger.applied or StoredInputs(**inputs.run_fields())
    digest = image_digest or (before.image_digest if before.image == inputs.image else "")
    return replace(ledger, applied=replace(before, **inputs.run_fields() | {"job": job}, image_digest=digest))


def apply_succeeded(ledger: Ledger, job: str, *, followed: str = "") -> Ledger:
    """Record that all resources of an apply Job are in the state. Facts about a later apply are kept.

    Until `inputs_applied` is stored for this Job, a destroy needs the durable inputs, so they still show that they may
    have changed resources.

    Args:
        followed: the Job of unknown outcome that this Job was started to complete, if any.
    """
    if followed and followed == ledger.unfinished.unconfirmed_job:
        ledger = _without_unconfirmed(ledger)
    ledger = with_durable(annotated_as_applied(_without_older_settings(ledger)), applied_marker=True)
    durable, applied = ledger.durable, ledger.applied
    if durable is not None and applied is not None and applied.job == job:
        pinned = applied.image_digest if durable.image == applied.image else ""
        ledger = with_durable(
            ledger,
            unpullable_images=(),
            may_have_applied=durable.may_have_applied and durable.job != job,
            image_digest=pinned or durable.image_digest,
        )
    return with_durable(ledger, progress=None, earlier=None) if ledger.started(job) else ledger


def defaults_accepted(ledger: Ledger, defaults: str) -> Ledger:
    """Record the access in the `spec.defaults` of a cluster whose spec is applied. See `access.encode_defaults`."""
    if ledger.applied is None or ledger.applied.accepted_defaults == defaults:
        return ledger
    return replace(ledger, applied=replace(ledger.applied, accepted_defaults=defaults))


# An apply does not succeed


def resources_changed(ledger: Ledger, job: str) -> Ledger:
    """Record that an unsuccessful apply Job may have changed resources, so that a destroy uses its inputs."""
    ledger = _without_older_settings(ledger)
    return with_durable(ledger, may_have_applied=True, earlier=None) if ledger.started(job) else ledger


def _without_older_settings(ledger: Ledger) -> Ledger:
    """Make the settings of the apply that has just changed the resources those that last found them."""
    if ledger.verified is None:
        return ledger
    return with_durable(ledger, verified=structs.replace(ledger.verified, salt="", settings={}))


def forgotten_noted(ledger: Ledger) -> Ledger:
    """Remove the list of forgotten resources once their note is stored, so that a user can delete that note."""
    return with_durable(ledger, forgotten=())


def creations_failed(ledger: Ledger, addresses: Sequence[str]) -> Ledger:
    """Record on the object, which outlives its Secrets, that an apply failed to create these resources."""
    known = tuple(dict.fromkeys((*addresses, *ledger.failed_creations)))
    return with_marks(ledger, failed_creations=str(FailedCreations(ledger.owner.suffix, known)))


def providers_reported(
    ledger: Ledger, providers: tuple[str, ...] | None, cluster_group: AccountGroup
) -> Ledger:
    """Record the providers of which the state has a resource to find. None means that they are no longer known."""
    if providers is None and ledger.verified is None:
        return ledger
    verified = ledger.verified or VerifiedValues(group=cluster_group)
    return with_durable(ledger, verified=structs.replace(verified, providers=providers))


def resources_found(
    ledger: Ledger, request: VerificationRequest, report: VerificationReport, cluster_group: AccountGroup
) -> Ledger:
    """Record the settings with which a check or a destroy has found the resources.

    If its credentials are tested, the object is also in the account of its cluster.
    """
    verified = ledger.verified or VerifiedValues(group=cluster_group)
    if request.changed and request.settings:
        verified = structs.replace(verified, salt=request.salt, settings=dict(request.settings))
    if set(report.matched).issuperset(report.providers):
        verified = structs.replace(verified, group=cluster_group)
    return with_durable(ledger, verified=verified)


def machine_retained(ledger: Ledger) -> Ledger:
    """Copy an earlier release's record of a moved VM to the durable inputs, which Retain keeps."""
    has_record = records_move(ledger.marks.missing, ledger.owner.suffix)
    return with_durable(ledger, retained_losses=ledger.marks.missing) if has_record else ledger


def moved_vms_found(ledger: Ledger, *, but: Collection[str]) -> Ledger:
    """Remove an earlier release's records of missing resources, except for the moved VMs of some machines."""
    remaining = ledger.recorded_as_moved.intersection(but)
    if ledger.owner.name in remaining:
        return ledger
    members = tuple(sorted(map(member_suffix, remaining)))
    return with_marks(with_durable(ledger, moved_members=members, retained_losses=""), missing=None)


def restored_state_compared(ledger: Ledger) -> Ledger:
    """Record that a Job has compared the names in a state from a backup with those on the platform."""
    return with_marks(ledger, restored=None)


def state_unsaved(ledger: Ledger, job: str, cause: str) -> Ledger:
    """Record that the runner of an apply Job could not upload its state, and could not report that in its progress."""
    if ledger.durable is None:
        return outcome_unknown(ledger, job)
    if (progress := ledger.progress_of(job)) is None:
        return ledger
    unsaved = replace(progress, ended=False, uncertain=f"could not save its state: {cause}")
    return with_durable(ledger, progress=unsaved)


def unanswered_members_held(ledger: Ledger) -> Ledger:
    """Remove the unanswered members from the progress record, after each of them has been held.

    If the record still named a member, the next reconcile would hold it again although a user has confirmed it.
    """
    progress = ledger.durable.progress if ledger.durable is not None else None
    return with_durable(ledger, progress=replace(progress, unanswered=())) if progress else ledger


def pool_held_for_members(ledger: Ledger, members: Sequence[str], now: datetime) -> Ledger:
    """Record in a pool's durable inputs that the creation of these members got no response.

    This is for members without an object, as after a Retain. The latest apply then has an unknown outcome, which holds
    the pool, or the one that adopts its state, until a user confirms that no untracked VM exists.
    """
    if ledger.durable is None:
        return ledger
    progress = ledger.durable.progress
    if progress is None or not progress.interrupted:
        progress = Progress(ledger.durable.job, since=format_time(now))
    cause = f"or an earlier Job got no response to the creation of a VM for member {', '.join(members)}"
    if cause in progress.uncertain:
        return ledger
    uncertain = f"{cause}, and {progress.uncertain}" if progress.uncertain else cause
    return with_durable(ledger, progress=replace(progress, uncertain=uncertain))


def outcome_unknown(ledger: Ledger, job: str) -> Ledger:
    """Record an apply Job whose outcome is unknown. The first such Job stays recorded until it is cleared."""
    if ledger.unfinished.unconfirmed_job:
        return ledger
    if ledger.durable is None:
        return with_marks(ledger, unconfirmed_apply=job)
    return with_durable(ledger, unconfirmed_apply=job)


def durable_inputs_lost(ledger: Ledger) -> Ledger:
    """Handle the deletion of the durable inputs Secret during a reconcile. An unknown outcome moves to the object."""
    job, remaining = ledger.unfinished.unconfirmed_job, replace(ledger, durable=None)
    return outcome_unknown(remaining, job) if job else remaining


def no_job_running(ledger: Ledger, *, paused: bool) -> Ledger:
    """Remove the name of the last started apply from the object, unless it is the object's only evidence of an apply.

    A paused object does not read its state, so its failed first apply has not set `captf.io/applied-as` yet.
    """
    if ledger.job_running:
        ledger = replace(ledger, job_running=False)
    if ledger.marks.started_apply is None:
        return ledger
    unfinished = ledger.unfinished
    unread = paused and not ledger.is_annotated and unfinished.changed_resources
    return ledger if unread or unfinished.restored_job else with_marks(ledger, started_apply=None)


# The state is read


def state_held(ledger: Ledger, unknown_job: str) -> Ledger:
    """Copy the evidence for a hold to the object, which outlives its Secrets and its status.

    Args:
        unknown_job: the apply Job whose unknown outcome causes the hold, or "".
    """
    if _has_marker(ledger) or (ledger.spec_has_outputs and ledger.marks.applied_as is None):
        ledger = annotated_as_applied(ledger)
    return with_marks(ledger, unconfirmed_apply=unknown_job) if unknown_job else ledger


def state_accepted(ledger: Ledger, state: State | None, *, refreshed: bool) -> Ledger:
    """Record a state that causes no hold. It is None if the object has no state and never applied.

    Args:
        refreshed: whether the newest Job is a refresh or a drift check. These do not update the recorded version. They
            create nothing, and a backup tool that copies the object and its Secrets moments apart would otherwise
            produce a mismatch.
    """
    ledger = with_marks(ledger, started_apply=None)
    if state is not None and (state.inputs_hash or ledger.provisioned):
        # The Job of unknown outcome on the object had left no state. An applied state exists now.
        ledger = with_marks(with_durable(ledger, applied_marker=True), unconfirmed_apply=None)
        ledger = annotated_as_applied(ledger)
    elif _has_marker(ledger) or (state is not None and state.managed_resources):
        # A first apply that failed halfway counts too, so that the object is held if all of its Secrets are lost.
        ledger = annotated_as_applied(ledger)
    if state is None or state.pushed or not ledger.is_annotated:
        return with_marks(ledger, observed_state=None)
    if ledger.observed_state is not None and (refreshed or state.serial < 0):
        return ledger
    return with_marks(ledger, observed_state=str(StateVersion.of(state)))


def _has_marker(ledger: Ledger) -> bool:
    return ledger.durable is not None and ledger.durable.applied_marker


# A user intervenes


def can_confirm(ledger: Ledger, job: str) -> bool:
    """Return whether an earlier reconcile has held the object for this Job.

    A confirmation names a Job. Before the hold, a user had no reason to check the resources of that Job.
    """
    return ledger.marks.unconfirmed_apply == job


def outcome_confirmed(ledger: Ledger, job: str) -> Ledger:
    """Record a user's confirmation that an apply Job of unknown outcome left no untracked resources."""
    if ledger.unfinished.restored_job == job:
        ledger = with_marks(ledger, started_apply=None)
    return _without_unconfirmed(ledger)


def _without_unconfirmed(ledger: Ledger) -> Ledger:
    return with_marks(with_durable(ledger, unconfirmed_apply="", progress=None), unconfirmed_apply=None)


def state_restored(ledger: Ledger) -> Ledger:
    """Record a successful restore Job, and remove the facts about the state that it replaced."""
    ledger = with_durable(ledger, applied_marker=True, may_have_applied=False, unconfirmed_apply="")
    return with_marks(ledger, unconfirmed_apply=None, started_apply=None, observed_state=None)


def state_edited(ledger: Ledger) -> Ledger:
    """Record a user's edit of the state. The remaining resources still have the values that were applied."""
    return with_marks(ledger, observed_state=None)


# A destroy starts or fails


def creations_tracked(ledger: Ledger) -> Ledger:
    """Clear the list of resources that an interrupted apply was creating.

    A destroy starts only if the state contains all of them. A destroy that fails halfway removes some of them from
    the state, and they would then look like resources that the state never tracked.
    """
    progress = ledger.durable.progress if ledger.durable is not None else None
    if progress is None or not progress.creating:
        return ledger
    return with_durable(ledger, progress=replace(progress, creating={}, replacing=frozenset()))


def destroy_failed(ledger: Ledger, baseline: str) -> Ledger:
    """Store the fingerprints of the spec, from `corrections.new_baseline`. Later edits are corrections."""
    return with_marks(ledger, destroy_baseline=baseline)
