"""Moves a running cluster to another management cluster and back, without a Job and without leftovers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.e2e.cluster import Cluster, Report, condition, is_true
from tests.e2e.conftest import (
    force_cleanup,
    install,
    make_namespace,
    stop_managers,
    uninstall,
    until_webhooks_respond,
)
from tests.e2e.demo import OURS, Demo
from tests.e2e.ipam import install_ipam, uninstall_ipam
from tests.e2e.moves import changes
from tests.e2e.static_machine import StaticMachine
from tests.support.paths import REPOSITORY

from captf_controllers.jobs.views import view_job
from captf_runtime.objects import Object, name_of

MANIFEST = REPOSITORY / "dist" / "infrastructure-components.yaml"
KNOWN = "clusterctl.cluster.x-k8s.io"
#: The patch from the runbook for an object that a move left behind.
FOLLOW = {"metadata": {"ownerReferences": None, "labels": {f"{KNOWN}/move-hierarchy": ""}}}


@pytest.fixture
def other(demo: Demo, second: Cluster, report: Report, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Install CAPTF on the second management cluster with the tool that the test names."""
    by_clusterctl = request.param == "clusterctl"
    report(f"{request.param} installs our provider on the other cluster")
    if by_clusterctl:
        install(second)
    else:
        second.kubectl("apply", "--server-side", f"--filename={MANIFEST}")
        second.kubectl(
            "wait", "deployment", "--all", "-n", "captf-system", "--for=condition=Available", "--timeout=9m"
        )
        until_webhooks_respond(second)
    make_namespace(second, demo.namespace)
    home = demo.management
    yield second
    demo.management = home
    if request.session.testsfailed:
        force_cleanup(second)
    second.kubectl("delete", "namespace", demo.namespace, "--ignore-not-found", "--timeout=180s")
    if by_clusterctl:
        uninstall(second, report)
    else:
        stop_managers(second)
        second.kubectl("delete", f"--filename={MANIFEST}", "--ignore-not-found")


@pytest.fixture(autouse=True)
def untouched(demo: Demo) -> Iterator[None]:
    """Check that the scenario changes no Terraform state."""
    before = states_of(demo)
    yield
    assert states_of(demo) == before


@pytest.fixture
def static(demo: Demo, other: Cluster, report: Report) -> Iterator[StaticMachine]:
    """Add a Machine with addresses from the in-cluster IPAM provider, and delete both afterwards."""
    clusters = (demo.management, other)
    report("clusterctl init --ipam in-cluster")
    for cluster in clusters:
        install_ipam(cluster)
    report("create a Machine with addresses from a namespaced and a global pool")
    machine = StaticMachine(demo)
    machine.create()
    yield machine
    report("delete that Machine")
    machine.delete(source=other)
    report("clusterctl delete --ipam in-cluster")
    uninstall_ipam(*clusters)


@pytest.mark.parametrize("other", ["clusterctl"], indirect=True)
def test_cluster_moves_to_another_management_cluster_and_back(
    demo: Demo, other: Cluster, static: StaticMachine, report: Report
) -> None:
    home = demo.management
    report("clusterctl move")
    move(demo, other)
    until_moved(demo, home)
    static.until_moved(home)

    report("clusterctl move, back, by clusterctl that does not know our kinds")
    templates = other.list("terraformmachinetemplate", demo.namespace)
    other.kubectl("label", *crd_names(other), f"{KNOWN}-")
    move(demo, home)
    other.until(
        "the objects that were left behind are held", lambda: all(map(is_held, left_behind(other, demo)))
    )
    assert changes(other, demo.namespace) == set()

    report("kubectl apply of our release, and another clusterctl move")
    other.kubectl("apply", "--server-side", "--force-conflicts", f"--filename={MANIFEST}")
    for obj in left_behind(other, demo):
        place = (obj["kind"], name_of(obj), f"--namespace={demo.namespace}")
        other.kubectl("patch", *place, "--type=merge", "--patch", json.dumps(FOLLOW))
    pause = ("patch", "cluster", demo.name, f"--namespace={demo.namespace}", "--type=merge", "--patch")
    home.kubectl(*pause, '{"spec":{"paused":true}}')
    other.clusterctl("move", f"--namespace={demo.namespace}", f"--to-kubeconfig={home.kubeconfig}")
    home.kubectl(*pause, '{"spec":{"paused":false}}')
    home.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": [bare(item) for item in templates]}))
    home.kubectl(
        "annotate", "kubeadmcontrolplane", "--all", "-n", demo.namespace, "--overwrite", "templates=back"
    )
    until_moved(demo, other)
    static.until_moved(other)


