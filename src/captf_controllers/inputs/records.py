"""Reads and writes the inputs records: the Secrets that store the files and settings that Jobs ran with.

* The durable inputs Secret describes the latest apply that was started, which is called the attempt. Its annotations
  also record the object's history, such as whether an apply ever succeeded.
* The applied inputs Secret describes the latest apply that succeeded.
* A per-run Secret contains the files of one Job and never changes.

A destroy runs with these records and not with the current spec. They contain secrets in clear text, so this module
never puts their contents in a log or an exception.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Literal, TypeVar

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.canonical import Json, JsonError, parse
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.owner import Owner
from captf_controllers.inputs.progress import Progress, initial_progress, parse_progress, with_unsaved_state
from captf_controllers.inputs.rendering import MAIN_FILE, MAX_INPUTS_BYTES, TFVARS_FILE, Files
from captf_controllers.state.parsing import data_of, metadata_of
from captf_runtime.client import Reader
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    JOB,
    SECRET,
    Object,
    OwnerReference,
    annotations_of,
    name_of,
    namespace_of,
    owner_references,
    resource_version_of,
    uid_of,
)

EXPORTS_FILE: Final = "applied-cluster-outputs.json"
"""Data key of a pool's durable Secret: the exports of its last successful apply."""

JOB_UID_FILE: Final = "job-uid"
"""Data key of a per-run Secret: the UID of its Job. The runner does not run in a Job with another UID."""

_EARLIER_FILE: Final = "earlier-attempt.json"
"""Data key of the durable Secret: an earlier attempt that may have changed resources, until a later one has too."""

MAX_UNPULLABLE: Final = 20

T = TypeVar("T")


# Reading -------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Attempt:
    """The files, image, identity and environment that one Job runs with.

    Attributes:
        image: the image reference from the spec or record, never the resolved digest.
        identity_kind: "Secret" if the credentials are a Secret in the namespace. Any other value means an identity.
        environment: the Job's ServiceAccount, environment variables and volumes as JSON, or "" if not recorded.
    """

    files: Files
    inputs_hash: str
    image: str
    identity: str
    identity_kind: str
    job: str
    environment: str = field(default="", kw_only=True, repr=False)


def _attempt_fields(attempt: Attempt) -> dict[str, Any]:
    return {part.name: getattr(attempt, part.name) for part in fields(Attempt)}


