"""Measures `captf restore` and `captf backup` for a fleet and for a quarter of it: `python -m hack.bench.backup`.

Each machine has the objects and the sizes of a machine of the class for VMs: a Machine, a TerraformMachine, an address
with its claim, and five Secrets. The benchmark writes such a backup, restores it into a real API server without
controllers or webhooks, and backs that server up. It fails if CPU time or memory grow faster than the fleet.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from captf_controllers.api import labels
from captf_controllers.api.kinds import IP_ADDRESS, IP_ADDRESS_CLAIM
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_runtime.client import Client
from captf_runtime.objects import NODE, SECRET, Kind, Object, name_of, owner_reference_to
from captf_runtime.testing.apiserver import ApiServer

NAMESPACE: Final = "bench"
POOL: Final = {"apiGroup": "ipam.cluster.x-k8s.io", "kind": "InClusterIPPool", "name": "nodes"}
FIRST_ADDRESS: Final = IPv4Address("10.0.0.10")
#: The KiB of each Secret of a machine. CAPTF manages all but the first.
SECRET_KIB: Final = {"bootstrap": 12, "state": 4, "state-backup": 4, "inputs": 20, "applied-inputs": 20}
#: The fleet is this many times as large as the comparison.
FACTOR: Final = 4


@dataclass(frozen=True)
class Cost:
    """The cost of one command. The CPU time excludes the API server."""

    wall_seconds: float
    cpu_seconds: float
    mib: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machines", type=int, default=1000)
    machines = parser.parse_args().machines
    print("| Machines | Objects | File (MiB) | Command | Wall (s) | CPU (s) | Memory (MiB) |")
    small, large = _measure(machines // FACTOR), _measure(machines)
    for command, cost in large.items():
        if cost.cpu_seconds > FACTOR * small[command].cpu_seconds or cost.mib > FACTOR * small[command].mib:
            sys.exit(f"captf {command} grows faster than the fleet")


def _measure(machines: int) -> dict[str, Cost]:
    with (
        ApiServer(tls=True, controllers=False, crds=load_crds()) as server,
        tempfile.TemporaryDirectory() as name,
    ):
        folder = Path(name)
        kubeconfig = server.kubeconfig(folder / "kubeconfig")
        with Client.from_config(kubeconfig=kubeconfig) as client:
            for number in range(machines):
                client.create(
                    NODE, {"metadata": {"name": f"m{number}"}, "spec": {"providerID": f"vm://{number}"}}
                )
        source = folder / "source.json"
        count = _write_list(source, _fleet(machines, kubeconfig.read_text()))
        costs = {
            "restore": _run("restore", str(source), "--yes", f"--kubeconfig={kubeconfig}"),
            "backup": _run("backup", str(folder / "backups"), f"--kubeconfig={kubeconfig}"),
        }
        size = next((folder / "backups").iterdir()).stat().st_size / 2**20
    for command, cost in costs.items():
        figures = f"{cost.wall_seconds:.0f} | {cost.cpu_seconds:.1f} | {cost.mib:.0f}"
        print(f"| {machines} | {count} | {size:.0f} | `{command}` | {figures} |", flush=True)
    return costs


def _write_list(path: Path, objects: Iterator[Object]) -> int:
    """Write one object at a time, because the peak memory of a child includes that of this process."""
    count = 0
    with path.open("w") as file:
        file.write('{"kind": "List", "items": [')
        for count, obj in enumerate(objects, 1):
            file.write(("," if count > 1 else "") + json.dumps(obj))
        file.write("]}")
    return count


def _run(*arguments: str) -> Cost:
    started = time.monotonic()
    command = [sys.executable, "-m", "captf_controllers.cli.captf", *arguments]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"captf {arguments[0]} failed")
    return Cost(time.monotonic() - started, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def _fleet(machines: int, kubeconfig: str) -> Iterator[Object]:
    cluster = _with_uid(manifests.cluster(namespace=NAMESPACE))
    yield cluster
    yield _with_uid(manifests.secret(f"{name_of(cluster)}-kubeconfig", NAMESPACE, {"value": kubeconfig}))
    for number in range(machines):
        yield from _machine(number)


def _machine(number: int) -> Iterator[Object]:
    name = f"m{number}"
    machine = _with_uid(manifests.machine(name, namespace=NAMESPACE))
    machine["spec"]["providerID"] = f"vm://{number}"
    infrastructure = _with_uid(manifests.terraform_machine(machine, NAMESPACE))
    claim = _object(IP_ADDRESS_CLAIM, name) | {"spec": {"poolRef": POOL}}
    assignment = {"claimRef": {"name": name}, "address": str(FIRST_ADDRESS + number), "prefix": 8}
    address = _object(IP_ADDRESS, name, claim) | {"spec": claim["spec"] | assignment}
    yield from (machine, infrastructure, claim, address)
    for purpose, kib in SECRET_KIB.items():
        secret = _object(SECRET, f"{name}-{purpose}", infrastructure)
        if purpose != "bootstrap":
            secret["metadata"]["labels"] = {labels.MANAGED: labels.TRUE}
        yield secret | {"data": {"value": base64.b64encode(random.randbytes(kib << 10)).decode()}}


def _object(kind: Kind, name: str, *owners: Object) -> Object:
    references = [owner_reference_to(owner).to_dict() for owner in owners]
    metadata = {"name": name, "namespace": NAMESPACE, "ownerReferences": references}
    return _with_uid({"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata})


def _with_uid(obj: Object) -> Object:
    obj["metadata"]["uid"] = f"{obj['kind']}/{name_of(obj)}"
    return obj


if __name__ == "__main__":
    main()
