"""Runs each command in the docs, unless it is listed with the test that runs it or the reason why none can."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.kubectl import Shell
from tests.support.paths import REPOSITORY

#: Pages whose test runs their commands as they are printed.
OWN_TEST = {
    "docs/deletion-runbooks.md": "tests/integration/docs/test_runbooks.py",
    "docs/disaster-recovery.md": "tests/integration/docs/test_disaster_recovery.py, but for Velero and etcd",
    "docs/first-controller.md": "tests/integration/docs/test_operator.py, but for pip and docker",
}
#: Command prefixes, each with the test that runs such a command or the reason why none can.
ELSEWHERE = {
    r"make (test|lint|e2e)": ".ci/run",
    r"make run|captf tour": "tests/system/test_tour.py",
    r"\. \.venv/bin/activate|.*kubectl .* -n tour ": "not run: needs the tour in another terminal",
    r"make quickstart": "tests/unit/quickstart/test_quickstart.py, and make e2e",
    r"kubectl --kubeconfig dist/quickstart/": "not run: needs the clusters of the quick start",
    r"make image release": "tests/e2e/releases.py",
    r"clusterctl (init|delete)|kubectl delete clusterrolebindings": "tests/e2e/conftest.py",
    r"clusterctl generate|kubectl wait terraformcluster": "tests/e2e/demo.py",
    r"clusterctl upgrade": "tests/e2e/test_upgrade.py",
    r"captf module (check|build)": "tests/integration/authoring/test_build.py",
    r"captf module init": "tests/integration/authoring/test_init.py",
    r"kubectl apply -f cluster.yaml|kubectl delete cluster tutorial": "tests/e2e/test_module_images.py",
    r"captf module try": "tests/system/test_module_try.py",
    r"make aws|\S*python -m hack.mock_aws": "tests/aws/test_modules.py",
    r"captf plan approve": "tests/integration/cli/test_plan_commands.py",
    r"captf logs": "tests/integration/cli/test_logs.py",
    r"kubectl patch machinepool": "not run: needs the reader's own MachinePool",
    r"captf state push": "tests/integration/state/test_existing_infrastructure.py",
    r"pip install|python mirror.py|kubectl -n blue get": "tests/system/test_wheel.py",
    r"pytest test_mirror.py": "examples/embed/test_mirror.py",
    r"pytest test_tokens.py": "examples/tokens/test_tokens.py",
    r"python tokens.py|kubectl .*(token.yaml|tokens)": "not run: needs the example's image in a cluster",
    r"curl .*/debug/log-level": "tests/integration/runtime/manager/test_diagnostics.py",
    r"cd \S+/kubernetes && rm": "Dockerfile",
    r"export ": "not run: sets what the next commands read",
    r"git clone https://github.com/captf-io/": "not run: needs another project's repository",
    r"docker |kind ": "not run: needs the reader's own container engine",
    r"kubectl logs ": "not run: needs the pod of a Job",
    r"kubectl .*port-forward": "not run: needs a pod of the manager",
    r"terraform .*(state (pull|rm)|destroy -target)": "tests/system/test_wrapped_configurations.py",
    r"make bench|\S*python -m hack.bench": "not run: needs minutes of a quiet machine",
}
HERE = ("kubectl ", "captf why ", "captf plan show ")
#: One line, or a command with its here-document.
COMMAND = re.compile(r".*<<(\w+)\n(?:.*\n)*?\1$|.+", re.MULTILINE)
#: The variables and objects that the pages assume.
GIVEN = f"""
namespace=default name=demo plan=demo-plan job=demo-job CLOUD_TOKEN=token DB_PASSWORD=password
AWS_ACCESS_KEY_ID=mock AWS_SECRET_ACCESS_KEY=mock
kubectl create -f "{REPOSITORY}/config/samples/terraformcluster.yaml"
kubectl create -f "{REPOSITORY}/config/samples/terraformplan.yaml"
kubectl create job demo-job --image=example.com/module:v1
"""


def commands() -> list[str]:
    pages = {REPOSITORY / "README.md", *REPOSITORY.glob("docs/**/*.md"), *REPOSITORY.glob("examples/**/*.md")}
    text = "".join(page.read_text() for page in sorted(pages - {REPOSITORY / name for name in OWN_TEST}))
    blocks = re.findall(r"```(?:sh|bash|shell|console)\n(.*?)```", text, re.DOTALL)
    script = "".join(blocks).replace("\\\n", "")
    lines = (found[0].strip() for found in COMMAND.finditer(script))
    return [line for line in lines if not re.match("|".join(["$", "#", *ELSEWHERE]), line)]


def test_every_command_is_accounted_for() -> None:
    assert [line for line in commands() if not line.startswith(HERE)] == [], "add them to ELSEWHERE"
    for where in (*OWN_TEST.values(), *ELSEWHERE.values()):
        assert where.startswith("not run: ") or (REPOSITORY / where.partition(",")[0]).exists()


@pytest.mark.real_apiserver
def test_kubectl_and_captf_commands_run_as_printed(harness: Harness, tmp_path: Path) -> None:
    harness.add("TerraformCluster", "prod", namespace=TEAM)
    script = "\n".join(["set -x", GIVEN, *(line for line in commands() if line.startswith(HERE))])
    ran = Shell(harness, tmp_path).run(script, timeout=600)
    assert ran.code == 0, ran.text
