"""Operates a cluster whose nodes boot. The scenarios share it, and each starts where the previous one ended."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.e2e.cluster import Report, condition, is_true, status
from tests.e2e.docker_pool import apply_pool
from tests.e2e.real_cluster import (
    CONTROL_PLANE,
    NEW_VERSION,
    OLD_VERSION,
    POOL_MEMBERS,
    WORKERS,
    RealCluster,
    docker,
    needs_two_versions,
    node_of,
)
from tests.e2e.workloads import NAMESPACE, call_service, protected_deployment, protected_pod, ready_pods

from captf_controllers.api.names import is_member_name
from captf_runtime.objects import Object, annotations_of, is_deleting, name_of

pytestmark = pytest.mark.real_nodes


def test_pod_reaches_a_service_on_another_node(real: RealCluster, pod_image: str, report: Report) -> None:
    real.until_running("", 2, OLD_VERSION)
    (control_plane,), (worker,) = real.nodes(CONTROL_PLANE), real.nodes(WORKERS)
    assert real.node_containers() == {control_plane, worker}

    report(f"a pod on {worker} calls a Service whose pod is on {control_plane}")
    assert (
        call_service(real.workload, pod_image, client_node=worker, server_node=control_plane) == control_plane
    )


@needs_two_versions
def test_rolling_upgrade_replaces_every_node(real: RealCluster, pod_image: str, report: Report) -> None:
    before = real.nodes()
    report(f"the control plane is upgraded to {NEW_VERSION}")
    # Cluster API upgrades CoreDNS only on request. The new node image contains only this version of it.
    configuration = {"clusterConfiguration": {"dns": {"imageTag": coredns_version()}}}
    real.patch(
        f"kubeadmcontrolplane/{real.name}-control-plane",
        {"spec": {"version": NEW_VERSION, "kubeadmConfigSpec": configuration}},
    )
    real.until_running(CONTROL_PLANE, 1, NEW_VERSION)

    report(f"the workers are upgraded to {NEW_VERSION}")
    real.patch(
        f"machinedeployment/{real.name}-workers", {"spec": {"template": {"spec": {"version": NEW_VERSION}}}}
    )
    real.until_running("", 2, NEW_VERSION)

    (control_plane,), (worker,) = real.nodes(CONTROL_PLANE), real.nodes(WORKERS)
    assert real.node_containers() == {control_plane, worker}
    assert not before & {control_plane, worker}
    assert (
        call_service(real.workload, pod_image, client_node=worker, server_node=control_plane) == control_plane
    )


def test_stopped_worker_is_replaced_unless_it_has_a_data_disk(real: RealCluster, report: Report) -> None:
    default_group, storage_group = f"{WORKERS}={real.name}-workers", f"{WORKERS}={real.name}-storage"
    (default,) = real.nodes(default_group)
    report("a second group of workers, with a data disk and the same health check")
    group = json.dumps({"apiVersion": "v1", "kind": "List", "items": storage_workers(real)})
    real.management.apply(group)
    real.until_running(storage_group, 1)
    ((name, machine),) = real.machines(storage_group).items()
    storage = node_of(machine)
    real.management.until(
        "the Machine is exempt from health checks",
        lambda: "cluster.x-k8s.io/skip-remediation" in annotations_of(real.machines()[name]),
    )
    docker("exec", storage, "sh", "-c", "echo precious > /mnt/data0/file")

    # Both checks have the same timeout, so it has passed for both Nodes once the default worker is replaced.
    report(f"docker kill {storage} {default}")
    docker("kill", storage, default)
    real.management.until("the default worker is destroyed", lambda: default not in real.containers())
    real.until_running(default_group, 1)
    assert real.machines(storage_group).keys() == {name}
    assert "deletionTimestamp" not in real.machines()[name]["metadata"]
    explanation = real.captf("why", "cluster", real.name)
    report(f"captf why cluster {real.name}\n{explanation}")
    assert "not replaced automatically" in " ".join(explanation.split())

    report(f"docker start {storage}")
    docker("start", storage)
    real.until_running(storage_group, 1)
    assert real.machines(storage_group).keys() == {name}
    assert docker("exec", storage, "cat", "/mnt/data0/file").strip() == "precious"

    report("the second group is deleted")
    real.kubectl(
        "delete",
        f"machinedeployment/{real.name}-storage",
        f"machinehealthcheck/{real.name}-storage",
        "--wait=false",
    )
    real.management.until("its Machine is deleted", lambda: name not in real.machines())
    assert real.node_containers() == real.nodes()


@pytest.mark.on_request
@pytest.mark.parametrize("is_rotated", [False, True], ids=["same credentials", "just after a rotation"])
def test_removed_worker_is_replaced_without_a_person(
    real: RealCluster, report: Report, is_rotated: bool
) -> None:
    (worker,) = real.nodes(WORKERS)
    others = real.nodes() - {worker}
    if is_rotated:
        report("the credentials change")
        real.patch(f"secret/{real.name}-credentials", {"stringData": {"ROTATED": "yes"}})

    report(f"docker rm --force {worker}")
    removed = time.monotonic()
    docker("rm", "--force", "--volumes", worker)
    real.management.until("the worker's Machine is deleted", lambda: worker not in real.nodes())
    real.until_running(WORKERS, 1)
    report(f"the worker was replaced after {time.monotonic() - removed:.0f} s")

    assert real.node_containers() == real.nodes() == others | real.nodes(WORKERS)
    assert worker in real.captf("state", "not-found")


@pytest.mark.on_request
def test_workers_and_pool_members_join(real: RealCluster, report: Report) -> None:
    report("a second worker, and a MachinePool with one member")
    real.kubectl("scale", f"machinedeployment/{real.name}-workers", "--replicas=2")
    apply_pool(real, replicas=1)

    real.until_running(WORKERS, 2)
    real.until_running(POOL_MEMBERS, 1)
    assert real.node_containers() == real.nodes()


@pytest.mark.on_request
def test_partly_failed_scale_out_keeps_the_working_member(real: RealCluster, report: Report) -> None:
    pool = f"{real.name}-workers"
    (first,) = real.machines(POOL_MEMBERS)

    report("the pool grows by two members, and another container has the name of one of them")
    # Member names are random. A missing source of variables delays the apply until they are known.
    real.patch(
        f"terraformmachinepool/{pool}", {"spec": {"variablesFrom": [{"configMapRef": {"name": "none"}}]}}
    )
    real.management.until(
        "the pool waits for its variables",
        lambda: (
            condition(real.management.get("terraformmachinepool", real.name, pool), "DependenciesReady").get(
                "reason"
            )
            == "VariablesSourceNotFound"
        ),
    )
    real.kubectl("scale", f"machinepool/{pool}", "--replicas=3")
    real.management.until("the pool has three Machines", lambda: len(real.machines(POOL_MEMBERS)) == 3)
    failing, working = sorted(real.machines(POOL_MEMBERS).keys() - {first})
    docker("create", f"--name={failing}", docker("inspect", "--format={{.Image}}", first).strip())
    try:
        real.patch(f"terraformmachinepool/{pool}", {"spec": {"variablesFrom": None}})

        def error() -> str:
            found = condition(real.machines().get(failing), "InfrastructureReady")
            return str(found["message"]) if found.get("reason") == "ApplyFailed" else ""

        report(f"Machine {failing}: {real.management.until('the Machine shows the error', error)}")
        real.management.until(
            f"Machine {working} has a Node", lambda: node_of(real.machines(POOL_MEMBERS)[working])
        )

        report("kubectl scale machinepool --replicas=2 removes the failed member")
        real.kubectl("scale", f"machinepool/{pool}", "--replicas=2")
        real.until_running(POOL_MEMBERS, 2)
    finally:
        docker("rm", "--force", "--volumes", failing)
    assert real.machines(POOL_MEMBERS).keys() == {first, working}
    assert real.node_containers() == real.nodes()


@pytest.mark.on_request
@pytest.mark.parametrize(
    ("kind", "label"), [("machinedeployment", WORKERS), ("machinepool", POOL_MEMBERS)], ids=["worker", "pool"]
)
def test_scale_down_drains_the_node_before_destroying_it(
    real: RealCluster, pod_image: str, report: Report, kind: str, label: str
) -> None:
    name, machine = min(real.machines(label).items())
    node, others = node_of(machine), real.nodes() - {node_of(machine)}
    real.kubectl("annotate", f"machine/{name}", "cluster.x-k8s.io/delete-machine=yes")

    with protected_pod(real.workload, pod_image, node):
        report(f"kubectl scale {kind} --replicas=1, while a PodDisruptionBudget protects a pod on {node}")
        real.kubectl("scale", f"{kind}/{real.name}-workers", "--replicas=1")
        real.management.until(
            "the drain waits for the budget",
            lambda: "disruption budget" in condition(real.machines()[name], "Deleting").get("message", ""),
        )
        cordoned = real.workload.get("node", "", node)
        assert cordoned is not None
        assert cordoned["spec"]["unschedulable"]
        assert is_true(real.workload.get("pod", NAMESPACE, "protected"), "Ready")
        assert node in real.containers()
        report("the budget is deleted")

    real.until_running(label, 1)
    real.management.until("only that container is removed", lambda: real.node_containers() == others)
    assert real.workload.get("pod", NAMESPACE, "protected") is None
    assert real.workload.get("node", "", node) is None


@pytest.mark.on_request
def test_dead_containers_are_reported_and_replaced(real: RealCluster, report: Report) -> None:
    (worker,) = real.machines(WORKERS).values()
    infrastructure = worker["spec"]["infrastructureRef"]["name"]
    (member,) = real.nodes(POOL_MEMBERS)
    dead = {node_of(worker), member}
    # Without this annotation, a slow refresh could lose the race against the MachineHealthCheck.
    real.kubectl("annotate", f"machine/{name_of(worker)}", "cluster.x-k8s.io/skip-remediation=")
    report(f"docker rm --force {node_of(worker)}, and docker kill {member}")
    died = time.monotonic()
    docker("rm", "--force", "--volumes", node_of(worker))
    # Any apply of the pool would create a removed member again, so only a stopped one is certain to be replaced.
    docker("kill", member)

    def explanation() -> str:
        text = real.captf("why", f"terraformmachine/{infrastructure}")
        assert "was not found, and its Node has been down" in " ".join(text.split()), text
        return text

    report(real.management.until("captf why reports the missing container", explanation, interval=5))
    reported = time.monotonic() - died
    assert "cluster.x-k8s.io/remediate-machine" not in annotations_of(real.machines()[name_of(worker)])

    real.kubectl("annotate", f"machine/{name_of(worker)}", "cluster.x-k8s.io/skip-remediation-")
    real.management.until(
        "the dead worker's Machine is deleted", lambda: name_of(worker) not in real.machines()
    )
    real.until_running(WORKERS, 1)
    replaced = time.monotonic() - died
    report(f"the dead worker was reported after {reported:.0f} s, and replaced after {replaced:.0f} s")
    real.management.until("the dead Machines are deleted", lambda: not dead & real.nodes())
    real.until_running(POOL_MEMBERS, 1)
    assert real.node_containers() == real.nodes()
    assert node_of(worker) in real.captf("state", "not-found")


@pytest.mark.on_request
def test_edit_rolls_through_the_pool_and_a_broken_image_removes_no_member(
    real: RealCluster, pod_image: str, report: Report, tmp_path: Path
) -> None:
    name = f"{real.name}-workers"
    target = f"terraformmachinepool/{name}"
    ready_nodes: list[int] = []
    available_pods: list[int] = []

    def pool() -> Object:
        return real.management.get("terraformmachinepool", real.namespace, name) or {}

    def members() -> set[str]:
        return set(real.machines(POOL_MEMBERS))

    def until(what: str, check: Callable[[], object]) -> None:
        """Wait, and record the pool's capacity. An assertion would only make the wait go on."""

        def measure_and_check() -> object:
            nodes = [one for one in real.workload.list("node") if is_member_name(name, name_of(one))]
            ready_nodes.append(
                sum(is_true(one, "Ready") and not one["spec"].get("unschedulable") for one in nodes)
            )
            available_pods.append(ready_pods(real.workload))
            return check()

        real.management.until(what, measure_and_check)

    report("the pool grows to three members, each with a pod under a PodDisruptionBudget")
    apply_pool(real, replicas=3)
    real.until_running(POOL_MEMBERS, 3)
    old = members()
    with protected_deployment(real.workload, pod_image, 3, avoid=real.nodes() - old):
        report("an edit of a variable, with rolloutStrategy: RollingUpdate")
        edit = {"rolloutStrategy": "RollingUpdate", "variables": {"bootstrap_timeout_seconds": 777}}
        real.patch(target, {"spec": edit})
        until("three members are outdated", lambda: status(pool()).get("staleMembers") == 3)
        table = real.kubectl("get", target)
        explanation = real.captf("why", target)
        report(f"{table}\n{explanation}")
        assert "OUTDATED" in table
        assert "Rolling out a new module configuration" in explanation
        for left in (2, 1, 0):
            until(f"{left} old members are left", lambda left=left: len(old & members()) <= left)
        until("the rollout has ended", lambda: is_true(pool(), "MembersReady"))
        new = members()
        assert (len(new), status(pool()).get("staleMembers")) == (3, None)
        for member in new:
            assert " 777 " in docker("exec", member, "cat", "/etc/systemd/system/captf-bootstrap.service")

        with image_with_broken_kubeadm(tmp_path) as image:
            report("an edit with a node image whose kubeadm fails")
            real.patch(target, {"spec": {"variables": {"image": image}}})
            until(
                "the bootstrap of the new member has failed",
                lambda: (
                    "The bootstrap failed" in condition(pool(), "InfrastructureHealthy").get("message", "")
                ),
            )
            (broken,) = members() - new
            until("MembersReady names it", lambda: broken in condition(pool(), "MembersReady")["message"])
            explanation = real.captf("why", "machine", broken)
            report(f"captf why machine {broken}\n{explanation}")
            assert f"member {broken} is not ready" in explanation
            assert not any(is_deleting(machine) for machine in real.machines(POOL_MEMBERS).values())

            report("the edit is undone")
            real.patch(target, {"spec": {"variables": {"image": None}}})
            until(
                "only the broken member is removed",
                lambda: members() == new and is_true(pool(), "MembersReady"),
            )
        assert real.node_containers() == real.nodes()
    assert min(ready_nodes) >= 3
    assert min(available_pods) >= 2

    real.kubectl("scale", f"machinepool/{name}", "--replicas=1")
    real.until_running(POOL_MEMBERS, 1)


