"""The steps of ``captf delete``: show, ask, delete, follow, and account for the resources."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

import click
import msgspec

from captf_controllers.advice.shared_instance import (
    instance_keys,
    machines_sharing_instance,
    shared_instance_message,
)
from captf_controllers.api import names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE
from captf_controllers.cli.connection import Connection, explain, one_line
from captf_controllers.cli.delete.layout import preview_text, result_text
from captf_controllers.cli.delete.preview import Effect, Preview, is_same_deletion, predict, replacement_of
from captf_controllers.cli.delete.progress import Follower, Stopped, stopped_manager
from captf_controllers.cli.delete.result import Result, read_result
from captf_controllers.cli.delete.selection import Selection, select
from captf_controllers.cli.delete.stored import read_stored
from captf_controllers.cli.delete.workload import read_workload
from captf_controllers.cli.documents import FORMATS, print_document
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import ConfirmOptions, OutdatedPreviewError, ask
from captf_controllers.cli.why.control_plane import is_only_control_plane_machine
from captf_controllers.cli.why.diagnosis import as_json
from captf_controllers.cli.why.layout import as_text
from captf_controllers.json_paths import text_at
from captf_runtime.client import Client
from captf_runtime.client.errors import BadRequest, Conflict, Forbidden, InternalError, Invalid, NotFound
from captf_runtime.objects import deletion_timestamp_of, is_deleting, labels_of, name_of, uid_of

#: The exit status of a program that Ctrl-C has ended.
_INTERRUPTED = 130


def delete(
    connection: Connection, target: Target, flags: ConfirmOptions, *, dry_run: bool, output: str
) -> None:
    """Run the command. For an object that is already terminating, it asks nothing and only follows the deletion."""
    selection = select(connection, target)
    preview = _read_preview(connection, selection)
    printer = _Printer(preview, output)
    printer.begin()
    if preview.denied or dry_run:
        printer.end()
        if preview.denied:
            raise click.ClickException(f"nothing was deleted: {preview.denied}")
        return
    if not is_deleting(selection.owner):
        _confirm_and_delete(connection, selection, preview, flags)
    resume = pasteable_text(f"captf delete {target.resource} {target.name} -n {selection.namespace}")
    if not flags.wait:
        printer.progress(f"The deletion has started. To follow it, run {resume}")
        printer.end()
        return
    follower = Follower(connection, selection, preview.objects, printer.progress)
    try:
        stopped = follower.follow(flags.timeout)
    except KeyboardInterrupt:
        click.echo(f"\nThe deletion continues. To follow it, run {resume}", err=True)
        raise click.exceptions.Exit(_INTERRUPTED) from None
    if stopped is not None:
        printer.end(stopped=stopped)
        raise click.ClickException(f"{stopped.cause}. To follow it again, run {resume}")
    printer.end(read_result(connection.client, selection, preview.objects, follower.confirmed))


def _read_preview(connection: Connection, selection: Selection) -> Preview:
    client, owner = connection.client, selection.owner
    effects = _read_effects(connection, selection)
    replaced_by = _replacement(selection)
    if _is_only_control_plane_machine(connection, selection):
        effects = tuple(map(_with_warning_about_etcd, effects))
        replaced_by = ""
    holds = (
        selection.find_pause(client, owner),
        stopped_manager(connection),
        _shared_instance(client, selection, effects),
    )
    return Preview(
        kind=selection.kind.kind,
        namespace=selection.namespace,
        name=selection.name,
        uid=uid_of(owner),
        deleting_since=deletion_timestamp_of(owner),
        objects=effects,
        replaced_by=replaced_by,
        denied="" if is_deleting(owner) else _denial(connection, selection),
        holds=tuple(filter(None, holds)),
        workload=read_workload(client, owner) if selection.is_cluster else None,
    )


def _read_effects(connection: Connection, selection: Selection) -> tuple[Effect, ...]:
    objects = selection.read_objects(connection.client)
    stored = read_stored(connection.client, objects, connection.clock.now())
    return tuple(predict(selection, one) for one in stored)


def _shared_instance(client: Client, selection: Selection, effects: Sequence[Effect]) -> str:
    """Describe the machines that would lose their instance with the selected Machine, or return ""."""
    if selection.kind != MACHINE or selection.member or not any(one.action == "destroy" for one in effects):
        return ""
    cluster = names.label_value(text_at(selection.owner, "spec", "clusterName"))
    machines = client.list(TERRAFORM_MACHINE, selection.namespace, label_selector=f"{CLUSTER_NAME}={cluster}")
    name = effects[0].name
    keys = {key for one in machines if name_of(one) == name for key in instance_keys(one)}
    others = machines_sharing_instance(name, keys, machines)
    return shared_instance_message(others) if others else ""


def _replacement(selection: Selection) -> str | None:
    # The Machine of a scale-down or a rollout looks like one that a user has deleted.
    if selection.is_cluster or is_deleting(selection.owner):
        return None
    return replacement_of(selection.owner)


def _is_only_control_plane_machine(connection: Connection, selection: Selection) -> bool:
    """The webhook denies fewer deletions. For example, it counts another Machine whose etcd member has failed."""
    owner = selection.owner
    if selection.kind != MACHINE or CONTROL_PLANE not in labels_of(owner) or is_deleting(owner):
        return False
    objects = selection.read_objects(connection.client)
    return any(is_only_control_plane_machine(Inspection(connection, obj)) for obj in objects)


def _with_warning_about_etcd(effect: Effect) -> Effect:
    if effect.action != "destroy":
        return effect
    warning = "it may have the only copy of etcd. The destroy would then erase all objects of the cluster."
    return msgspec.structs.replace(effect, warning=warning)


def _denial(connection: Connection, selection: Selection) -> str:
    """Return why the API server would deny the deletion, or "". A dry run passes RBAC and every admission rule."""
    try:
        _request_deletion(connection, selection, dry_run=True)
    except (Forbidden, Invalid, BadRequest) as error:
        return one_line(error.message)
    except InternalError as error:
        return explain(error)
    return ""


def _confirm_and_delete(
    connection: Connection, selection: Selection, preview: Preview, flags: ConfirmOptions
) -> None:
    ask(flags.yes, f"Delete {preview.kind} {preview.name}?")
    if not flags.yes and not is_same_deletion(preview.objects, _read_effects(connection, selection)):
        raise OutdatedPreviewError("the objects, their policies or their resources")
    _request_deletion(connection, selection, dry_run=False)


def _request_deletion(connection: Connection, selection: Selection, *, dry_run: bool) -> None:
    try:
        connection.client.delete(
            selection.kind,
            selection.name,
            selection.namespace,
            propagation_policy="Background",
            uid=uid_of(selection.owner),
            dry_run=dry_run,
        )
    except (Conflict, NotFound):
        raise OutdatedPreviewError(f"{selection.kind.kind} {selection.name}") from None


@dataclass(frozen=True, slots=True)
class _Printer:
    """Prints text step by step, or one document at the end. The progress then goes to standard error."""

    preview: Preview
    output: str

    def begin(self) -> None:
        if self.output not in FORMATS:
            click.echo(preview_text(self.preview, wide=self.output == "wide"))

    def progress(self, line: str) -> None:
        click.echo(line, err=self.output in FORMATS)

    def end(self, result: Result | None = None, stopped: Stopped | None = None) -> None:
        diagnosis = stopped.diagnosis if stopped else None
        if self.output in FORMATS:
            ending = {"result": result, "why": json.loads(as_json(diagnosis)) if diagnosis else None}
            document = msgspec.to_builtins(self.preview) | msgspec.to_builtins(ending)
            print_document(json.dumps(document, indent=2, ensure_ascii=False), self.output)
        elif result is not None:
            click.echo(f"\n{result_text(self.preview, result, wide=self.output == 'wide')}")
        elif diagnosis is not None:
            click.echo(f"\n{as_text(diagnosis)}")
