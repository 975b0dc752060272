"""Kills managers during runs and deletes a namespace. Both scenarios enforce Pod Security `restricted`."""

from __future__ import annotations

import json
import re
import sys
from collections import Counter

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, condition, is_true, run
from tests.e2e.conftest import make_namespace
from tests.e2e.images import Images

from captf_runtime.objects import Object, is_deleting, name_of

pytestmark = pytest.mark.restricted

SYSTEM = "captf-system"
#: The seconds that a slow module takes to apply or destroy. The kill must fall within this time on a busy machine.
SLOW_SECONDS = 15


class Site:
    """A Cluster with one Machine in its own namespace.

    Args:
        slow: The names of the objects whose modules take `SLOW_SECONDS` seconds.
        machine: Whether to create the Machine.
    """

    def __init__(
        self,
        management: Cluster,
        images: Images,
        artifacts: Artifacts,
        namespace: str,
        *,
        slow: tuple[str, ...] = (),
        machine: bool = True,
    ) -> None:
        self.management = management
        self.namespace = namespace
        self._logs = artifacts.logs / "management" / namespace
        items = [obj for obj in manifests(images, slow) if machine or name_of(obj) != "worker"]
        objects = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        management.kubectl("apply", "--namespace", namespace, "--filename=-", stdin=objects)

    def terraform_objects(self) -> list[Object]:
        """List the Terraform objects in the namespace."""
        kinds = ("terraformcluster", "terraformmachine")
        return [obj for kind in kinds for obj in self.management.list(kind, self.namespace)]

    def runs_after_deletion(self) -> dict[str, int]:
        """Count the runs by object and operation, from the logs that they left.

        Logs are collected in the background, so this first waits for the log of the last run, the cluster's destroy.
        """
        self.management.until(
            "the log of the cluster's destroy is collected",
            lambda: any(self._logs.glob("captf-c-site-destroy-*.log")),
        )
        names = (path.name for path in self._logs.glob("captf-*.log"))
        return dict(Counter(re.sub(r"^captf-|-a\d+-.*", "", name) for name in names))

    def until_step_started(self, op: str, owner: str) -> None:
        """Wait until the runner has started the step that creates or destroys resources."""
        self.management.until(
            f"the {op} of {owner} is running",
            lambda: any(f'"step": "{op}"' in log.read_text() for log in self._logs.glob(f"*-{owner}-{op}-*")),
        )

    def kill_managers(self) -> None:
        """Kill the managers without a grace period, so that they release no Lease and finish no request."""
        pods = ("pod", "--namespace", SYSTEM, "--selector=control-plane=controller-manager")
        self.management.kubectl("delete", *pods, "--force", "--grace-period=0")


def manifests(images: Images, slow: tuple[str, ...]) -> list[Object]:
    """Return the manifests of a Cluster with one Machine. The objects named in `slow` get slow modules."""
    group = "infrastructure.cluster.x-k8s.io"

    def item(api_version: str, kind: str, name: str, **fields: object) -> Object:
        labels = {"cluster.x-k8s.io/cluster-name": "site"}
        return {
            "apiVersion": api_version,
            "kind": kind,
            "metadata": {"name": name, "labels": labels},
            **fields,
        }

    def workload(kind: str, name: str, image: str) -> Object:
        spec = {
            "source": {"image": image},
            "identityRef": {"kind": "Secret", "name": "credentials"},
            "variables": {"sleep_seconds": SLOW_SECONDS if name in slow else 0},
        }
        return item(f"{group}/v1alpha1", kind, name, spec=spec)

    cluster = {"infrastructureRef": {"apiGroup": group, "kind": "TerraformCluster", "name": "site"}}
    machine = {
        "clusterName": "site",
        "bootstrap": {"dataSecretName": "bootstrap"},
        "infrastructureRef": {"apiGroup": group, "kind": "TerraformMachine", "name": "worker"},
    }
    return [
        item("v1", "Secret", "credentials", stringData={"TOKEN": "-"}),
        item("v1", "Secret", "bootstrap", stringData={"value": "#cloud-config"}),
        workload("TerraformCluster", "site", images.cluster),
        workload("TerraformMachine", "worker", images.machine),
        item("cluster.x-k8s.io/v1beta2", "Cluster", "site", spec=cluster),
        item("cluster.x-k8s.io/v1beta2", "Machine", "worker", spec=machine),
    ]


def test_managers_satisfy_the_restricted_policy(management: Cluster) -> None:
    """The API server warns about each running pod that violates the new level of its namespace."""
    level = "pod-security.kubernetes.io/enforce=restricted"
    management.kubectl("label", "namespace", SYSTEM, level, "--warnings-as-errors")


@pytest.mark.on_request
def test_killed_managers_repeat_no_apply_or_destroy(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace, slow=("site", "worker"))
    site.until_step_started("apply", "site")
    report("both managers are killed while the module creates the cluster")
    site.kill_managers()
    (machine,) = management.list("terraformmachine", namespace)
    assert "Cluster site is not provisioned yet" in condition(machine, "DependenciesReady")["message"]
    management.until(
        "the cluster and its machine are Ready",
        lambda: all(is_true(obj, "Ready") for obj in site.terraform_objects()),
    )

    deletion = ("delete", "cluster", "site", "--namespace", namespace, "--wait=false")
    management.until("Cluster API accepts the deletion", lambda: management.kubectl(*deletion))
    site.until_step_started("destroy", "worker")
    report("both managers are killed while the module destroys the machine")
    site.kill_managers()
    management.until("the Terraform objects are deleted", lambda: not site.terraform_objects())

    assert site.runs_after_deletion() == {
        "c-site-apply": 1,
        "m-worker-apply": 1,
        "m-worker-destroy": 1,
        "c-site-destroy": 1,
    }


def test_rescue_destroys_a_cluster_from_a_deleted_namespace(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace, machine=False)
    management.until("the cluster is Ready", lambda: is_true(site.terraform_objects()[0], "Ready"))
    report("kubectl delete namespace, with the state and the credentials in it")
    management.kubectl("delete", "namespace", namespace, "--wait=false")
    management.until(
        "the Deleting condition suggests captf rescue",
        lambda: (
            "To destroy from another namespace, use captf rescue"
            in condition(site.terraform_objects()[0], "Deleting").get("message", "")
        ),
    )
    management.until(
        "every Secret is deleted", lambda: all(map(is_deleting, management.list("secret", namespace)))
    )

    other = f"{namespace}-to"
    make_namespace(management, other, {"pod-security.kubernetes.io/enforce": "restricted"})
    report(f"captf rescue {namespace} --to {other}")
    captf = (sys.executable, "-m", "captf_controllers.cli.captf")
    run(*captf, "rescue", namespace, "--to", other, "--yes", "--kubeconfig", management.kubeconfig)
    management.until(
        "the cluster is destroyed from there",
        lambda: "Destroyed" in [event.get("reason") for event in management.list("event", other)],
    )
    management.until("no state and no credentials are left", lambda: not management.list("secret", other))
    management.until("the namespace is gone", lambda: management.get("namespace", "", namespace) is None)
    management.kubectl("delete", "namespace", other, "--timeout=180s")
