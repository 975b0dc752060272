"""`make management` with stubs for its programs. The tutorial's scenario runs it with real ones."""

from __future__ import annotations

import base64
import io
import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from hack import release
from hack.commands import CommandError
from hack.images import Builder
from hack.management import __main__ as management
from hack.management import images as management_images
from hack.quickstart import QuickstartError
from hack.quickstart.management import VERSION
from tests.unit.quickstart.conftest import Stubs

from captf_controllers.api import labels, ledger_keys
from captf_controllers.backup.lock import exclusive

LIBVIRT = {"PLATFORM": "libvirt"}
OLD_IMAGE = "captf.local/machine-module:aaaaaaaaaaaa"
OTHER_IMAGE = "captf.local/machine-module:bbbbbbbbbbbb"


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


def install(host: Stubs, version: str, tag: str = "", replicas: int = 1) -> None:
    """Leave a management cluster that has a Cluster. Without a tag, its manager has this checkout's image."""
    (host.folder / "kind").write_text("captf\n")
    for name in (f"namespace-{management.MARKER_NAMESPACE}", "ipam", "class", "cluster"):
        host.set(name, {"metadata": {}})
    host.set("provider", {"version": version})
    container = {"image": f"captf.local/captf-manager:{tag or Builder.tag(release.REPOSITORY)}"}
    host.set("manager", {"spec": {"replicas": replicas, "template": {"spec": {"containers": [container]}}}})


@pytest.mark.parametrize(
    ("version", "tag", "replicas", "is_upgraded"),
    [
        ("v0.6.0", "old", 1, True),
        (VERSION, "old", 1, True),
        (VERSION, "", 0, True),
        (VERSION, "", 1, False),
        ("v0.100.0", "new", 1, False),
    ],
    ids=["older-release", "older-commit", "interrupted", "same", "newer-release"],
)
def test_only_an_older_captf_is_upgraded_and_the_class_in_use_stays(
    host: Stubs, version: str, tag: str, replicas: int, is_upgraded: bool
) -> None:
    install(host, version, tag, replicas)
    management.create(LIBVIRT)
    calls = host.take_calls()
    assert (f"--infrastructure=terraform:{VERSION} --wait-providers" in calls) == is_upgraded
    assert ("docker build" in calls) == is_upgraded
    assert "clusterctl init" not in calls
    assert "apply --server-side" not in calls
    assert (host.folder / "dist/management" / management.CLASS_FILE).exists()


def prepare_backup(host: Stubs, *images: str) -> Path:
    """Let `captf backup` save a machine for each image, and return the folder. Docker has only OLD_IMAGE."""
    install(host, VERSION)
    machines = [
        {
            "apiVersion": "infrastructure.cluster.x-k8s.io/v1alpha1",
            "kind": "TerraformMachine",
            "metadata": {"namespace": "default", "name": f"m{index}", "uid": str(index)},
            "spec": {"source": {"image": image}},
        }
        for index, image in enumerate(images)
    ]
    host.set("backup", {"apiVersion": "v1", "kind": "List", "items": machines})
    (host.folder / "images").write_text(f"{OLD_IMAGE}\n")
    return host.folder / "my backups"


def lose_host(host: Stubs) -> None:
    for name in ("kind", "images", "provider", "manager", "ipam", "class", "cluster"):
        (host.folder / name).unlink()
    shutil.rmtree(host.folder / "dist")
    host.take_calls()


def test_backup_saves_each_local_image_once_and_a_restore_loads_it_before_any_job(host: Stubs) -> None:
    folder = prepare_backup(host, OLD_IMAGE, "registry.invalid/module:v1")
    for _ in range(2):
        management.back_up({"DIR": str(folder), "ARGS": "--keep 3"})
    calls = host.take_calls()
    assert calls.count(f"captf backup {folder} --keep 3 --kubeconfig=") == 2
    assert calls.count("docker save") == 1
    assert [path.name for path in (folder / "images").iterdir()] == ["machine-module-aaaaaaaaaaaa.tar"]

    lose_host(host)
    management.create(LIBVIRT | {"RESTORE": str(folder), "YES": "1"})
    calls = host.take_calls()
    steps = ("kind create", "clusterctl init", f"kind load docker-image {OLD_IMAGE} ", "captf restore")
    assert sorted(steps, key=calls.index) == list(steps)
    assert ".json --yes --kubeconfig=" in calls
    assert "apply --server-side --filename" not in calls


