"""`make quickstart` with stubs for Docker, kind, kubectl and clusterctl. `make e2e` runs it with real nodes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml
from hack.commands import CommandError
from hack.quickstart import QuickstartError, prerequisites, progress
from hack.quickstart.__main__ import clean, create
from hack.quickstart.settings import Settings
from tests.unit.quickstart.conftest import Stubs

from captf_runtime.objects import Object


def with_conditions(kind: str, name: str, **conditions: Object) -> Object:
    return {
        "kind": kind,
        "metadata": {"name": name},
        "spec": {"infrastructureRef": {"name": name}},
        "status": {"conditions": [{"type": key, **value} for key, value in conditions.items()]},
    }


TRUE = {"status": "True"}
READY = [with_conditions("Machine", name, NodeReady=TRUE) for name in ("a", "b")]
FAILED = [
    with_conditions("Machine", "a", BootstrapConfigReady=TRUE),
    with_conditions(
        "TerraformMachine",
        "a",
        ApplyJobSucceeded=TRUE,
        InfrastructureHealthy={"status": "False", "reason": "InstanceDegraded", "message": "kubeadm failed"},
    ),
]


@pytest.fixture
def stubs(programs: Stubs) -> Stubs:
    programs.set("objects", {"items": READY})
    return programs


def test_default_creates_a_kind_cluster_and_never_uses_the_default_kubeconfig(stubs: Stubs) -> None:
    create(stubs.variables | {"NODE_STARTUP_TIMEOUT_SECONDS": "60", "UNRELATED": "x"})
    stubs.set("leftover", 7)
    output = {path.name: path for path in stubs.output.iterdir()}
    kubeconfig = output["quickstart.kubeconfig"]
    assert (
        yaml.safe_load(kubeconfig.read_text())["clusters"][0]["cluster"]["server"]
        == "https://127.0.0.1:32768"
    )
    assert kubeconfig.stat().st_mode & 0o077 == output["quickstart.engine.json"].stat().st_mode & 0o077 == 0
    variables = dict(line.split("=") for line in output["quickstart.env"].read_text().splitlines())
    assert variables["NODE_STARTUP_TIMEOUT_SECONDS"] == "60"
    assert "UNRELATED" not in variables
    assert stubs.credentials()["DOCKER_HOST"] == "tcp://captf-quickstart-docker:2376"
    assert "PRIVATE KEY" in stubs.credentials()["DOCKER_KEY_MATERIAL"]
    clean(stubs.variables)

    calls = stubs.take_calls()
    images = (variables[f"{role}_MODULE_IMAGE"] for role in ("CLUSTER", "MACHINE", "MACHINE_POOL"))
    assert f"kind load docker-image {' '.join(images)} --name captf-quickstart" in calls
    for call in re.findall(
        r"^(?:kubectl (?!kustomize)|kind (?:create|export|delete)).*", calls, re.MULTILINE
    ):
        assert f"--kubeconfig {stubs.output}/" in call
    steps = [
        "clusterctl init",
        "delete clusters.cluster",
        "kind delete cluster",
        "--volumes proxy-id",
        "--volumes 7",
    ]
    assert sorted(steps, key=calls.index) == steps
    assert not list(stubs.output.iterdir())


@pytest.mark.parametrize(
    ("on_kind", "given", "expected"),
    [(True, "", "v1.37.0"), (True, "v1.36.1", "v1.36.1"), (False, "v1.36.1", "v1.36.1")],
)
def test_version_defaults_to_the_node_image_of_kind(
    stubs: Stubs, on_kind: bool, given: str, expected: str
) -> None:
    stubs.set("manager", {"metadata": {}})
    create((stubs.variables if on_kind else stubs.existing) | {"KUBERNETES_VERSION": given})
    assert f"KUBERNETES_VERSION={expected}\n" in (stubs.output / "quickstart.env").read_text()
    assert "--image" not in stubs.take_calls()


def test_host_with_cgroup_v1_gets_the_last_release_that_supports_it(
    stubs: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CGROUP_VERSION", "1")
    stubs.set("manager", {"metadata": {}})
    create(stubs.variables)
    assert re.search("^kind create .*--image=kindest/node:v1.34.3 ", stubs.take_calls(), re.MULTILINE)


def test_second_run_continues_after_a_failure_and_keeps_the_credentials(
    stubs: Stubs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FAIL", "clusterctl generate")
    with pytest.raises(CommandError, match="stub failure"):
        create(stubs.variables)
    credentials = stubs.credentials()
    stubs.take_calls()
    monkeypatch.delenv("FAIL")
    create(stubs.variables)
    assert not re.search("kind create|docker create|clusterctl init|captf-manager", stubs.take_calls())
    assert stubs.credentials() == credentials
    create(stubs.variables | {"DOCKER_SOCKET": "/other/engine.sock"})
    assert re.search("^docker create .*source=/other/engine.sock,", stubs.take_calls(), re.MULTILINE)
    with pytest.raises(QuickstartError, match="exists on another management cluster"):
        create(stubs.existing)


@pytest.mark.parametrize(("state", "uninstalls"), [("", True), ("manager", False), ("in-use", False)])
def test_clean_uninstalls_only_its_own_unused_installation(
    stubs: Stubs, state: str, uninstalls: bool
) -> None:
    if state:
        stubs.set(state, {"metadata": {}})
    create(stubs.existing)
    assert stubs.credentials() == {"DOCKER_HOST": "tcp://engine.invalid:2375"}
    clean(stubs.variables)
    calls = stubs.take_calls()
    assert "docker push registry.invalid/team/captf-docker-machine:" in calls
    assert not re.search("^(kind|docker rm)", calls, re.MULTILINE)
    assert "delete namespace quickstart" in calls
    assert ("clusterctl delete" in calls) == ("delete namespace captf-system" in calls) == uninstalls
    assert (stubs.folder / "kubeconfig").exists()


def test_cluster_of_another_owner_is_neither_changed_nor_deleted(stubs: Stubs) -> None:
    stubs.set("cluster", {"metadata": {}})
    for command in (create, clean):
        with pytest.raises(QuickstartError, match="was not created by the quick start"):
            command(stubs.existing)
    assert not re.search(" (apply|create|delete|build) ", stubs.take_calls())


def test_clean_without_a_quick_start_removes_nothing(stubs: Stubs) -> None:
    stubs.set("leftover", 7)
    clean(stubs.variables)
    assert stubs.take_calls() == "kind get clusters\n"


def test_failed_bootstrap_ends_the_wait_with_its_message(
    stubs: Stubs, capsys: pytest.CaptureFixture[str]
) -> None:
    stubs.set("manager", {"metadata": {}})
    stubs.set("objects", {"items": FAILED})
    with pytest.raises(QuickstartError, match=r"delete machine a$"):
        create(stubs.existing)
    assert "Machine a: kubeadm failed" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("FAIL", "docker info", "Docker does not respond"),
        ("SECURITY_OPTION", "name=rootless", "do not support rootless Docker"),
        ("CLUSTERCTL_VERSION", "v1.9.4", "clusterctl v1.9.4 is too old"),
        ("PATH", "", r"(?s)Install these programs.*docker  https.*kind  https.*git"),
    ],
)
def test_missing_prerequisite_is_reported_before_anything_is_created(
    stubs: Stubs, monkeypatch: pytest.MonkeyPatch, variable: str, value: str, message: str
) -> None:
    monkeypatch.setenv(variable, value)
    with pytest.raises(QuickstartError, match=message):
        create(stubs.variables)
    assert not stubs.output.exists()


@pytest.mark.parametrize(
    "variables",
    [
        {"CLUSTER_NAME": "../x"},
        {"KUBERNETES_VERSION": "1.34"},
        {"KUBERNETES_VERSION": "", "MANAGEMENT_KUBECONFIG": __file__, "DOCKER_ENDPOINT": "tcp://a.invalid:1"},
        {"CONTROL_PLANE_MACHINE_COUNT": "2"},
        {"WORKER_MACHINE_COUNT": "-1"},
        {"MANAGEMENT_KUBECONFIG": __file__},
        {"MANAGEMENT_KUBECONFIG": "/no/such/file"},
        {"DOCKER_ENDPOINT": "tcp://engine.invalid:2375"},
        {"DOCKER_ENDPOINT": "unix:///no/such/socket", "MANAGEMENT_KUBECONFIG": __file__},
        {"ENGINE": "podman"},
        {"DOCKER_SOCKET": "unix:///no/such/socket"},
    ],
)
def test_error_names_the_invalid_variable(variables: dict[str, str]) -> None:
    with pytest.raises(QuickstartError, match=next(iter(variables))):
        Settings.from_environment(variables)


def test_cluster_is_ready_only_with_exactly_the_requested_nodes() -> None:
    assert [progress.observe(READY, wanted).ready for wanted in (1, 2, 3)] == [False, True, False]
    assert not progress.observe([READY[1], FAILED[0]], 2).ready


def test_warning_names_only_the_low_inotify_limits(tmp_path: Path) -> None:
    assert prerequisites.inotify_warning(tmp_path) is None
    (tmp_path / "max_user_instances").write_text("128\n")
    (tmp_path / "max_user_watches").write_text("524288\n")
    assert str(prerequisites.inotify_warning(tmp_path)).endswith(
        "sudo sysctl fs.inotify.max_user_instances=512"
    )


def test_failed_apply_is_reported_instead_of_the_provisioning_message() -> None:
    health = {"status": "False", "message": "being provisioned"}
    failed = {"status": "False", "message": "no route to the engine"}
    cluster = with_conditions("TerraformCluster", "a", InfrastructureHealthy=health, ApplyJobSucceeded=failed)
    assert progress.observe([cluster], 1).lines == [
        "Load balancer: the apply failed and is retried: no route to the engine"
    ]
