"""Creates a Job, or adopts it if it already exists.

A Job's name is derived from its inputs, so a repeated start finds the existing Job instead of creating a duplicate.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from captf_controllers.jobs.leases import Claim, Leases
from captf_controllers.jobs.views import JobView, delete_job, view_job
from captf_runtime.client import errors
from captf_runtime.objects import JOB, Object, name_of

#: The timeout of the create, including retries. The lease is under 30 s old and cannot be taken over before 60 s.
CREATE_TIMEOUT_SECONDS: Final = 20.0

#: Errors that prove this request created no Job. An earlier request may have, because the API server checks quotas
#: before it checks whether the name exists.
_REJECTIONS: Final = (
    errors.Invalid,
    errors.Forbidden,
    errors.Unauthorized,
    errors.BadRequest,
    errors.RequestTooLarge,
    errors.NotFound,
)


@dataclass(frozen=True, slots=True)
class Launched:
    """The Job exists and is running. `adopted` is true if it existed before this start."""

    job: JobView
    adopted: bool = False


@dataclass(frozen=True, slots=True)
class Deferred:
    """No Job was created, for a temporary reason. The caller should requeue soon."""

    reason: str


def launch(claim: Claim, job: Object) -> Launched | Deferred:
    """Create the Job after the `Claim` has acquired the Leases that allow it to run.

    Repeated calls create at most one Job. The leases are released only if the Job provably does not exist, so they are
    kept after an ambiguous error such as a timeout.
    """
    if stale := claim.use():
        return Deferred(stale)
    job["metadata"].setdefault("annotations", {}).update(claim.job_annotations())
    try:
        launched = _create_or_adopt(claim.leases, job)
    except _REJECTIONS:
        claim.withdraw()
        raise
    if isinstance(launched, Deferred):
        claim.withdraw()
    return launched


def _create_or_adopt(leases: Leases, job: Object) -> Launched | Deferred:
    client, owner, name = leases.client, leases.owner, name_of(job)
    try:
        created = client.create(JOB, job, owner.namespace, metadata_only=True, timeout=CREATE_TIMEOUT_SECONDS)
        return Launched(view_job(job | {"metadata": created["metadata"]}))
    except errors.AlreadyExists:
        if (found := leases.job(name)) is None:
            raise  # The Job was deleted in the meantime, so its outcome is unknown.
    if found.owner_uid == owner.uid:
        if found.is_finished:
            return Deferred(f"Job {name} has already finished, and its outcome is not recorded yet")
        return Launched(found, adopted=True)
    if found.of_workload and not found.is_of(owner.kind, owner.name):
        return Deferred(f"Job {name} belongs to another object whose Job names collide with this object's")
    if not found.is_finished:
        return Deferred(f"Job {name} of an earlier object with the same name is still running")
    delete_job(client, found)
    return Deferred(f"Deleted Job {name}, which belonged to an earlier object with the same name")