def test_repeated_backup_runs_neither_kind_nor_docker(host: Stubs) -> None:
    management.create(LIBVIRT)
    folder = prepare_backup(host, OLD_IMAGE)
    management.back_up({"DIR": str(folder)})
    host.take_calls()
    management.back_up({"DIR": str(folder)})
    assert [call.split()[0] for call in host.take_calls().splitlines()] == ["kubectl", "captf"]


def test_two_backups_do_not_save_an_image_at_the_same_time(host: Stubs) -> None:
    folder = prepare_backup(host, OLD_IMAGE)
    folder.mkdir()
    with exclusive(folder / ".images.lock"), pytest.raises(QuickstartError, match="another backup is still"):
        management.back_up({"DIR": str(folder)})
    assert "docker save" not in host.take_calls()


def test_backup_that_fails_after_writing_its_file_saves_the_images(
    host: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = prepare_backup(host, OLD_IMAGE)
    failing = host.folder / "failing-captf"
    failing.write_text('#!/bin/sh\n"${0%/*}/bin/captf" "$@"\nexit 1\n')
    failing.chmod(0o755)
    monkeypatch.setattr(management, "CAPTF", failing)
    with pytest.raises(QuickstartError, match="The backup failed"):
        management.back_up({"DIR": str(folder)})
    assert [path.name for path in (folder / "images").iterdir()] == ["machine-module-aaaaaaaaaaaa.tar"]


def test_failed_save_leaves_no_archive(host: Stubs, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = prepare_backup(host, OLD_IMAGE)
    monkeypatch.setenv("FAIL", "docker save")
    with pytest.raises(CommandError):
        management.back_up({"DIR": str(folder)})
    assert list((folder / "images").iterdir()) == []


def test_lost_image_fails_the_backup_but_not_the_restore(
    host: Stubs, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = prepare_backup(host, OLD_IMAGE, OTHER_IMAGE)
    with pytest.raises(QuickstartError, match=f"images export - {OTHER_IMAGE} "):
        management.back_up({"DIR": str(folder)})
    lose_host(host)
    management.create(LIBVIRT | {"RESTORE": str(folder), "YES": "1"})
    assert f"neither the backup nor Docker has {OTHER_IMAGE}" in capsys.readouterr().out
    assert f"kind load docker-image {OLD_IMAGE} --name" in host.take_calls()


def test_incomplete_restore_fails_and_installs_no_class(host: Stubs, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = prepare_backup(host, OLD_IMAGE)
    management.back_up({"DIR": str(folder)})
    lose_host(host)
    monkeypatch.setenv("FAIL", "captf restore")
    with pytest.raises(QuickstartError, match="The restore is not complete"):
        management.create(LIBVIRT | {"RESTORE": str(folder), "YES": "1"})
    assert not (host.folder / "class").exists()
    assert exported(host, "KUBECONFIG")


@pytest.mark.parametrize(
    ("name", "yes", "message"),
    [
        ("missing", "1", "there is no such folder or file"),
        ("bin", "1", "has no file named captf-backup"),
        ("truncated", "1", "is damaged"),
        ("backup", "", "add YES=1"),
    ],
)
def test_restore_that_cannot_work_creates_nothing(
    host: Stubs, monkeypatch: pytest.MonkeyPatch, name: str, yes: str, message: str
) -> None:
    prepare_backup(host)
    (host.folder / "truncated").write_text('{"items": [')
    monkeypatch.setattr("sys.stdin", io.StringIO())
    with pytest.raises(QuickstartError, match=message):
        management.create(LIBVIRT | {"RESTORE": str(host.folder / name), "YES": yes})
    assert not (host.folder / "calls").exists()


@pytest.mark.parametrize(
    ("name", "message"),
    [("", "Set DIR"), ("dist/backups", "outside dist"), ("backups", "does not exist, so nothing was saved")],
)
def test_backup_needs_a_lasting_folder_and_a_cluster(host: Stubs, name: str, message: str) -> None:
    with pytest.raises(QuickstartError, match=message):
        management.back_up({"DIR": name and str(host.folder / name)})
    assert not (host.folder / "kind").exists()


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


# Another cluster, as in docs/move.md. The stub keeps its objects in the files target-*.

DIGEST = f"captf.local/machine-module@sha256:{'d' * 64}"
READY = {"conditions": [{"type": "Ready", "status": "True"}]}
PULLED = {"imageID": "sha256:0123", "state": {"terminated": {"reason": "StartError"}}}
APPLIED_INPUTS = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {
        "namespace": "default",
        "name": "captf-applied-m-m0",
        "uid": "inputs",
        "labels": {labels.OWNER_KIND: "TerraformMachine"},
        "annotations": {ledger_keys.IMAGE: OLD_IMAGE, ledger_keys.IMAGE_DIGEST: DIGEST},
    },
}


def prepare_target(host: Stubs, on_worker: Mapping[str, object] = PULLED) -> dict[str, str]:
    """Leave a cluster with two Ready nodes and a dead one, and return the variables that name it."""
    nodes = [{"metadata": {"name": name}, "status": READY} for name in ("first", "worker")]
    host.set("target-nodes", {"items": [*nodes, {"metadata": {"name": "dead"}}]})
    pods = [
        {"spec": {"nodeName": node}, "status": {"containerStatuses": [{"image": OLD_IMAGE, **status}]}}
        for node, status in (("first", PULLED), ("worker", on_worker))
    ]
    host.set("target-pods", {"items": pods})
    return {"TARGET_KUBECONFIG": str(host.set("target", {})), "REGISTRY": "registry.invalid/team"}


def test_target_gets_captf_after_its_nodes_have_pulled_the_new_and_the_old_images(
    host: Stubs, capsys: pytest.CaptureFixture[str]
) -> None:
    prepare_backup(host)
    host.set("states", APPLIED_INPUTS)
    management.create(LIBVIRT | prepare_target(host))
    calls = host.take_calls()
    manager = f"captf-manager:{Builder.tag(release.REPOSITORY)}"
    names = [
        manager,
        "cluster-module:0123456789ab",
        "machine-module:0123456789ab",
        "machine-module:aaaaaaaaaaaa",
    ]
    assert re.findall("docker push --quiet registry.invalid/team/(.*)", calls) == names
    pods, _ = json.JSONDecoder().raw_decode((host.folder / "target-created").read_text())
    pulled = {
        pod["spec"]["nodeName"]: [
            one["image"].removeprefix("captf.local/") for one in pod["spec"]["containers"]
        ]
        for pod in pods["items"]
    }
    assert pulled == {"first": names, "worker": names}
    steps = ("docker push", "/target get pods", "--infrastructure=terraform --ipam=in-cluster")
    assert sorted(steps, key=calls.index) == list(steps)
    assert "kind load" not in calls
    assert "apply --server-side --filename" not in calls, "the move brings the class"
    assert "clusterctl move --kubeconfig" in capsys.readouterr().out
    assert f"KUBECONFIG={host.folder}/target\n" in (host.folder / "dist/management-target/env").read_text()


def test_target_is_upgraded_without_kind(host: Stubs) -> None:
    host.set("target-provider", {"version": "v0.6.0"})
    for name in ("target-manager", "target-ipam", "target-cluster"):
        host.set(name, {"metadata": {"name": name}})
    management.create(LIBVIRT | prepare_target(host))
    calls = host.take_calls()
    assert f"--infrastructure=terraform:{VERSION} --wait-providers" in calls
    assert "kind create" not in calls
    assert "clusterctl init" not in calls


@pytest.mark.parametrize("has_toleration", [False, True])
def test_ipam_provider_of_a_target_can_run_without_a_worker(host: Stubs, has_toleration: bool) -> None:
    needed = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"}
    users = {"key": "dedicated", "operator": "Exists"}
    spec = {"template": {"spec": {"tolerations": [users, needed] if has_toleration else [users]}}}
    host.set("target-ipam", {"metadata": {"name": "ipam", "namespace": "system"}, "spec": spec})
    management.create(LIBVIRT | prepare_target(host))
    patches = re.findall("/target patch deployment/ipam --namespace=system .*--patch=(.*)", host.take_calls())
    patched = [json.loads(patch)["spec"]["template"]["spec"]["tolerations"] for patch in patches]
    assert patched == ([] if has_toleration else [[users, needed]])


@pytest.mark.parametrize(
    ("reason", "message"),
    [
        ("ErrImagePull", f'Node worker cannot pull {OLD_IMAGE}.*\n.*"https://registry.invalid/v2/team"'),
        ("ContainerCreating", "Node worker has not pulled the images"),
    ],
)
def test_target_is_unchanged_if_a_node_cannot_pull(
    host: Stubs, monkeypatch: pytest.MonkeyPatch, reason: str, message: str
) -> None:
    monkeypatch.setattr(management_images, "PULL_TIMEOUT_SECONDS", 0)
    with pytest.raises(QuickstartError, match=message):
        management.create(LIBVIRT | prepare_target(host, {"state": {"waiting": {"reason": reason}}}))
    calls = host.take_calls()
    assert "clusterctl init" not in calls
    assert "delete pods" in calls.splitlines()[-1]


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"REGISTRY": ""}, "REGISTRY=: must be"),
        ({"REGISTRY": "team"}, "REGISTRY=team: must be"),
        ({"REGISTRY": "https://registry.invalid"}, "without a scheme"),
        ({"TARGET_KUBECONFIG": "missing"}, "there is no such file"),
        ({"RESTORE": "backups"}, "Set only one of TARGET_KUBECONFIG and RESTORE"),
    ],
)
def test_invalid_variables_for_a_target_build_nothing(
    host: Stubs, variables: dict[str, str], message: str
) -> None:
    with pytest.raises(QuickstartError, match=message):
        management.create(LIBVIRT | prepare_target(host) | variables)
    assert not (host.folder / "calls").exists()


