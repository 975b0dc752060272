"""Measures the `captf` commands that read a whole cluster or namespace, for several sizes.

A namespace has the same number of machines, retained states and notes. Each state has five resources.
"""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.support import state_secrets

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.storage import owned_secret
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_controllers.observe.evidence import record_names
from captf_controllers.state.descriptions import Description
from captf_controllers.state.not_found_notes import write_notes
from captf_runtime import Client, Object
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, NAMESPACE, SECRET
from captf_runtime.testing.real_control_plane import RealControlPlane
from captf_runtime.testing.waiting import eventually
from hack.bench.measurement import BenchmarkError

SIZES = (10, 100, 1_000)
#: Each command, and the text that it prints once for each object.
_COMMANDS = {
    f"delete cluster {manifests.CLUSTER_NAME} --dry-run -o wide": "TerraformMachine worker-",
    "state retained": "5 resource instances in total",
    "state notes": "x.missing",
    "state not-found": "x.missing",
    "top --once -o json": '"name": "worker-',
}
_STATE = state_secrets.payload(state_secrets.document(resources=5))
#: About the size of kubeadm's bootstrap data for a control plane machine.
_INPUTS = {"terraform.tfvars.json": b64encode(json.dumps({"bootstrap_data": "x" * 16_000}).encode()).decode()}


class Timing(NamedTuple):
    """The wall time and the CPU time of one command, in seconds."""

    seconds: float
    cpu_seconds: float


def measure(rounds: int) -> dict[str, list[Timing]]:
    """Return the best run of each command for each of the `SIZES`."""
    with (
        RealControlPlane(controllers=False) as plane,
        Client.from_config(kubeconfig=plane.kubeconfig) as client,
    ):
        for crd in load_crds():
            client.create(CUSTOM_RESOURCE_DEFINITION, crd)
        kinds = (CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE)
        eventually(lambda: [client.list(kind) for kind in kinds], timeout=300)
        timings: dict[str, list[Timing]] = {command: [] for command in _COMMANDS}
        for size in SIZES:
            namespace = f"size-{size}"
            _create_cluster(client, namespace, size)
            for command, best in timings.items():
                best.append(min(_run(plane.kubeconfig, namespace, command, size) for _ in range(rounds)))
        return timings


def _create_cluster(client: Client, namespace: str, size: int) -> None:
    client.create(NAMESPACE, manifests.namespace(namespace))
    cluster = client.create(CLUSTER, manifests.cluster(namespace=namespace))
    client.create(TERRAFORM_CLUSTER, manifests.terraform_cluster(cluster, namespace))
    with ThreadPoolExecutor(4) as pool:
        for create in (_create_machine, _create_deleted_machine):
            list(pool.map(partial(create, client, namespace), range(size)))


def _create_machine(client: Client, namespace: str, number: int) -> None:
    machine = client.create(MACHINE, manifests.machine(f"worker-{number}", namespace=namespace))
    owner = Owner.of(client.create(TERRAFORM_MACHINE, manifests.terraform_machine(machine, namespace)))
    for secret in _secrets_of(owner):
        client.create(SECRET, secret, namespace)


def _create_deleted_machine(client: Client, namespace: str, number: int) -> None:
    """Create the retained Secrets of a deleted machine, and a note of a resource that was not found."""
    owner = Owner(TERRAFORM_MACHINE.kind, namespace, f"deleted-{number}", uid=f"uid-{number}")
    for secret in _secrets_of(owner):
        secret["metadata"]["labels"][labels.RETAINED_FROM_UID] = owner.uid
        secret["metadata"]["ownerReferences"] = []
        client.create(SECRET, secret, namespace)
    missing = {"x.missing": Description(owner.name, str(number))}
    write_notes(client, owner, manifests.CLUSTER_NAME, missing, job="", now=client.clock.now())


def _secrets_of(owner: Owner) -> list[Object]:
    state = state_secrets.secret(
        names.state_secret(owner.suffix),
        _STATE,
        suffix=owner.suffix,
        namespace=owner.namespace,
        labels=names.owner_labels(owner.kind, owner.name),
    )
    return [state, *(owned_secret(owner, record, _INPUTS) for record in record_names(owner))]


def _run(kubeconfig: Path, namespace: str, command: str, size: int) -> Timing:
    captf = Path(sys.executable).with_name("captf")
    words = (str(captf), *command.split(), f"--namespace={namespace}")
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    started = time.monotonic()
    done = subprocess.run(
        words, env=os.environ | {"KUBECONFIG": str(kubeconfig)}, capture_output=True, text=True, check=False
    )
    seconds = time.monotonic() - started
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if (found := done.stdout.count(_COMMANDS[command])) != size:
        raise BenchmarkError(
            f"captf {command} listed {found} of {size} objects: {(done.stdout + done.stderr)[-400:]}"
        )
    return Timing(seconds, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
