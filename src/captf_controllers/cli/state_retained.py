"""``captf state retained``: list the states that deleted objects have retained. Their infrastructure still runs."""

from __future__ import annotations

import json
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
from captf_controllers.state.backups import group_backups
from captf_controllers.state.descriptions import managed_resources
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.state.protection import is_held
from captf_controllers.state.reader import fetch_state
from captf_controllers.state.retained import RetainedKey, retained_key
from captf_runtime.client import ApiError, Client
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    format_time,
    labels_of,
    name_of,
    namespace_of,
)


@dataclass(frozen=True, slots=True)
class Retained:
    """What one deleted object has retained.

    Attributes:
        uid: the UID of that object.
        since: when the object was deleted, or None if its release did not record that.
        held_secrets: the Secrets that still have the state protection finalizer, as after a foreground deletion.
    """

    namespace: str
    kind: str
    name: str
    uid: str
    cluster: str
    since: datetime | None
    inventory: Inventory
    held_secrets: tuple[str, ...]


def list_retained(connection: Connection, namespace: str, *, output: str) -> None:
    """Print the retained states of a namespace, or of all namespaces if it is ""."""
    found = find_retained(connection.client, namespace)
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
            if key := next(iter(retained_secrets(connection.client, connection.namespace, target)), None):
                metadata = {"namespace": key.namespace, "name": target.name, "uid": key.uid}
                return {"kind": target.kind, "metadata": metadata}
        raise


def retained_secrets(
    client: Client, namespace: str, target: Target | None = None
) -> dict[RetainedKey, list[Object]]:
    """Return the metadata of the retained Secrets of each deleted object, or only of `target`."""
    owner = names.owner_labels(target.kind, target.name) if target else {}
    selector = ",".join((labels.RETAINED_FROM_UID, *(f"{key}={value}" for key, value in owner.items())))
    groups: dict[RetainedKey, list[Object]] = {}
    for secret in client.list(SECRET, namespace, label_selector=selector, metadata_only=True):
        if key := retained_key(namespace_of(secret), labels_of(secret)):
            groups.setdefault(key, []).append(secret)
    return groups


def find_retained(client: Client, namespace: str, target: Target | None = None) -> list[Retained]:
    """Return an entry for each deleted object that has retained a state, a backup or inputs, or only for `target`."""
    groups = retained_secrets(client, namespace, target)
    return [
        Retained(
            namespace=namespace,
            kind=kind,
            name=_full_name(kind, name, secrets),
            uid=uid,
            cluster=_label(secrets, labels.CLUSTER_NAME),
            since=_retained_at(secrets),
            inventory=_inventory(client, namespace, secrets),
            held_secrets=tuple(name_of(secret) for secret in secrets if is_held(secret)),
        )
        for (namespace, kind, name, uid), secrets in sorted(groups.items())
    ]


def _label(secrets: Sequence[Object], key: str) -> str:
    return next((value for secret in secrets if (value := labels_of(secret).get(key))), "")


def _retained_at(secrets: Sequence[Object]) -> datetime | None:
    times = (time_of(annotations_of(secret).get(RETAINED_AT)) for secret in secrets)
    return min(filter(None, times), default=None)


def _full_name(kind: str, label: str, secrets: Sequence[Object]) -> str:
    """Return the object's name. The label has only a hash of a long name, but an inputs Secret is named after it."""
    candidates = (name_of(secret).partition(f"-{kind_short(kind)}-")[2] for secret in secrets)
    return next((name for name in candidates if names.label_value(name) == label), label)


def _inventory(client: Client, namespace: str, secrets: Sequence[Object]) -> Inventory:
    suffix = _label(secrets, labels.TFSTATE_SECRET_SUFFIX)
    if suffix and (chunks := fetch_state(client, namespace, suffix)):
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
        "cluster": retained.cluster,
        "retainedAt": format_time(retained.since) if retained.since else None,
        "complete": retained.inventory.known,
        "resources": [
            {"address": address, **description._asdict()}
            for address, description in retained.inventory.resources.items()
        ],
    }


def _lines(retained: Retained, now: datetime) -> Iterator[str]:
    kind, namespace = retained.kind, retained.namespace
    cluster = f" of Cluster {retained.cluster}" if retained.cluster else ""
    yield one_line(f"{kind} {namespace}/{retained.name}{cluster} was deleted, and its state was retained.")
    since = retained.since
    yield f"  Retained since: {f'{format_time(since)} ({age(now - since)})' if since else 'unknown'}"
    yield f"  Resources that were left running ({retained.inventory.source}):"
    yield from (f"    {line}" for line in retained.inventory.lines())
    yield "  To destroy them:"
    yield f"    {pasteable_command(f'captf state destroy {kind.lower()} {retained.name} -n {namespace}')}"
    yield "  To manage them again, adopt the state:"
    yield f"    1. Create a {kind} with the same name and spec, and set spec.adoptRetainedState: true."
    yield f"    2. Name it in the infrastructureRef of a {OWNER_KINDS[kind].kind}."
    yield "  To delete the state, after you have deleted these resources at the provider:"
    yield from (f"    {pasteable_command(command)}" for command in _delete_commands(retained))


def _delete_commands(retained: Retained) -> Iterator[str]:
    if retained.held_secrets:
        patch = json.dumps({"metadata": {"$deleteFromPrimitiveList/finalizers": [STATE_PROTECTION]}})
        yield kubectl(
            "patch", "secrets", retained.namespace, " ".join(retained.held_secrets), f"-p '{patch}'"
        )
    yield f"kubectl delete secrets -n {retained.namespace} -l {labels.RETAINED_FROM_UID}={retained.uid}"
