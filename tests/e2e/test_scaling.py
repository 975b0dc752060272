"""Scales a cluster up and down, and rolls out new machines."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from tests.e2e.cluster import Report, status
from tests.e2e.demo import Demo

from captf_runtime.objects import Object, name_of

WORKERS = "demo-workers"


@pytest.mark.on_request
def test_workers_scale_up_and_down(demo: Demo, report: Report) -> None:
    for replicas in (3, 1):
        report(f"kubectl scale machinedeployment, machinepool --replicas={replicas}")
        demo.management.kubectl(
            "scale",
            "--namespace",
            demo.namespace,
            f"--replicas={replicas}",
            f"machinedeployment/{WORKERS}",
            f"machinepool/{WORKERS}",
        )
        demo.machines, demo.members = 1 + replicas, replicas
        demo.until_running()
    (pool,) = demo.of("terraformmachinepool")
    assert pool["status"]["replicas"] == 1
    assert len(demo.of("terraformmachine")) == 2


@pytest.mark.on_request
def test_new_machine_template_is_rolled_out(demo: Demo, report: Report) -> None:
    management, namespace = demo.management, demo.namespace
    before = workers(demo)
    template = management.get("terraformmachinetemplate", namespace, WORKERS)
    assert template is not None
    template["metadata"] = {"name": f"{WORKERS}-large", "namespace": namespace}
    template["spec"]["template"]["spec"]["variables"] = {"health_message": "large"}
    report("a new TerraformMachineTemplate, named in the MachineDeployment")
    management.apply(json.dumps(template))
    change = {"spec": {"template": {"spec": {"infrastructureRef": {"name": f"{WORKERS}-large"}}}}}
    management.kubectl(
        "patch", "machinedeployment", WORKERS, "-n", namespace, "--type=merge", "--patch", json.dumps(change)
    )
    management.until("all workers are new ones", lambda: not before & workers(demo))
    demo.until_running()
    (worker,) = workers(demo)
    machine = management.get("terraformmachine", namespace, worker)
    assert machine is not None
    assert machine["spec"]["variables"] == {"health_message": "large"}


@pytest.fixture
def of_class(demo: Demo) -> Iterator[Demo]:
    """Create a Cluster from the release's ClusterClass."""
    cluster = Demo(demo.management, demo.workload, demo.images, demo.namespace, "classy", members=0)
    cluster.create_from_class(clusterVariables={"extra_export": "before"})
    yield cluster
    cluster.delete()


def test_changed_cluster_class_variables_are_applied(of_class: Demo, report: Report) -> None:
    report("a Cluster of the ClusterClass")
    of_class.until_running()
    assert export(of_class) == "before"
    before = workers(of_class)
    (control_plane,) = machines(of_class) - before

    report("other variables for the cluster, and for its workers alone")
    cluster = of_class.management.get("cluster", of_class.namespace, of_class.name)
    assert cluster is not None
    topology = cluster["spec"]["topology"]
    for variable in topology["variables"]:
        if variable["name"] == "clusterVariables":
            variable["value"] = {"extra_export": "after"}
    override = {"name": "machineVariables", "value": {"health_message": "large"}}
    topology["workers"]["machineDeployments"][0]["variables"] = {"overrides": [override]}
    patch = json.dumps({"spec": {"topology": topology}})
    of_class.management.kubectl(
        "patch",
        "cluster",
        of_class.name,
        f"--namespace={of_class.namespace}",
        "--type=merge",
        f"--patch={patch}",
    )

    of_class.management.until("the export changed", lambda: export(of_class) == "after")
    of_class.management.until("all workers are new ones", lambda: not before & workers(of_class))
    of_class.until_running()
    assert control_plane in machines(of_class)


def machines(demo: Demo) -> set[str]:
    """Return the names of all Machines."""
    return {name_of(machine) for machine in demo.of("machine")}


def workers(demo: Demo) -> set[str]:
    """Return the names of the worker Machines."""
    return {name_of(machine) for machine in demo.of("machine") if not is_control_plane(machine)}


def is_control_plane(machine: Object) -> bool:
    return "cluster.x-k8s.io/control-plane" in machine["metadata"]["labels"]


def export(demo: Demo) -> object:
    """Return the export that the variable `extra_export` adds."""
    (cluster,) = demo.of("terraformcluster")
    return (status(cluster).get("exports") or {}).get("extra")
