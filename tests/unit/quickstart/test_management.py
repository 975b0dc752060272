"""`make management` with stubs for its programs. The tutorial's scenario runs it with real ones."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from datetime import datetime

import pytest
from hack import management
from hack.commands import CommandError
from hack.quickstart import QuickstartError
from tests.unit.quickstart.conftest import Stubs

LIBVIRT = {"PLATFORM": "libvirt"}


@pytest.fixture
def host(programs: Stubs, monkeypatch: pytest.MonkeyPatch) -> Stubs:
    monkeypatch.setattr(management, "CAPTF", programs.folder / "bin/captf")
    return programs


def exported(host: Stubs, name: str) -> str:
    script = f'source "$0/dist/management/env"; printf %s "${name}"'
    return subprocess.check_output(["bash", "-c", script, host.folder], text=True)


def test_second_run_loads_a_changed_module_and_changes_nothing_else(
    host: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    changes = ("kind create", "--infrastructure=terraform", "--ipam=in-cluster", "apply --server-side")
    management.create(LIBVIRT)
    calls = host.take_calls()
    assert sorted(changes, key=calls.index) == list(changes)
    assert exported(host, "KUBECONFIG") == f"{host.folder}/dist/management/kubeconfig"
    assert exported(host, "MACHINE_MODULE_IMAGE") == "captf.local/machine-module:0123456789ab"

    host.set("cluster", {"metadata": {}})
    monkeypatch.setenv("DIGEST", "f" * 64)
    management.create(LIBVIRT)
    calls = host.take_calls()
    assert not [change for change in changes if change in calls]
    assert exported(host, "MACHINE_MODULE_IMAGE") == "captf.local/machine-module:ffffffffffff"
    assert "captf.local/machine-module:ffffffffffff --name captf\n" in calls


def test_run_continues_an_interrupted_installation(host: Stubs) -> None:
    host.set("manager", {"metadata": {}})
    management.create(LIBVIRT)
    assert "--infrastructure" not in host.take_calls()
    assert (host.folder / "ipam").exists()
    assert (host.folder / "class").exists()


@pytest.mark.parametrize("platform", ["", "libvrit", "vsphere", "./missing"])
def test_unknown_platform_is_rejected(platform: str) -> None:
    with pytest.raises(QuickstartError, match=f"PLATFORM={platform}: must be libvirt, proxmox, or"):
        management.create({"PLATFORM": platform})


@pytest.mark.parametrize(
    ("file", "kind"), [("cluster", "Cluster"), ("objects", "TerraformMachine"), ("states", "Secret")]
)
def test_cluster_is_removed_only_when_it_has_no_record_of_infrastructure(
    host: Stubs, file: str, kind: str
) -> None:
    management.create(LIBVIRT)
    record = host.set(file, {"kind": kind, "metadata": {"namespace": "team", "name": "prod"}})
    with pytest.raises(QuickstartError, match=f"it still has {kind} team/prod"):
        management.clean({})
    assert (host.folder / "kind").exists()

    record.unlink()
    management.clean({})
    assert not (host.folder / "kind").exists()
    assert not (host.folder / "dist/management").exists()


def test_cluster_that_does_not_respond_is_kept(host: Stubs, monkeypatch: pytest.MonkeyPatch) -> None:
    management.create(LIBVIRT)
    monkeypatch.setenv("FAIL", "kubectl")
    with pytest.raises(QuickstartError, match="docker start captf-control-plane"):
        management.clean({})
    assert (host.folder / "kind").exists()


@pytest.mark.parametrize("command", [management.create, management.clean])
def test_kind_cluster_that_the_user_created_is_not_changed(
    host: Stubs, command: Callable[[Mapping[str, str]], None]
) -> None:
    (host.folder / "kind").write_text("captf\n")
    with pytest.raises(QuickstartError, match="`make management` did not create the kind cluster captf"):
        command(LIBVIRT)
    changes = ("kind delete", "kind load", "clusterctl init", " create ", " apply ")
    calls = host.take_calls()
    assert not [change for change in changes if change in calls]


def test_cluster_is_recognized_after_a_failed_installation_and_without_dist(
    host: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FAIL", "clusterctl init")
    with pytest.raises(CommandError):
        management.create(LIBVIRT)
    monkeypatch.delenv("FAIL")
    shutil.rmtree(host.folder / "dist")
    management.clean({})
    assert not (host.folder / "kind").exists()


def unmarked_cluster(host: Stubs, *, created: str, last_run: str) -> None:
    """Leave a kind cluster with CAPTF but no marker, and the files of a finished `make management`."""
    host.set("manager", {"metadata": {}})
    (host.folder / "kind").write_text("captf\n")
    host.set("namespace-kube-system", {"metadata": {"creationTimestamp": created}})
    (host.folder / "dist/management").mkdir(parents=True)
    written = datetime.fromisoformat(last_run).timestamp()
    for name in ("env", "kubeconfig"):
        (file := host.folder / "dist/management" / name).touch()
        os.utime(file, (written, written))


def test_cluster_from_before_the_marker_is_removed(host: Stubs) -> None:
    unmarked_cluster(host, created="2025-01-01T10:00:00Z", last_run="2025-01-01T10:05:00Z")
    management.clean({})
    assert not (host.folder / "kind").exists()


def test_cluster_from_before_the_marker_gets_it(host: Stubs) -> None:
    unmarked_cluster(host, created="2025-01-01T10:00:00Z", last_run="2025-01-01T10:05:00Z")
    management.create(LIBVIRT)
    assert (host.folder / f"namespace-{management.MARKER_NAMESPACE}").exists()


def test_edited_file_does_not_identify_a_cluster_without_captf(host: Stubs) -> None:
    unmarked_cluster(host, created="2025-01-01T10:10:00Z", last_run="2025-01-01T10:05:00Z")
    (host.folder / "manager").unlink()
    (host.folder / "dist/management/env").write_text("export EDITED=1\n")
    with pytest.raises(QuickstartError, match="did not create the kind cluster captf"):
        management.clean({})


def test_files_of_a_deleted_cluster_do_not_identify_another(
    host: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    unmarked_cluster(host, created="2025-01-01T10:10:00Z", last_run="2025-01-01T10:05:00Z")
    monkeypatch.setenv("FAIL", "kubectl")
    with pytest.raises(QuickstartError, match="does not respond"):
        management.clean({})
    monkeypatch.delenv("FAIL")
    for command in (management.clean, management.create, management.clean):
        with pytest.raises(QuickstartError, match="did not create the kind cluster captf"):
            command(LIBVIRT)
    assert (host.folder / "kind").exists()
