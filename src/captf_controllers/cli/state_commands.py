"""``captf state``: inspect the state of an object and its backups.

Of the attributes of a resource, only the name and the ID are printed. Output values are printed only
with `--show-sensitive`.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterable, Iterator
from typing import Any

import click
import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.documents import print_document
from captf_controllers.cli.output_types import type_expression
from captf_controllers.cli.screens.canvas import Span, as_text, on_terminal, table
from captf_controllers.cli.state_retained import object_or_retained
from captf_controllers.cli.target import Target
from captf_controllers.cli.why.diagnosis import age
from captf_controllers.observe.evidence import retained_by
from captf_controllers.state.backups import BackupSet, list_backups, verify_backup
from captf_controllers.state.descriptions import Resources, managed_resources
from captf_controllers.state.lock import Lock, LockKind, read_lock
from captf_controllers.state.missing import missing_in
from captf_controllers.state.parsing import State, StateUnreadable, classify
from captf_controllers.state.reader import fetch_state
from captf_runtime.objects import annotations_of, format_time, name_of


def _print(output: str, document: object, lines: Iterable[str]) -> None:
    if output != "text":
        print_document(json.dumps(document, indent=2, ensure_ascii=False), output)
        return
    for line in lines:
        click.echo(line)


def list_addresses(connection: Connection, target: Target, *, output: str) -> None:
    """Print the address of every managed resource in the object's state. The output `wide` adds names and IDs."""
    state, resources = _read(connection, Owner.of(object_or_retained(connection, target)))
    if output != "wide":
        _print(output, list(resources), resources)
        return
    rows = [["ADDRESS", "NAME", "ID"]]
    rows += ([address, one.name or "<none>", one.id or "<none>"] for address, one in resources.items())
    if missing := {one.address: one_line(one.since) or "<unknown>" for one in missing_in(state).entries}:
        rows = [[*rows[0], "MISSING SINCE"], *([*row, missing.get(row[0], "<none>")] for row in rows[1:])]
    for line in table([[Span(cell) for cell in row] for row in rows]):
        click.echo(as_text(line))


def show(connection: Connection, target: Target, *, output: str, show_sensitive: bool) -> None:
    """Print the metadata of the state, the number of its resources, and the names and types of its outputs."""
    obj = object_or_retained(connection, target)
    owner = Owner.of(obj)
    state, resources = _read(connection, owner)
    lock = read_lock(connection.client, owner)
    document = _document(state, resources, lock, show_sensitive=show_sensitive)
    live_uid = owner.uid if "spec" in obj else ""
    _print(output, document, _show_lines(document, retained_by(state.secrets, other_than=live_uid)))


def backups(connection: Connection, target: Target, *, output: str) -> None:
    """Print the backups of the state, newest first, and verify each against its recorded digest."""
    obj = object_or_retained(connection, target)
    owner = Owner.of(obj)
    sets = list_backups(connection.client, owner.namespace, owner.suffix)
    documents = [_backup(item, _check(connection, owner.namespace, item)) for item in sets]
    rows = [("SERIAL", "TAKEN", "AGE", "BYTES", "RESOURCES", "CHECK", "NAME")]
    for item, one in zip(sets, documents, strict=True):
        old = age(connection.clock.now() - item.taken_at)
        rows.append(
            (one["serial"], one["takenAt"], old, one["bytes"], one["resources"], one["check"], item.name)
        )
    cells = table([[Span(str(cell)) for cell in row] for row in rows])
    lines = list(map(as_text, cells))
    if on_terminal() and max(map(len, lines)) > shutil.get_terminal_size().columns:
        lines = [as_text(row[:-1]) for row in cells]  # A backup is selected by its serial, not by its name.
    if requested := annotations_of(obj).get(keys.RESTORE_STATE):
        lines.append(f"{keys.RESTORE_STATE}={one_line(requested)} is set on the object.")
    _print(
        output,
        documents,
        lines if sets else [f"{target.resource} {target.name} has no backup of its state."],
    )


def _read(connection: Connection, owner: Owner) -> tuple[State, Resources]:
    """Return the state and its resources. Raises click.ClickException if it is missing or unreadable."""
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
            return reading.state, managed_resources(base, secrets)
    except StateUnreadable as error:
        reason, message = error.problem.reason, error.message
    raise click.ClickException(f"the state cannot be read ({reason}): {one_line(message)}")


def _document(state: State, resources: Resources, lock: Lock, *, show_sensitive: bool) -> dict[str, Any]:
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
        "resourceInstances": len(resources),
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
            line += f" = {_exact_json(output['value'])}"
        yield line


def _exact_json(value: object) -> str:
    """Encode a value as one line of JSON. Characters that a terminal would not show are escaped, and none is lost."""
    text = json.dumps(value, ensure_ascii=False)
    return text.translate({ord(char): json.dumps(char)[1:-1] for char in set(text) if not char.isprintable()})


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
