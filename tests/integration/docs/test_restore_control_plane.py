"""hack/restore-control-plane changes nothing unless all of its checks pass.

The real kubectl and API server run here, and the test stands in for Cluster API. tests/e2e has a real restore.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml
from tests.support.environment import TEAM, secret
from tests.support.kubectl import ScriptResult, Shell
from tests.support.paths import REPOSITORY
from tests.support.real_environment import RealHarness

from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import CLUSTER, KUBEADM_CONTROL_PLANE, MACHINE, MACHINE_HEALTH_CHECK
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE
from captf_controllers.localenv import manifests
from captf_runtime.objects import SECRET, Kind, Object, annotations_of, labels_of, name_of

pytestmark = pytest.mark.real_apiserver

SCRIPT = shlex.join([str(REPOSITORY / "hack" / "restore-control-plane"), "-n", TEAM])
NODE = Kind("", "v1", "Node", "nodes", namespaced=False)
SNAPSHOT = "20260131T120000Z-old.db"
DATABASE = b"etcd" * 1024
_NUMBERS = itertools.count()


def definition(kind: Kind) -> Object:
    version = {
        "name": kind.version,
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
    }
    names = {"kind": kind.kind, "plural": kind.plural}
    spec = {"group": kind.group, "scope": "Namespaced", "names": names, "versions": [version]}
    return {"metadata": {"name": kind.resource}, "spec": spec}


class LostCluster:
    """A cluster with one worker, whose only control plane machine is lost. Cluster API has confirmed the outage."""

    def __init__(self, harness: RealHarness, folder: Path) -> None:
        self.name = name = f"lost{next(_NUMBERS)}"
        self.client, self.shell = harness.client, Shell(harness, folder)
        self.snapshot = folder / SNAPSHOT
        self.snapshot.write_bytes(DATABASE + hashlib.sha256(DATABASE).digest())
        self.client.create(CLUSTER, manifests.cluster(name, TEAM), TEAM)
        self.report(CLUSTER, name, RemoteConnectionProbe="False", ControlPlaneInitialized="True")
        files = [
            {"path": "/etc/motd", "content": "hello"},
            {"path": "/etc/kubernetes/key", "contentFrom": {"secret": {"name": f"{name}-encryption"}}},
            {
                "path": "/etc/captf/etcd-snapshots/restore",
                "contentFrom": {"secret": {"name": f"{name}-snapshots"}},
            },
        ]
        metadata = {"name": name, "labels": {CLUSTER_NAME: name}}
        spec = {"version": "v1.34.10", "kubeadmConfigSpec": {"files": files}}
        self.client.create(KUBEADM_CONTROL_PLANE, {"metadata": metadata, "spec": spec}, TEAM)
        self.client.create(MACHINE_HEALTH_CHECK, {"metadata": metadata}, TEAM)
        for suffix in ("ca", "etcd", "proxy", "sa", "encryption", "snapshots"):
            self.client.create(SECRET, secret(f"{name}-{suffix}", {"restore": ""}), TEAM)
        # The same API server also serves the Nodes of the workload cluster.
        self.client.create(
            SECRET, secret(f"{name}-kubeconfig", {"value": self.shell.kubeconfig.read_text()}), TEAM
        )
        self.add_machine("old", control_plane=True, ready="Unknown")
        self.add_machine("worker", control_plane=False, ready="Unknown")

    def add_machine(self, suffix: str, *, control_plane: bool, ready: str) -> None:
        name = f"{self.name}-{suffix}"
        machine = manifests.machine(name, cluster_name=self.name, namespace=TEAM)
        node_labels = {"kubernetes.io/hostname": name, CLUSTER_NAME: self.name}
        if control_plane:
            machine["metadata"]["labels"][CONTROL_PLANE] = ""
            node_labels["node-role.kubernetes.io/control-plane"] = ""
        self.client.create(MACHINE, machine, TEAM)
        self.client.create(NODE, {"metadata": {"name": name, "labels": node_labels}})
        self.report(MACHINE, name, NodeReady=ready)

    def report(self, kind: Kind, name: str, **statuses: str) -> None:
        common = {"reason": "Observed", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}
        conditions = [{"type": type_, "status": status} | common for type_, status in statuses.items()]
        self.client.patch(kind, name, {"status": {"conditions": conditions}}, TEAM, subresource="status")

    def patch_spec(self, kind: Kind, **spec: object) -> None:
        self.client.patch(kind, self.name, {"spec": spec}, TEAM)

    def delete_secret(self, suffix: str) -> None:
        self.client.delete(SECRET, f"{self.name}-{suffix}", TEAM, propagation_policy="Background")

    def add_to_kubeconfig(self, **user: object) -> None:
        config = yaml.safe_load(self.shell.kubeconfig.read_text())
        config["users"][0]["user"] |= user
        patch = {"stringData": {"value": json.dumps(config)}}
        self.client.patch(SECRET, f"{self.name}-kubeconfig", patch, TEAM)

    def names(self, kind: Kind) -> set[str]:
        found = self.client.list(kind, TEAM if kind.namespaced else "")
        own = (one for one in found if labels_of(one).get(CLUSTER_NAME) == self.name)
        return {name_of(one).removeprefix(f"{self.name}-") for one in own}

    def is_paused(self, kind: Kind) -> bool:
        return PAUSED in annotations_of(self.client.get(kind, self.name, TEAM))

    @property
    def stored_name(self) -> str:
        data = self.client.get(SECRET, f"{self.name}-snapshots", TEAM)["data"]
        return base64.b64decode(data["restore"]).decode()

    def restore(self, answer: str) -> ScriptResult:
        return self.shell.run(f"{SCRIPT} {self.name} {SNAPSHOT} <<<{answer}")


@pytest.fixture(scope="module")
def management() -> Iterator[RealHarness]:
    with RealHarness() as harness:
        for kind in (KUBEADM_CONTROL_PLANE, MACHINE_HEALTH_CHECK):
            harness.server.apply_definition(definition(kind))
        yield harness


@pytest.fixture
def lost(management: RealHarness, tmp_path: Path) -> LostCluster:
    return LostCluster(management, tmp_path)


FAULTS: dict[str, Callable[[LostCluster], object]] = {
    "is not a readable file": lambda lost: lost.snapshot.unlink(),
    "is damaged": lambda lost: lost.snapshot.write_bytes(lost.snapshot.read_bytes()[1:]),
    "is not a snapshot": lambda lost: lost.snapshot.write_bytes(b""),
    "is paused": lambda lost: lost.patch_spec(CLUSTER, paused=True),
    "would not restore": lambda lost: lost.patch_spec(KUBEADM_CONTROL_PLANE, kubeadmConfigSpec=None),
    "needs Kubernetes v1.34.3": lambda lost: lost.patch_spec(KUBEADM_CONTROL_PLANE, version="v1.34.2"),
    '-ca" not found': lambda lost: lost.delete_secret("ca"),
    '-encryption" not found': lambda lost: lost.delete_secret("encryption"),
    '-kubeconfig" not found': lambda lost: lost.delete_secret("kubeconfig"),
    "has the field tokenFile": lambda lost: lost.add_to_kubeconfig(tokenFile=str(lost.snapshot)),
    "has the field exec": lambda lost: lost.add_to_kubeconfig(exec={"command": "false"}),
    "do not restore": lambda lost: lost.report(CLUSTER, lost.name, RemoteConnectionProbe="True"),
}


def failing_kubectl(pattern: str) -> str:
    """Return shell commands after which kubectl fails if its arguments match a pattern."""
    body = (
        f'if [[ "$*" == {pattern} ]]; then echo "connection refused" >&2; return 1; fi; command kubectl "$@"'
    )
    return f"kubectl() {{ {body}; }}; export -f kubectl;"


def assert_unchanged(lost: LostCluster, ran: ScriptResult, error: str) -> None:
    assert ran.code == 1
    assert error in ran.text
    assert lost.names(MACHINE) == {"old", "worker"}
    assert (lost.stored_name, lost.is_paused(KUBEADM_CONTROL_PLANE)) == ("", False)


@pytest.mark.parametrize("error", FAULTS)
def test_failed_check_changes_nothing(lost: LostCluster, error: str) -> None:
    FAULTS[error](lost)
    assert_unchanged(lost, lost.restore(answer=lost.name), error)


def test_failed_list_of_the_machines_does_not_confirm_the_outage(lost: LostCluster) -> None:
    ran = lost.shell.run(f"{failing_kubectl('*get?machines.*')} {SCRIPT} --yes {lost.name} {SNAPSHOT}")
    assert_unchanged(lost, ran, "has not confirmed the outage")


@pytest.mark.parametrize(
    "pattern", ["*get?machines.*'!'*", "*delete?nodes*"], ids=["list-of-workers", "deletion-of-nodes"]
)
def test_failed_command_keeps_the_health_checks_paused_and_says_how_to_continue(
    lost: LostCluster, pattern: str
) -> None:
    lost.client.patch(MACHINE_HEALTH_CHECK, lost.name, {"metadata": {"annotations": {PAUSED: ""}}}, TEAM)
    lost.report(CLUSTER, lost.name, ControlPlaneInitialized="True", Available="True")
    ran = lost.shell.run(f"{failing_kubectl(pattern)} {SCRIPT} --finish {lost.name}")
    assert (ran.code, lost.is_paused(MACHINE_HEALTH_CHECK)) == (1, True)
    assert ran.text.rstrip().endswith(f"--finish {lost.name}")


def test_restore_needs_the_name_of_the_cluster_as_confirmation(lost: LostCluster) -> None:
    assert_unchanged(lost, lost.restore(answer="yes"), "was not confirmed")


def test_control_plane_that_returns_during_the_question_is_kept(lost: LostCluster, tmp_path: Path) -> None:
    def recover_and_confirm() -> None:
        if "Continue only if" in (tmp_path / "output").read_text():
            lost.report(CLUSTER, lost.name, RemoteConnectionProbe="True")
            (tmp_path / "recovered").touch()

    (tmp_path / "output").touch()
    lost.shell.between = recover_and_confirm
    answer = f"until [ -e recovered ]; do sleep 0.1; done; echo {lost.name}"
    ran = lost.shell.run(f"({answer}) | {SCRIPT} {lost.name} {SNAPSHOT} >output")
    assert_unchanged(lost, ran, "do not restore")


def test_restore_replaces_the_control_plane_and_resumes_the_health_checks_last(lost: LostCluster) -> None:
    seen = []

    def act_as_cluster_api() -> None:
        conditions = lost.client.get(CLUSTER, lost.name, TEAM)["status"].get("conditions")
        if not conditions:
            lost.report(CLUSTER, lost.name, ControlPlaneInitialized="False")
        elif lost.names(MACHINE) == {"worker"} and not lost.is_paused(KUBEADM_CONTROL_PLANE):
            seen.append(f"a new machine restores {lost.stored_name}")
            lost.add_machine("new", control_plane=True, ready="True")
            lost.report(CLUSTER, lost.name, ControlPlaneInitialized="True", Available="True")
        elif "old" not in lost.names(NODE) and len(seen) < 3:
            seen.append(f"the health checks are paused: {lost.is_paused(MACHINE_HEALTH_CHECK)}")
            if len(seen) == 3:
                lost.report(MACHINE, f"{lost.name}-worker", NodeReady="True")

    lost.shell.between = act_as_cluster_api
    ran = lost.restore(answer=lost.name)
    assert ran.code == 0, ran.text
    assert seen == [f"a new machine restores {SNAPSHOT}", *["the health checks are paused: True"] * 2]
    assert lost.names(MACHINE) == lost.names(NODE) == {"new", "worker"}
    assert (lost.stored_name, lost.is_paused(MACHINE_HEALTH_CHECK)) == ("", False)

    finished = lost.shell.run(f"{SCRIPT} --finish {lost.name}")
    assert finished.code == 0, finished.text
    assert lost.names(MACHINE) == lost.names(NODE) == {"new", "worker"}
