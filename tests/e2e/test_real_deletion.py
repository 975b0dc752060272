"""Deletes the cluster with real nodes."""

from __future__ import annotations

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Report
from tests.e2e.conftest import KEEP
from tests.e2e.real_cluster import RealCluster, docker
from tests.e2e.test_logs import problems_in_logs

pytestmark = [pytest.mark.real_nodes, pytest.mark.skipif(KEEP, reason="KEEP keeps the cluster")]


def test_deleted_cluster_leaves_no_container(real: RealCluster, artifacts: Artifacts, report: Report) -> None:
    mounts = "--format={{range .Mounts}}{{.Name}} {{end}}"
    volumes = set(docker("inspect", mounts, *real.node_containers()).split())
    assert volumes

    report(f"kubectl delete cluster {real.name}")
    real.kubectl("delete", "cluster", real.name, "--wait=false")
    real.management.until(
        "the Cluster is deleted", lambda: real.management.get("cluster", real.name, real.name) is None
    )
    assert real.containers() == set()
    assert not volumes & set(docker("volume", "ls", "--quiet").split())
    assert real.management.list("secret", real.name, "tfstate=true") == []
    assert problems_in_logs(artifacts) == []
