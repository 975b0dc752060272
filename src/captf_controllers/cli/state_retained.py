"""``captf state retained``: list the retained and the orphaned states. Their infrastructure may still run."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

import click

from captf_controllers.api import labels, names
from captf_controllers.api.commands import kubectl
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.kinds import OWNER_KINDS, kind_short
from captf_controllers.api.storage_keys import RETAINED_AT
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.documents import print_document
from captf_controllers.cli.inventory import Inventory, of_newest_backup
from captf_controllers.cli.pasting import pasteable_command
from captf_controllers.cli.target import Target
from captf_controllers.cli.why.diagnosis import age
from captf_controllers.jobs.views import time_of
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_controllers.observe.orphaned_states import (
    OrphanedState,
    find_orphaned_states,
    why_object_may_arrive,
)
from captf_controllers.observe.retained_states import retained_keys, retained_secrets
from captf_controllers.state.backups import group_backups
from captf_controllers.state.descriptions import managed_resources
from captf_controllers.state.parsing import MAX_SECRETS, StateUnreadable
from captf_controllers.state.reader import fetch_state
from captf_controllers.state.retained import RetainedKey
from captf_runtime.client import ApiError, Client, NotFound
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    format_time,
    has_finalizer,
    labels_of,
    name_of,
    namespace_of,
)


@dataclass(frozen=True, slots=True)
class Retained:
    """What one deleted object has retained, or an orphaned state with its backups and inputs.

    Attributes:
        uid: the UID of that object, or "" for an orphaned state.
        since: when the object was deleted, or None if its release did not record that.
        held_secrets: the Secrets that still have the state protection finalizer, as after a foreground deletion.
        may_arrive: the sign that a move or a restore may still create the object of an orphaned state, or "".
    """

    namespace: str
    kind: str
    name: str
    uid: str
    cluster: str
    since: datetime | None
    inventory: Inventory
    secrets: tuple[str, ...]
    held_secrets: tuple[str, ...]
    may_arrive: str


def list_retained(connection: Connection, namespace: str, *, output: str) -> None:
    """Print the retained states of a namespace, or of all namespaces if it is ""."""
    found = find_retained(connection, namespace)
    if output != "text":
        print_document(json.dumps([_document(one) for one in found], indent=2, ensure_ascii=False), output)
    elif found:
        click.echo("\n\n".join("\n".join(_lines(one, connection.clock.now())) for one in found))
    else:
        click.echo(f"No retained state was found{f' in namespace {namespace}' if namespace else ''}.")


def object_or_retained(connection: Connection, target: Target) -> Object:
    """Return the object whose state a command reads. For a retained state, it has only a kind, a name and a UID."""
    try:
        return connection.get(target)
    except click.ClickException:
        with suppress(ApiError):
            for key in retained_keys(connection.client, connection.namespace, _selector(target)):
                metadata = {"namespace": key.namespace, "name": target.name, "uid": key.uid or "unknown"}
                return {"kind": target.kind, "metadata": metadata}
        raise


def find_retained(connection: Connection, namespace: str, target: Target | None = None) -> list[Retained]:
    """Return an entry for each object that has retained Secrets or an orphaned state, or only for `target`.

    The number of list requests does not depend on the number of states, because each one scans all Secrets of the
    namespace.
    """
    client, selector = connection.client, _selector(target)
    orphaned = find_orphaned_states(client, namespace, selector)
    may_arrive = {one.key: why_object_may_arrive(client, one, connection.clock.now()) for one in orphaned}
    groups = retained_secrets(client, namespace, selector)
    if orphaned:
        groups |= _orphaned_secrets(client, namespace, selector, orphaned)
    return [
        Retained(
            namespace=key.namespace,
            kind=key.kind,
            name=_full_name(key.kind, key.name_label, secrets),
            uid=key.uid,
            cluster=_label(secrets, labels.CLUSTER_NAME),
            since=_retained_at(secrets),
            inventory=_inventory(client, key.namespace, secrets, _chunks(client, key, secrets, target)),
            secrets=tuple(map(name_of, secrets)),
            held_secrets=tuple(name_of(one) for one in secrets if has_finalizer(one, STATE_PROTECTION)),
            may_arrive=may_arrive.get(key, ""),
        )
        for key, secrets in sorted(groups.items())
    ]


def _selector(target: Target | None) -> str:
    owner = names.owner_labels(target.kind, target.name) if target else {}
    return ",".join(f"{key}={value}" for key, value in owner.items())


def _orphaned_secrets(
    client: Client, namespace: str, selector: str, states: Sequence[OrphanedState]
) -> dict[RetainedKey, list[Object]]:
    """Return the metadata of the Secrets of each orphaned state. Notes are left out, because they outlive a state."""
    groups: defaultdict[RetainedKey, list[Object]] = defaultdict(list)
    selector = selector or f"{labels.OWNER_KIND},{labels.OWNER_NAME}"
    for secret in client.list(SECRET, namespace, label_selector=selector, metadata_only=True):
        found = labels_of(secret)
        if labels.NOT_FOUND not in found and labels.RETAINED_FROM_UID not in found:
            key = RetainedKey(
                namespace_of(secret), found[labels.OWNER_KIND], found[labels.OWNER_NAME], uid=""
            )
            groups[key].append(secret)
    return {state.key: groups[state.key] for state in states if state.key in groups}


def _label(secrets: Sequence[Object], key: str) -> str:
    return next((value for secret in secrets if (value := labels_of(secret).get(key))), "")


def _retained_at(secrets: Sequence[Object]) -> datetime | None:
    times = (time_of(annotations_of(secret).get(RETAINED_AT)) for secret in secrets)
    return min(filter(None, times), default=None)


def _full_name(kind: str, label: str, secrets: Sequence[Object]) -> str:
    """Return the object's name. The label has only a hash of a long name, but an inputs Secret is named after it."""
    candidates = (name_of(secret).partition(f"-{kind_short(kind)}-")[2] for secret in secrets)
    return next((name for name in candidates if names.label_value(name) == label), label)


