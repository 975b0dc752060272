"""Measures `captf delete cluster --dry-run` for clusters of several sizes. Each machine has five resources."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.support import state_secrets

from captf_controllers.api import names
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.storage import owned_secret
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_controllers.observe.evidence import record_names
from captf_runtime import Client
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, NAMESPACE, SECRET
from captf_runtime.testing.real_control_plane import RealControlPlane
from captf_runtime.testing.waiting import eventually
from hack.bench.measurement import BenchmarkError

SIZES = (10, 100, 1_000)
_RESOURCES = 5
#: About the size of kubeadm's bootstrap data for a control plane machine.
_INPUTS = {"terraform.tfvars.json": b64encode(json.dumps({"bootstrap_data": "x" * 16_000}).encode()).decode()}


class Timing(NamedTuple):
    """The wall time and the CPU time of one command, in seconds."""

    seconds: float
    cpu_seconds: float


def measure(rounds: int) -> dict[int, Timing]:
    """Return the best run for each number of machines in `SIZES`."""
    with (
        RealControlPlane(controllers=False) as plane,
        Client.from_config(kubeconfig=plane.kubeconfig) as client,
    ):
        for crd in load_crds():
            client.create(CUSTOM_RESOURCE_DEFINITION, crd)
        kinds = (CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE)
        eventually(lambda: [client.list(kind) for kind in kinds], timeout=300)
        timings = {}
        for size in SIZES:
            _create_cluster(client, f"size-{size}", size)
            timings[size] = min(_preview(plane.kubeconfig, f"size-{size}", size) for _ in range(rounds))
        return timings


def _create_cluster(client: Client, namespace: str, size: int) -> None:
    client.create(NAMESPACE, manifests.namespace(namespace))
    cluster = client.create(CLUSTER, manifests.cluster(namespace=namespace))
    client.create(TERRAFORM_CLUSTER, manifests.terraform_cluster(cluster, namespace))
    state = state_secrets.payload(state_secrets.document(resources=_RESOURCES))

    def create_machine(name: str) -> None:
        machine = client.create(MACHINE, manifests.machine(name, namespace=namespace))
        owner = Owner.of(client.create(TERRAFORM_MACHINE, manifests.terraform_machine(machine, namespace)))
        secret = state_secrets.secret(
            names.state_secret(owner.suffix), state, suffix=owner.suffix, namespace=namespace
        )
        client.create(SECRET, secret, namespace)
        for record in record_names(owner):
            client.create(SECRET, owned_secret(owner, record, _INPUTS), namespace)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(create_machine, (f"worker-{number}" for number in range(size))))


def _preview(kubeconfig: Path, namespace: str, size: int) -> Timing:
    captf = Path(sys.executable).with_name("captf")
    command = (
        str(captf),
        "delete",
        "cluster",
        manifests.CLUSTER_NAME,
        "--dry-run",
        f"--namespace={namespace}",
    )
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    started = time.monotonic()
    done = subprocess.run(
        command, env=os.environ | {"KUBECONFIG": str(kubeconfig)}, capture_output=True, text=True, check=False
    )
    seconds = time.monotonic() - started
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if f"Plan: {size * _RESOURCES} resources to destroy" not in done.stdout:
        raise BenchmarkError(
            f"{' '.join(command)} printed another plan: {(done.stdout + done.stderr)[-400:]}"
        )
    return Timing(seconds, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