class ExportsChange(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """A change of the cluster module's `exports` output that a pool's apply Job did not complete."""

    exports_hash: str = ""
    approval_hash: str = ""
    job: str = ""
    summary: str = ""


@dataclass(frozen=True, slots=True)
class Record(Attempt):
    """The contents of one inputs Secret.

    The fields from `applied_marker` on are set only for the durable inputs Secret.

    Attributes:
        image_digest: the digest that a successful apply pinned, or "".
        secret: the Secret, with metadata only.
        data_keys: all data keys of the Secret.
        applied_marker: whether an apply or restore ever succeeded.
        made_state: whether the object's first apply found no state, so its own applies created the whole state.
        may_have_applied: whether an attempt since the last success may have changed resources.
        earlier: that attempt, if it is not the current one. Its files are empty if they did not fit in the Secret.
        unconfirmed_apply: the name of an apply Job whose outcome is unknown, or "".
        progress: the progress of the attempt, or None if its runner does not report progress.
        unpullable_images: the images that could not be pulled, oldest first.
        pending_exports: the change of exports that waits for approval.
        partial_exports: the change of exports that may be partly applied. A malformed annotation also counts as one.
        applied_exports: the exports of a pool's last successful apply as compact JSON, or None if they are not stored.
        applied_exports_hash: the hash of those exports. It is kept even if the exports are too large to store.
    """

    image_digest: str
    secret: Object = field(repr=False)
    data_keys: tuple[str, ...] = ()
    applied_marker: bool = False
    made_state: bool = False
    may_have_applied: bool = False
    earlier: Attempt | None = None
    unconfirmed_apply: str = ""
    progress: Progress | None = None
    unpullable_images: tuple[str, ...] = ()
    pending_exports: ExportsChange | None = None
    partial_exports: ExportsChange | None = None
    applied_exports: bytes | None = field(default=None, repr=False)
    applied_exports_hash: str = ""

    @property
    def as_run(self) -> Record:
        """The inputs that last changed resources: this record, or a copy with those of the previous failed apply.

        The previous apply's inputs are used if it may have changed resources and the latest apply has changed nothing
        yet.
        """
        if self.earlier is None or (self.progress is not None and self.progress.since):
            return self
        return replace(self, **_attempt_fields(self.earlier))

    def tfvars(self) -> Mapping[str, Json] | None:
        """Return the Terraform variables that are stored in this inputs Secret, or None if they cannot be parsed."""
        try:
            found = parse(self.files.tfvars)
        except JsonError:
            return None
        return found if isinstance(found, Mapping) else None


@dataclass(frozen=True, slots=True)
class Records:
    """The stored inputs of an object's latest started apply (`durable`) and last successful one (`applied`).

    A field is None if its Secret does not exist.
    """

    durable: Record | None = None
    applied: Record | None = None

    @property
    def any(self) -> bool:
        """Whether either inputs Secret exists, which means that an apply was started before."""
        return self.durable is not None or self.applied is not None

    @property
    def to_reapply(self) -> Record | None:
        """The stored inputs with which an immutable object (a machine) applies again.

        These are the inputs of the last successful apply, or else those of the latest started one.
        """
        return _usable(self.applied) or _usable(self.durable)

    @property
    def secrets(self) -> tuple[Object, ...]:
        """The metadata of the object's inputs Secrets that exist."""
        return tuple(record.secret for record in (self.durable, self.applied) if record is not None)

    @property
    def pinned_digest(self) -> str:
        """The image digest that the last successful apply pinned for later Jobs, or ""."""
        return self.applied.image_digest if self.applied is not None else ""

    @property
    def any_digest(self) -> str:
        """The module image digest in either inputs Secret, or "". A digest is evidence that an apply succeeded."""
        durable = self.durable.image_digest if self.durable is not None else ""
        return self.pinned_digest or durable

    @property
    def ever_applied_marker(self) -> bool:
        """Whether the durable inputs Secret records that an apply or restore ever succeeded."""
        return self.durable is not None and self.durable.applied_marker

    @property
    def takes_over(self) -> bool:
        """Whether the latest apply takes over resources that CAPTF did not create."""
        return self.durable is not None and self.durable.files.takes_over

    @property
    def never_succeeded(self) -> bool:
        """Whether the object's own applies created everything in its state, and none of them has succeeded."""
        applied = self.ever_applied_marker or bool(self.any_digest)
        return self.durable is not None and self.durable.made_state and not applied

    @property
    def unconfirmed_apply(self) -> str:
        """The name of an apply Job whose outcome is unknown, or ""."""
        return self.durable.unconfirmed_apply if self.durable is not None else ""

    @property
    def progress(self) -> Progress | None:
        """The progress of the latest apply, or None if it is unknown."""
        return self.durable.progress if self.durable is not None else None

    @property
    def interrupted_apply(self) -> str:
        """The name of the latest apply Job if it was interrupted, or "". This is valid only while no Job is running."""
        progress = self.progress
        return progress.job if progress is not None and progress.interrupted else ""

    def attempt_of(self, job: str) -> Record | None:
        """Return the stored inputs of the latest started apply if that apply is the given Job, or else None."""
        return self.durable if self.durable is not None and self.durable.job == job else None

    def progress_of(self, job: str) -> Progress | None:
        """Return the progress of the given apply Job, or None if it is unknown."""
        return self.progress if self.attempt_of(job) else None

    def step_of(self, job: str) -> str:
        """Describe the progress of the given apply or destroy Job for users. Return "" if it has reported none."""
        annotations = annotations_of(self.durable.secret) if self.durable else {}
        progress = self.progress_of(job) or parse_progress(annotations.get(keys.DESTROY_PROGRESS), job)
        return progress.step if progress else ""

    @property
    def unpullable_images(self) -> tuple[str, ...]:
        """The images that could not be pulled, oldest first."""
        return self.durable.unpullable_images if self.durable is not None else ()


def _usable(record: Record | None) -> Record | None:
    return record if record is not None and record.files.main and record.files.tfvars else None


def read_records(client: Verbs, owner: Owner) -> Records:
    """Read the durable and applied inputs Secrets of an object."""
    both = (names.durable_inputs_secret, names.applied_inputs_secret)
    return Records(*(_get(client, owner.namespace, name(owner.kind, owner.name)) for name in both))


def _get(client: Verbs, namespace: str, name: str) -> Record | None:
    try:
        return record_of(client.get(SECRET, name, namespace))
    except NotFound:
        return None


def record_of(secret: Mapping[str, Any]) -> Record:
    """Parse an inputs Secret into a `Record`."""
    annotations, data = annotations_of(secret), tuple(secret.get("data") or ())
    job, partial = annotations.get(keys.JOB, ""), annotations.get(keys.PARTIAL_CLUSTER_OUTPUTS)
    return Record(
        files=Files(data_of(secret, MAIN_FILE), data_of(secret, TFVARS_FILE)),
        inputs_hash=annotations.get(keys.INPUTS_HASH, ""),
        image=annotations.get(keys.IMAGE, ""),
        image_digest=annotations.get(keys.IMAGE_DIGEST, ""),
        identity=annotations.get(keys.IDENTITY, ""),
        identity_kind=annotations.get(keys.IDENTITY_KIND, ""),
        job=job,
        environment=annotations.get(keys.JOB_ENVIRONMENT, ""),
        secret=metadata_of(secret),
        data_keys=data,
        applied_marker=annotations.get(keys.APPLIED) == keys.TRUE,
        made_state=annotations.get(keys.MADE_STATE) == keys.TRUE,
        may_have_applied=annotations.get(keys.MAY_HAVE_APPLIED) == keys.TRUE,
        earlier=_try_decode(data_of(secret, _EARLIER_FILE), Attempt),
        unconfirmed_apply=annotations.get(keys.UNCONFIRMED_APPLY, ""),
        progress=parse_progress(annotations.get(keys.APPLY_PROGRESS), job),
        unpullable_images=tuple(_try_decode(annotations.get(keys.UNPULLABLE_IMAGES), list[str]) or ()),
        pending_exports=_try_decode(annotations.get(keys.PENDING_CLUSTER_OUTPUTS), ExportsChange),
        partial_exports=None if partial is None else _try_decode(partial, ExportsChange) or ExportsChange(),
        applied_exports=data_of(secret, EXPORTS_FILE) if EXPORTS_FILE in data else None,
        applied_exports_hash=annotations.get(keys.APPLIED_CLUSTER_OUTPUTS_HASH, ""),
    )


def identities_of_record(reader: Reader, secret: Mapping[str, Any]) -> set[tuple[str, str]]:
    """Return the cloud identities named in an inputs Secret, which a destroy may need, as kind and name.

    The kind is "Secret", or "" for a TerraformClusterIdentity. `secret` may be metadata only. The data is read only
    after a failed apply, when it may also hold the inputs and identity of an earlier apply, which a cache of metadata
    cannot provide.
    """
    annotations = annotations_of(secret)
    found = {(annotations.get(keys.IDENTITY_KIND, ""), annotations.get(keys.IDENTITY, ""))}
    if annotations.get(keys.MAY_HAVE_APPLIED) == keys.TRUE:
        with suppress(NotFound):
            if earlier := record_of(reader.get(SECRET, name_of(secret), namespace_of(secret))).earlier:
                found.add((earlier.identity_kind, earlier.identity))
    return {(kind, name) for kind, name in found if name}


def _try_decode(text: str | bytes | None, shape: type[T]) -> T | None:
    try:
        return msgspec.json.decode(text, type=shape) if text else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None


# Choosing a record ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RecordChoice:
    """The stored inputs of an earlier apply that a destroy, refresh or drift check runs with.

    Attributes:
        why: the reason for the choice, for use in an event.
        mismatch: whether the record may differ from the inputs that produced the state.
    """

    record: Record
    why: str
    mismatch: bool


def choose_record(records: Records, state_hash: str) -> RecordChoice | None:
    """Choose the stored apply inputs that best describe the existing infrastructure, or None if none are usable.

    Normally this is the last successful apply. A later apply takes precedence only if it may have changed resources. An
    apply that stopped for approval, or that failed before its apply step, never affects a destroy. This function is
    pure.

    Args:
        state_hash: the inputs hash recorded on the state, or "" if there is none.
    """
    applied, ran = _usable(records.applied), _usable(records.durable and records.durable.as_run)
    if ran and ran.may_have_applied and (applied is None or ran.job != applied.job):
        record, why = (
            ran,
            f"apply Job {ran.job} did not succeed but may have changed resources, so its inputs are used",
        )
    elif applied and state_hash and applied.inputs_hash == state_hash:
        record, why = applied, "the last successful apply wrote the state"
    elif ran and state_hash and ran.inputs_hash == state_hash:
        record, why = ran, "the latest attempted apply wrote the state"
    elif applied:
        record, why = (
            applied,
            "no stored inputs match the state's inputs hash, so the last successful apply is used",
        )
    elif last := ran or _usable(records.durable):
        record, why = last, "no successful apply is recorded, so the latest attempted apply is used"
    else:
        return None
    if (durable := records.durable) and durable.may_have_applied and durable.earlier and not ran:
        lost = f"Job {durable.earlier.job} may have changed resources, but its inputs were too large to keep"
        return RecordChoice(record, lost, mismatch=True)
    return RecordChoice(record, why, bool(state_hash) and record.inputs_hash != state_hash)


# Writing -------------------------------------------------------------------------------------------


def _attempt_annotations(attempt: Attempt, job: str | None) -> dict[str, str | None]:
    return {
        keys.IMAGE: attempt.image,
        keys.IDENTITY: attempt.identity,
        keys.IDENTITY_KIND: "Secret" if attempt.identity_kind == "Secret" else None,
        keys.INPUTS_HASH: attempt.inputs_hash,
        keys.JOB: job,
        keys.JOB_ENVIRONMENT: attempt.environment or None,
    }


def _without_none(annotations: Mapping[str, str | None]) -> dict[str, str]:
    return {key: value for key, value in annotations.items() if value is not None}


def record_labels(owner: Owner) -> dict[str, str]:
    """Return the labels of an object's inputs Secrets and plan key Secret."""
    return {labels.MANAGED: labels.TRUE, **names.owner_labels(owner.kind, owner.name)}


def write_attempt(
    client: Verbs, owner: Owner, attempt: Attempt, records: Records, *, makes_state: bool = False
) -> None:
    """Write the inputs of the apply that was just started to the durable inputs Secret.

    Call this before the Job's pod can run.

    The annotations that record the object's history are kept. The pinned digest is removed if the image has changed.

    Args:
        makes_state: whether the apply starts without a state.

    Raises:
        ApiError: the write failed. A conflict means that the Secret changed after `records` was read.
    """
    name = names.durable_inputs_secret(owner.kind, owner.name)
    existing = records.durable
    annotations = _attempt_annotations(attempt, attempt.job)
    if records.progress_of(attempt.job) is None:  # An adopted Job may already have made progress.
        annotations[keys.APPLY_PROGRESS] = initial_progress(attempt.job)
    if attempt.files.takes_over:
        annotations[keys.MADE_STATE] = None
    elif makes_state:
        annotations[keys.MADE_STATE] = keys.TRUE
    if existing is not None and existing.image != attempt.image:
        annotations[keys.IMAGE_DIGEST] = None
    _store(
        client, owner, existing, name, annotations, attempt.files, _encode_earlier_attempt(existing, attempt)
    )


def _encode_earlier_attempt(existing: Record | None, attempt: Attempt) -> bytes:
    """Encode the inputs of the previous, unsuccessful apply if it may have changed resources, or return b"".

    A destroy needs those inputs, because the new apply may never run. The files are dropped if they do not fit in the
    Secret.
    """
    if existing is None or not (existing.may_have_applied or existing.earlier):
        return b""
    ran = Attempt(**_attempt_fields(existing.as_run))
    if ran.files == attempt.files and _attempt_annotations(ran, None) == _attempt_annotations(attempt, None):
        return b""
    encoded = msgspec.json.encode(ran)
    fits = attempt.files.size + len(encoded) + len(existing.applied_exports or b"") <= MAX_INPUTS_BYTES
    return encoded if fits else msgspec.json.encode(replace(ran, files=Files(b"", b"")))


def record_secret(
    owner: Owner, name: str, data: Mapping[str, str], annotations: Mapping[str, str] | None = None
) -> Object:
    """Build a Secret that the object owns and that is garbage collected with it.

    Args:
        data: the base64-encoded values by key.
        annotations: the annotations of an inputs record, which also gets the state protection finalizer. Pass None for
            any other Secret.
    """
    metadata: Object = {
        "name": name,
        "namespace": owner.namespace,
        "labels": record_labels(owner),
        "ownerReferences": [owner.reference().to_dict()],
    }
    if annotations is not None:
        metadata["annotations"] = dict(annotations)
        metadata["finalizers"] = [STATE_PROTECTION]
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": dict(data)}


def _store(
    client: Verbs,
    owner: Owner,
    existing: Record | None,
    name: str,
    annotations: Mapping[str, str | None],
    files: Files,
    earlier: bytes = b"",
) -> None:
    """Create an inputs Secret, or patch it if it is unchanged since it was read.

    Other data keys are removed. The exception is a pool's last applied cluster `exports` output, if it still fits.
    """
    data = files.secret_data() | ({_EARLIER_FILE: base64.b64encode(earlier).decode()} if earlier else {})
    if existing is None:
        client.create(SECRET, record_secret(owner, name, data, _without_none(annotations)), owner.namespace)
        return
    fits = files.size + len(earlier) + len(existing.applied_exports or b"") <= MAX_INPUTS_BYTES
    stale = {key: None for key in existing.data_keys if key != EXPORTS_FILE or not fits}
    metadata = {
        "resourceVersion": resource_version_of(existing.secret),
        "labels": record_labels(owner),
        "annotations": dict(annotations),
        "ownerReferences": [owner.reference().to_dict()],
    }
    client.patch(SECRET, name, {"metadata": metadata, "data": stale | data}, owner.namespace)


def create_per_run(client: Verbs, job: Object, attempt: Attempt) -> None:
    """Create the Secret with the input files of one Job (its per-run Secret).

    The Job's pod mounts it and cannot start until it exists.

    If the Secret of an earlier Job with the same name still awaits garbage collection, it is deleted first.
    """
    name = names.per_run_secret(name_of(job))
    namespace = namespace_of(job)
    secret: Object = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "labels": {labels.MANAGED: labels.TRUE},
            "annotations": _without_none(_attempt_annotations(attempt, None)),
            "ownerReferences": [
                OwnerReference(JOB.api_version, JOB.kind, name_of(job), uid_of(job)).to_dict()
            ],
        },
        "type": "Opaque",
        "data": attempt.files.secret_data() | {JOB_UID_FILE: base64.b64encode(uid_of(job).encode()).decode()},
    }
    with suppress(AlreadyExists):
        client.create(SECRET, secret, namespace)
        return
    with suppress(NotFound):
        existing = client.get(SECRET, name, namespace, metadata_only=True)
        if any(reference.uid == uid_of(job) for reference in owner_references(existing)):
            return
        client.delete(SECRET, name, namespace, propagation_policy="Background", uid=uid_of(existing))
    client.create(SECRET, secret, namespace)


