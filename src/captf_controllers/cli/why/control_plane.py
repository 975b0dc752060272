"""The findings of ``captf why`` about the components on a control plane Machine. All functions are pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from captf_controllers.api.conditions import FALSE
from captf_controllers.cli.diagnosis import Finding
from captf_controllers.observe.node_health import node_name, owner_condition
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.status.conditions import legible
from captf_runtime.objects import Object, name_of

_MEMBER: Final = "EtcdMemberHealthy"
#: The static pods, by the condition with which a KubeadmControlPlane reports each on the Machine.
_PODS: Final = {
    "APIServerPodHealthy": "kube-apiserver",
    "ControllerManagerPodHealthy": "kube-controller-manager",
    "SchedulerPodHealthy": "kube-scheduler",
    "EtcdPodHealthy": "etcd",
}


def component_failure(machine: Object) -> str:
    """Describe the failed components of a Machine. The result is "" while they work or are still starting."""
    failures = [f"{pod} keeps exiting" for pod in _failed_pods(machine)]
    member = owner_condition(machine, _MEMBER)
    if (member.get("status"), member.get("reason")) == (FALSE, "NotHealthy"):
        failures.append(legible(str(member.get("message") or "its etcd member is not healthy")))
    return (
        f"it failed to join the control plane, or no longer serves it: {'; '.join(failures)}"
        if failures
        else ""
    )


def component_findings(machine: Object) -> Iterator[Finding]:
    """Yield a finding if a component of a control plane Machine has failed."""
    if not (failure := component_failure(machine)):
        return
    pods = [shlex.quote(f"{pod}-{node_name(machine)}") for pod in _failed_pods(machine)]
    commands = tuple(f"kubectl logs -n kube-system {pod}" for pod in pods)
    yield Finding(
        "OwnerUnhealthy",
        f"control plane Machine {name_of(machine)} does not work",
        f"{failure[0].upper()}{failure[1:]}.\n"
        "If an edit caused this, such as a mistyped flag, correct it. Cluster API then replaces this Machine first.",
        ends="the components recover, or Cluster API replaces the Machine",
        options=(RecoveryOption("read the error, on the workload cluster", commands),) if commands else (),
    )


def has_unhealthy_member(machine: Object) -> bool:
    """Return whether Cluster API reports that the Machine is no working member of etcd."""
    return owner_condition(machine, _MEMBER).get("status") == FALSE


def _failed_pods(machine: Object) -> list[str]:
    conditions = {pod: owner_condition(machine, type_) for type_, pod in _PODS.items()}
    return [
        pod for pod, one in conditions.items() if (one.get("status"), one.get("reason")) == (FALSE, "Failed")
    ]
