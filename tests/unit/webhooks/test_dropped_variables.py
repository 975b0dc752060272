"""A mistyped variable is rejected although `kubectl apply` removes it from the request."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest
from tests.support.admission_reviews import ALICE, CLUSTER, MANAGER, each_kind, workload

from captf_controllers.webhooks.configuration import path_of
from captf_controllers.webhooks.validators import register_all
from captf_runtime.objects import Kind, Object
from captf_runtime.webhook import AdmissionRequest, AdmissionResponse, UserInfo

KUBECTL = "kubectl-client-side-apply"


def annotated(kind: Kind, manifest: str) -> Object:
    annotations = {"kubectl.kubernetes.io/last-applied-configuration": manifest}
    return workload(kind) | {"metadata": {"annotations": annotations}}


def applied(kind: Kind, variables: Object) -> Object:
    return annotated(kind, json.dumps(workload(kind, variables=variables)))


def review(kind: Kind, new: Object, old: Object | None = None, manager: str = KUBECTL) -> AdmissionResponse:
    served: dict[str, Any] = {}
    no_client: Any = None
    no_cache: Any = None
    register_all(SimpleNamespace(register=served.__setitem__), no_client, MANAGER, no_cache)
    what = (
        "CREATE" if old is None else "UPDATE",
        kind.group,
        kind.version,
        kind.kind,
        kind.plural,
        "",
        "default",
        "x",
    )
    options = {"fieldManager": manager}
    return served[path_of(kind)](
        AdmissionRequest("1", *what, new, old, UserInfo(ALICE), False, options=options)
    )


@each_kind
@pytest.mark.parametrize("entry", ["password = s3cret", "password:s3cret"])
def test_entry_without_a_value_is_rejected_without_its_text(kind: Kind, entry: str) -> None:
    (violation,) = review(kind, applied(kind, {entry: None})).violations
    assert violation.field.endswith("spec.variables")
    assert "s3cret" not in str(violation)


def test_existing_object_can_be_applied_again_and_moved() -> None:
    mistyped = applied(CLUSTER, {"cpus = 8": None})
    assert review(CLUSTER, applied(CLUSTER, {"cpus = 8": None, "disk": 1}), mistyped).allowed
    assert review(CLUSTER, mistyped, manager="clusterctl").allowed
    assert not review(CLUSTER, mistyped, applied(CLUSTER, {"cpus": 8})).allowed


@pytest.mark.parametrize(
    "manifest",
    ['{"spec":{"variables":{"unset":null}}}', "null", "{null", '{"spec":[null]}', "[" * 100_000 + "null"],
    ids=["valid-name", "null", "no-json", "no-object", "deep"],
)
def test_other_annotations_are_accepted(manifest: str) -> None:
    assert review(CLUSTER, annotated(CLUSTER, manifest)).allowed