# Promotion -----------------------------------------------------------------------------------------


Promotion = Literal["recorded", "no digest", "unknown"]
"""The result of `promote`. It is "unknown" if neither the per-run Secret nor the durable Secret has the inputs."""


def promote(client: Verbs, owner: Owner, job_name: str, image_digest: str, records: Records) -> Promotion:
    """Copy the inputs of a successful apply to the applied inputs Secret. This function is idempotent.

    Call it before the Job's per-run Secret is deleted.

    Args:
        image_digest: the `repository@sha256:…` that the Job's pod ran, or "" if it could not be read.

    Raises:
        ApiError: a read or write failed. The caller must then keep the Job and its per-run Secret.
    """
    applied = records.applied
    if applied is not None and applied.job == job_name:
        return "recorded"
    per_run = _get(client, owner.namespace, names.per_run_secret(job_name))
    source = _usable(per_run) or _usable(records.attempt_of(job_name))
    if source is None:
        return "unknown"
    digest = image_digest or (applied.image_digest if applied and applied.image == source.image else "")
    annotations = {**_attempt_annotations(source, job_name), keys.IMAGE_DIGEST: digest or None}
    _store(
        client, owner, applied, names.applied_inputs_secret(owner.kind, owner.name), annotations, source.files
    )
    return "recorded" if digest else "no digest"


