"""Validation of objects against the CustomResourceDefinitions by a real API server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from tests.support.admission_reviews import PLAN
from tests.support.captf_api import captf_api
from tests.support.ipam import pool_ref

from captf_controllers.api.kinds import ALL_KINDS, TERRAFORM_CLUSTER
from captf_runtime.client import Client, Invalid
from captf_runtime.objects import Kind, Object

pytestmark = pytest.mark.real_apiserver

BY_NAME = {kind.kind: kind for kind in ALL_KINDS}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with captf_api() as created:
        yield created


def create(client: Client, kind: Kind, spec: Any) -> Object:
    return client.create(
        kind, {"metadata": {"generateName": "a"}, "spec": spec}, "default" if kind.namespaced else ""
    )


def problems(client: Client, name: str, spec: Any, old: Any = None, *, status: Any = None) -> list[str]:
    """Create an object with `spec`, or update it from `old`, and return the API server's validation errors."""
    kind = BY_NAME[name]
    before = None if old is None else create(client, kind, old)
    try:
        created = client.update(kind, before | {"spec": spec}) if before else create(client, kind, spec)
        if status is not None:
            stored = client.update(kind, created | {"status": status}, subresource="status")["status"]
            assert stored == {"observedGeneration": -1} | status
    except Invalid as error:
        return [f"{cause.field}: {cause.message}" for cause in error.causes]
    assert created["spec"] == spec
    return []


SOURCE = {"image": "registry.example.com/m:v1"}
CLUSTER = {"source": SOURCE, "identityRef": {"name": "aws"}}
MACHINE = {"source": SOURCE}
IDENTITY = {"secretRef": {"name": "a", "namespace": "b"}}


@pytest.mark.parametrize(
    ("kind", "spec", "field"),
    [
        ("TerraformCluster", {"identityRef": {"name": "a"}}, "spec.source"),
        ("TerraformCluster", {**CLUSTER, "source": {"image": ""}}, "spec.source.image"),
        ("TerraformCluster", {**CLUSTER, "source": {"image": "x" * 513}}, "spec.source.image"),
        ("TerraformCluster", {**CLUSTER, "source": {**SOURCE, "imagePullPolicy": "Soon"}}, "imagePullPolicy"),
        ("TerraformCluster", {**CLUSTER, "identityRef": {"name": "a", "kind": "X"}}, "identityRef.kind"),
        *(("TerraformCluster", {**CLUSTER, "identityRef": ref}, "identityRef") for ref in ({}, {"name": ""})),
        ("TerraformCluster", {**CLUSTER, "variables": [1]}, "spec.variables"),
        ("TerraformCluster", {**CLUSTER, "variables": {f"v{i}": 1 for i in range(257)}}, "spec.variables"),
        ("TerraformCluster", {**CLUSTER, "variablesFrom": [{}]}, "variablesFrom"),
        (
            "TerraformCluster",
            {**CLUSTER, "variablesFrom": [{"configMapRef": {"name": "a"}, "secretRef": {"name": "b"}}]},
            "variablesFrom",
        ),
        ("TerraformCluster", {**CLUSTER, "variablesFrom": [{"secretRef": {"name": "A_B"}}]}, "variablesFrom"),
        ("TerraformCluster", {**CLUSTER, "jobs": {"activeDeadlineSeconds": 0}}, "activeDeadlineSeconds"),
        ("TerraformCluster", {**CLUSTER, "jobs": {"lockTimeoutSeconds": 3601}}, "lockTimeoutSeconds"),
        ("TerraformCluster", {**CLUSTER, "jobs": {"env": [{"name": "A"}, {"name": "A"}]}}, "jobs.env"),
        ("TerraformCluster", {**CLUSTER, "jobs": {"env": [{"value": "A"}]}}, "jobs.env"),
        ("TerraformCluster", {**CLUSTER, "jobs": {"resources": {"limits": {"cpu": "x"}}}}, "limits"),
        ("TerraformCluster", {**CLUSTER, "deletionPolicy": "Keep"}, "deletionPolicy"),
        ("TerraformCluster", {**CLUSTER, "maxActiveJobs": 0}, "maxActiveJobs"),
        ("TerraformCluster", {**CLUSTER, "controlPlaneEndpoint": {"host": "h", "port": 65536}}, "port"),
        ("TerraformCluster", {**CLUSTER, "drift": {"intervalSeconds": -1}}, "intervalSeconds"),
        ("TerraformMachinePool", {**MACHINE, "drift": {"intervalSeconds": 0}}, "intervalSeconds"),
        ("TerraformMachinePool", {**MACHINE, "membershipRefreshIntervalSeconds": 14}, "membershipRefresh"),
        ("TerraformMachine", {**MACHINE, "remediation": {"healthCheckIntervalSeconds": 59}}, "healthCheck"),
        ("TerraformClusterIdentity", {"type": "Vault"}, "spec.type"),
        ("TerraformClusterIdentity", {"secretRef": {"name": "a"}}, "spec.secretRef.namespace"),
        ("TerraformClusterIdentity", {"secretRef": {"name": "", "namespace": "b"}}, "spec.secretRef.name"),
        ("TerraformClusterIdentity", {**IDENTITY, "allowedNamespaces": {"list": ["a", "B_c"]}}, "list[1]"),
        ("TerraformPlan", {**PLAN, "approved": True}, "approvedBy"),
        ("TerraformPlan", {**PLAN, "approved": True, "approvedBy": ""}, "approvedBy"),
        ("TerraformPlan", {**PLAN, "approvedBy": "jane"}, "approvedBy"),
        ("TerraformMachineTemplate", {"template": {}}, "template"),
        ("TerraformMachineTemplate", {"template": {"spec": MACHINE}, "capacity": {"cpu": "x"}}, "capacity"),
    ],
)
def test_invalid_spec_is_rejected(client: Client, kind: str, spec: Any, field: str) -> None:
    found = problems(client, kind, spec)
    assert any(field in problem for problem in found), found


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("TerraformCluster", {**CLUSTER, "jobs": {"lockTimeoutSeconds": 0, "failedJobsHistoryLimit": 0}}),
        ("TerraformCluster", {**CLUSTER, "drift": {"intervalSeconds": 0, "action": "Remediate"}}),
        ("TerraformCluster", {**CLUSTER, "controlPlaneEndpoint": {"host": "h"}}),
        ("TerraformCluster", {**CLUSTER, "variables": {"a": None, "b": {"c": [1.5, "x"]}}}),
        (
            "TerraformCluster",
            {**CLUSTER, "defaults": {"deletionPolicy": "Retain", "remediation": {"annotateMachine": True}}},
        ),
        ("TerraformMachine", {**MACHINE, "providerID": "p"}),
        ("TerraformMachinePool", {**MACHINE, "providerIDList": []}),
        (
            "TerraformMachineTemplate",
            {"template": {"spec": MACHINE}, "capacity": {"cpu": 2, "memory": "4Gi"}},
        ),
        ("TerraformClusterTemplate", {"template": {"spec": MACHINE}}),
        (
            "TerraformClusterIdentity",
            {"secretRef": {"name": "a", "namespace": "b"}, "allowedNamespaces": {"selector": {}}},
        ),
    ],
)
def test_valid_spec_is_accepted(client: Client, kind: str, spec: Any) -> None:
    assert problems(client, kind, spec) == []


