"""The real clusterctl waits for a drain and for an apply that starts just before its pause, as docs/move.md says.

The Cluster is protected and has one control plane machine, and no step needs an override of the guards.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from tests.support.cluster_api import ClassCluster, ManagementCluster, build, worker_group, workload_cluster
from tests.support.cluster_api.workload import WorkloadCluster
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.api import labels
from captf_controllers.api.annotations import BLOCK_MOVE, DELETION_PROTECTION
from captf_controllers.api.kinds import (
    CLUSTER,
    KUBEADM_CONTROL_PLANE,
    MACHINE,
    MACHINE_DEPLOYMENT,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
)
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES
from captf_controllers.localenv.status import condition
from captf_runtime.client import ApiError
from captf_runtime.objects import JOB, Object, annotations_of, is_deleting, labels_of, name_of

RUNBOOKS = runbooks_of(REPOSITORY / "docs/move.md")
DRAIN_HOOK = "pre-drain.delete.hook.machine.cluster.x-k8s.io/storage"
DELAY_PAUSE = "example.com/delay-pause"
#: A resource of the cluster module whose creation lasts until the file that `gate` names exists.
GATED_RESOURCE = """
variable "gate" { default = "" }
resource "terraform_data" "gated" {
  count = var.gate == "" ? 0 : 1
  provisioner "local-exec" { command = "until [ -e '${var.gate}' ]; do /bin/sleep 0.2; done" }
}
"""
#: clusterctl retries a rejected pause for about 40 seconds. That lets a Job start between its list and its pause.
PAUSE_POLICY = f"""
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{name: delay-pause}}
spec:
  matchConstraints:
    objectSelector: {{matchLabels: {{{DELAY_PAUSE}: ""}}}}
    resourceRules:
    - {{apiGroups: [cluster.x-k8s.io], apiVersions: ["*"], operations: [UPDATE], resources: [clusters]}}
  validations:
  - {{expression: "!has(object.spec.paused) || !object.spec.paused", message: the pause is delayed}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{name: delay-pause}}