@pytest.mark.on_request
def test_failed_kubeadm_run_is_reported(real: RealCluster, report: Report) -> None:
    report("a Machine whose kubeadm configuration is invalid")
    real.management.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": broken_machine(real)}))

    def health_message() -> str:
        machine = real.management.get("terraformmachine", real.name, "broken")
        messages = (item.get("message", "") for item in status(machine).get("conditions", []))
        return next((message for message in messages if "The bootstrap failed" in message), "")

    assert "kubeadm join exited with status" in real.management.until(
        "the failure is reported", health_message
    )
    real.kubectl("delete", "machine/broken", "--wait=false")
    real.management.until("the Machine is deleted", lambda: "broken" not in real.machines())
    assert "broken" not in real.containers()


@contextmanager
def image_with_broken_kubeadm(folder: Path) -> Iterator[str]:
    """Create a node image that boots, but cannot join a cluster. Remove it after a successful scenario."""
    image = "captf-e2e/broken-node:latest"
    kubeadm = folder / "kubeadm"
    kubeadm.write_text("#!/bin/sh\nexit 1\n")
    kubeadm.chmod(0o755)
    container = docker("create", f"kindest/node:{NEW_VERSION}").strip()
    try:
        docker("cp", str(kubeadm), f"{container}:/usr/local/bin/kubeadm")
        docker("commit", container, image)
    finally:
        docker("rm", "--volumes", container)
    yield image
    docker("rmi", image)


