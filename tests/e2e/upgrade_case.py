"""The objects of one situation in the upgrade scenario, with a user's actions and observations."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from threading import Barrier

from tests.e2e.cluster import Cluster, CommandFailed, condition, run, status
from tests.e2e.images import Images

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import API_VERSION, CAPI_GROUP, CAPI_VERSION, GROUP
from captf_runtime.objects import Object, controller_of, is_deleting, labels_of, uid_of

IDENTITY = "upgrade"
OURS = ("TerraformCluster", "TerraformMachine", "TerraformMachinePool")
#: Small requests, so that a dozen concurrent Jobs do not starve the managers on a small node.
SMALL_REQUESTS = {"resources": {"requests": {"cpu": "10m", "memory": "64Mi"}}}


@dataclass
class UpgradeCase:
    """A TerraformCluster and its Cluster, named after the situation in which the earlier release leaves them."""

    cluster: Cluster
    images: Images
    token_image: str
    namespace: str
    name: str
    release: str
    barrier: Barrier
    runbooks: Mapping[str, str]
    upgraded: bool = False

    # User actions

    def create(self, **spec: object) -> None:
        """Create the Cluster and its TerraformCluster."""
        image, identity = {"image": self.images.cluster}, {"name": IDENTITY}
        self.apply(
            self.manifest("Cluster", infrastructureRef=self.reference("TerraformCluster")),
            self.manifest(
                "TerraformCluster",
                **({"source": image, "identityRef": identity, "jobs": SMALL_REQUESTS} | spec),
            ),
        )

    def apply(self, *objects: Object) -> None:
        self.cluster.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def manifest(self, kind: str, **spec: object) -> Object:
        version = API_VERSION if kind in OURS else f"{CAPI_GROUP}/{CAPI_VERSION}"
        meta = {"name": self.name, "namespace": self.namespace}
        return {"apiVersion": version, "kind": kind, "metadata": meta, "spec": spec}

    def reference(self, kind: str) -> Object:
        return {"apiGroup": GROUP, "kind": kind, "name": self.name}

    def kubectl(self, *args: str) -> None:
        self.cluster.kubectl("--namespace", self.namespace, *args)

    def patch(self, patch: Object, kind: str = "TerraformCluster", name: str = "") -> None:
        self.kubectl("patch", kind, name or self.name, "--type=merge", f"--patch={json.dumps(patch)}")

    def delete(self) -> None:
        """Delete the Cluster without waiting."""
        self.kubectl("delete", "cluster", self.name, "--wait=false")

    def captf(self, *args: str, check: bool = True) -> str:
        where = (f"--namespace={self.namespace}", f"--kubeconfig={self.cluster.kubeconfig}")
        return run(Path(sys.executable).with_name("captf"), *args, *where, check=check)

    def is_replacement_denied(self) -> bool:
        """Return whether the webhook denies a `kubectl replace` of the terminating TerraformCluster."""
        manifest = self.manifest("TerraformCluster", **(self.find() or {})["spec"])
        try:
            self.cluster.kubectl("replace", "--dry-run=server", "--filename=-", stdin=json.dumps(manifest))
        except CommandFailed as error:
            return "replacing this terminating object" in str(error)
        return False

    def follow_runbook(self, runbook: str) -> None:
        """Run the commands of a runbook exactly as the docs printed them."""
        run(
            *("bash", "-euo", "pipefail", "-c", self.runbooks[runbook]),
            environment={
                "KUBECONFIG": str(self.cluster.kubeconfig),
                "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",  # For `captf`.
                "kind": "terraformcluster",
                "namespace": self.namespace,
                "name": self.name,
                "suffix": self.suffix,
            },
        )

    # Observations

    @property
    def suffix(self) -> str:
        return names.state_suffix(self.namespace, "TerraformCluster", self.name)

    def find(self, kind: str = "TerraformCluster") -> Object | None:
        return self.cluster.get(kind.lower(), self.namespace, self.name)

    def until(self, *expected: str, kind: str = "TerraformCluster") -> None:
        """Wait for conditions, each written ``Type=Status`` or ``Type=Status/Reason``."""

        def check() -> bool:
            obj = self.find(kind)
            found = {type_: condition(obj, type_) for type_ in (text.partition("=")[0] for text in expected)}
            reported = {f"{type_}={item.get('status')}" for type_, item in found.items()}
            reported |= {
                f"{type_}={item.get('status')}/{item.get('reason')}" for type_, item in found.items()
            }
            return reported.issuperset(expected)

        self.cluster.until(f"{kind} {self.name}: {', '.join(expected)}", check)

    def until_gone(self) -> None:
        self.cluster.until(f"{self.name} is gone", lambda: not any([self.find("Cluster"), self.find()]))

    def until_ran(self, *operations: str) -> None:
        """Wait until exactly these operations have run for the object."""
        self.cluster.until(f"{self.name}: {operations} ran", lambda: len(self.jobs()) >= len(operations))
        assert self.jobs() == [*operations]

    def until_cluster_api_is_current(self) -> None:
        """Wait until Cluster API's cache has the TerraformCluster as it is now. Only then can it restore a label."""
        self.patch({"metadata": {"labels": {labels.CLUSTER_NAME: None}}})
        self.cluster.until(
            f"Cluster API has labelled {self.name} again",
            lambda: labels.CLUSTER_NAME in labels_of(self.find() or {}),
        )

    def trigger_reconcile(self, kind: str = "TerraformCluster") -> None:
        """Have the object reconciled, and wait until it is Ready."""
        self.until_reconciled(kind)
        self.until("Ready=True", kind=kind)

    def until_reconciled(self, kind: str) -> None:
        """Change a field that needs no Job, and wait until the controller has observed the change."""
        limit = (self.find(kind) or {})["spec"].get("jobs", {}).get("successfulJobsHistoryLimit", 4) + 1
        self.patch({"spec": {"jobs": {"successfulJobsHistoryLimit": limit}}}, kind)

        def check() -> bool:
            obj = self.find(kind) or {}
            return bool(status(obj).get("observedGeneration") == obj["metadata"]["generation"])

        self.cluster.until(f"{kind} {self.name}: the change is observed", check)

    def jobs(self, kind: str = "TerraformCluster") -> list[str]:
        """Return the operations that ran for the object, in order."""
        obj = self.find(kind)
        found = [
            (job["metadata"]["creationTimestamp"], labels_of(job)[labels.OP])
            for job in self.cluster.list("job", self.namespace)
            if obj and (owner := controller_of(job)) and owner.uid == uid_of(obj)
        ]
        return [op for _, op in sorted(found)]

    def machines(self) -> list[object]:
        """Return the identity and the instances of the machine, the pool and their owners."""
        objects = [
            self.find(kind) for kind in ("Machine", "MachinePool", "TerraformMachine", "TerraformMachinePool")
        ]
        found: list[object] = [obj and (uid_of(obj), is_deleting(obj)) for obj in objects]
        *_, machine, pool = (obj["spec"] if obj else {} for obj in objects)
        return [*found, machine.get("providerID"), pool.get("providerIDList")]

    def active_job(self) -> str:
        """Wait until a Job is running, and return its name."""
        return self.cluster.until(
            f"{self.name} has a Job", lambda: status(self.find()).get("activeJob", {}).get("name", "")
        )

    def upgrade(self) -> None:
        """Wait until all cases are prepared and the new release is running."""
        self.upgraded = True
        self.barrier.wait()