spec: {{policyName: delay-pause, validationActions: [Deny]}}
"""


class GatedManagementCluster(ManagementCluster):
    def _write_images(self) -> None:
        super()._write_images()
        module = shutil.copytree(MODULES / "cluster", self.folder / "cluster")
        (module / "gated.tf").write_text(GATED_RESOURCE)
        self._modules[manifests.CLUSTER_IMAGE] = module


# The steps share one test, because each management cluster takes many seconds to start.
@pytest.mark.long
def test_move_waits_for_a_drain_and_for_an_apply_that_starts_before_the_pause(tmp_path: Path) -> None:
    with workload_cluster(tmp_path) as workload, GatedManagementCluster(workload) as source:
        source.apply(PAUSE_POLICY)
        source.install_class()
        cluster = source.create_cluster([worker_group("workers", 2)])
        kept, drained = cluster.wait_for_workers(2)
        run_runbook(cluster, "label", secret=f"{cluster.name}-credentials")
        source.kubectl("annotate", CLUSTER.resource, cluster.name, f"{DELETION_PROTECTION}=true")
        with GatedManagementCluster(workload) as target:
            move_waits_for_drain(cluster, target, drained)
            assert cluster.wait_for_workers(1, without=drained) == [kept]
            vms = workload.hypervisor.vms()
            move_waits_for_apply(cluster, target, tmp_path)
            target_takes_over(replace(cluster, management=target), workload, kept)
            dry_run_and_export_finish(replace(cluster, management=target), tmp_path / "export")
            protected_cluster_survives_its_deletion(replace(cluster, management=target))
            assert workload.hypervisor.vms() == vms
            target.kubectl("annotate", CLUSTER.resource, cluster.name, f"{DELETION_PROTECTION}-")
            target.kubectl("delete", CLUSTER.resource, cluster.name, "--timeout=400s")
            assert not workload.hypervisor.vms()


def move_waits_for_drain(cluster: ClassCluster, target: ManagementCluster, drained: str) -> None:
    """A user removes one particular worker, and a hook blocks its drain."""
    source = cluster.management
    source.kubectl("annotate", "machine", drained, f"{DRAIN_HOOK}=", "cluster.x-k8s.io/delete-machine=")
    cluster.groups[0]["replicas"] = 1
    cluster.apply()
    source.wait(
        lambda: (
            "Hook" in condition(source.client.get(MACHINE, drained, source.namespace), "Deleting")["reason"]
        ),
        "the hook blocks the drain",
    )
    with running_move(cluster, target) as move:
        move.wait_for_output("Move blocked")
        source.wait(
            lambda: all(condition(obj, "Paused")["status"] == "True" for obj in terraform_objects(cluster)),
            "all objects are paused",
        )
        blocking = [obj for obj in terraform_objects(cluster) if BLOCK_MOVE in annotations_of(obj)]
        assert [obj["kind"] for obj in blocking] == [TERRAFORM_CLUSTER.kind, TERRAFORM_MACHINE.kind]
        for obj in blocking:
            assert f"the deletion of Machine {drained}" in condition(obj, "Paused")["message"]
            explanation = source.captf("why", obj["kind"], name_of(obj)).output
            assert f"the deletion of Machine {drained}" in " ".join(explanation.split())
        assert move.process.poll() is None
    assert not target.client.list(CLUSTER, target.namespace).items

    run_runbook(cluster, "unblock", kind=TERRAFORM_CLUSTER.kind, name=name_of(blocking[0]))
    assert BLOCK_MOVE not in annotations_of(terraform_objects(cluster)[0])
    run_runbook(cluster, "unpause")
    source.kubectl("annotate", "machine", drained, f"{DRAIN_HOOK}-")


def move_waits_for_apply(cluster: ClassCluster, target: ManagementCluster, folder: Path) -> None:
    source, gate = cluster.management, folder / "gate"
    wait_until_all_block(cluster)
    source.wait(lambda: not active_operation(cluster), "the cluster is idle")
    source.kubectl("label", "clusters.cluster.x-k8s.io", cluster.name, f"{DELAY_PAUSE}=")
    with pytest.raises(ApiError, match="the pause is delayed"):
        source.client.patch(CLUSTER, cluster.name, {"spec": {"paused": True}}, source.namespace)

    with running_move(cluster, target) as move:
        move.wait_for_output("Pausing the source cluster")
        cluster.variables["clusterVariables"] = {"gate": str(gate)}
        cluster.apply()
        source.wait(lambda: active_operation(cluster) == "apply", "the apply starts")
        source.kubectl("label", "clusters.cluster.x-k8s.io", cluster.name, f"{DELAY_PAUSE}-")
        source.wait(
            lambda: condition(terraform_objects(cluster)[0], "Paused")["status"] == "True",
            "the cluster is paused",
        )
        move.wait_for_output("Move blocked")
        assert BLOCK_MOVE in annotations_of(terraform_objects(cluster)[0])
        assert not target.client.list(CLUSTER, target.namespace).items

        gate.touch()
        move.wait_for_success()


def target_takes_over(cluster: ClassCluster, workload: WorkloadCluster, worker: str) -> None:
    target = cluster.management
    assert cluster.wait_for_workers(1) == [worker]
    target.wait(
        lambda: all(condition(obj, "Ready").get("status") == "True" for obj in terraform_objects(cluster)),
        "the target has taken over",
    )
    resources = target.captf("state", "list", f"terraformcluster/{name_of(terraform_objects(cluster)[0])}")
    assert "terraform_data.gated[0]" in resources.output
    operations = {labels_of(job)[labels.OP] for job in target.client.list(JOB, target.namespace)}
    assert operations <= {"refresh", "drift"}
    assert worker in workload.nodes()


def dry_run_and_export_finish(cluster: ClassCluster, folder: Path) -> None:
    """Neither form of the command waits for good, although every object blocks a move when it starts."""
    source = cluster.management
    folder.mkdir()
    for flag in ("--dry-run", f"--to-directory={folder}"):
        wait_until_all_block(cluster)
        with running_move(cluster, source, f'clusterctl move -n "$namespace" {flag}') as move:
            move.wait_for_success()
    assert len(list(folder.glob("TerraformMachine_*"))) == len(cluster.objects(TERRAFORM_MACHINE))
    wait_until_all_block(cluster)


def protected_cluster_survives_its_deletion(cluster: ClassCluster) -> None:
    """The manifest has every object with VMs that a flavor has, and the only control plane Machine."""
    management = cluster.management
    kinds = (CLUSTER, TERRAFORM_CLUSTER, KUBEADM_CONTROL_PLANE, MACHINE_DEPLOYMENT, MACHINE)

    def objects() -> list[Object]:
        found = [obj for kind in kinds for obj in management.client.list(kind, management.namespace)]
        return [obj for obj in found if obj["kind"] != MACHINE.kind or labels.CONTROL_PLANE in labels_of(obj)]

    def delete(manifest: list[Object], error: str) -> None:
        with pytest.raises(AssertionError, match=error):
            management.kubectl(
                "delete", "--filename=-", "--wait=false", stdin="".join(map(json.dumps, manifest))
            )
        assert [is_deleting(obj) for obj in objects()] == [False] * len(kinds)

    *manifest, machine = objects()
    delete([machine], "only copy of etcd")
    delete(manifest, "is protected")
    management.stop_manager()
    delete(manifest, "failed calling webhook")
    management.start_manager()


def wait_until_all_block(cluster: ClassCluster) -> None:
    cluster.management.wait(
        lambda: all(BLOCK_MOVE in annotations_of(obj) for obj in terraform_objects(cluster)),
        "all objects block a move",
    )


def terraform_objects(cluster: ClassCluster) -> list[Object]:
    return [*cluster.objects(TERRAFORM_CLUSTER), *cluster.objects(TERRAFORM_MACHINE)]


def active_operation(cluster: ClassCluster) -> str:
    (obj,) = cluster.objects(TERRAFORM_CLUSTER)
    return str(obj["status"].get("activeJob", {}).get("operation", ""))


def run_runbook(cluster: ClassCluster, runbook: str, **variables: str) -> None:
    variables |= {"namespace": cluster.management.namespace, "cluster": cluster.name}
    assignments = " ".join(f"{name}={value}" for name, value in variables.items())
    cluster.management.shell(f"{assignments}\n{RUNBOOKS[runbook]}")


@dataclass(frozen=True)
class Move:
    source: ManagementCluster
    process: subprocess.Popen[bytes]
    log: Path

    def wait_for_output(self, text: str) -> None:
        def has_printed() -> bool:
            has_exited = self.process.poll() is not None
            output = self.log.read_text()
            assert text in output or not has_exited, output
            return text in output

        self.source.wait(has_printed, f"clusterctl prints {text!r}")

    def wait_for_success(self) -> None:
        self.source.wait(lambda: self.process.poll() is not None, "the move ends")
        assert self.process.returncode == 0, self.log.read_text()


@contextmanager
def running_move(
    cluster: ClassCluster, target: ManagementCluster, command: str = RUNBOOKS["move"]
) -> Iterator[Move]:
    """Run a command, by default that of the page, in the background, and stop it at the end of the block."""
    source = cluster.management
    environment = {
        "PATH": f"{build.clusterctl().parent}{os.pathsep}{os.environ['PATH']}",
        "HOME": str(source.folder),
        "KUBECONFIG": str(source.kubeconfig),
        "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
        "CLUSTERCTL_LOG_LEVEL": "1",
        "namespace": source.namespace,
        "target_kubeconfig": str(target.kubeconfig),
    }
    log = source.folder / "move.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["bash", "-euc", command], env=environment, stdout=output, stderr=output, process_group=0
        )
    try:
        yield Move(source, process, log)
    finally:
        if process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        process.wait()
