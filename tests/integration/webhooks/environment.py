"""A real API server with CAPTF's webhooks, which the fixture `admission` starts."""

from __future__ import annotations

import base64
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support.admission_reviews import ALICE, MANAGER, spec

from captf_controllers.api import kinds
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.capi.node_health import trim_machine
from captf_controllers.webhooks import validators
from captf_controllers.webhooks.configuration import webhook_configuration
from captf_controllers.webhooks.machine_index import MACHINE_INDEXES
from captf_runtime import objects
from captf_runtime.cache import Cache
from captf_runtime.client import ApiError, Client, Invalid
from captf_runtime.objects import Kind, Object, name_of
from captf_runtime.testing.waiting import eventually
from captf_runtime.webhook import WebhookServer

RUNNERS = ("system:serviceaccount:default:captf-runner", "system:serviceaccount:default:own")
CLUSTER_API = "system:serviceaccount:capi-system:capi-manager"
GROUPS = {
    CLUSTER_API: "system:masters",
    "admin": "system:masters",
    MANAGER: "system:masters",
    ALICE: "team",
    **dict.fromkeys(RUNNERS, "jobs"),
}


class AdmissionEnvironment:
    """An API server with one client for each user. The webhooks are served between `start` and `stop`."""

    def __init__(self, users: dict[str, Client], folder: Path, warnings: list[str], kubeconfig: Path) -> None:
        self.kubeconfig = kubeconfig
        self.warnings = warnings
        self.users, self.admin, self._folder = users, users["admin"], folder
        ca = trustme.CA()
        certificate = ca.issue_cert("127.0.0.1")
        certificate.private_key_pem.write_to_path(str(folder / "tls.key"))
        certificate.cert_chain_pems[0].write_to_path(str(folder / "tls.crt"))
        self._bundle = base64.b64encode(ca.cert_pem.bytes()).decode()
        self.admin.create(objects.VALIDATING_WEBHOOK_CONFIGURATION, {"metadata": {"name": "captf"}})

    def start(self) -> None:
        server, self._stop = WebhookServer("127.0.0.1:0", self._folder), threading.Event()
        self._cache = Cache(self.admin)
        self._cache.informer(MACHINE, indexes=MACHINE_INDEXES, transform=trim_machine)
        self._cache.start(self._stop)
        validators.register_all(server, self.admin, MANAGER, self._cache)
        self._thread = threading.Thread(target=server.run, args=(self._stop,), daemon=True)
        self._thread.start()
        assert server.ready.wait(60)
        webhooks = webhook_configuration({"url": server.url, "caBundle": self._bundle})["webhooks"]
        self.admin.patch(objects.VALIDATING_WEBHOOK_CONFIGURATION, "captf", {"webhooks": webhooks})
        # An API server loads new webhook configurations and RBAC rules asynchronously.
        bad = spec(source={"image": "NOT VALID"})
        eventually(
            lambda: "denied the request" in self.try_create_as_alice(TERRAFORM_MACHINE, bad), timeout=120
        )

    def stop(self) -> None:
        self._stop.set()
        self._thread.join(timeout=60)
        self._cache.shutdown()

    def try_create_as_alice(self, kind: Kind, body: Object) -> str:
        try:
            self.create(kind, body, ALICE)
        except ApiError as error:
            return error.message
        return "created"

    def grant_alice(self, role: str, **rule: list[str]) -> None:
        self.admin.create(objects.CLUSTER_ROLE, {"metadata": {"name": role}, "rules": [rule]})
        binding = {
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": ALICE}],
        }
        self.admin.create(objects.CLUSTER_ROLE_BINDING, {"metadata": {"name": role}, **binding})

    def create(self, kind: Kind, body: Object, user: str = "admin", **metadata: Any) -> Object:
        obj = {"metadata": {"generateName": "x", **metadata}, "spec": body}
        return self.users[user].create(kind, obj, "default" if kind.namespaced else "")

    def patch(self, obj: Object, user: str = "admin", *, dry_run: bool = False, **patch: Object) -> None:
        kind, name, namespace = self.address(obj)
        part = "status" if "status" in patch else ""
        self.users[user].patch(kind, name, patch, namespace, dry_run=dry_run, subresource=part)

    def delete(self, obj: Object) -> None:
        self.admin.delete(*self.address(obj), propagation_policy="Background")

    def address(self, obj: Object) -> tuple[Kind, str, str]:
        return kind_named(obj["kind"]), name_of(obj), objects.namespace_of(obj)


OTHER_CONTROL_PLANE = Kind(
    "controlplane.cluster.x-k8s.io", "v1alpha3", "TalosControlPlane", "taloscontrolplanes"
)
GROUP_KINDS = (*kinds.MACHINE_OWNER_KINDS, OTHER_CONTROL_PLANE)


def kind_named(name: str) -> Kind:
    known = (*kinds.ALL_KINDS, *kinds.OWNER_KINDS.values(), *GROUP_KINDS, objects.NAMESPACE)
    return next(kind for kind in known if kind.kind == name)


def open_definition(kind: Kind) -> Object:
    """Return a CRD that accepts every field."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": kind.resource},
        "spec": {
            "group": kind.group,
            "scope": "Namespaced",
            "names": {"kind": kind.kind, "plural": kind.plural},
            "versions": [{"name": kind.version, "served": True, "storage": True, "schema": schema}],
        },
    }


@contextmanager
def denied(*paths: str, message: str = "") -> Iterator[None]:
    """Expect a webhook to deny the request for exactly these fields, with a message that contains `message`."""
    with pytest.raises(Invalid, match="denied the request") as caught:
        yield
    assert [cause.field for cause in caught.value.causes] == list(paths)
    assert message in caught.value.message


def delete_without_options(admission: AdmissionEnvironment, obj: Object, user: str = "admin") -> str:
    """Send the request of Terraform, of the Python client and of Cluster API, and return the text of the response."""
    kind, name, namespace = admission.address(obj)
    path = f"/apis/{kind.api_version}/namespaces/{namespace}/{kind.plural}/{name}"
    return admission.users[user].raw("DELETE", path).data.decode()


def delete_as_cluster_api(admission: AdmissionEnvironment, obj: Object) -> None:
    delete_without_options(admission, obj, CLUSTER_API)
