"""A suggested command reaches the cluster that the user has selected with flags."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.cli import pasting
from captf_controllers.cli.captf import main
from captf_controllers.cli.why.diagnosis import Diagnosis, Finding
from captf_controllers.cli.why.layout import as_text


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pasting, "on_terminal", lambda: True)


def shown(flags: list[str], command: str, message: str = "") -> str:
    finding = Finding("Code", "title", message, options=(RecoveryOption("act", (command,)),))
    diagnosis = Diagnosis("Kind", "a", "m1", "uid", datetime.now(UTC), None, "summary", (finding,))
    with main.make_context("captf", [*flags, "why"]):
        return as_text(diagnosis)


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize(
    "marked",
    [
        "kubectl@ annotate terraformmachine -n a m1 key=value --field-manager=captf",
        "kubectl@ create namespace b -o yaml | kubectl@ apply -f - && captf@ rescue a --to b",
        """captf@ state rm tfm m1 -n a 'x.y["; kubectl get x -n a"]'""",
        "kubectl --kubeconfig c1.kubeconfig get pods --all-namespaces",
    ],
)
def test_commands_for_the_management_cluster_repeat_the_flags(marked: str) -> None:
    text = shown(["--context", "my prod", "-n", "other"], marked.replace("@", ""))
    assert text.splitlines()[-1].strip() == marked.replace("@", " --context='my prod'")


@pytest.mark.usefixtures("terminal")
def test_clusterctl_gets_its_own_spelling() -> None:
    text = shown(["--context=p", "--kubeconfig=f", "--as=jane"], "clusterctl get kubeconfig c1")
    assert "clusterctl get kubeconfig --kubeconfig=f --kubeconfig-context=p c1\n" in text


@pytest.mark.usefixtures("terminal")
def test_credentials_are_not_repeated() -> None:
    flags = [
        "--token=secret",
        "--password=secret",
        "--as-group=a",
        "--as-group=b",
        "--insecure-skip-tls-verify",
    ]
    assert "kubectl --as-group=a --as-group=b --insecure-skip-tls-verify get" in shown(flags, "kubectl get x")


@pytest.mark.usefixtures("terminal")
def test_only_complete_commands_in_a_message_change() -> None:
    marked = "Run captf why, or kubectl get nodes there. Then run kubectl@ delete job -n a j1"
    assert marked.replace("@", " --context=p") in shown(["--context=p"], "true", marked.replace("@", ""))


def test_output_for_a_script_does_not_change() -> None:
    assert shown(["--context=p"], "kubectl get x -n a") == shown([], "kubectl get x -n a")
