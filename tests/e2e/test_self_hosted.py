"""Moves the cluster with real nodes into itself, where it then replaces the nodes that run its own managers."""

from __future__ import annotations

import os
import shlex
from datetime import UTC, datetime

import pytest
from tests.e2e.cluster import Cluster, Report, is_true, run
from tests.e2e.conftest import install
from tests.e2e.real_cluster import CONTROL_PLANE, WORKERS, RealCluster
from tests.e2e.repository import Repository
from tests.e2e.test_move import changes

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
    bootstrap_data = bootstrap_data_of_pools(real)
    move(real, home, itself)
    assert real.containers() == containers
    jobs = changes(itself, real.name)
    if bootstrap_data_of_pools(real) != bootstrap_data:
        # Cluster API rotates an old token as soon as it sees the pool, which passes the new one to its module.
        report("Cluster API has rotated the pool's bootstrap token")
        jobs = {job for job in jobs if not job.startswith(f"captf-mp-{real.name}-workers-apply-")}
    assert jobs == set()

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


def bootstrap_data_of_pools(real: RealCluster) -> list[str]:
    """Return the bootstrap data of each MachinePool."""
    pools = real.management.list("machinepool", real.name)
    secrets = [pool["spec"]["template"]["spec"]["bootstrap"]["dataSecretName"] for pool in pools]
    return [real.kubectl("get", "secret", name, "--output=jsonpath={.data.value}") for name in secrets]


def move(real: RealCluster, source: Cluster, target: Cluster) -> None:
    """Move the Cluster, and wait until its Machines are running again."""
    machines = len(real.machines())
    for cluster in (source, target):
        selector = "--selector=cluster.x-k8s.io/provider"
        cluster.kubectl("wait", "deployments", "-A", selector, "--for=condition=Available", "--timeout=9m")
    source.until(
        "the control plane is initialized",
        lambda: is_true(source.get("cluster", real.name, real.name), "ControlPlaneInitialized"),
    )
    source.clusterctl("move", f"--namespace={real.name}", f"--to-kubeconfig={target.kubeconfig}")
    real.management = target
    real.until_running("", machines)
