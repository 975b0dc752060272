"""``captf state``: inspect the state of an object and its backups, restore a backup, or import a state file.

Resource attributes are never printed. Output values are printed only with `--show-sensitive`.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, BinaryIO

import click
import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import Condition
from captf_controllers.cli import inventory
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.diagnosis import age, when
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.output_types import type_expression
from captf_controllers.cli.screens.canvas import Span, as_text, table
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import ConfirmOptions, ask, patch_inspected, poll_until
from captf_controllers.jobs.views import JobPhase
from captf_controllers.observe.evidence import retained_by
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.backups import (
    BackupNameConflictError,
    BackupSet,
    BackupWriter,
    list_backups,
    verify_backup,
)
from captf_controllers.state.lock import Lock, LockKind, read_lock
from captf_controllers.state.parsing import (
    DATA_KEY,
    State,
    StateUnreadable,
    assemble,
    classify,
    parse_payload,
)
from captf_controllers.state.pushed import MAX_FILE_BYTES, InvalidStateFileError, rewrite
from captf_controllers.state.reader import fetch_state
from captf_runtime.objects import Object, annotations_of, format_time, labels_of, name_of

#: The maximum number of added or removed addresses to print.
SHOWN = 20


# Reading -------------------------------------------------------------------------------------------


def _print(as_json: bool, document: object, lines: Iterable[str]) -> None:
    for line in [json.dumps(document, indent=2, ensure_ascii=False)] if as_json else lines:
        click.echo(line)


def list_addresses(connection: Connection, target: Target, *, as_json: bool) -> None:
    """Print the address of every managed resource in the object's state."""
    _, addresses = _read(connection, Owner.of(connection.get(target)))
    _print(as_json, addresses, addresses)


def show(connection: Connection, target: Target, *, as_json: bool, show_sensitive: bool) -> None:
    """Print the metadata of the state, the number of its resources, and the names and types of its outputs."""
    owner = Owner.of(connection.get(target))
    state, addresses = _read(connection, owner)
    lock = read_lock(connection.client, owner)
    document = _document(state, addresses, lock, show_sensitive=show_sensitive)
    _print(as_json, document, _show_lines(document, retained_by(state.secrets, other_than=owner.uid)))


def backups(connection: Connection, target: Target, *, as_json: bool) -> None:
    """Print the backups of the state, newest first, and verify each against its recorded digest."""
    obj = connection.get(target)
    owner = Owner.of(obj)
    sets = list_backups(connection.client, owner.namespace, owner.suffix)
    documents = [_backup(item, _check(connection, owner.namespace, item)) for item in sets]
    rows = [("SERIAL", "TAKEN", "AGE", "BYTES", "RESOURCES", "CHECK", "NAME")]
    for item, one in zip(sets, documents, strict=True):
        old = age(connection.clock.now() - item.taken_at)
        rows.append(
            (one["serial"], one["takenAt"], old, one["bytes"], one["resources"], one["check"], item.name)
        )
    lines = list(map(as_text, table([[Span(str(cell)) for cell in row] for row in rows])))
    if requested := annotations_of(obj).get(keys.RESTORE_STATE):
        lines.append(f"{keys.RESTORE_STATE}={one_line(requested)} is set on the object.")
    _print(
        as_json,
        documents,
        lines if sets else [f"{target.resource} {target.name} has no backup of its state."],
    )


def _read(connection: Connection, owner: Owner) -> tuple[State, tuple[str, ...]]:
    """Return the state and its resource addresses. Raises click.ClickException if it is missing or unreadable."""
    secrets = fetch_state(connection.client, owner.namespace, owner.suffix)
    base = names.state_secret(owner.suffix)
    if not secrets:
        raise click.ClickException(
            f"{owner.kind} {owner.namespace}/{owner.name} has no state: there is no Secret {base}"
        )
    reading = classify(owner.suffix, secrets)
    reason, message = reading.reason, reading.message
    try:
        if reading.state is not None:
            return reading.state, managed_addresses(base, secrets)
    except StateUnreadable as error:
        reason, message = error.problem.reason, error.message
    raise click.ClickException(f"the state cannot be read ({reason}): {one_line(message)}")


