"""``captf state destroy``: destroy the resources of a retained or orphaned state.

The command creates an object that adopts the state, and deletes it at once. The object has no owner, so the manager
starts no apply for it. Its deletion is an ordinary one, with the applied values and every hold. The object
names the state that the user has confirmed, and the manager holds the deletion if its first Job would get another one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import click

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.identity import TerraformClusterIdentitySpec
from captf_controllers.api.kinds import (
    API_VERSION,
    CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    workload_kind,
)
from captf_controllers.api.owner import Owner
from captf_controllers.backup.errors import BackupError
from captf_controllers.cli.connection import Connection, one_line, permission
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.retained_users import UserSearch
from captf_controllers.cli.state_retained import Retained, find_retained
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import ConfirmOptions, OutdatedPreviewError, ask, poll_until, warn_once
from captf_controllers.contract.outputs import read_provider_ids
from captf_controllers.identity.allowed import namespace_allowed
from captf_controllers.ledger import storage
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.observe.holds import DIGEST_PREFIX
from captf_controllers.observe.lookup import find
from captf_controllers.observe.orphaned_states import is_unfinished_destroy
from captf_controllers.state.backups import fetch_backup, list_backups
from captf_controllers.state.missing import missing_in
from captf_controllers.state.parsing import State, StateUnreadable, assemble, parse_payload
from captf_controllers.state.reader import read_digest, read_state
from captf_runtime.client import Client, Forbidden, NotFound
from captf_runtime.objects import (
    SECRET,
    Object,
    labels_of,
    uid_of,
)
from captf_runtime.resources import spec_of

_MAX_USERS_SHOWN: Final = 10


@dataclass(frozen=True, slots=True)
class _Request:
    """A destroy that has passed all checks.

    Attributes:
        manifest: the object that runs the destroy.
        unfinished: that object, if an interrupted command has created it.
    """

    preview: tuple[str, ...]
    manifest: Object
    unfinished: Object | None


def destroy(connection: Connection, target: Target, flags: ConfirmOptions, *, skip_nodes: bool) -> None:
    """Check that nothing uses the resources, show them, ask for confirmation, and start their destroy."""
    client, namespace, kind = connection.client, connection.namespace, workload_kind(target.kind)
    shown = _prepare(connection, target, skip_nodes=skip_nodes)
    click.echo("\n".join(shown.preview))
    ask(flags.yes, "Destroy these resources?")
    request = _prepare(connection, target, skip_nodes=skip_nodes)
    if (request.preview, request.manifest) != (shown.preview, shown.manifest):
        raise OutdatedPreviewError("the retained state")

    obj = request.unfinished or client.create(kind, request.manifest, namespace)
    inspection = Inspection(connection, obj) if flags.wait else None
    client.delete(kind, target.name, namespace, propagation_policy="Background", uid=uid_of(obj))
    command = pasteable_text(f"captf why {target.short} -n {namespace}")
    click.echo(f"A new {target.kind} {target.name} runs the destroy. To see its progress, run {command}.")
    if inspection is not None:
        poll_until(inspection, flags.timeout, lambda _: None)
        click.echo(f"{inspection.short} is deleted.")


def _prepare(connection: Connection, target: Target, *, skip_nodes: bool) -> _Request:
    """Read the retained state and run all checks. Nothing is written."""
    client, namespace = connection.client, connection.namespace
    unfinished = _object_of_interrupted_command(connection, target)
    # The digest is read first, so that it never belongs to a newer state than the checks and the preview.
    digest = read_digest(client, namespace, names.state_suffix(namespace, target.kind, target.name))
    retained = _retained(connection, target)
    owner = Owner(target.kind, namespace, target.name, retained.uid)
    state = _newest_state(client, owner)
    inputs = _applied_inputs(client, owner, state)
    _check_credentials(client, namespace, inputs)
    search = UserSearch(client, owner, retained.cluster, state, retained.inventory.resources)
    _check_unused(search, skip_nodes=skip_nodes)
    return _Request(
        tuple(_preview(retained, state)), _manifest(client, retained, state, inputs, digest), unfinished
    )


def _preview(retained: Retained, state: State) -> Iterator[str]:
    yield f"The retained state of {retained.kind} {retained.namespace}/{retained.name} will be destroyed."
    yield f"Resources ({retained.inventory.source}):"
    yield from (f"  {line}" for line in retained.inventory.lines())
    if not retained.inventory.known:
        yield "The deletion will be held until you restore that backup with captf state restore."
    if any(entry.is_vm and entry.machine for entry in missing_in(state).entries):
        yield "A Job has missed a VM, and no Machine shows whether it runs. Unless the destroy finds it, it asks you."
    yield "Warning: no Node is drained, and the data on these resources is lost."
    yield "Make sure that no other management cluster or Terraform configuration has taken them over."


# Checks


def _object_of_interrupted_command(connection: Connection, target: Target) -> Object | None:
    """Return the object that an earlier command has created but not deleted, or None if no object has the name."""
    obj = find(connection.client, workload_kind(target.kind), target.name, connection.namespace)
    if obj is None:
        return None
    if is_unfinished_destroy(obj):
        return obj
    command = pasteable_text(f"captf why {target.short} -n {connection.namespace}")
    raise click.ClickException(
        f"{target.resource} {target.name} exists, and this command destroys only the state of a deleted object. "
        f"To see the object's status, run {command}"
    )


def _retained(connection: Connection, target: Target) -> Retained:
    found = find_retained(connection, connection.namespace, target)
    if not found:
        raise click.ClickException(
            f"{target.resource} {target.name} has no retained state. To list the retained states, run "
            f"{pasteable_text(f'captf state retained -n {connection.namespace}')}"
        )
    if sign := next((one.may_arrive for one in found if one.may_arrive), ""):
        raise _rejection(
            f"a move or a restore may still create {target.resource} {target.name}, because {sign}. Try again later"
        )
    return found[0]


def _newest_state(client: Client, owner: Owner) -> State:
    """Return the state or, if that is unreadable, its newest readable backup."""
    if state := read_state(client, owner.namespace, owner.suffix).state:
        return state
    for backup in list_backups(client, owner.namespace, owner.suffix):
        if backup.complete:
            with suppress(NotFound, StateUnreadable):
                return parse_payload(assemble(backup.name, fetch_backup(client, owner.namespace, backup)))
    raise _rejection("neither the state nor a backup is readable. Delete the resources on your platform")


def _applied_inputs(client: Client, owner: Owner, state: State) -> RunInputs:
    if state.pushed:
        raise _rejection("the state was pushed and never applied. Destroy it with its original configuration")
    ledger = storage.load(client, storage.from_object(owner, {"metadata": {}}, state_checked=False))
    found = find_applied_values(ledger, state.inputs_hash)
    if found is None or not (found.inputs.image and found.inputs.identity):
        raise _rejection(
            f"the stored inputs are missing. Adopt the state with the manifest of the {owner.kind}, or delete the "
            "resources on your platform"
        )
    return found.inputs


def _check_credentials(client: Client, namespace: str, inputs: RunInputs) -> None:
    """Check that the credentials of the last apply still exist."""
    try:
        problem = _credentials_problem(client, namespace, inputs)
    except Forbidden as error:
        warn_once(f"you may not {permission(error)}, so the credentials are not checked.")
        return
    if problem:
        raise _rejection(f"the destroy needs the credentials of the last apply, but {problem}")


def _credentials_problem(client: Client, namespace: str, inputs: RunInputs) -> str:
    name = inputs.identity
    if inputs.identity_kind == SECRET.kind:
        candidates = (name, names.reference_copy(SECRET.kind, name))
        exists = any(find(client, SECRET, one, namespace) for one in candidates)
        return "" if exists else f"Secret {name} does not exist. Create it again"
    identity = find(client, TERRAFORM_CLUSTER_IDENTITY, name)
    title = f"{TERRAFORM_CLUSTER_IDENTITY.kind} {name}"
    if identity is None:
        return f"{title} does not exist. Create it again"
    if not namespace_allowed(client, spec_of(identity, TerraformClusterIdentitySpec), namespace):
        return f"{title} does not allow namespace {namespace}. Add it to spec.allowedNamespaces"
    return ""


def _check_unused(search: UserSearch, *, skip_nodes: bool) -> None:
    users = list(search.in_management_cluster())
    try:
        if not (users or skip_nodes):
            users = list(search.in_workload_cluster())
    except BackupError as error:
        raise _rejection(
            f"the Nodes of Cluster {search.cluster} cannot be read ({error}). If none of them runs on these "
            "resources, pass --skip-nodes"
        ) from None
    if users:
        lines = [f"  {one_line(user)}." for user in users[:_MAX_USERS_SHOWN]]
        if hidden := len(users) - len(lines):
            lines.append(f"  … and {hidden} more")
        raise click.ClickException(
            "\n".join(["nothing was destroyed, because the resources are in use:", *lines])
        )


def _rejection(cause: str) -> click.ClickException:
    return click.ClickException(one_line(f"nothing was destroyed: {cause}"))


# The object that runs the destroy


def _manifest(client: Client, retained: Retained, state: State, inputs: RunInputs, digest: str) -> Object:
    identity = {"name": inputs.identity} | ({"kind": inputs.identity_kind} if inputs.identity_kind else {})
    spec: Object = {
        "source": {"image": inputs.image},
        "identityRef": identity,
        "adoptRetainedState": True,
        "deletionPolicy": "Destroy",
    }
    if retained.kind == TERRAFORM_MACHINE.kind and (provider_ids := read_provider_ids(state.outputs)):
        # The manager holds the destroy if another machine gets this ID.
        spec["providerID"] = min(provider_ids)
    # An orphaned state may be as old as a backup, so its IDs may belong to someone else by now.
    marks = {} if retained.uid else AFTER_RESTORE
    return {
        "apiVersion": API_VERSION,
        "kind": retained.kind,
        "metadata": {
            "name": retained.name,
            "labels": _labels(client, retained),
            "annotations": {keys.DESTROYS_RETAINED: f"{DIGEST_PREFIX}{digest}", **marks},
            "finalizers": [finalizer_of(retained.kind)],
        },
        "spec": spec,
    }


def _labels(client: Client, retained: Retained) -> dict[str, str]:
    """Return the labels by which the object inherits its cluster's Job settings, and reaches that cluster's manager."""
    if not retained.cluster:
        return {}
    found = {labels.CLUSTER_NAME: retained.cluster}
    cluster = find(client, CLUSTER, retained.cluster, retained.namespace)
    if watch_filter := labels_of(cluster or {}).get(labels.WATCH_FILTER):
        found[labels.WATCH_FILTER] = watch_filter
    return found
