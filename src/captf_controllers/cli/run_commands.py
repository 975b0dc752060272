"""``captf refresh``, ``captf drift`` and ``captf retry``: request a run now, and follow it in the object's status."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import click

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api.kinds import workload_kind
from captf_controllers.api.workspace import RequestType, RunRequest
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.target import Target
from captf_controllers.cli.why.findings import diagnose
from captf_controllers.cli.why.layout import as_text
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.run_requests import ANNOTATIONS
from captf_controllers.status.conditions import Conditions
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import format_micro_time, has_finalizer, uid_of

#: The exit status of a drift check that succeeded and found drift. Click uses 2 for invalid arguments.
DRIFT_FOUND: Final = 3
#: Seconds between two polls. Each poll reads only the object.
_INTERVAL: Final = 1.0


def request_run(
    connection: Connection, target: Target, type_: RequestType, *, wait: bool, timeout: float
) -> None:
    """Request a run and print its Job. With `wait`, also print the Job's result.

    Raises:
        click.ClickException: the request is blocked or rejected, the Job failed, or `timeout` seconds have passed.
        click.exceptions.Exit: a drift check found drift.
    """
    before = Evidence(obj=connection.get(target), now=connection.clock.now())
    short, key = f"{target.resource} {target.name}", ANNOTATIONS[type_]
    if before.annotation(keys.MANAGED_BY) is not None:
        raise click.ClickException(f"{short} is externally managed ({keys.MANAGED_BY}): no Job starts")
    if _is_released(before):
        raise click.ClickException(f"CAPTF has already removed its finalizer from {short}: no Job starts")
    value = format_micro_time(before.now)
    patch = {"metadata": {"uid": before.uid, "annotations": {key: value}}}
    connection.client.patch(before.kind, before.name, patch, before.namespace)
    click.echo(f"{key}={value} is set.")

    shown = ""
    for latest in _poll(connection, target, before.uid, timeout):
        # Another user's request replaces this one. Its run starts later, so it serves both.
        annotated = latest.annotation(key)
        request = next((one for one in latest.status.run_requests or () if one.type == type_), None)
        if request is not None and annotated == request.requested_at != before.annotation(key):
            value = request.requested_at
        if request is None or request.requested_at != value:
            if _is_released(latest):
                break
            if annotated in (None, before.annotation(key)):
                raise click.ClickException(f"the request was withdrawn: another client reverted {key}")
            continue
        progress = f"Job {request.job} has started" if request.job else request.message or ""
        if request.phase in ("Blocked", "Rejected"):
            raise _not_started(connection, latest, request)
        if progress not in ("", shown):
            shown = progress
            click.echo(f"{one_line(progress)}.")
        if request.phase in ("Succeeded", "Failed"):
            return _print_result(latest, request) if wait else None
        if request.job and not wait:
            return None
    if not (before.deleting and type_ == "retry"):
        raise click.ClickException(f"{short} was deleted before the {type_} finished")
    return click.echo("The deletion has finished.")


def _is_released(evidence: Evidence) -> bool:
    return evidence.deleting and not has_finalizer(evidence.obj, evidence.owner.finalizer)


def _poll(connection: Connection, target: Target, uid: str, timeout: float) -> Iterator[Evidence]:
    """Yield the object until it is deleted or recreated. After `timeout` seconds, print its diagnosis and fail."""
    deadline = connection.clock.monotonic() + timeout
    while True:
        connection.pause(_INTERVAL)
        try:
            obj = connection.client.get(workload_kind(target.kind), target.name, connection.namespace)
        except NotFound:
            return
        if uid_of(obj) != uid:
            return
        yield Evidence(obj=obj, now=connection.clock.now())
        if connection.clock.monotonic() >= deadline:
            click.echo(as_text(diagnose(Inspection(connection, obj))), nl=False)
            raise click.ClickException(
                f"timed out after {timeout:g} seconds waiting for {target.resource} {target.name} (--timeout); "
                "the request is not cancelled"
            )


def _not_started(connection: Connection, evidence: Evidence, request: RunRequest) -> click.ClickException:
    """Print the object's problems, and return the error for a blocked or rejected request."""
    if not (diagnosis := diagnose(Inspection(connection, evidence.obj))).healthy:
        click.echo(as_text(diagnosis), nl=False)
    text = f"the {request.type} request is {request.phase.lower()}. {one_line(request.message or '')}."
    if request.phase == "Blocked":
        withdraw = evidence.owner.command("annotate", f"{ANNOTATIONS[request.type]}-")
        text += f" It stays open until that is resolved. To withdraw it, run: {withdraw}"
    return click.ClickException(text)


def _print_result(evidence: Evidence, request: RunRequest) -> None:
    message = one_line(request.message or "")
    if request.phase == "Failed":
        raise click.ClickException(message)
    click.echo(f"{message}.")
    health = Conditions.of(evidence.status.conditions).get(types.INFRASTRUCTURE_HEALTHY)
    last = evidence.status.last_run
    if request.type == "refresh" and health is not None:
        detail = f": {one_line(health.message)}" if health.message else "."
        click.echo(f"{health.type} is {health.status} ({health.reason}){detail}")
    if request.drift_detected:
        if last is not None and last.job == request.job and last.drift is not None:
            for address in last.drift.resources or ():
                click.echo(f"  {one_line(address)}")
        raise click.exceptions.Exit(DRIFT_FOUND)
