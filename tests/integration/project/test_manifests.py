"""A real API server accepts the installation and the samples."""

from __future__ import annotations

import copy
from collections.abc import Iterator

import pytest
from tests.support.captf_api import captf_api
from tests.support.manifests import rendered

from captf_controllers.api.kinds import ALL_KINDS, TERRAFORM_PLAN
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, Forbidden
from captf_runtime.objects import NAMESPACE, Object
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


def test_admission_policy_rejects_an_approval_in_another_users_name(api: Client) -> None:
    (sample,) = [obj for obj in rendered("samples") if obj["kind"] == "TerraformPlan"]
    open_ = {key: value for key, value in sample["spec"].items() if not key.startswith("approved")}
    by_joe = {"approved": True, "approvedBy": "joe"}
    for name, spec in {"open": {}, "denied": {"approved": False}, "approved": by_joe}.items():
        api.create(TERRAFORM_PLAN, {"metadata": {"name": name}, "spec": open_ | spec}, "default")
    for obj in rendered("default"):
        if obj["kind"].startswith("ValidatingAdmissionPolicy"):
            api.create(api.kind(obj["apiVersion"], obj["kind"]), obj)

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
