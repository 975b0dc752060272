"""The findings of ``captf why`` about what delays the deletion of an object's owner."""

from __future__ import annotations

from collections.abc import Iterator

from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.api.annotations import SKIP_DRAIN, SKIP_VOLUME_DETACH
from captf_controllers.api.commands import kubectl
from captf_controllers.api.drain import ATTACHED_VOLUMES_RISK, WAITING_FOR_VOLUME_DETACH
from captf_controllers.api.kinds import MACHINE, OWNER_KINDS
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.capi.machine_problems import deletion_hooks, deletion_progress
from captf_controllers.capi.node_health import owner_condition
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.control_plane import is_only_control_plane_machine
from captf_controllers.cli.why.diagnosis import Finding
from captf_runtime.objects import (
    Object,
    annotations_of,
    deletion_timestamp_of,
    labels_of,
    name_of,
    namespace_of,
)


def owner_deleting(inspection: Inspection, owner: Object) -> Finding:
    """Describe the wait of a live object whose owner is terminating."""
    kind, name = OWNER_KINDS[inspection.kind.kind], name_of(owner)
    lines = [f"Cluster API has not deleted the {inspection.kind.kind} yet.", *deletion_progress(owner)]
    options = [
        RecoveryOption(
            "see the conditions and events of Cluster API",
            (f"kubectl describe {kind.resource} -n {inspection.namespace} {name}",),
        ),
        *_end_wait_for_volumes(owner),
    ]
    if is_only_control_plane_machine(inspection):
        lines.append(
            "This is the only control plane machine. The cluster's data is destroyed with it, and Cluster API "
            "creates no replacement. Do not remove a hook before you have copied a snapshot of etcd off the machine."
        )
    elif CONTROL_PLANE in labels_of(owner):
        if deletion_hooks(owner):
            lines.append(
                "Do not remove the control plane's hook: it first removes the machine's member from etcd."
            )
    elif hooks := deletion_hooks(owner):
        remove = " ".join(f"{hook}-" for hook in hooks)
        options.append(
            RecoveryOption(
                "skip the hooks, if their controllers no longer exist and the instance can be destroyed",
                (kubectl("annotate", kind.resource, inspection.namespace, name, remove),),
            )
        )
    return Finding(
        "OwnerDeleting",
        f"{kind.kind} {name} is being deleted",
        "\n".join(lines),
        since=deletion_timestamp_of(owner),
        ends=f"Cluster API deletes the {inspection.kind.kind}",
        options=tuple(options),
    )


def _end_wait_for_volumes(owner: Object) -> Iterator[RecoveryOption]:
    """Yield the options of a Machine whose Node still has volumes, the safe one first."""
    if owner_condition(owner, "Deleting").get("reason") != WAITING_FOR_VOLUME_DETACH:
        return

    def annotate(argument: str) -> tuple[str]:
        return (kubectl("annotate", MACHINE.resource, namespace_of(owner), name_of(owner), argument),)

    if SKIP_DRAIN in annotations_of(owner):
        yield RecoveryOption(
            "drain the Node, so that its pods release the volumes", annotate(f"{SKIP_DRAIN}-")
        )
    if SKIP_VOLUME_DETACH not in annotations_of(owner):
        purpose = f"stop waiting for the volumes ({ATTACHED_VOLUMES_RISK})"
        yield RecoveryOption(purpose, annotate(f"{SKIP_VOLUME_DETACH}="))
