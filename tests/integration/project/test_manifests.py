"""A real API server accepts the installation and the samples."""

from __future__ import annotations

import copy
from collections.abc import Iterator

import pytest
from tests.support.captf_api import captf_api
from tests.support.manifests import rendered

from captf_controllers.api.annotations import ALLOW_DELETION, DELETE_FOR_MOVE
from captf_controllers.api.kinds import ALL_KINDS, CLUSTER, TERRAFORM_PLAN
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, Forbidden
from captf_runtime.objects import NAMESPACE, NODE, Object
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.real_apiserver

BY_NAME = {kind.kind: kind for kind in ALL_KINDS}

#: The kinds of cert-manager, which is not installed on the test API server.
NOT_SERVED = {("cert-manager.io/v1", "Issuer"), ("cert-manager.io/v1", "Certificate")}


@pytest.fixture(scope="module")
def api() -> Iterator[Client]:
    with captf_api() as client:
        yield client


def test_a_real_api_server_accepts_the_whole_installation(api: Client) -> None:
    """A misspelled field fails the test. Every object except the namespace is created as a dry run."""
    left_out = set()
    for obj in rendered("default"):
        what = (obj["apiVersion"], obj["kind"])
        if what in NOT_SERVED:
            left_out.add(what)
            continue
        kind = api.kind(obj["apiVersion"], obj["kind"])
        namespace = obj["metadata"].get("namespace", "") if kind.namespaced else ""
        try:
            created = api.create(kind, copy.deepcopy(obj), namespace, dry_run=kind.plural != NAMESPACE.plural)
        except AlreadyExists:
            continue
        assert _missing(obj, created) == [], obj["kind"]
    assert left_out == NOT_SERVED


def _missing(wanted: object, found: object, path: str = "") -> list[str]:
    """Return the paths of the fields that were sent but are absent from the response, because they are unknown."""
    if isinstance(wanted, dict):
        if not isinstance(found, dict):
            return [path]
        return [part for key in wanted for part in _missing(wanted[key], found.get(key), f"{path}.{key}")]
    if isinstance(wanted, list) and isinstance(found, list):
        if len(wanted) != len(found):
            return [path]
        return [
            part
            for index, (one, other) in enumerate(zip(wanted, found, strict=True))
            for part in _missing(one, other, f"{path}[{index}]")
        ]
    # An empty API group or label value may be omitted from the response.
    return [] if found is not None or wanted in ("", None) else [path]


@pytest.mark.parametrize("kind", [kind.kind for kind in ALL_KINDS])
def test_the_samples_are_valid(api: Client, kind: str) -> None:
    (sample,) = [obj for obj in rendered("samples") if obj["kind"] == kind]
    created = _create(api, sample)
    assert _missing(sample, created) == []


def _create(api: Client, sample: Object) -> Object:
    kind = BY_NAME[sample["kind"]]
    return api.create(kind, sample, "default" if kind.namespaced else "", dry_run=True)


def install_policy(api: Client, name: str) -> None:
    for obj in rendered("default"):
        if obj["kind"].startswith("ValidatingAdmissionPolicy") and obj["metadata"]["name"] == name:
            api.create(api.kind(obj["apiVersion"], obj["kind"]), obj)


def test_admission_policy_rejects_an_approval_in_another_users_name(api: Client) -> None:
    (sample,) = [obj for obj in rendered("samples") if obj["kind"] == "TerraformPlan"]
    open_ = {key: value for key, value in sample["spec"].items() if not key.startswith("approved")}
    by_joe = {"approved": True, "approvedBy": "joe"}
    for name, spec in {"open": {}, "denied": {"approved": False}, "approved": by_joe}.items():
        api.create(TERRAFORM_PLAN, {"metadata": {"name": name}, "spec": open_ | spec}, "default")
    install_policy(api, "captf-plan-approval")

    def allowed(name: str, spec: Object) -> bool:
        patch = {"metadata": {"labels": {"seen": "yes"}}, "spec": spec}
        try:
            api.patch(TERRAFORM_PLAN, name, patch, "default", dry_run=True)
        except Forbidden:
            return False
        return True

    eventually(lambda: not allowed("open", by_joe))
    for name in ("open", "denied"):
        assert not allowed(name, by_joe)
        assert allowed(name, {"approved": True, "approvedBy": "admin"})
        assert allowed(name, {"approved": False})
        assert allowed(name, {})
    assert allowed("approved", by_joe)


def test_admission_policy_rejects_only_the_deletion_of_the_own_cluster(api: Client) -> None:
    install_policy(api, "captf-own-cluster")
    api.create(NAMESPACE, {"metadata": {"name": "elsewhere"}})
    own = {"infrastructureRef": {"kind": "TerraformCluster"}, "controlPlaneRef": {"name": "demo-x7k2p"}}

    def is_deletable(
        name: str = "demo", namespace: str = "default", annotations: Object | None = None, **spec: object
    ) -> bool:
        cluster = {"metadata": {"name": name, "annotations": annotations}, "spec": own | spec}
        api.create(CLUSTER, cluster, namespace)
        try:
            api.delete(CLUSTER, name, namespace, propagation_policy="Background")
        except Forbidden as error:
            assert "Move it to another management cluster" in error.message  # noqa: PT017
            allowed = {"metadata": {"annotations": {ALLOW_DELETION: "true"}}}
            api.patch(CLUSTER, name, allowed, namespace)
            api.delete(CLUSTER, name, namespace, propagation_policy="Background")
            return False
        return True

    def add_node(name: str, role: str, **names: str) -> None:
        annotations = {f"cluster.x-k8s.io/{key.replace('_', '-')}": value for key, value in names.items()}
        labels = {f"node-role.kubernetes.io/{role}": ""}
        api.create(NODE, {"metadata": {"name": name, "labels": labels, "annotations": annotations}})

    assert is_deletable()
    add_node("just-joined", "control-plane")
    add_node("worker", "worker", cluster_name="other", cluster_namespace="default", owner_name="demo-x7k2p")
    add_node(
        "first", "control-plane", cluster_name="demo", cluster_namespace="default", owner_name="demo-x7k2p"
    )
    eventually(lambda: not is_deletable(), timeout=120)

    assert is_deletable(name="other")
    assert is_deletable(namespace="elsewhere")
    assert is_deletable(controlPlaneRef={"name": "demo-child"})
    assert is_deletable(controlPlaneRef=None)
    assert is_deletable(infrastructureRef={"kind": "AWSCluster"})
    assert not is_deletable(paused=True)
    assert not is_deletable(annotations={DELETE_FOR_MOVE: ""})
    assert is_deletable(annotations={DELETE_FOR_MOVE: ""}, paused=True)
