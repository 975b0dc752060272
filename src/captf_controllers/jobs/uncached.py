"""Handles Jobs that are missing from the cache because the cache is stale, or the Job was orphaned or deleted.

If a stale list showed no active Job, a reconcile could read a state that a Job is still writing, clear
`status.activeJob`, or remove the finalizer while infrastructure exists. The Jobs that the object's status and run lease
name are therefore first looked up on the API server.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

from captf_controllers.api import names
from captf_controllers.api.kinds import workload_kind
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.podspec import controller_reference
from captf_controllers.jobs.views import JobView, find_job
from captf_controllers.json_paths import mapping_at
from captf_runtime.client.errors import Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import JOB, Object, controller_of, metadata, resource_version_of, uid_of


def find_uncached_job(
    leases: Leases, views: Sequence[JobView], created: datetime, named: str
) -> JobView | None:
    """Return a Job of the object that exists on the API server but is missing from the cached `views`, or None.

    The candidates are the Job `named` in the object's status and the holder of its run lease.
    """
    owner, listed = leases.owner, {view.name for view in views}
    job = leases.job(named) if named and named not in listed else None
    if job and (job.owner_uid == owner.uid or is_orphaned(job, owner, created)):
        return job
    lease = leases.live()
    job = leases.job(lease.holder) if lease and lease.holder not in listed else None
    # Another object's Job does not indicate a stale cache. Acquiring the lease waits for such a Job.
    return job if job and job.is_of(owner.kind, owner.name) else None


def is_orphaned(job: JobView, owner: Owner, created: datetime) -> bool:
    """Return whether an uncached Job belongs to the object but has lost its owner reference or labels.

    `kubectl delete --cascade=orphan` removes the owner references from everything that the object owns, including a
    running Job. The Job must have a name that this object generates, and must not be older than the object.
    """
    if job.owner_uid not in ("", owner.uid) or not names.job_op(owner.kind, owner.name, job.name):
        return False
    labelled = (job.owner_kind, job.owner_name) == (owner.kind, names.label_value(owner.name))
    return not (job.owner_uid and labelled) and job.created >= created.replace(microsecond=0)


def readopt_job(client: Verbs, owner: Owner, name: str) -> bool:
    """Restore the owner reference and labels of an orphaned Job. Return False if it was changed or deleted meanwhile.

    Without them, the Job would never be listed, its outcome would not be recorded, and the object would wait forever.
    """
    try:
        job = client.get(JOB, name, owner.namespace)
        controller = controller_of(job)
        if controller is not None and controller.uid != owner.uid:
            return False
        patch: Object = {
            "resourceVersion": resource_version_of(job),
            "labels": names.owner_labels(owner.kind, owner.name),
        }
        if controller is None:
            others = metadata(job).get("ownerReferences") or []
            reference = controller_reference(owner)
            patch["ownerReferences"] = [*(item for item in others if item.get("uid") != owner.uid), reference]
        client.patch(JOB, name, {"metadata": patch}, owner.namespace)
    except (NotFound, Conflict):
        return False
    return True


def has_vanished(client: Verbs, owner: Owner, name: str) -> bool:
    """Return whether the Job in `status.activeJob` no longer exists, or has been replaced by another controller's Job.

    The object is read from the API server. A stale copy could still name a Job after `clear_active_job`.
    """
    found = find_job(client, owner.namespace, name)
    if found is None or found.owner_uid not in ("", owner.uid):
        with suppress(NotFound):
            return bool(_version_if_active(client, owner, name))
    return False


def clear_active_job(client: Verbs, owner: Owner, job: str) -> Object | None:
    """Clear `status.activeJob` before the Job is deleted, so that the Job is not reported as vanished.

    Return the patched object, or None if its status does not name the Job.
    """
    version = _version_if_active(client, owner, job)
    if not version:
        return None
    patch: Object = {"metadata": {"resourceVersion": version}, "status": {"activeJob": None}}
    return client.patch(workload_kind(owner.kind), owner.name, patch, owner.namespace, subresource="status")


def _version_if_active(client: Verbs, owner: Owner, job: str) -> str:
    """Return the object's current resourceVersion if its `status.activeJob` names the Job, or else ""."""
    live = client.get(workload_kind(owner.kind), owner.name, owner.namespace)
    named = uid_of(live) == owner.uid and mapping_at(live, "status", "activeJob").get("name") == job
    return resource_version_of(live) if named else ""
