"""Finds the binaries and the manifests of Cluster API that `hack/cluster` has built."""

from __future__ import annotations

import functools
import os
from pathlib import Path

import yaml

from captf_runtime.objects import Object
from captf_runtime.testing.programs import ProgramMissing

CORE = "cluster-api"
BOOTSTRAP = "bootstrap-kubeadm"
CONTROL_PLANE = "control-plane-kubeadm"


def _find(pattern: str) -> Path:
    home = Path(os.environ.get("CAPTF_CLUSTER_HOME") or "/var/tmp/captf-cluster")
    # The marker is written last, so a build that is still running counts as missing.
    if not any(home.glob("cluster-api-*.done")) or not (found := sorted(home.glob(pattern))):
        raise ProgramMissing(
            f"Cluster API is not built in {home}. Run `hack/cluster/cluster clusterctl version` as root."
        )
    return found[-1]


def manager(provider: str) -> Path:
    """Return the path of a provider's manager.

    Raises:
        ProgramMissing: Cluster API is not built.
    """
    return _find(f"roots/{provider}/manager")


def clusterctl() -> Path:
    """Return the path of clusterctl.

    Raises:
        ProgramMissing: Cluster API is not built.
    """
    return _find("go/clusterctl")


def parse(text: str) -> list[Object]:
    """Return the objects of a manifest."""
    return list(filter(None, yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))))


@functools.cache
def _components(provider: str) -> list[Object]:
    return parse(_find(f"repository/{provider}/*/*-components.yaml").read_text(encoding="utf-8"))


def crds() -> list[Object]:
    """Return the CRDs of the core and kubeadm providers, with only the stored version, which needs no conversion."""
    found = []
    for provider in (CORE, BOOTSTRAP, CONTROL_PLANE):
        for obj in _components(provider):
            if obj["kind"] == "CustomResourceDefinition":
                stored = [version for version in obj["spec"]["versions"] if version["storage"]]
                spec = obj["spec"] | {"versions": stored, "conversion": {"strategy": "None"}}
                # `clusterctl init` adds this label.
                labels = obj["metadata"].get("labels", {}) | {"clusterctl.cluster.x-k8s.io": ""}
                found.append(obj | {"metadata": obj["metadata"] | {"labels": labels}, "spec": spec})
    return found


def webhook_configurations(provider: str, url: str, ca_bundle: str) -> list[Object]:
    """Return a provider's webhook configurations, for a manager that serves them at `url`."""

    def redirect(webhook: Object) -> Object:
        path = webhook["clientConfig"]["service"]["path"]
        return webhook | {"clientConfig": {"url": url + path, "caBundle": ca_bundle}, "timeoutSeconds": 30}

    return [
        obj | {"webhooks": [redirect(webhook) for webhook in obj["webhooks"]]}
        for obj in _components(provider)
        if obj["kind"].endswith("WebhookConfiguration")
    ]
