"""``captf abandon`` and ``captf retain``, which make a deletion finish without a destroy.

Both commands show which resources keep running, what happens to the state and when the change takes effect. After a
confirmation they set one annotation or field on the object, and the controller does the rest.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Literal

import click

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.causes import AWAITING_RESCUE
from captf_controllers.api.cluster import TerraformClusterSpec
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.inventory import Inventory, of_state
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.state_restore import only_in
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import (
    ConfirmOptions,
    OutdatedPreviewError,
    ask,
    patch_inspected,
    poll_until,
)
from captf_controllers.cli.why.activity import PARTIAL_DESTROY
from captf_controllers.cli.why.explanation import explain
from captf_controllers.cli.why.findings import next_step
from captf_controllers.deletion.decision import Cleanup, Start
from captf_controllers.deletion.waits import Wait
from captf_runtime.objects import Object

Verb = Literal["abandon", "retain"]


def release(connection: Connection, target: Target, verb: Verb, flags: ConfirmOptions) -> None:
    """Run `captf abandon` or `captf retain`, which let a deletion finish without destroying the infrastructure.

    Show a preview, ask for confirmation, patch the object, and optionally wait for its deletion.
    """
    inspection = Inspection.of(connection, target)
    _check_releasable(inspection, verb)
    inventory = of_state(connection.client, inspection)
    click.echo("\n".join([*preview(inspection, verb, inventory), *_inheritance(inspection, verb)]))
    click.echo(f"\nTakes effect: {one_line(_when(inspection, verb))}.")
    uid, key = inspection.uid, keys.ABANDON_INFRASTRUCTURE
    if verb == "retain":
        setting, is_set = "spec.deletionPolicy: Retain", inspection.spec.deletion_policy == "Retain"
        patch: Object = {"spec": {"deletionPolicy": "Retain"}}
    else:
        setting, is_set, patch = (
            f"{key}={uid}",
            inspection.annotation(key) == uid,
            {"annotations": {key: uid}},
        )
    if is_set:
        click.echo(f"Nothing to change: {setting} is already set.")
    else:
        scope = ", also for its machines and pools" if _passes_on_retain(inspection, verb) else ""
        ask(flags.yes, f"Set {setting}{scope}?")
        now = _inspect_again(inspection, verb, inventory)
        patch_inspected(inspection, **patch)
        click.echo(f"{setting} is set.")
        if _stops_destroy(now, verb) and not _stops_destroy(inspection, verb):
            click.echo("A destroy Job has started since the preview, and will be stopped.")
            click.echo(f"Warning: {PARTIAL_DESTROY}.")
    if flags.wait and inspection.deleting:
        poll_until(inspection, flags.timeout, lambda _: None)
        click.echo(f"{inspection.short} is deleted.")
    elif flags.wait:
        click.echo("The object is not being deleted: there is nothing to wait for.")


def _inspect_again(shown: Inspection, verb: Verb, inventory: Inventory) -> Inspection:
    """Read the object after the confirmation, and verify that the change covers nothing that was not shown.

    A destroy that has removed resources meanwhile does not stop the command, because the command is to stop it.
    """
    now = Inspection.of(shown.connection, Target(shown.kind.kind, shown.name))
    _check_releasable(now, verb)
    if now.uid != shown.uid or _passes_on_retain(now, verb) != _passes_on_retain(shown, verb):
        raise OutdatedPreviewError(shown.short)
    if only_in(of_state(now.client, now).resources, inventory.resources):
        raise OutdatedPreviewError(f"the state of {shown.short}")
    return now


def _stops_destroy(inspection: Inspection, verb: Verb) -> bool:
    return inspection.destroy_has_begun and inspection.stops_active_job(verb)


def _passes_on_retain(inspection: Inspection, verb: Verb) -> bool:
    """Return whether the command sets the policy that the machines and pools of a cluster inherit."""
    spec = inspection.spec
    if verb != "retain" or not isinstance(spec, TerraformClusterSpec):
        return False
    return not (spec.defaults and spec.defaults.deletion_policy)


def _inheritance(inspection: Inspection, verb: Verb) -> Iterator[str]:
    if not _passes_on_retain(inspection, verb):
        return
    patch = """--type merge -p '{"spec":{"defaults":{"deletionPolicy":"Destroy"}}}'"""
    yield ""
    yield "Warning: its machines and pools inherit Retain at once, unless they have their own spec.deletionPolicy."
    yield "Each machine that a rollout, a repair or a scale-down removes then leaves its VM running."
    yield "To retain only the resources above, first set spec.defaults.deletionPolicy: Destroy:"
    yield f"  {pasteable_text(inspection.owner.command('patch', patch))}"


def _when(inspection: Inspection, verb: Verb) -> str:
    """Describe when the abandon or retain takes effect, using the same deletion logic as the manager."""
    if not inspection.deleting:
        if _passes_on_retain(inspection, verb):
            return "at once for its machines and pools, and for its own resources when it is deleted"
        return "not before the object is deleted"
    if inspection.paused:
        return "not while the object is paused"
    if job := inspection.active:
        if inspection.stops_active_job(verb):
            return f"as soon as the controller has stopped {job.op} Job {job.name}"
        return f"not before {job.op} Job {job.name} has finished"
    if inspection.facts is None:
        return f"unknown, because you lack the permission to {', '.join(inspection.not_read)}"
    facts = (
        replace(inspection.facts, policy="Retain")
        if verb == "retain"
        else replace(inspection.facts, abandon=inspection.uid)
    )
    soon = "immediately, in the next reconcile"
    if inspection.lease:
        soon = f"as soon as Job {inspection.lease.holder} releases the run lease"
    match verb, next_step(inspection, facts):
        case "abandon", Cleanup("abandoned", cause):
            return f"{soon} ({cause})" if cause else soon
        case "abandon", Cleanup("retained"):
            return "never: spec.deletionPolicy is Retain, which takes precedence and keeps the state"
        case "retain", Cleanup("retained"):
            return soon
        case "retain", Cleanup("destroyed"):
            return "never: the destroy has already succeeded"
        case _, Cleanup(mode):
            return f"never: the deletion already finishes in another way ({mode})"
        case _, Wait() as wait if wait.reason == AWAITING_RESCUE:
            options = explain(inspection, wait.conditions[0], **wait.context).options
            return f"not in this terminating namespace, which would delete the state; run {options[0].commands[0]}"
        case _, Wait(reasons.DEPENDENTS_EXIST):
            return "not before the machines and pools of the cluster are deleted"
        case "abandon", Wait() | Start():
            return (
                "not now: the state is readable, so a destroy runs first; the annotation takes effect only "
                "if that destroy fails or cannot start"
            )
    return "not yet: the state of an earlier object is adopted first"


def preview(inspection: Inspection, verb: Verb, inventory: Inventory) -> Iterator[str]:
    """Yield the lines that `captf abandon` and `captf retain` show before they ask for confirmation.

    They contain the address, the name and the ID of each resource, but no other attribute.
    """
    name, facts = inspection.title, inspection.facts
    if facts and (earlier := inspection.retained_by) and not facts.adopt_retained:
        yield f"{name}: the state found under its name belongs to an earlier object."
        yield ""
        yield "Deleting this object never changes that state, its backups or its inputs."
        yield f"They have the label {labels.RETAINED_FROM_UID}={earlier}."
        yield f"To see their resources, and how to adopt or discard them: {_list_retained(inspection)}"
        return
    if _stops_destroy(inspection, verb):
        yield f"{name}: its destroy Job is running and will be stopped."
        yield f"Warning: {PARTIAL_DESTROY}, even if they are listed below."
    elif verb == "abandon":
        yield f"{name}: its infrastructure will keep running and will no longer be tracked."
    else:
        yield f"{name}: its infrastructure will keep running, and its state will be kept for a later object."
    yield ""
    yield f"Resources that keep running ({inventory.source}):"
    yield from (f"  {line}" for line in inventory.lines())
    yield ""
    yield from _secrets(inspection, verb)


def _secrets(inspection: Inspection, verb: Verb) -> Iterator[str]:
    kept = inspection.kept
    if kept is None:
        counts = "the state Secrets, their backups and the inputs Secrets"
    else:
        serials = ", ".join(map(str, inspection.complete_serials)) or "none complete"
        counts = (
            f"{len(kept.states)} state, {len(kept.backups)} backup (serials: {serials}) and "
            f"{len(kept.inputs)} inputs Secrets"
        )
    if kept is not None and not (kept.states or kept.backups or kept.inputs):
        outcome = "Kept" if verb == "retain" else "Will be deleted"
        yield f"{outcome}: nothing; the object has no state, backup or inputs Secret."
        return
    if verb == "retain":
        yield f"Kept: {counts}, labelled {labels.RETAINED_FROM_UID}={inspection.uid}."
        yield "Removed: the state lock and the object's other Leases."
        yield (
            f"A new {inspection.kind.kind} with this name in this namespace can adopt the Secrets with "
            "spec.adoptRetainedState: true."
        )
        if inspection.namespace_terminating:
            yield "The namespace is terminating: use captf rescue --retain to keep them in another namespace."
        else:
            yield f"To find them after the deletion: {_list_retained(inspection)}"
        return
    yield f"Will be deleted: {counts}. Save them first if you may need them:"
    inputs = (
        of(inspection.kind.kind, inspection.name)
        for of in (names.durable_inputs_secret, names.applied_inputs_secret)
    )
    for file, exists, selector in (
        ("state", not kept or kept.states, f"-l {names.state_selector(inspection.suffix)}"),
        ("backups", not kept or kept.backups, f"-l {names.backup_selector(inspection.suffix)}"),
        ("inputs", not kept or kept.inputs, f"{' '.join(inputs)} --ignore-not-found"),
    ):
        if exists:
            command = f"kubectl get secrets -n {inspection.namespace} {selector} -o yaml"
            yield f"  {pasteable_text(command)} > {inspection.name}-{file}.yaml"
    yield "To keep these Secrets, use captf retain instead."


def _list_retained(inspection: Inspection) -> str:
    return pasteable_text(f"captf state retained -n {inspection.namespace}")


def _check_releasable(inspection: Inspection, verb: Verb) -> None:
    name = inspection.short
    if inspection.external:
        raise click.ClickException(
            f"{name} is externally managed ({keys.MANAGED_BY}): CAPTF never destroys its infrastructure"
        )
    if verb == "abandon" and not inspection.deleting:
        # The annotation would stay, and one failed destroy would later leave the infrastructure untracked.
        raise click.ClickException(
            f"{name} is not being deleted. Delete its Cluster, Machine or MachinePool first, and run captf abandon "
            "if that deletion is stuck. To delete the object without a destroy, use captf retain"
        )
    if inspection.deleting and not inspection.held_by_captf:
        raise click.ClickException(
            f"CAPTF has already removed its finalizer from {name}: captf why lists the remaining finalizers"
        )
