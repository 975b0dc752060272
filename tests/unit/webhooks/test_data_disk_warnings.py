"""A group gets a warning exactly if it has data disks and a silent Node can replace its machines."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from tests.support.templates import generate
from tests.unit.project.test_vms_class import by_kind
from tests.unit.webhooks.test_vms_class_warnings import cluster, overrides

from captf_controllers.api.annotations import AUTOSCALER_MAX_SIZE, AUTOSCALER_MIN_SIZE
from captf_controllers.api.kinds import MACHINE_HEALTH_CHECK
from captf_controllers.observe.health_checks import replaces_silent_node
from captf_controllers.observe.vms_class import data_disk_warnings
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


def with_check(group: Object, check: Object) -> Object:
    return cluster(workers=group | {"healthCheck": check}, machineVariables=DISKS)


@pytest.mark.parametrize(
    ("at_risk", "advice"),
    [
        (cluster(workers=WORKERS | {"name": "x" * 63}, machineVariables=DISKS), "class to stateful"),
        (cluster(workers=WORKERS | overrides(machineVariables=DISKS)), "class to stateful"),
        (with_check(WORKERS, {"enabled": True}), "class to stateful"),
        (with_check(STATEFUL, node_check("Ready", "Unknown")), "from its healthCheck"),
        (with_check(STATEFUL, node_check("DiskPressure", "Unknown")), "from its healthCheck"),
        (
            with_check(STATEFUL, node_check("NodeReady", "Unknown", "unhealthyMachineConditions")),
            "from its healthCheck",
        ),
        (
            cluster(control_plane={"replicas": 3}, workers=STATEFUL, machineVariables=DISKS),
            "The control plane has data disks",
        ),
        (cluster(workers=STATEFUL | autoscaled() | {"name": "x" * 63}), "The cluster autoscaler can delete"),
        (with_check(WORKERS | autoscaled(), STARTUP_ONLY), "The cluster autoscaler can delete"),
    ],
)
def test_group_at_risk_gets_one_warning_that_kubectl_shows_whole(at_risk: Object, advice: str) -> None:
    (warning,) = data_disk_warnings(at_risk)
    assert advice in warning
    assert len(warning) <= 256


@pytest.mark.parametrize(
    "safe",
    [
        cluster(workers=WORKERS, control_plane={"replicas": 3}),
        cluster(workers=WORKERS, machineVariables={"data_disks_gib": []}),
        cluster(workers=WORKERS | overrides(machineVariables={"cpus": 2}), machineVariables=DISKS),
        cluster(workers=STATEFUL, machineVariables=DISKS),
        cluster(
            workers=STATEFUL,
            control_plane={"replicas": 3, "healthCheck": STARTUP_ONLY},
            machineVariables=DISKS,
        ),
        cluster(workers=WORKERS | autoscaled()),
        cluster(workers=STATEFUL | autoscaled("3", "3")),
        cluster(workers=STATEFUL | autoscaled(maximum="")),
        with_check(WORKERS, {"enabled": False}),
        with_check(WORKERS, STARTUP_ONLY),
        with_check(WORKERS, {"remediation": {"maxInFlight": 1}}),
        with_check(WORKERS, node_check("KernelDeadlock", "True")),
        with_check(
            WORKERS, node_check("Ready", "Unknown") | {"remediation": {"templateRef": {"name": "reboot"}}}
        ),
        # Cluster API rejects these values, but it may call its own webhook second.
        cluster(workers=WORKERS, machineVariables=4),
        with_check(WORKERS, {"checks": {"unhealthyNodeConditions": ["Ready"]}}),
        {"metadata": {"name": "prod"}},
    ],
)
def test_other_groups_get_no_warning(safe: Object) -> None:
    assert list(data_disk_warnings(safe)) == []


def test_warning_agrees_with_the_health_checks_of_the_shipped_class() -> None:
    spec = by_kind("clusterclass-terraform-vms.yaml")["ClusterClass"]["spec"]
    for group in spec["workers"]["machineDeployments"]:
        warnings = list(
            data_disk_warnings(cluster(workers={"class": group["class"]}, machineVariables=DISKS))
        )
        assert bool(warnings) == replaces_silent_node(group["healthCheck"])


FLAVOR_DISKS = {"WORKER_MACHINE_VARIABLES": "{data_disks_gib: [100]}"}


@pytest.mark.parametrize(
    ("variables", "is_autoscaled", "count"),
    [
        (FLAVOR_DISKS, False, 1),
        (FLAVOR_DISKS | {"WORKER_NODE_CONDITION": "None"}, False, 0),
        (FLAVOR_DISKS | {"WORKER_NODE_CONDITION": "None"}, True, 1),
        ({"WORKER_MACHINE_VARIABLES": "{cpus: 4}"}, True, 0),
    ],
)
def test_flavor_gets_a_warning_unless_its_workers_are_stateful_and_of_a_fixed_size(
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
