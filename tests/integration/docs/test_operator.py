"""Runs the code and the commands of the operator guides, except those that need a package index or a registry."""

from __future__ import annotations

import json
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.notes import StartOperator
from tests.support.paths import REPOSITORY

from captf_runtime import Client
from captf_runtime.objects import CONFIG_MAP, DEPLOYMENT
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.programs import require

PAGES = [
    (REPOSITORY / "docs" / f"{name}.md").read_text()
    for name in ("first-controller", "operator", "existing-operator")
]
TESTS = Path(__file__).with_name("guide_tests.md").read_text()
FILES = dict(re.findall(r"```(?:python|yaml)\n# (\S+)\n(.*?)```", "".join([*PAGES, TESTS]), re.DOTALL))
TEST_FILES = [name for name in FILES if name.startswith("test_")]
ACCOUNT = "system:serviceaccount:websites-system:websites"

# In the commands of the guides, `python` is this interpreter with only the permissions of the ServiceAccount.
# `pytest` finds the tests and their fixtures. It does not run them, because it would start a second control plane.
PRELUDE = """
python() { KUBECONFIG=$ACCOUNT_KUBECONFIG exec "$PYTHON" "$@"; }
pytest() { "$PYTHON" -m pytest --setup-plan; }
kubectl() { "$KUBECTL" --cache-dir=.kube "$@"; }
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Return a folder with the files of the guides."""
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.parametrize("name", TEST_FILES)
def test_the_test_of_each_guide_passes(
    name: str, project: Path, client: Client, start_operator: StartOperator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(project)
    (test,) = [value for key, value in runpy.run_path(str(project / name)).items() if key.startswith("test_")]
    test(client=client, start_operator=start_operator)


def test_install_program_of_the_port_leaves_out_the_crd(
    project: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.syspath_prepend(project)
    monkeypatch.setattr(sys, "argv", ["install.py", "brokers:1"])
    runpy.run_path(str(project / "install.py"))
    kinds = {obj["kind"] for obj in json.loads(capsys.readouterr().out)["items"]}
    assert {"Deployment", "ClusterRole"} <= kinds
    assert "CustomResourceDefinition" not in kinds


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.api_server(rbac=True, tls=True, controllers=False)
def test_operator_guides_work_as_written(api_server: ApiServer, client: Client, project: Path) -> None:
    assert len(FILES["website.py"].splitlines()) <= 30
    assert len(FILES["test_website.py"].splitlines()) <= 10
    _install, test, run, _build, deploy = re.findall(r"```sh\n(.*?)```", "".join(PAGES), re.DOTALL)
    variables = {
        "PYTHON": sys.executable,
        "KUBECTL": str(require("kubectl")),
        "KUBECONFIG": str(api_server.kubeconfig()),
        "ACCOUNT_KUBECONFIG": str(api_server.kubeconfig(user=ACCOUNT)),
        "IMAGE": "example.com/websites:1",
        "PYTEST_ADDOPTS": "",
    }
    command = ["bash", "-euo", "pipefail", "-c", f"{PRELUDE}{test}{run}wait $!\n{deploy}"]
    done = subprocess.run(command, cwd=project, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"collected {len(TEST_FILES)} items" in done.stdout
    assert re.search(r"NAME +READY +PAGES +AGE\n(.*\n)*blog +True +1 ", done.stdout)
    assert client.get(CONFIG_MAP, "blog", "default")["data"] == {"index.html": "<h1>My blog</h1>Hello"}
    assert {each.user for each in api_server.requests.select(resource="configmaps", writes=True)} == {ACCOUNT}
    pod = client.get(DEPLOYMENT, "websites", "websites-system")["spec"]["template"]["spec"]
    assert (pod["serviceAccountName"], pod["containers"][0]["image"]) == ("websites", variables["IMAGE"])