def _chunks(
    client: Client, key: RetainedKey, secrets: Sequence[Object], target: Target | None
) -> list[Object]:
    """Return the state Secrets with their data, or none if one of them has been deleted since they were listed."""
    if (
        target is not None
    ):  # Read the state as a Job does, which also finds a Secret that lacks CAPTF's labels.
        return fetch_state(client, key.namespace, names.state_suffix(key.namespace, target.kind, target.name))
    chunks = [name_of(secret) for secret in secrets if labels.TFSTATE in labels_of(secret)]
    try:
        return [client.get(SECRET, name, key.namespace) for name in chunks[: MAX_SECRETS + 1]]
    except NotFound:
        return []


def _inventory(
    client: Client, namespace: str, secrets: Sequence[Object], chunks: Sequence[Object]
) -> Inventory:
    if suffix := _label(chunks, labels.TFSTATE_SECRET_SUFFIX):
        with suppress(StateUnreadable):
            return Inventory("the state", managed_resources(names.state_secret(suffix), chunks))
    backups = group_backups([secret for secret in secrets if labels.STATE_BACKUP in labels_of(secret)])
    return of_newest_backup(client, namespace, backups)


def _document(retained: Retained) -> Object:
    return {
        "namespace": retained.namespace,
        "kind": retained.kind,
        "name": retained.name,
        "uid": retained.uid,
        "orphaned": not retained.uid,
        "cluster": retained.cluster,
        "retainedAt": format_time(retained.since) if retained.since else None,
        "complete": retained.inventory.known,
        "resources": [
            {"address": address, "name": description.name, "id": description.id}
            for address, description in retained.inventory.resources.items()
        ],
    }


def _lines(retained: Retained, now: datetime) -> Iterator[str]:
    kind, namespace = retained.kind, retained.namespace
    cluster = f" of Cluster {retained.cluster}" if retained.cluster else ""
    title = f"{kind} {namespace}/{retained.name}{cluster}"
    if retained.may_arrive:
        yield one_line(f"{title} does not exist, but its state does.")
        yield f"  A move or a restore may still create the object, because {retained.may_arrive}."
        yield "  Leave the state unchanged, and run this command again later."
        return
    if retained.uid:
        yield one_line(f"{title} was deleted, and its state was retained.")
        since = retained.since
        yield f"  Retained since: {f'{format_time(since)} ({age(now - since)})' if since else 'unknown'}"
    else:
        yield one_line(f"{title} does not exist, but its state does.")
        yield "  A restore may have skipped the object because it was being deleted."
        yield "  If a move or a restore is unfinished, finish it first."
    yield f"  Resources that were left running ({retained.inventory.source}):"
    yield from (f"    {line}" for line in retained.inventory.lines())
    yield "  To destroy them:"
    yield f"    {pasteable_command(f'captf state destroy {kind.lower()} {retained.name} -n {namespace}')}"
    yield "  To manage them again, adopt the state:"
    yield f"    1. Create a {kind} with the same name and spec, and set spec.adoptRetainedState: true."
    if not retained.uid:
        yield from (
            f'       Give it the annotation {key}: "{value}".' for key, value in AFTER_RESTORE.items()
        )
    yield f"    2. Name it in the infrastructureRef of a {OWNER_KINDS[kind].kind}."
    yield "  To delete the state, after you have deleted these resources on your platform:"
    yield from (f"    {pasteable_command(command)}" for command in _delete_commands(retained))


def _delete_commands(retained: Retained) -> Iterator[str]:
    if retained.held_secrets:
        patch = json.dumps({"metadata": {"$deleteFromPrimitiveList/finalizers": [STATE_PROTECTION]}})
        yield kubectl(
            "patch", "secrets", retained.namespace, " ".join(retained.held_secrets), f"-p '{patch}'"
        )
    if retained.uid:
        yield f"kubectl delete secrets -n {retained.namespace} -l {labels.RETAINED_FROM_UID}={retained.uid}"
    else:
        yield kubectl(
            "delete", "secrets", retained.namespace, " ".join(retained.secrets), "--ignore-not-found"
        )
