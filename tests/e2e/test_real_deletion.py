"""Deletes the cluster with real nodes, and compares that with the preview of `captf delete`."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import STEP_TIMEOUT, Report, run
from tests.e2e.conftest import KEEP
from tests.e2e.docker_pool import apply_pool
from tests.e2e.log_problems import problems_in_logs
from tests.e2e.real_cluster import POOL_MEMBERS, WORKERS, RealCluster, docker
from tests.support.deletion_preview import CREATED, assert_preview_came_true, workload_objects

from captf_runtime.objects import Object, labels_of

pytestmark = [pytest.mark.real_nodes, pytest.mark.skipif(KEEP, reason="KEEP keeps the cluster")]

RETAINED = "captf.io/retained-from-uid"


def test_deletion_does_what_its_preview_shows(
    real: RealCluster, artifacts: Artifacts, report: Report
) -> None:
    report("a pool with one member, a worker with deletionPolicy Retain, a LoadBalancer Service and a volume")
    # The result would also list the containers that an earlier scenario has removed by hand.
    real.kubectl("delete", "secrets", "--selector=captf.io/not-found")
    if not real.machines(POOL_MEMBERS):
        apply_pool(real, replicas=1)
    _, worker = min(real.machines(WORKERS).items())
    retained = worker["spec"]["infrastructureRef"]["name"]
    real.patch(f"terraformmachine/{retained}", {"spec": {"deletionPolicy": "Retain"}})
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": workload_objects()})
    real.management.until("the Service and the volume exist", lambda: real.workload.apply(manifest) is None)
    real.until_running(POOL_MEMBERS, 1)

    def settled_preview() -> Object:
        """A member's Node can be Ready before its apply has ended, and a busy cluster can miss the short timeout."""
        found = captf_delete(real, "--dry-run")
        assert all(one["complete"] for one in found["objects"]), found["objects"]
        assert not found["workload"]["error"], found["workload"]
        return found

    preview = real.management.until(
        "no apply runs, and the workload cluster responds", settled_preview, interval=5
    )
    report(
        f"captf delete cluster {real.name} --dry-run\n{real.captf('delete', 'cluster', real.name, '--dry-run')}"
    )
    assert any(one["kind"] == "TerraformMachinePool" and one["resources"] for one in preview["objects"])
    before = container_ids(real)
    mounts = "--format={{range .Mounts}}{{.Name}} {{end}}"
    volumes = set(docker("inspect", mounts, *real.node_containers()).split())
    assert volumes

    report(f"captf delete cluster {real.name} --yes")
    finished = captf_delete(real, "--yes", f"--timeout={STEP_TIMEOUT:.0f}s")
    assert real.management.get("cluster", real.name, real.name) is None
    after = container_ids(real)
    assert_preview_came_true(preview, finished, before, after, CREATED)
    assert len(after) == 1
    states = real.management.list("secret", real.name, "tfstate=true")
    assert [RETAINED in labels_of(one) for one in states] == [True]
    assert [one["name"] for one in finished["result"]["retained"]] == [retained]

    report("the retained worker and its state are removed by hand")
    docker("rm", "--force", "--volumes", *after)
    real.kubectl("delete", "secrets", f"--selector={RETAINED}")
    assert real.containers() == set()
    assert not volumes & set(docker("volume", "ls", "--quiet").split())
    assert real.management.list("secret", real.name, "tfstate=true") == []
    assert problems_in_logs(artifacts) == []


def captf_delete(real: RealCluster, *flags: str) -> Object:
    """Run `captf delete` for the Cluster, assert that it succeeds, and return its JSON."""
    scope = (f"--namespace={real.namespace}", f"--kubeconfig={real.management.kubeconfig}")
    command = (Path(sys.executable).with_name("captf"), "delete", "cluster", real.name, "--output=json")
    document: Object = json.loads(run(*command, *flags, *scope, timeout=2 * STEP_TIMEOUT))
    return document


def container_ids(real: RealCluster) -> dict[str, str]:
    """Return the ID of each of the cluster's containers by its name."""
    return {
        name: docker("inspect", "--type=container", "--format={{.Id}}", name).strip()
        for name in real.containers()
    }