# Recording the object's history --------------------------------------------------------------------


def mark_applied(client: Verbs, owner: Owner) -> bool:
    """Record that an apply or restore of the object has succeeded. Return False without a durable inputs Secret."""
    return annotate_durable(client, owner, {keys.APPLIED: keys.TRUE})


def record_success(client: Verbs, owner: Owner, job: str, records: Records) -> bool:
    """Record that an apply succeeded, so all its resources are in the state. Data of a later apply is kept.

    Read `records` after `promote` has copied the inputs to the applied inputs Secret. If that copy failed, a destroy
    must still use the durable inputs record.
    """
    durable, applied = records.durable, records.applied
    annotations: dict[str, str | None] = {keys.APPLIED: keys.TRUE}
    if durable and applied and applied.job == job:
        annotations[keys.UNPULLABLE_IMAGES] = None
        if durable.job == job:
            annotations[keys.MAY_HAVE_APPLIED] = None
        if applied.image_digest and durable.image == applied.image:
            annotations[keys.IMAGE_DIGEST] = applied.image_digest
    if records.attempt_of(job) is None:
        return annotate_durable(client, owner, annotations)
    return annotate_durable(
        client, owner, annotations | {keys.APPLY_PROGRESS: None}, data={_EARLIER_FILE: None}
    )


