"""A Cluster with one Machine in its own namespace, whose modules can be slow."""

from __future__ import annotations

import json
import re
from collections import Counter

from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster
from tests.e2e.images import Images

from captf_runtime.objects import Object, name_of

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
