"""``captf unlock``: show who holds the state lock, and release it unless a running Job of the object holds it.

The command clears the holder of the lock Lease, as `terraform force-unlock` does. It never deletes the Lease: a missing
Lease would count as evidence that an apply never locked the state and therefore changed nothing. It does not change the
records of an interrupted apply either, so an object that is held because of one stays held.
"""

from __future__ import annotations

from collections.abc import Iterator

import click

from captf_controllers.api import names, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.cli.connection import Connection
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import ask
from captf_controllers.jobs.views import JobView, active_job, find_job, list_jobs
from captf_controllers.state.lock import Lock, LockKind, holder_pod, is_pod_gone
from captf_runtime.client.errors import Conflict, NotFound
from captf_runtime.objects import LEASE, resource_version_of

#: Operations, as Terraform records them in a lock, that change no infrastructure.
_READ_ONLY = frozenset({"OperationTypePlan", "OperationTypeRefresh"})


def unlock(connection: Connection, target: Target, *, lock_id: str, yes: bool) -> None:
    """Print the holder of the object's state lock, ask for confirmation, and release exactly that lock.

    Raises:
        click.ClickException: a running Job may hold the lock, its ID is not `lock_id`, or it changed meanwhile.
        ApiError: a request failed. The lock is not released unless the Jobs and the holder's pod could be read.
    """
    client, owner = connection.client, Owner.of(connection.get(target))
    title, name = f"{owner.kind} {owner.namespace}/{owner.name}", names.state_lock_lease(owner.suffix)
    try:
        lease = client.get(LEASE, name, owner.namespace)
    except NotFound:
        lease = {}
    lock, _ = holder_pod(lease, owner)
    if lock.kind is LockKind.FREE:
        click.echo(f"{title}: its state is not locked.")
        return
    click.echo(f"{title}: its state is locked.")
    details = {
        "Holder": lock.info.who,
        "Operation": lock.info.operation,
        "Since": lock.info.created,
        "ID": lock.id,
    }
    for label, value in details.items():
        click.echo(f"  {label + ':':<11}{value or 'unknown'}")
    if lock_id and lock_id != lock.id:
        raise click.ClickException(
            f"the lock was not released, because its ID is not {lock_id!r} (--lock-id)"
        )
    active = active_job(list_jobs(client, owner.namespace, owner.kind, owner.name, uid=owner.uid))
    own_job = names.job_of_pod(owner.kind, owner.name, lock.info.host)
    _check_holder_has_ended(connection, lock, own_job, active)
    click.echo("\n" + "\n".join(_consequences(lock, own_job, active)))
    ask(yes, "Release this lock?")
    # Locking and unlocking both update the Lease, so its resourceVersion identifies the lock that was shown.
    metadata = {"resourceVersion": resource_version_of(lease), "annotations": {storage_keys.LOCK_INFO: None}}
    try:
        client.patch(LEASE, name, {"metadata": metadata, "spec": {"holderIdentity": None}}, owner.namespace)
    except (Conflict, NotFound):
        raise click.ClickException(
            "the lock changed after it was shown, so it was not released: run the command again"
        ) from None
    click.echo("The lock is released.")


def _check_holder_has_ended(
    connection: Connection, lock: Lock, own_job: str | None, active: JobView | None
) -> None:
    """Raise click.ClickException if a Job of the object or its pod may still use the lock."""
    client, namespace, pod = connection.client, connection.namespace, lock.info.host
    if own_job is None:
        if pod or active is None:
            return
        problem = f"its holder is unknown and may be Job {active.name}, which is running"
    elif not is_pod_gone(client, namespace, pod):
        problem = f"pod {pod} of Job {own_job} holds it and is still running"
    elif (job := find_job(client, namespace, own_job)) is not None and not job.is_finished:
        problem = f"Job {own_job} holds it and has not finished"
    else:
        return
    raise click.ClickException(f"the lock was not released, because {problem}: wait until the Job has ended")


def _consequences(lock: Lock, own_job: str | None, active: JobView | None) -> Iterator[str]:
    if own_job is not None:
        yield f"The holder is a pod of Job {own_job}, which has ended. The next Job would also release this lock."
        yield "If that Job was an interrupted apply and the object is held, it stays held: see captf why."
        return
    yield "The holder is not a Job of this object. Make sure that it has stopped: two writers can corrupt the state."
    if lock.info.operation not in _READ_ONLY:
        yield "If it was interrupted, it may have created resources that are not in the state. CAPTF has no record of"
        yield "them: an apply would create them again, and a destroy would leave them running. Check this first."
    if active is not None:
        yield f"The {active.op} Job {active.name} is running, and continues as soon as the lock is released."