def _document(state: State, addresses: Sequence[str], lock: Lock, *, show_sensitive: bool) -> dict[str, Any]:
    outputs = [
        {"name": one_line(name), "type": type_expression(output.type), "sensitive": True}
        | ({"value": msgspec.json.decode(output.value)} if show_sensitive else {})
        for name, output in sorted(state.outputs.items())
    ]
    return {
        "serial": state.serial,
        "lineage": one_line(state.lineage),
        "terraformVersion": one_line(state.terraform_version),
        "managedResources": state.managed_resources,
        "resourceInstances": len(addresses),
        "secrets": [name_of(secret) for secret in state.secrets],
        "bytes": state.bytes,
        "inputsHash": state.inputs_hash,
        "lock": {
            "state": lock.kind.value,
            "holder": lock.info.who,
            "operation": lock.info.operation,
            "created": lock.info.created,
        },
        "outputs": outputs,
    }


def _show_lines(document: dict[str, Any], retained_from: str) -> Iterator[str]:
    rows = [
        ("Serial", document["serial"]),
        ("Lineage", document["lineage"]),
        ("Terraform version", document["terraformVersion"]),
        ("Managed resources", f"{document['managedResources']} ({document['resourceInstances']} instances)"),
        ("Secrets", ", ".join(document["secrets"])),
        ("Compressed bytes", document["bytes"]),
        ("Inputs hash", document["inputsHash"] or "none: no apply succeeded on this state"),
        ("Lock", _lock_text(document["lock"])),
    ]
    if retained_from:
        rows.append(("Retained", f"from an earlier object of this name, UID {retained_from}"))
    yield from (f"{name + ':':<19}{one_line(str(value))}" for name, value in rows)
    yield "Outputs:" if document["outputs"] else "Outputs:           none"
    for output in document["outputs"]:
        line = f"  {output['name']}: {output['type']}"
        if "value" in output:
            line += f" = {one_line(json.dumps(output['value'], ensure_ascii=False))}"
        yield line


def _lock_text(lock: dict[str, str]) -> str:
    if lock["state"] == LockKind.FREE:
        return "free"
    description = {
        LockKind.ALIVE: "held by a running Job of the object",
        LockKind.STALE: "stale, from a Job that no longer exists; the next Job releases it",
        LockKind.FOREIGN: "held by another process",
    }[LockKind(lock["state"])]
    return f"{description} ({lock['holder'] or 'unknown'}, {lock['operation'] or 'unknown operation'})"


def _check(connection: Connection, namespace: str, item: BackupSet) -> str:
    if not item.complete:
        return "incomplete"
    if not item.digest:
        return "no-digest"
    return "ok" if verify_backup(connection.client, namespace, item) else "damaged"


def _backup(item: BackupSet, check: str) -> dict[str, Any]:
    return {
        "serial": item.serial,
        "takenAt": format_time(item.taken_at),
        "bytes": item.bytes,
        "resources": item.resources,
        "complete": item.complete,
        "check": check,
        "lineage": item.lineage,
        "digest": item.digest,
        "sourceJob": item.source_job,
        "name": item.name,
        "secrets": list(item.chunks),
    }


# Restoring -----------------------------------------------------------------------------------------


def restore(connection: Connection, target: Target, serial: int, flags: ConfirmOptions) -> None:
    """Request the restore of a backup, and optionally wait for the result."""
    inspection = Inspection.of(connection, target)
    backup = _select_backup(inspection, serial)
    _check_restorable(inspection)
    if inspection.paused:
        raise click.ClickException(f"{inspection.short} is paused: no restore starts until it is unpaused")
    what = f"the backup with serial {serial}, taken {when(backup.taken_at, inspection.now)}"
    _preview(inspection, what, inventory.of_backup(connection.client, inspection.namespace, backup))
    if inspection.mutable and not inspection.deleting:
        click.echo("An apply follows if the current inputs differ from the inputs of the restored state.")
    ask(flags.yes, f"Restore serial {serial}?")
    _request(inspection, serial, flags)