def test_kind_gets_the_images_and_digests_of_the_cluster_that_moves_back(host: Stubs) -> None:
    host.set("target-cluster", {"metadata": {}})
    host.set("target-inputs", APPLIED_INPUTS)
    management.create(
        LIBVIRT | {"SOURCE_KUBECONFIG": str(host.set("target", {})), "REGISTRY": "registry.invalid"}
    )
    calls = host.take_calls()
    steps = (
        "docker pull --quiet registry.invalid/machine-module:aaaaaaaaaaaa",
        f"kind load docker-image {OLD_IMAGE} --name",
        f"images tag --force {OLD_IMAGE} {DIGEST}\n",
    )
    assert sorted(steps, key=calls.index) == list(steps)
    assert not (host.folder / "class").exists()


def test_backup_of_a_target_is_restored_with_its_digests(host: Stubs) -> None:
    folder = prepare_backup(host)
    host.set("backup", {"apiVersion": "v1", "kind": "List", "items": [APPLIED_INPUTS]})
    management.back_up({"DIR": str(folder)} | prepare_target(host))
    assert f"captf backup {folder} --kubeconfig={host.folder}/target\n" in host.take_calls()

    management.create(LIBVIRT | {"RESTORE": str(folder), "YES": "1"})
    calls = host.take_calls()
    assert calls.index(f"images tag --force {OLD_IMAGE} {DIGEST}\n") < calls.index("captf restore")


