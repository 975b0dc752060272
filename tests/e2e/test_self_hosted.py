"""Moves the cluster with real nodes into itself, where it then replaces the nodes that run its own managers."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from tests.e2e.cluster import Cluster, Report, run
from tests.e2e.conftest import install
from tests.e2e.moves import changes, until_movable
from tests.e2e.real_cluster import CONTROL_PLANE, WORKERS, RealCluster
from tests.e2e.repository import Repository

from captf_controllers.api.names import applied_inputs_secret, durable_inputs_secret
from captf_controllers.ledger.encoding import decode_inputs
from captf_runtime.objects import Object, name_of

pytestmark = [pytest.mark.real_nodes, pytest.mark.on_request]

#: A command that takes a kubeconfig and installs Cluster API. Without it, `clusterctl init` downloads Cluster API.
CLUSTER_API_COMMAND = shlex.split(os.environ.get("CLUSTER_API_COMMAND", ""))


def test_self_hosted_cluster_rolls_out_its_own_nodes(
    real: RealCluster, repository: Repository, report: Report
) -> None:
    # clusterctl does not move to an older provider. If the quick start has installed CAPTF, install the same version.
    config = real.clusterctl_config if real.clusterctl_config.exists() else repository.config
    home = Cluster(real.management.kubeconfig, config)
    itself = Cluster(real.workload.kubeconfig, config)
    report("clusterctl init on the workload cluster")
    if CLUSTER_API_COMMAND:
        run(*CLUSTER_API_COMMAND, itself.kubeconfig)
    install(itself)

    report("clusterctl move into the workload cluster")
    containers, before = real.containers(), real.nodes(CONTROL_PLANE) | real.nodes(WORKERS)
    applied = pool_inputs(real, applied_inputs_secret)
    move(real, home, itself)
    assert real.containers() == containers
    jobs = changes(itself, real.name)
    assert all(job.startswith(f"captf-mp-{real.name}-workers-apply-") for job in jobs), jobs
    if jobs:
        # Cluster API can rotate the token on either side of the move. A pool notices that only at its next reconcile.
        def changed() -> set[str]:
            attempted = pool_inputs(real, durable_inputs_secret)
            return {name for name, value in attempted.items() if value != applied[name]}

        assert itself.until("the pool has recorded other inputs", changed) == {"bootstrap_data"}
        report("Cluster API has rotated the pool's bootstrap token")

    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    for target, label in (("kubeadmcontrolplane", CONTROL_PLANE), ("machinedeployment", WORKERS)):
        report(f"a rollout of the {target}")
        name = f"{real.name}-{'workers' if label == WORKERS else 'control-plane'}"
        real.patch(f"{target}/{name}", {"spec": {"rollout": {"after": now}}})
        itself.until("the old Machine is deleted", lambda label=label: not before & real.nodes(label))
        real.until_running(label, 1)
    assert real.node_containers() == real.nodes()

    report("clusterctl move back, because a cluster cannot finish its own deletion")
    move(real, itself, home)


def pool_inputs(real: RealCluster, secret_name: Callable[[str, str], str]) -> Object:
    """Return the module inputs in a Secret of the pool that an earlier scenario has added, or {} without a pool."""
    for pool in real.management.list("terraformmachinepool", real.name):
        secret = real.kubectl("get", "secret", secret_name(pool["kind"], name_of(pool)), "--output=json")
        inputs = decode_inputs(json.loads(secret)).tfvars()
        assert inputs
        return inputs
    return {}


def move(real: RealCluster, source: Cluster, target: Cluster) -> None:
    """Move the Cluster, and wait until its Machines are running again."""
    machines = len(real.machines())
    until_movable(real, source, target)
    source.clusterctl("move", f"--namespace={real.name}", f"--to-kubeconfig={target.kubeconfig}")
    real.management = target
    real.until_running("", machines)
