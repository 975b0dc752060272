"""Spec and status of a TerraformPlan."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec

from captf_controllers.api.generation import NOT_OBSERVED, ObservedGeneration
from captf_controllers.api.workspace import Condition
from captf_runtime.resources.fields import Wire, doc, integer, items, text

PlanTargetKind: TypeAlias = Literal["TerraformCluster", "TerraformMachine", "TerraformMachinePool"]
PlanReason: TypeAlias = Literal["Manual", "Destructive", "ExportsChange"]
PlanPhase: TypeAlias = Literal["Pending", "Approved", "Applied", "Superseded", "Failed"]

TERMINAL_PHASES: frozenset[str] = frozenset({"Applied", "Superseded", "Failed"})

MAX_DIFF_LENGTH = 128 << 10


class PlanTarget(Wire, frozen=True):
    """A reference to the object that the plan belongs to."""

    kind: Annotated[PlanTargetKind, doc("The kind of the target object.")]
    name: Annotated[str, text("The name of the target object.", 1, 253)]


class PlanSummary(Wire, frozen=True):
    """A summary of the planned changes."""

    create: Annotated[int | None, integer("The number of resources to create.", 0)] = None
    update: Annotated[int | None, integer("The number of resources to update in place.", 0)] = None
    replace: Annotated[int | None, integer("The number of resources to replace.", 0)] = None
    delete: Annotated[int | None, integer("The number of resources to delete.", 0)] = None
    import_: Annotated[int | None, integer("The number of resources to import.", 0)] = None
    move: Annotated[int | None, integer("The number of resources to move to another address.", 0)] = None
    forget: Annotated[
        int | None, integer("The number of resources to remove from the state without destroying them.", 0)
    ] = None
    invoke: Annotated[int | None, integer("The number of actions to invoke.", 0)] = None
    missing: Annotated[
        int | None,
        integer(
            "The number of resources in the state that the Job could not find. The plan treats them as deleted, but "
            "they may still exist in another cloud account or region.",
            0,
        ),
    ] = None
    untested: Annotated[
        tuple[Annotated[str, text("A provider.", 1, 128)], ...] | None,
        items(
            "The providers whose resources the plan creates with credentials that no Job has tested. They may select "
            "another cloud account or region. After an approval, they count as tested.",
            32,
        ),
    ] = None
    changed_settings: Annotated[
        str | None,
        text("The names of the settings that differ from those that last found the resources.", 1, 256),
    ] = None
    output_changes: Annotated[int | None, integer("The number of outputs that change.", 0)] = None
    resources: Annotated[
        tuple[Annotated[str, text("A resource address and its planned actions.", 1, 600)], ...] | None,
        items(
            "The changed resources as <address> (<actions>), sorted by address. Missing resources come first.",
            50,
        ),
    ] = None
    truncated: Annotated[bool | None, doc("True if resources lists only some of the changed resources.")] = (
        None
    )
    vms: Annotated[
        tuple[Annotated[str, text("A resource address, its planned actions and their cause.", 1, 256)], ...]
        | None,
        items(
            "The VMs and other resources that the plan deletes, replaces, reinstalls or forgets although they may be "
            "in use. The last entry may count those that are not listed.",
            10,
        ),
    ] = None
    tainted_vms: Annotated[
        tuple[Annotated[str, text("A resource address.", 1, 512)], ...] | None,
        items(
            "The addresses of the VMs in vms that the plan replaces because their creation has failed.", 10
        ),
    ] = None
    diff: Annotated[
        str | None,
        text(
            "The changes of the attributes in the notation of terraform plan, without sensitive values. The text "
            "states where it is truncated. Absent if the Job did not report it.",
            1,
            MAX_DIFF_LENGTH,
        ),
    ] = None


def plan_counts(summary: PlanSummary) -> str:
    """Format the change counts of a plan, such as "1 to create, 0 to update, ...".

    Create, update, replace and delete are always included. Other counts are included if they are not zero.
    """
    found = msgspec.to_builtins(summary)
    parts = [f"{found.get(verb, 0)} to {verb}" for verb in ("create", "update", "replace", "delete")]
    parts += [
        f"{found[verb]} to {verb}" for verb in ("import", "move", "forget", "invoke") if found.get(verb)
    ]
    if missing := found.get("missing"):
        parts.append(f"{missing} missing")
    if outputs := found.get("outputChanges"):
        parts.append(f"{outputs} outputs to change")
    return ", ".join(parts)


class TerraformPlanSpec(Wire, frozen=True):
    """A Terraform plan and its approval."""

    target_ref: Annotated[PlanTarget, doc("The object that the plan belongs to.")]
    plan_hash: Annotated[str, text("The hash of the planned changes.", 1, 128)]
    inputs_hash: Annotated[str, text("The hash of the inputs from which the plan was made.", 1, 128)]
    reason: Annotated[PlanReason, doc("The reason why the plan needs approval.")]
    summary: Annotated[PlanSummary, doc("A summary of the planned changes.")]
    approved: Annotated[
        bool | None,
        doc("Set to true to approve the plan. An approval cannot be withdrawn. Defaults to false."),
    ] = None
    approved_by: Annotated[
        str | None,
        text("The user name of the approver. It must match the user who sends the approval.", 1, 512),
    ] = None


class TerraformPlanStatus(Wire, frozen=True):
    """The observed state of a plan."""

    conditions: Annotated[
        tuple[Condition, ...] | None,
        items("The latest observations of the plan's state.", 32, keys=("type",)),
    ] = None
    phase: Annotated[
        PlanPhase | None, doc("The lifecycle phase of the plan. Applied, Superseded and Failed are final.")
    ] = None
    observed_generation: ObservedGeneration = NOT_OBSERVED