@pytest.mark.parametrize("has_kind", [True, False])
def test_backup_of_kind_after_a_move_names_its_replacement(
    host: Stubs, monkeypatch: pytest.MonkeyPatch, has_kind: bool
) -> None:
    if has_kind:
        install(host, VERSION)
    (host.folder / "dist/management-target").mkdir(parents=True)
    monkeypatch.setenv("FAIL", "captf backup")  # It fails for a management cluster without Clusters.
    with pytest.raises(QuickstartError, match="add TARGET_KUBECONFIG=FILE"):
        management.back_up({"DIR": str(host.folder / "backups")})


@pytest.mark.parametrize("command", [management.create, management.back_up])
@pytest.mark.parametrize(("days", "warning"), [(31, ""), (29, "expire on"), (-1, "expired on")])
def test_certificates_that_expire_within_30_days_are_reported(
    host: Stubs,
    capsys: pytest.CaptureFixture[str],
    command: Callable[[Mapping[str, str]], None],
    days: int,
    warning: str,
) -> None:
    folder = prepare_backup(host)
    expires = datetime.now(UTC) + timedelta(days=days)
    issued = trustme.CA().issue_cert("admin", not_before=expires - timedelta(days=365), not_after=expires)
    user = {"client-certificate-data": base64.b64encode(issued.cert_chain_pems[0].bytes()).decode()}
    (host.folder / "dist/management").mkdir(parents=True)
    host.set("dist/management/kubeconfig", {"users": [{"name": "kind-captf", "user": user}]})
    command(LIBVIRT | {"DIR": str(folder)})
    printed = capsys.readouterr().err
    assert f"{warning} {expires:%Y-%m-%d}" in printed if warning else not printed


def test_mirror_on_docker_hub_names_the_host_of_its_api() -> None:
    assert management_images.Mirror("docker.io/team").url == "https://registry-1.docker.io/v2/team"
