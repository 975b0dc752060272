"""Creates, changes and reads objects as users and Cluster API do."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from tests.support.environment.defaults import FOREIGN_FINALIZER, IDENTITY, IMAGE, KINDS, OPERATOR, TEAM

from captf_controllers.api import names
from captf_controllers.api.kinds import (
    CLUSTER,
    GROUP,
    MACHINE,
    MACHINE_POOL,
    OWNER_KINDS,
    TERRAFORM_CLUSTER_IDENTITY,
)
from captf_controllers.state.protection import discard
from captf_runtime.client import Client, Reader
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import SECRET, Kind, Object, name_of, uid_of


class ObjectActions:
    """The methods of ``Harness`` for workload objects, their owners and identities."""

    client: Client
    #: Reads the current objects for the test's assertions.
    reader: Reader

    def create(self, kind: Kind, obj: Object, namespace: str = "") -> Object:
        obj = {"apiVersion": kind.api_version, "kind": kind.kind, **obj}
        if namespace:
            obj["metadata"] = {**obj["metadata"], "namespace": namespace}
        return self.client.create(kind, obj, namespace or obj["metadata"].get("namespace", ""))

    def get(self, kind: str, name: str, namespace: str = TEAM) -> Object:
        return self.reader.get(KINDS[kind], name, namespace)

    def find(self, kind: str, name: str, namespace: str = TEAM) -> Object | None:
        try:
            return self.get(kind, name, namespace)
        except NotFound:
            return None

    def exists(self, kind: Kind, name: str, namespace: str = TEAM) -> bool:
        try:
            self.reader.get(kind, name, namespace)
        except NotFound:
            return False
        return True

    def patch(self, kind: str, name: str, patch: Object, namespace: str = TEAM, **more: Any) -> Object:
        return self.client.patch(KINDS[kind], name, patch, namespace, **more)

    def annotate(self, kind: str, name: str, **annotations: str | None) -> None:
        """Set ``captf.io`` annotations by short name (``restore_state="7"``). None removes an annotation."""
        values = {f"captf.io/{key.replace('_', '-')}": value for key, value in annotations.items()}
        self.patch(kind, name, {"metadata": {"annotations": values}})

    def delete(self, kind: str, name: str, namespace: str = TEAM, policy: str = "Background") -> None:
        self.client.delete(KINDS[kind], name, namespace, propagation_policy=policy)  # type: ignore[arg-type]

    def keep(self, kind: str, name: str) -> None:
        """Add a second finalizer, so that the object can still be read after CAPTF has removed its own."""
        current = self.get(kind, name)["metadata"].get("finalizers", [])
        self.patch(kind, name, {"metadata": {"finalizers": [*current, FOREIGN_FINALIZER]}})

    def released(self, kind: str, name: str) -> bool:
        """Return whether CAPTF's finalizer is removed or the object no longer exists."""
        obj = self.find(kind, name)
        return obj is None or not any(
            finalizer.endswith(GROUP) for finalizer in obj["metadata"].get("finalizers", [])
        )

    def condition(self, kind: str, name: str, type_: str) -> Object:
        obj = self.get(kind, name)
        conditions = (obj.get("status") or {}).get("conditions") or []
        return next((item for item in conditions if item["type"] == type_), {})

    def status_and_reason(self, kind: str, name: str, type_: str) -> str:
        """Return a condition as ``Status/Reason``, or an empty string if it is not set."""
        found = self.condition(kind, name, type_)
        return f"{found['status']}/{found['reason']}" if found else ""

    def add_identity(self, name: str = IDENTITY, **spec: Any) -> None:
        self.create(SECRET, secret(f"{name}-credentials", {"TOKEN": "t0p-s3cret"}), OPERATOR)
        self.create(
            TERRAFORM_CLUSTER_IDENTITY,
            {
                "metadata": {"name": name},
                "spec": {
                    "secretRef": {"name": f"{name}-credentials", "namespace": OPERATOR},
                    "allowedNamespaces": {"selector": {}},
                    **spec,
                },
            },
        )

    def lose_credentials(self) -> None:
        """Delete the identity's Secret and its mirror, which a destroy would otherwise fall back to."""
        discard(self.client, OPERATOR, f"{IDENTITY}-credentials")
        discard(self.client, TEAM, names.credential_mirror(IDENTITY))

    def add(
        self, kind: str, name: str, *, cluster: str = "prod", namespace: str = TEAM, **spec: Any
    ) -> Object:
        """Create an object with the owners that Cluster API would give it."""
        owner = self._owner(kind, name, cluster, namespace)
        reference = {
            "apiVersion": OWNER_KINDS[kind].api_version,
            "kind": OWNER_KINDS[kind].kind,
            "name": name_of(owner),
            "uid": uid_of(owner),
            "blockOwnerDeletion": True,
        }
        if kind == "TerraformCluster":
            spec.setdefault("identityRef", {"name": IDENTITY})
        return self.create(
            KINDS[kind],
            {
                "metadata": {
                    "name": name,
                    "labels": {"cluster.x-k8s.io/cluster-name": cluster},
                    "ownerReferences": [reference],
                },
                "spec": {"source": {"image": IMAGE}, **spec},
            },
            namespace,
        )

    def _owner(self, kind: str, name: str, cluster: str, namespace: str) -> Object:
        capi = self._cluster(cluster, namespace)
        if kind == "TerraformCluster":
            return capi
        bootstrap = f"{name}-bootstrap"
        self._ensure(SECRET, secret(bootstrap, {"value": "#cloud-config\n"}), namespace)
        infra = {"apiGroup": GROUP, "kind": kind, "name": name}
        labels = {"cluster.x-k8s.io/cluster-name": cluster}
        if kind == "TerraformMachine":
            owner: Object = {
                "metadata": {"name": name, "labels": labels},
                "spec": {
                    "clusterName": cluster,
                    "bootstrap": {"dataSecretName": bootstrap},
                    "infrastructureRef": infra,
                },
            }
            return self._ensure(MACHINE, owner, namespace)
        owner = {
            "metadata": {"name": name, "labels": labels},
            "spec": {
                "clusterName": cluster,
                "template": {
                    "spec": {
                        "clusterName": cluster,
                        "bootstrap": {"dataSecretName": bootstrap},
                        "infrastructureRef": infra,
                    }
                },
            },
        }
        return self._ensure(MACHINE_POOL, owner, namespace)

    def _cluster(self, name: str, namespace: str) -> Object:
        """Create the Cluster if necessary, and mark its infrastructure as provisioned."""
        obj = {
            "metadata": {"name": name},
            "spec": {"infrastructureRef": {"apiGroup": GROUP, "kind": "TerraformCluster", "name": name}},
        }
        found = self._ensure(CLUSTER, obj, namespace)
        if not (found.get("status") or {}).get("initialization"):
            found = self.client.patch(
                CLUSTER,
                name,
                {"status": {"initialization": {"infrastructureProvisioned": True}}},
                namespace,
                subresource="status",
            )
        return found

    def _ensure(self, kind: Kind, obj: Object, namespace: str) -> Object:
        try:
            return self.create(kind, obj, namespace)
        except AlreadyExists:
            return self.client.get(kind, name_of(obj), namespace)


def secret(name: str, data: Mapping[str, str]) -> Object:
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    return {"metadata": {"name": name}, "data": encoded}