def push(
    connection: Connection, target: Target, file: BinaryIO, module: str, to_module: str, flags: ConfirmOptions
) -> None:
    """Store a state file as a backup of the object, and request the restore of that backup."""
    inspection = _inspect_for_push(connection, target)
    owner, sets, present = inspection.owner, _backup_sets(inspection), inspection.state
    known = (present.serial if present else 0, inspection.status.last_restored_serial or 0)
    serial = max(*known, *(item.serial for item in sets)) + 1
    try:
        pushed = rewrite(
            file.read(MAX_FILE_BYTES + 1),
            module,
            serial=serial,
            guarded=not inspection.deleting,
            to_module=to_module,
        )
        base = names.state_secret(owner.suffix)
        secrets: list[Object] = [
            {
                "metadata": {"name": names.chunk_name(base, index)},
                "data": {DATA_KEY: base64.b64encode(chunk).decode()},
            }
            for index, chunk in enumerate(pushed.chunks)
        ]
        _preview(inspection, f"the file, restored as serial {serial}", managed_addresses(base, secrets))
        if pushed.left_out:
            click.echo(f"Resources outside of {module}, which are not imported: {pushed.left_out}.")
        if not inspection.deleting:
            click.echo(
                "An apply follows. It waits for approval if it would change or destroy any of these resources."
            )
        ask(flags.yes, "Push this state?")
        if _fingerprint(_inspect_for_push(connection, target)) != _fingerprint(inspection):
            raise InvalidStateFileError(
                "the object or its state changed after the preview; run the command again"
            )
        payload, cluster = assemble(base, secrets), labels_of(inspection.obj).get(labels.CLUSTER_NAME, "")
        BackupWriter(owner, cluster, payload, parse_payload(payload), inspection.now).store(
            connection.client, sets
        )
    except (InvalidStateFileError, StateUnreadable, BackupNameConflictError) as error:
        raise click.ClickException(f"the state was not pushed: {error}") from None
    if not inspection.deleting:
        patch_inspected(inspection, {keys.PUSHED_STATE: str(serial)})
    if inspection.paused:
        patch_inspected(inspection, {keys.RESTORE_STATE: str(serial)})
        click.echo(
            "The state is stored. When you unpause the object, it is restored before any other Job runs."
        )
    else:
        _request(inspection, serial, flags)


def _inspect_for_push(connection: Connection, target: Target) -> Inspection:
    inspection = Inspection.of(connection, target)
    if inspection.facts is None:
        raise click.ClickException(f"you may not {', '.join(inspection.not_read)}, which a push needs")
    _check_restorable(inspection)
    if any(view.op == "apply" and not view.is_finished for view in inspection.jobs.views):
        raise click.ClickException(
            "an apply is running, and the pushed state would miss the resources that it creates: wait for it to finish"
        )
    if not (inspection.mutable or inspection.deleting) and inspection.ledger.applied:
        raise click.ClickException(
            "this machine has already been applied and is immutable: restore a backup, or push to a new machine"
        )
    return inspection


def _fingerprint(inspection: Inspection) -> object:
    return (
        inspection.uid,
        inspection.deleting,
        inspection.paused,
        inspection.state and (inspection.state.lineage, inspection.state.serial),
    )


def _request(inspection: Inspection, serial: int, flags: ConfirmOptions) -> None:
    if inspection.status.last_restored_serial == serial:
        # The controller restores a serial only once per request, so the old request must be removed first.
        click.echo("An earlier request already restored this serial or failed. Removing that request first.")
        patch_inspected(inspection, {keys.RESTORE_STATE: None})
        if (
            poll_until(inspection, flags.timeout, lambda now: None if now.status.last_restored_serial else "")
            is None
        ):
            raise click.ClickException("the object was deleted while waiting")
    earlier = frozenset(view.name for view in inspection.jobs.views if view.op == "restore")
    before = inspection.conditions.get(types.RESTORE_JOB_SUCCEEDED)
    patch_inspected(inspection, {keys.RESTORE_STATE: str(serial)})
    click.echo(f"{keys.RESTORE_STATE}={serial} is set.")
    if not flags.wait:
        return
    result = poll_until(inspection, flags.timeout, lambda now: _outcome(now, serial, earlier, before))
    if result is None:
        click.echo("The object has been deleted. A deletion continues automatically after a restore.")
    elif result:
        raise click.ClickException(result)
    else:
        click.echo(f"Serial {serial} is restored.")
        if inspection.deleting:
            click.echo("The destroy starts next. Run captf why to see its progress.")


def _backup_sets(inspection: Inspection) -> Sequence[BackupSet]:
    if inspection.backups is None:
        raise click.ClickException(f"you may not {', '.join(inspection.not_read)}, which a restore needs")
    return inspection.backups


