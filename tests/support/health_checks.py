"""Adds kinds of Cluster API that only `captf` reads, and for which the fake API server has no CRD."""

from __future__ import annotations

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import MACHINE_HEALTH_CHECK
from captf_controllers.api.labels import CLUSTER_NAME
from captf_runtime.objects import Kind, Object


def define(harness: Harness, kind: Kind) -> None:
    definition = {
        "group": kind.group,
        "scope": "Namespaced",
        "names": {"kind": kind.kind, "plural": kind.plural},
        "versions": [{"name": kind.version, "served": True, "storage": True}],
    }
    harness.server.apply_definition({"metadata": {"name": kind.resource}, "spec": definition})


def add_health_check(
    harness: Harness, spec: Object, targets: tuple[str, ...] = ("m1",), **status: object
) -> None:
    kind = MACHINE_HEALTH_CHECK
    define(harness, kind)
    metadata = {"name": "prod-workers", "labels": {CLUSTER_NAME: "prod"}}
    check = {"metadata": metadata, "spec": spec, "status": {"targets": list(targets), **status}}
    harness.client.create(kind, check, TEAM)
