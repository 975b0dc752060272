"""The script that runs beside `kubeadm join`, with a stub for curl. test_plain_vms.py runs it on real nodes."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.support.first_boot import KUBERNETES, Machine
from tests.support.paths import REPOSITORY

OWN = "https://192.0.2.2"
OTHER = "https://192.0.2.1"
MANIFEST = f"""
    - --initial-advertise-peer-urls={OWN}:2380
    - --initial-cluster=old={OTHER}:2380,new={OWN}:2380
    - --name=new
"""
MEMBERS = {
    "header": {"member_id": "1"},
    "members": [{"ID": "1", "peerURLs": [f"{OTHER}:2380"]}, {"ID": "22", "peerURLs": [f"{OWN}:2380"]}],
}
SUCCEEDED = {"run/cluster-api/bootstrap-success.complete": ""}
REFUSED = "exit 7"
#: Fails on the first call only.
ONCE = "[ -e called ] || { : >called; exit 22; }"


def watch(
    root: Path,
    *,
    api_server: str = "",
    node: str = "",
    etcd: str = "",
    files: dict[str, str],
    is_joining: bool = False,
) -> Machine:
    """Run the script, by default after kubeadm has ended. Each string is the command that a server runs."""
    curl = f"""
        case "$*" in
          */livez) {api_server} ;;
          */api/v1/nodes/new) {node} ;;
          */member/list) {etcd or ":"}; echo '{json.dumps(MEMBERS)}' ;;
        esac
    """
    machine = Machine(root, {"curl": curl})
    (root / "bin/seq").symlink_to(str(shutil.which("seq")))
    files = {
        "etc/kubernetes/manifests/etcd.yaml": MANIFEST,
        "etc/kubernetes/kubelet.conf": f"    server: {OWN}:6443\n",
        "etc/kubernetes/admin.conf": "    server: https://192.0.2.10:6443\n",
    } | files
    for path, text in files.items():
        machine.write(path, text)
    script = (REPOSITORY / "templates/vms/watch-join.sh").read_text()
    for folder in ("/etc/", "/run/", "/var/log/"):
        script = script.replace(folder, f"{root}{folder.replace('/var/log', '')}")
    environment = {"PATH": str(root / "bin"), "ROOT": str(root)}
    kubeadm = str(os.getpid()) if is_joining else "ended"
    subprocess.run(["sh", "-c", script, "watch", kubeadm], env=environment, check=True, timeout=60)
    return machine


def removals(machine: Machine) -> list[str]:
    return [call.partition("--data ")[2] for call in machine.calls("curl") if call.endswith("/remove")]


def seconds_slept(machine: Machine) -> int:
    return sum(int(call.split()[1]) for call in machine.calls("sleep"))


@pytest.mark.parametrize(
    ("node", "files"),
    [
        ("", {}),
        (ONCE, {}),
        ("exit 22", SUCCEEDED),
        ("exit 22", {"etc/kubernetes/manifests/etcd.yaml": ""}),
    ],
    ids=["kubeadm-failed-later", "one-timeout", "kubeadm-succeeded", "never-a-member"],
)
def test_member_of_a_working_machine_stays(tmp_path: Path, node: str, files: dict[str, str]) -> None:
    machine = watch(tmp_path, node=node, files=files)
    assert removals(machine) == machine.calls("systemctl") == []


def test_member_stays_while_a_slow_kubeadm_still_runs(tmp_path: Path) -> None:
    after_two_minutes = '[ "$(grep -c "^sleep 5" "$ROOT/calls")" -ge 24 ] || exit 22'
    machine = watch(tmp_path, node=after_two_minutes, files={}, is_joining=True)
    assert removals(machine) == []
    assert seconds_slept(machine) == 120


@pytest.mark.parametrize("failure", [REFUSED, "exit 35"], ids=["refused", "closed"])
def test_kubelet_returns_to_an_api_server_that_starts_late(tmp_path: Path, failure: str) -> None:
    api_server = f'read -r line <kubelet.conf; [ "$line" != "server: {OWN}:6443" ] || {failure}'
    machine = watch(tmp_path, api_server=api_server, files={})
    assert removals(machine) == []
    assert seconds_slept(machine) < 60
    assert machine.calls("systemctl") == ["systemctl restart kubelet"] * 2
    assert OWN in machine.read("etc/kubernetes/kubelet.conf")


@pytest.mark.parametrize("files", [{}, SUCCEEDED], ids=["kubeadm-failed", "kubeadm-succeeded"])
def test_kubelet_stays_connected_for_an_hour_if_the_api_server_never_starts(
    tmp_path: Path, files: dict[str, str]
) -> None:
    machine = watch(tmp_path, api_server=REFUSED, node=REFUSED, files=files)
    assert 3600 <= seconds_slept(machine) < 3700
    assert len(removals(machine)) == (0 if files else 1)
    assert OWN in machine.read("etc/kubernetes/kubelet.conf")


@pytest.mark.parametrize("etcd", ["", ONCE], ids=["at-once", "after-an-outage"])
def test_failed_machine_asks_another_member_to_remove_it(tmp_path: Path, etcd: str) -> None:
    machine = watch(tmp_path, node="exit 22", etcd=etcd, files={})
    assert removals(machine) == [f'{{"ID": "22"}} {OTHER}:2379/v3/cluster/member/remove']
    assert "has left etcd" in machine.read("cloud-init-output.log")


def test_machine_that_recovers_while_etcd_is_unreachable_stays(tmp_path: Path) -> None:
    assert removals(watch(tmp_path, node="[ -e called ] || exit 22", etcd=ONCE, files={})) == []


def test_kubelet_is_not_redirected_around_an_untrusted_api_server(tmp_path: Path) -> None:
    """With a Node, Cluster API would replace the working machines with such ones."""
    machine = watch(tmp_path, api_server="exit 60", node="exit 60", files={})
    assert machine.calls("systemctl") == []
    assert len(removals(machine)) == 1


@pytest.mark.parametrize(("configuration", "starts"), [("controlPlane: {}\n", 1), ("discovery: {}\n", 0)])
def test_first_boot_starts_the_script_only_for_a_joining_control_plane(
    tmp_path: Path, configuration: str, starts: int
) -> None:
    machine = Machine(tmp_path, KUBERNETES | {"keepalived": "", "systemd-run": ""})
    machine.write("run/kubeadm/kubeadm-join-config.yaml", configuration)
    assert machine.boot() == "joined"
    assert len(machine.calls("systemd-run")) == starts


def test_image_without_systemd_run_still_joins(tmp_path: Path) -> None:
    machine = Machine(tmp_path, KUBERNETES | {"keepalived": ""})
    machine.write("run/kubeadm/kubeadm-join-config.yaml", "controlPlane: {}\n")
    assert machine.boot() == "joined"