def mark_may_have_applied(client: Verbs, owner: Owner) -> bool:
    """Record that the latest apply may have changed resources. Return False if there is no durable inputs Secret."""
    return annotate_durable(client, owner, {keys.MAY_HAVE_APPLIED: keys.TRUE}, data={_EARLIER_FILE: None})


def record_unsaved_state(client: Verbs, owner: Owner, progress: Progress, cause: str) -> bool:
    """Record that the runner of an apply could not upload its state. Return False without a durable inputs Secret."""
    return annotate_durable(client, owner, {keys.APPLY_PROGRESS: with_unsaved_state(progress, cause)})


def record_unconfirmed(client: Verbs, owner: Owner, job: str) -> bool:
    """Record that the outcome of an apply Job is unknown. Return False if there is no durable inputs Secret."""
    return annotate_durable(client, owner, {keys.UNCONFIRMED_APPLY: job})


def clear_unconfirmed(client: Verbs, owner: Owner) -> bool:
    """Remove the annotations that record an apply Job of unknown outcome and its progress.

    They are on the durable inputs Secret. Return False if that Secret does not exist.
    """
    return annotate_durable(client, owner, {keys.UNCONFIRMED_APPLY: None, keys.APPLY_PROGRESS: None})


def clear_after_restore(client: Verbs, owner: Owner) -> bool:
    """Record a successful restore Job on the durable inputs Secret, and remove annotations about the old state."""
    annotations = {keys.APPLIED: keys.TRUE, keys.MAY_HAVE_APPLIED: None, keys.UNCONFIRMED_APPLY: None}
    return annotate_durable(client, owner, annotations)


def annotate_durable(
    client: Verbs, owner: Owner, annotations: Mapping[str, str | None], **more: Object
) -> bool:
    """Set or, with None, remove annotations of the durable inputs Secret. Return False if the Secret does not exist.

    The patch has no resourceVersion precondition, so it never conflicts.
    """
    patch = {"metadata": {"annotations": dict(annotations)}, **more}
    try:
        client.patch(SECRET, names.durable_inputs_secret(owner.kind, owner.name), patch, owner.namespace)
    except NotFound:
        return False
    return True


def add_unpullable(client: Verbs, owner: Owner, image: str, records: Records) -> None:
    """Add an image to the durable inputs Secret's list of images that could not be pulled.

    Only the object's reconciles write this list, and they never run concurrently, so no update is lost.
    """
    if image not in records.unpullable_images:
        images = [*records.unpullable_images, image][-MAX_UNPULLABLE:]
        annotate_durable(client, owner, {keys.UNPULLABLE_IMAGES: msgspec.json.encode(images).decode()})