def test_cluster_without_identity_is_rejected_with_an_explanation(client: Client) -> None:
    (problem,) = problems(client, "TerraformCluster", MACHINE)
    assert "spec.defaults.identityRef applies to machines" in problem


ENDPOINT = {"host": "h", "port": 6443}


@pytest.mark.parametrize(
    ("old", "new", "rejected"),
    [
        (None, ENDPOINT, False),
        ({"host": "h"}, ENDPOINT, False),
        ({"host": "h"}, {"host": "h"}, False),
        ({"host": "h"}, None, False),
        (ENDPOINT, ENDPOINT, False),
        (ENDPOINT, None, False),
        (ENDPOINT, {}, True),
        (ENDPOINT, {"host": "h"}, True),
        (ENDPOINT, {"host": "h", "port": 443}, True),
        (ENDPOINT, {"host": "other", "port": 6443}, True),
    ],
)
def test_a_complete_endpoint_is_immutable(client: Client, old: Any, new: Any, rejected: bool) -> None:
    def spec(endpoint: Any) -> Any:
        return CLUSTER if endpoint is None else {**CLUSTER, "controlPlaneEndpoint": endpoint}

    assert bool(problems(client, "TerraformCluster", spec(new), spec(old))) is rejected


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("source", {"image": "other"}),
        ("source", {**SOURCE, "imagePullPolicy": "Always"}),
        ("identityRef", {"name": "other"}),
        ("identityRef", None),
        ("variables", None),
        ("variablesFrom", [{"secretRef": {"name": "other"}}]),
        ("variablesFrom", None),
        ("outputs", {"secret": ["b", "a"]}),
        ("outputs", None),
        ("addressesFromPools", [pool_ref("b"), pool_ref("a")]),
        ("addressesFromPools", None),
        ("providerID", "other"),
    ],
)
def test_immutable_fields_of_a_machine(client: Client, name: str, value: Any) -> None:
    old = {
        "source": SOURCE,
        "identityRef": {"name": "aws"},
        "variables": {"a": 1},
        "variablesFrom": [{"secretRef": {"name": "x"}}],
        "outputs": {"secret": ["a", "b"]},
        "addressesFromPools": [pool_ref("a"), pool_ref("b")],
        "providerID": "p",
    }
    new = {key: item for key, item in {**old, name: value}.items() if item is not None}
    for change in ((new, old), (old, new)):
        assert any(name in problem for problem in problems(client, "TerraformMachine", *change))
    assert problems(client, "TerraformMachine", old, old) == []


