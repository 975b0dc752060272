"""Manages a cluster of the default flavor with Flux's own libraries, as docs/monitoring.md describes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml
from tests.e2e.cluster import Cluster, CommandFailed, Report, is_true, run
from tests.e2e.demo import Demo, with_external_etcd
from tests.e2e.images import Images
from tests.e2e.simulated_nodes import Workload
from tests.support.paths import REPOSITORY
from tests.support.runbooks import examples_of

from captf_runtime.objects import Object, is_deleting

#: The program that `hack/cluster/cluster flux` prints.
FLUX_COMMAND = os.environ.get("FLUX_COMMAND", "")

pytestmark = pytest.mark.skipif(not FLUX_COMMAND, reason="FLUX_COMMAND is not set")


@dataclass
class Flux:
    """A Kustomization with the documented health checks, and the objects in its Git repository."""

    management: Cluster
    kustomization: Path
    objects: list[Object]

    def of(self, kind: str) -> Object:
        (found,) = [obj for obj in self.objects if obj["kind"] == kind]
        return found

    def run(self, *arguments: str | Path) -> str:
        environment = {"KUBECONFIG": str(self.management.kubeconfig)}
        return run(FLUX_COMMAND, *arguments, stdin=yaml.safe_dump_all(self.objects), environment=environment)

    def sync(self) -> set[str]:
        """Apply the objects, and return the kinds that were created or changed."""
        lines = self.run("apply").splitlines()
        return {line.partition("/")[0] for line in lines if line.endswith((" created", " configured"))}

    def until_healthy(self) -> None:
        self.management.until("Flux's health checks pass", lambda: self.run("wait", self.kustomization) == "")


@pytest.fixture
def cluster(management: Cluster, workload: Workload, images: Images, namespace: str) -> Iterator[Demo]:
    yield Demo(management, workload, images, namespace, "synced", members=0)
    workload.remove_nodes()


@pytest.fixture
def flux(cluster: Demo, tmp_path: Path) -> Flux:
    documented = examples_of(REPOSITORY / "docs/monitoring.md")["flux-health-checks"]
    (tmp_path / "kustomization.yaml").write_text(documented)
    flux = Flux(cluster.management, tmp_path / "kustomization.yaml", cluster.generate(""))
    with_external_etcd(flux.of("KubeadmControlPlane")["spec"])
    return flux


def test_flux_creates_syncs_and_prunes_a_cluster(cluster: Demo, flux: Flux, report: Report) -> None:
    management = cluster.management
    in_namespace = f"--namespace={cluster.namespace}"
    credentials = f"{cluster.name}-credentials"
    management.kubectl("create", "secret", "generic", credentials, "--from-literal=TOKEN=kept", in_namespace)
    management.apply(cluster.workload.secrets(cluster.namespace, cluster.name))
    del flux.of("MachineDeployment")["spec"]["replicas"]

    report("Flux creates a cluster, and waits for the documented health checks")
    assert "Cluster" in flux.sync()
    flux.until_healthy()
    assert [is_true(machine, "Ready") for machine in cluster.of("machine")] == [True, True]

    report("a sync keeps the credentials, and the replicas that an autoscaler has set")
    scale = ("--subresource=scale", "--type=merge", "--patch=spec: {replicas: 2}")
    management.kubectl(
        "patch",
        f"machinedeployment/{cluster.name}-workers",
        *scale,
        "--field-manager=cluster-autoscaler",
        in_namespace,
    )
    assert flux.sync() == set()
    assert [*management.get("secret", cluster.namespace, credentials)["data"]] == ["TOKEN"]
    cluster.machines = 3
    cluster.until_running()
    flux.until_healthy()

    report("a commit with a wrong variable fails the health checks")
    flux.of("TerraformCluster")["spec"]["variables"] = {"sleep_seconds": "soon"}
    assert flux.sync() == {"TerraformCluster"}
    management.until("the change has failed", lambda: is_true(cluster.of("terraformcluster")[0], "Stalled"))
    with pytest.raises(CommandFailed, match=r"TerraformCluster/\S+ status: 'Failed'"):
        flux.run("wait", flux.kustomization)

    report("a prune deletes no VM of a protected Cluster")
    management.kubectl("annotate", "cluster", cluster.name, "captf.io/deletion-protection=true", in_namespace)
    with_vms = ("Cluster", "TerraformCluster", "KubeadmControlPlane", "MachineDeployment")
    with pytest.raises(CommandFailed, match="is protected"):
        replace(flux, objects=list(map(flux.of, with_vms))).run("prune")
    for kind in (*with_vms, "Machine"):
        assert {is_deleting(obj) for obj in management.list(kind.lower(), cluster.namespace)} == {False}
    management.kubectl("annotate", "cluster", cluster.name, "captf.io/deletion-protection-", in_namespace)

    report("Flux prunes all objects at once, including the credentials")
    flux.run("prune")
    management.until("the Cluster is deleted", lambda: not management.list("cluster", cluster.namespace))
    management.until("the infrastructure is destroyed", lambda: not cluster.infrastructure())
    assert management.list("secret", cluster.namespace, "tfstate=true") == []