def coredns_version() -> str:
    """Return the version of CoreDNS that the new version of kubeadm installs."""
    kubeadm = ("run", "--rm", "--network=none", "--entrypoint=kubeadm", f"kindest/node:{NEW_VERSION}")
    images = docker(*kubeadm, "config", "images", "list", f"--kubernetes-version={NEW_VERSION}").split()
    (version,) = [image.rpartition(":")[2] for image in images if "/coredns:" in image]
    return version


def storage_workers(real: RealCluster) -> list[Object]:
    """Return a copy of the workers' group and health check. It has one worker with a data disk."""
    old, new = f"{real.name}-workers", f"{real.name}-storage"
    objects = []
    for kind in (
        "kubeadmconfigtemplate",
        "terraformmachinetemplate",
        "machinedeployment",
        "machinehealthcheck",
    ):
        found = real.management.get(kind, real.namespace, old)
        assert found is not None
        spec = json.loads(json.dumps(found["spec"]).replace(old, new))
        if kind == "terraformmachinetemplate":
            spec["template"]["spec"].setdefault("variables", {})["data_disks_gib"] = [1]
        elif kind == "machinedeployment":
            spec["replicas"] = 1
        metadata = {"name": new, "namespace": real.namespace}
        objects.append(
            {"apiVersion": found["apiVersion"], "kind": found["kind"], "metadata": metadata, "spec": spec}
        )
    return objects


