"""Measures the CPU time of `captf` commands and of their counterparts in kubectl, for a cluster with three machines.

Each command is a new process, so most of its time is spent on starting. kubectl's discovery cache is warm.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_runtime import Client
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION
from captf_runtime.testing.programs import require
from captf_runtime.testing.waiting import eventually
from hack.bench.measurement import BenchmarkError

_NAMESPACE = "default"
_MACHINES = ("worker-1", "worker-2", "worker-3")
#: The output of every command must name this machine.
_EXPECTED = _MACHINES[0]
_TIMEOUT = 300.0


@dataclass(frozen=True)
class Comparison:
    """A command of `captf`, and the kubectl command that a user would type instead.

    Attributes:
        limit: The highest ratio of their CPU times. kubectl's time is short, so the ratio varies by a quarter.
        variables: Additional environment variables.
    """

    name: str
    captf: tuple[str, ...]
    kubectl: tuple[str, ...]
    limit: float
    variables: Mapping[str, str] = field(default_factory=dict, hash=False)


COMPARISONS = (
    Comparison("captf why", ("why", "tfm", _EXPECTED), ("get", "tfm", _EXPECTED), 7.5),
    Comparison("captf top", ("top", "--once", "-o", "json"), ("get", "tfm"), 4.7),
    Comparison(
        "Complete a name",
        (),
        ("__complete", "get", "tfm", ""),
        3.5,
        {"_CAPTF_COMPLETE": "bash_complete", "COMP_WORDS": "captf\nwhy\ntfm\n", "COMP_CWORD": "3"},
    ),
)


def create_objects(client: Client) -> None:
    """Install the CRDs, and create the cluster and its machines."""
    for crd in load_crds():
        client.create(CUSTOM_RESOURCE_DEFINITION, crd)
    kinds = (CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE)
    eventually(lambda: [client.list(kind, _NAMESPACE) for kind in kinds], timeout=_TIMEOUT)
    cluster = client.create(CLUSTER, manifests.cluster(namespace=_NAMESPACE))
    client.create(TERRAFORM_CLUSTER, manifests.terraform_cluster(cluster, _NAMESPACE))
    for name in _MACHINES:
        machine = client.create(MACHINE, manifests.machine(name, namespace=_NAMESPACE))
        client.create(TERRAFORM_MACHINE, manifests.terraform_machine(machine, _NAMESPACE))


def measure(comparison: Comparison, kubeconfig: Path) -> tuple[float, float]:
    """Run both commands once, and return the CPU seconds of `captf` and of kubectl."""
    variables = {"KUBECONFIG": str(kubeconfig), "HOME": str(kubeconfig.parent), **comparison.variables}
    captf = (str(Path(sys.executable).with_name("captf")), *comparison.captf)
    kubectl = (str(require("kubectl")), *comparison.kubectl)
    return _cpu_seconds(captf, variables), _cpu_seconds(kubectl, variables)


def _cpu_seconds(command: tuple[str, ...], variables: Mapping[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, timeout=_TIMEOUT, check=False
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode != 0 or _EXPECTED not in done.stdout:
        raise BenchmarkError(f"{' '.join(command)} did not print {_EXPECTED}: {done.stderr.strip()[-400:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
