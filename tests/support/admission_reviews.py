"""Builds objects and admission requests, and asks CAPTF's validators about them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from captf_controllers.api import kinds
from captf_controllers.webhooks.configuration import path_of
from captf_controllers.webhooks.validators import register_all
from captf_runtime.objects import Kind, Object
from captf_runtime.webhook import AdmissionRequest, AdmissionResponse, UserInfo

ALICE, MANAGER = "alice", "system:serviceaccount:captf-system:captf-controller-manager"
CLUSTER, MACHINE, POOL, CLUSTER_TEMPLATE, MACHINE_TEMPLATE, POOL_TEMPLATE = KINDS = kinds.ALL_KINDS[:6]
DELETING = {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.kind)


def review(
    kind: Kind, new: Object | None, old: Object | None = None, user: str = ALICE, client: Any = None
) -> AdmissionResponse:
    served: dict[str, Any] = {}
    no_cache: Any = None
    register_all(SimpleNamespace(register=served.__setitem__), client, MANAGER, no_cache)
    operation = "DELETE" if new is None else "CREATE" if old is None else "UPDATE"
    what = (kind.group, kind.version, kind.kind, kind.plural, "", "default", "x")
    return served[path_of(kind)](AdmissionRequest("1", operation, *what, new, old, UserInfo(user), False))


def describe(violations: Any) -> str:
    return ", ".join(f"{item.type.removeprefix('FieldValue')} {item.field}" for item in violations)


def violations_of(kind: Kind, new: Object, old: Object | None = None, user: str = ALICE) -> str:
    response = review(kind, new, old, user)
    assert response.allowed == (not response.violations)
    assert "s3cret" not in str(response)
    return describe(response.violations)


def spec(**more: Any) -> Object:
    return {"source": {"image": "example.com/modules/x:v1"}, "identityRef": {"name": "i"}, **more}


def workload(kind: Kind = CLUSTER, **more: Any) -> Object:
    return {"spec": spec(**more) if kind in kinds.WORKLOAD_KINDS else {"template": {"spec": spec(**more)}}}


SHARED = {"secretRef": {"name": "keys", "namespace": "captf-system"}}
PHASE = "captf.io/plan-phase"

PLAN = {
    "targetRef": {"kind": "TerraformCluster", "name": "prod"},
    "planHash": "p2:x",
    "inputsHash": "h2:x",
    "reason": "Manual",
    "summary": {"create": 1, "import": 2},
}


def by(user: str) -> Object:
    return {"approved": True, "approvedBy": user} if user else {}