def _select_backup(inspection: Inspection, serial: int) -> BackupSet:
    sets = _backup_sets(inspection)
    listed = ", ".join(map(str, inspection.complete_serials)) or "none"
    same = [item for item in sets if item.serial == serial]
    complete = [item for item in same if item.complete]
    if not complete:
        why = "the backup is incomplete" if same else "no backup has this serial"
        raise click.ClickException(f"serial {serial}: {why}; complete backups: {listed}")
    for item in complete:
        if verify_backup(inspection.client, inspection.namespace, item):
            return item
    raise click.ClickException(
        f"serial {serial}: the backup is damaged (digest mismatch); complete backups: {listed}"
    )


def _check_restorable(inspection: Inspection) -> None:
    name, facts = inspection.short, inspection.facts
    if inspection.external:
        raise click.ClickException(f"{name} is externally managed ({keys.MANAGED_BY}): no restore starts")
    if facts is None:
        return
    if facts.retained_by:
        raise click.ClickException(
            f"{name} found the state of an earlier object: adopt it with spec.adoptRetainedState: true, or "
            "delete its Secrets, before anything is restored"
        )
    if not inspection.deleting:
        return
    if not inspection.held_by_captf:
        raise click.ClickException(f"CAPTF has already removed its finalizer from {name}: no restore starts")
    if facts.policy == "Retain":
        raise click.ClickException(f"{name} is being deleted with deletionPolicy Retain: no restore starts")
    if facts.hold is None:
        raise click.ClickException(
            f"{name} is being deleted and its deletion is not held: a restore would be ignored"
        )
    if facts.abandon_requested:
        raise click.ClickException(
            f"{name} is about to be abandoned: remove the annotation {keys.ABANDON_INFRASTRUCTURE} first"
        )


def _preview(inspection: Inspection, what: str, then: Sequence[str] | None) -> None:
    click.echo(f"{inspection.title}: its state will be replaced with {what}.")
    now = inventory.of_state(inspection.client, inspection) if inspection.state else None
    if (reading := inspection.reading) and not inspection.state:
        click.echo(
            "The current state is missing." if reading.no_state else "The current state is unreadable."
        )
    if now is not None and then is not None:
        click.echo(f"Changes compared with {now.source}:")
        _difference("removed from the state", set(now.addresses) - set(then))
        _difference("added to the state", set(then) - set(now.addresses))
    elif then is not None:
        _difference("resources in the new state", set(then))
    if inspection.deleting:
        click.echo("The deletion is held; the destroy starts when the state is readable again.")


def _difference(what: str, addresses: set[str]) -> None:
    click.echo(f"  {what}: {len(addresses) or 'none'}")
    for address in sorted(addresses)[:SHOWN]:
        click.echo(f"    {address}")
    if len(addresses) > SHOWN:
        click.echo(f"    … and {len(addresses) - SHOWN} more")


def _outcome(now: Inspection, serial: int, earlier: frozenset[str], before: Condition | None) -> str | None:
    """Return "" if the requested state restore succeeded, its error message if it failed, or None while it is pending.

    The Job of this request is the restore Job that is not in ``earlier``. If it has been pruned, the condition still
    names it. ``before`` is the condition of an earlier request and is ignored.
    """
    condition = now.conditions.get(types.RESTORE_JOB_SUCCEEDED)
    for view in now.jobs.views:
        if view.op != "restore" or view.name in earlier or not view.is_finished:
            continue
        if view.annotations.get(storage_keys.RESTORE_SERIAL) != str(serial):
            continue
        if view.phase is JobPhase.SUCCEEDED:
            return ""
        # The next reconcile reports the error in the condition.
        reported = (
            condition is not None
            and condition != before
            and now.recorded_conditions[condition.type].job == view.name
        )
        return one_line(condition.message) if condition is not None and reported else None
    if condition is None or condition == before:
        return None
    if condition.reason == reasons.RESTORE_BACKUP_NOT_FOUND:
        return one_line(condition.message)
    job = now.recorded_conditions[condition.type].job
    if not job or job in earlier or any(view.name == job for view in now.jobs.views):
        return None
    return "" if condition.status == types.TRUE else one_line(condition.message)
