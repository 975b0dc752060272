"""The TerraformMachineTemplate controller publishes the capacity that scaling from zero needs."""

from __future__ import annotations

from typing import Any

import pytest
from tests.support.event_sink import Sink
from tests.support.job_objects import at
from tests.support.memory_api import MemoryApi

from captf_controllers.api.kinds import TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.api.labels import WATCH_FILTER
from captf_controllers.controllers.machine_template import publish_capacity
from captf_runtime.controller import Request
from captf_runtime.objects import Object
from captf_runtime.testing.clock import VirtualClock

CAPACITY = {"cpu": "4", "memory": "16Gi", "nvidia.com/gpu": 1}


@pytest.fixture
def api() -> MemoryApi:
    return MemoryApi(VirtualClock(at(0)))


def put(api: MemoryApi, capacity: Object | None, **metadata: Any) -> None:
    spec: Object = {"template": {"spec": {"source": {"image": "registry.example/m:1"}}}}
    if capacity is not None:
        spec["capacity"] = capacity
    found = api.find(TERRAFORM_MACHINE_TEMPLATE, "workers", "ns") or {}
    meta = {"name": "workers", "namespace": "ns", "generation": 2, **metadata}
    api.put(TERRAFORM_MACHINE_TEMPLATE, {**found, "metadata": meta, "spec": spec})


def reconcile(api: MemoryApi, sink: Sink | None = None, watch_filter: str = "") -> Object:
    """Reconcile the template once and return its status."""
    publish_capacity(api, Request("ns", "workers"), sink, api.clock.now(), watch_filter, {})  # type: ignore[arg-type]
    found = api.find(TERRAFORM_MACHINE_TEMPLATE, "workers", "ns") or {}
    status: Object = found.get("status") or {}
    return status


def test_each_capacity_change_is_published_with_one_write(api: MemoryApi) -> None:
    sink = Sink()
    for changes, capacity in enumerate((None, CAPACITY, {"cpu": "8"}, None)):
        put(api, capacity)
        status = reconcile(api, sink)
        (condition,) = status.pop("conditions")
        assert status.pop("observedGeneration") == 2
        assert status.pop("nodeInfo", None) == ({"operatingSystem": "linux"} if capacity else None)
        assert status == ({"capacity": capacity, "capacitySource": {"source": "Spec"}} if capacity else {})
        assert (condition["type"], condition["status"], condition["observedGeneration"]) == (
            "CapacityResolved",
            "True",
            2,
        )
        assert condition["reason"] == ("CapacityResolved" if capacity else "CapacityNotDeclared")
        api.clock.advance(600)  # type: ignore[attr-defined]
        reconcile(api, sink)
        assert (len(api.writes), sink.reasons) == (changes + 1, ["CapacityResolved"] * changes)


def test_missing_terminating_or_unwatched_template_is_ignored(api: MemoryApi) -> None:
    assert reconcile(api) == {}
    put(api, CAPACITY, deletionTimestamp="2026-01-01T00:00:00Z")
    assert reconcile(api) == {}
    put(api, CAPACITY, labels={WATCH_FILTER: "others"})
    assert reconcile(api, watch_filter="mine") == {}
    assert reconcile(api, watch_filter="others")["capacity"] == CAPACITY


@pytest.mark.parametrize(
    ("capacity", "annotation", "published", "reason"),
    [
        (None, '{"cpu":8,"memory":"16Gi"}', {"cpu": "8", "memory": "16Gi"}, "CapacityResolved"),
        (CAPACITY, '{"cpu":8}', CAPACITY, "CapacityResolved"),
        (None, "cpu=8", None, "CapacityLabelInvalid"),
    ],
    ids=["annotation", "spec-first", "invalid"],
)
def test_annotations_of_a_cluster_class_are_published(
    api: MemoryApi, capacity: Object | None, annotation: str, published: Object | None, reason: str
) -> None:
    put(api, capacity)
    template = api.find(TERRAFORM_MACHINE_TEMPLATE, "workers", "ns") or {}
    annotations = {"io.captf.capacity": annotation, "io.captf.node-info": '{"architecture":"arm64"}'}
    template["spec"]["template"]["metadata"] = {"annotations": annotations}
    api.put(TERRAFORM_MACHINE_TEMPLATE, template)
    status = reconcile(api)
    assert status.get("capacity") == published
    assert status["nodeInfo"]["architecture"] == "arm64"
    assert status["conditions"][0]["reason"] == reason
