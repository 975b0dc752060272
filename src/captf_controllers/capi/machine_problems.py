"""Reads from a Machine what Cluster API reports apart from the health of its Node. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from captf_controllers.api.conditions import FALSE, TRUE
from captf_controllers.capi.node_health import owner_condition
from captf_controllers.json_paths import mapping_at
from captf_controllers.status.conditions import legible
from captf_runtime.objects import Object, annotations_of, parse_time

_MEMBER: Final = "EtcdMemberHealthy"
#: The static pods, by the condition with which a KubeadmControlPlane reports each on the Machine.
_PODS: Final = {
    "APIServerPodHealthy": "kube-apiserver",
    "ControllerManagerPodHealthy": "kube-controller-manager",
    "SchedulerPodHealthy": "kube-scheduler",
    "EtcdPodHealthy": "etcd",
}
_HOOK_PREFIXES: Final = (
    "pre-drain.delete.hook.machine.cluster.x-k8s.io",
    "pre-terminate.delete.hook.machine.cluster.x-k8s.io",
)


def provisioned_at(machine: Object) -> datetime | None:
    """Return when the instance of a Machine became ready, or None if it is not ready."""
    infrastructure = owner_condition(machine, "InfrastructureReady")
    since = infrastructure.get("lastTransitionTime")
    return parse_time(since) if since and infrastructure.get("status") == TRUE else None


def kubelet_mismatch(machine: Object) -> str:
    """Describe the difference between the versions of a Machine and its kubelet, if Cluster API objects to it."""
    wanted = mapping_at(machine, "spec").get("version")
    running = mapping_at(machine, "status", "nodeInfo").get("kubeletVersion")
    if (
        not (wanted and running)
        or wanted == running
        or owner_condition(machine, "UpToDate").get("status") != FALSE
    ):
        return ""
    return legible(f"its kubelet has the version {running}, but the Machine's spec.version is {wanted}")


def component_failure(machine: Object) -> str:
    """Describe the failed components of a Machine. The result is "" while they work or are still starting."""
    failures = [f"{pod} keeps exiting" for pod in failed_pods(machine)]
    member = owner_condition(machine, _MEMBER)
    if (member.get("status"), member.get("reason")) == (FALSE, "NotHealthy"):
        failures.append(legible(str(member.get("message") or "its etcd member is not healthy")))
    return (
        f"it failed to join the control plane, or no longer serves it: {'; '.join(failures)}"
        if failures
        else ""
    )


def failed_pods(machine: Object) -> list[str]:
    """Return the static pods of a control plane Machine that keep exiting."""
    conditions = {pod: owner_condition(machine, type_) for type_, pod in _PODS.items()}
    return [
        pod for pod, one in conditions.items() if (one.get("status"), one.get("reason")) == (FALSE, "Failed")
    ]


def has_unhealthy_member(machine: Object) -> bool:
    """Return whether Cluster API reports that the Machine is no working member of etcd."""
    return owner_condition(machine, _MEMBER).get("status") == FALSE


def deletion_progress(owner: Object) -> Iterator[str]:
    """Yield the sentences that say what the deletion of a Cluster, Machine or MachinePool waits for."""
    deleting = owner_condition(owner, "Deleting")
    if detail := deleting.get("message") or deleting.get("reason"):
        if str(detail).startswith("* ") and (reason := deleting.get("reason")):
            detail = f"{reason}: {detail}"  # A bare list of objects does not say what happens to them.
        yield f"Cluster API reports: {legible(str(detail))}"
    if hooks := deletion_hooks(owner):
        yield f"These hooks block the deletion until their controllers remove them: {', '.join(hooks)}."


def deletion_hooks(owner: Object) -> list[str]:
    """Return the annotations that block the deletion of a Machine."""
    return sorted(key for key in annotations_of(owner) if key.startswith(_HOOK_PREFIXES))