def broken_machine(real: RealCluster) -> list[Object]:
    """Return a Machine, with its configuration and infrastructure, on which `kubeadm join` fails at once."""
    template = real.management.get("terraformmachinetemplate", real.name, f"{real.name}-workers")
    assert template is not None
    metadata = {"name": "broken", "namespace": real.name}
    bootstrap, infrastructure = "bootstrap.cluster.x-k8s.io", "infrastructure.cluster.x-k8s.io"
    return [
        {
            "apiVersion": f"{bootstrap}/v1beta2",
            "kind": "KubeadmConfig",
            "metadata": metadata,
            "spec": {"joinConfiguration": {"nodeRegistration": {"name": "Not_A_Host_Name"}}},
        },
        {
            "apiVersion": f"{infrastructure}/v1alpha1",
            "kind": "TerraformMachine",
            "metadata": metadata,
            "spec": template["spec"]["template"]["spec"],
        },
        {
            "apiVersion": "cluster.x-k8s.io/v1beta2",
            "kind": "Machine",
            "metadata": metadata,
            "spec": {
                "clusterName": real.name,
                "version": NEW_VERSION,
                "bootstrap": {
                    "configRef": {"apiGroup": bootstrap, "kind": "KubeadmConfig", "name": "broken"}
                },
                "infrastructureRef": {
                    "apiGroup": infrastructure,
                    "kind": "TerraformMachine",
                    "name": "broken",
                },
            },
        },
    ]