@pytest.mark.parametrize("other", ["kubectl"], indirect=True)
def test_cluster_is_restored_from_a_move_directory(
    demo: Demo, other: Cluster, tmp_path: Path, report: Report
) -> None:
    home, namespace = demo.management, f"--namespace={demo.namespace}"
    until_movable(demo)
    report("clusterctl move --to-directory")
    home.clusterctl("move", namespace, f"--to-directory={tmp_path}")
    demo.until_running()

    report("the objects are lost, and clusterctl move --from-directory on the other cluster")
    # A management cluster that is lost deletes no Nodes either.
    home.kubectl("patch", "cluster", demo.name, namespace, "--type=merge", '--patch={"spec":{"paused":true}}')
    home.until("every object is paused", lambda: all(is_true(obj, "Paused") for obj in demo.infrastructure()))
    home.until(
        "no Job runs", lambda: all(view_job(job).is_finished for job in home.list("job", demo.namespace))
    )
    force_cleanup(home)
    make_namespace(home, demo.namespace)
    other.clusterctl("move", f"--from-directory={tmp_path}")
    demo.management = other
    until_moved(demo, home)

    report("clusterctl move, back from where kubectl installed")
    move(demo, home)
    until_moved(demo, other)


def until_movable(demo: Demo) -> None:
    """Wait for the condition that clusterctl requires. Cluster API sets it again after each move."""

    def initialized() -> bool:
        cluster = demo.management.get("cluster", demo.namespace, demo.name)
        return is_true(cluster, "ControlPlaneInitialized")

    demo.management.until("the control plane is initialized", initialized)


def move(demo: Demo, target: Cluster) -> None:
    """Run `clusterctl move`."""
    until_movable(demo)
    demo.management.clusterctl(
        "move", f"--namespace={demo.namespace}", f"--to-kubeconfig={target.kubeconfig}"
    )
    demo.management = target


def until_moved(demo: Demo, source: Cluster) -> None:
    """Wait until the cluster runs under its new management cluster and the source has none of its objects."""
    demo.until_running()
    assert changes(demo.management, demo.namespace) == set()
    kinds = (*OURS, "cluster", "secret", "lease", "job", "rolebinding")
    source.until(
        "nothing is left on the source",
        lambda: not any(source.list(kind, demo.namespace) for kind in kinds),
    )


def states_of(demo: Demo) -> dict[str, object]:
    """Return the data of every state Secret by name."""
    found = demo.management.list("secret", demo.namespace, "tfstate=true")
    return {name_of(secret): secret["data"] for secret in found}


def crd_names(cluster: Cluster) -> list[str]:
    """Return the names of CAPTF's CRDs for kubectl."""
    found = cluster.list(
        "customresourcedefinition", selector="cluster.x-k8s.io/provider=infrastructure-terraform"
    )
    return [f"crd/{name_of(obj)}" for obj in found]


def left_behind(cluster: Cluster, demo: Demo) -> list[Object]:
    """List the Terraform objects on a management cluster that no longer has their Cluster."""
    assert cluster.get("cluster", demo.namespace, demo.name) is None
    found = [obj for kind in OURS for obj in cluster.list(kind, demo.namespace)]
    assert found
    return found


def is_held(obj: Object) -> bool:
    """Return whether an object reports that a move left it behind."""
    return bool(condition(obj, "Paused").get("reason") == "LeftBehind")


def bare(obj: Object) -> Object:
    """Return an object without its status and server-set metadata."""
    metadata = {key: obj["metadata"][key] for key in ("name", "namespace")}
    return {key: obj[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": metadata}
