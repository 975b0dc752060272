"""The findings of ``captf why`` about the components on a control plane Machine. All functions are pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.observe.machine_problems import component_failure, failed_pods
from captf_controllers.observe.node_health import node_name
from captf_controllers.observe.recovery import RecoveryOption
from captf_runtime.objects import Object, name_of


def component_findings(machine: Object) -> Iterator[Finding]:
    """Yield a finding if a component of a control plane Machine has failed."""
    if not (failure := component_failure(machine)):
        return
    pods = [shlex.quote(f"{pod}-{node_name(machine)}") for pod in failed_pods(machine)]
    commands = tuple(f"kubectl logs -n kube-system {pod}" for pod in pods)
    yield Finding(
        "OwnerUnhealthy",
        f"control plane Machine {name_of(machine)} does not work",
        f"{failure[0].upper()}{failure[1:]}.\n"
        "If an edit caused this, such as a mistyped flag, correct it. Cluster API then replaces this Machine first.",
        ends="the components recover, or Cluster API replaces the Machine",
        options=(RecoveryOption("read the error, on the workload cluster", commands),) if commands else (),
    )