def test_mutable_fields_of_a_machine_can_be_changed(client: Client) -> None:
    changed = {
        **MACHINE,
        "providerID": "p",
        "jobs": {"lockTimeoutSeconds": 1},
        "drift": {"intervalSeconds": 5},
        "deletionPolicy": "Retain",
        "adoptRetainedState": True,
        "remediation": {"unhealthyThreshold": 1},
    }
    assert problems(client, "TerraformMachine", changed, MACHINE) == []


APPROVED = {**PLAN, "approved": True, "approvedBy": "jane"}


@pytest.mark.parametrize(
    ("old", "new", "rejected"),
    [
        (PLAN, APPROVED, False),
        (PLAN, {**PLAN, "approved": True}, True),
        (PLAN, {**PLAN, "approvedBy": "jane"}, True),
        (PLAN, {**PLAN, "approved": False}, False),
        (APPROVED, PLAN, True),
        (APPROVED, {**APPROVED, "approvedBy": "joe"}, True),
        (APPROVED, {**PLAN, "approved": False}, True),
        (PLAN, {**PLAN, "planHash": "p1:y"}, True),
        (PLAN, {**PLAN, "inputsHash": "h2:y"}, True),
        (PLAN, {**PLAN, "reason": "Destructive"}, True),
        (PLAN, {**PLAN, "summary": {"create": 2}}, True),
        (PLAN, {**PLAN, "targetRef": {"kind": "TerraformMachinePool", "name": "demo"}}, True),
    ],
)
def test_plan_is_immutable_except_for_one_approval(
    client: Client, old: Any, new: Any, rejected: bool
) -> None:
    assert bool(problems(client, "TerraformPlan", new, old)) is rejected


@pytest.mark.parametrize(
    ("spec", "rejected"),
    [
        ({"secretRef": {"name": "a", "namespace": "b"}}, False),
        ({}, True),
        ({"type": "Secret"}, True),
        ({"requiredKeys": ["a"]}, True),
        ({"secretRef": {"name": "a", "namespace": "b"}, "allowedNamespaces": {}}, True),
        ({"secretRef": {"name": "a", "namespace": "b"}, "allowedNamespaces": {"list": ["x"]}}, False),
    ],
)
def test_identity_requires_a_secret_and_non_empty_allowed_namespaces(
    client: Client, spec: Any, rejected: bool
) -> None:
    assert bool(problems(client, "TerraformClusterIdentity", spec)) is rejected


def test_condition_needs_a_reason_and_a_unique_type_but_no_message(client: Client) -> None:
    condition = {
        "type": "Ready",
        "status": "True",
        "reason": "Ready",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    assert problems(client, "TerraformMachine", MACHINE, status={"conditions": [condition]}) == []
    assert problems(client, "TerraformMachine", MACHINE, status={"conditions": [{**condition, "reason": ""}]})
    assert problems(client, "TerraformMachine", MACHINE, status={"conditions": [condition, condition]})


@pytest.mark.parametrize("exports", [{}, {"a": [1, None]}, "x", 1, True, []])
def test_exports_accept_any_json_value(client: Client, exports: Any) -> None:
    status = {"exports": exports, "initialization": {"provisioned": True}, "failureDomains": [{"name": "a"}]}
    assert problems(client, "TerraformCluster", CLUSTER, status=status) == []


def test_a_cluster_is_stored_as_it_was_written(client: Client) -> None:
    spec = {
        **CLUSTER,
        "variables": {"a": 1, "b": {"c": [1.5, None, "x"]}},
        "variablesFrom": [{"secretRef": {"name": "x"}, "format": "JSON"}],
        "jobs": {
            "lockTimeoutSeconds": 0,
            "env": [{"name": "A", "value": "b"}],
            "resources": {"limits": {"cpu": 1}},
        },
        "drift": {"intervalSeconds": 0},
    }
    assert create(client, TERRAFORM_CLUSTER, {**spec, "typo": 1})["spec"] == spec
