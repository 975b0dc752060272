"""A group gets a warning exactly if the cluster autoscaler can erase its data disks."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from tests.support.templates import generate
from tests.unit.webhooks.test_vms_class_warnings import cluster, overrides

from captf_controllers.api.annotations import AUTOSCALER_MAX_SIZE, AUTOSCALER_MIN_SIZE
from captf_controllers.api.kinds import MACHINE_HEALTH_CHECK
from captf_controllers.capi.vms_class import autoscaler_warnings
from captf_controllers.webhooks.health_check import health_check_warnings
from captf_runtime.objects import Kind, Object, name_of

DISKS = {"data_disks_gib": [100]}
WORKERS = {"class": "workers"}
STATEFUL = {"class": "stateful"}
STARTUP_ONLY = {"checks": {"nodeStartupTimeoutSeconds": 5400}}


def node_check(type_: str, status: str, field: str = "unhealthyNodeConditions") -> Object:
    return {"checks": {field: [{"type": type_, "status": status, "timeoutSeconds": 900}]}}


def autoscaled(minimum: str = "1", maximum: str = "5") -> Object:
    return {"metadata": {"annotations": {AUTOSCALER_MIN_SIZE: minimum, AUTOSCALER_MAX_SIZE: maximum}}}


@pytest.mark.parametrize(
    "at_risk",
    [
        cluster(workers=STATEFUL | autoscaled() | {"name": "x" * 63}),
        cluster(workers=WORKERS | autoscaled(), machineVariables=DISKS),
        cluster(workers=WORKERS | autoscaled() | overrides(machineVariables=DISKS)),
    ],
)
def test_group_at_risk_gets_one_warning_that_kubectl_shows_whole(at_risk: Object) -> None:
    (warning,) = autoscaler_warnings(at_risk)
    assert "The cluster autoscaler can delete" in warning
    assert len(warning) <= 256


@pytest.mark.parametrize(
    "safe",
    [
        cluster(workers=WORKERS, control_plane={"replicas": 3}, machineVariables=DISKS),
        cluster(workers=WORKERS | autoscaled(), machineVariables={"data_disks_gib": []}),
        cluster(
            workers=WORKERS | autoscaled() | overrides(machineVariables={"cpus": 2}), machineVariables=DISKS
        ),
        cluster(workers=WORKERS | autoscaled()),
        cluster(workers=STATEFUL | autoscaled("3", "3")),
        cluster(workers=STATEFUL | autoscaled(maximum="")),
        # Cluster API rejects these values, but it may call its own webhook second.
        cluster(workers=WORKERS | autoscaled(), machineVariables=4),
        {"metadata": {"name": "prod"}},
    ],
)
def test_other_groups_get_no_warning(safe: Object) -> None:
    assert list(autoscaler_warnings(safe)) == []


FLAVOR_DISKS = {"WORKER_MACHINE_VARIABLES": "{data_disks_gib: [100]}"}


@pytest.mark.parametrize(
    ("variables", "is_autoscaled", "count"),
    [
        (FLAVOR_DISKS, False, 0),
        (FLAVOR_DISKS, True, 1),
        (FLAVOR_DISKS | {"WORKER_NODE_CONDITION": "None"}, True, 1),
        ({"WORKER_MACHINE_VARIABLES": "{cpus: 4}"}, True, 0),
    ],
)
def test_flavor_gets_a_warning_if_its_workers_have_data_disks_and_are_autoscaled(
    variables: dict[str, str], is_autoscaled: bool, count: int
) -> None:
    objects = generate("cluster-template-vms.yaml", {"CLUSTER_NAME": "x" * 55, **variables})
    created: dict[tuple[str, str], Object] = {}

    def get(kind: Kind, name: str, _namespace: str) -> Object:
        return created[kind.kind, name]

    warnings = []
    for obj in objects:
        if obj["kind"] == MACHINE_HEALTH_CHECK.kind:
            warnings += health_check_warnings(SimpleNamespace(get=get), obj, "default")
        if obj["kind"] == "MachineDeployment" and is_autoscaled:
            obj["metadata"] |= autoscaled()["metadata"]
        created[obj["kind"], name_of(obj)] = obj
    assert len(warnings) == count
    assert all(len(warning) <= 256 for warning in warnings)
