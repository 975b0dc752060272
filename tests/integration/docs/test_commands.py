"""Runs the kubectl and captf commands of the docs that need only an API server."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.kubectl import Shell
from tests.support.paths import REPOSITORY

from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_MACHINE
from captf_controllers.localenv import manifests

#: Pages whose commands another test runs.
OWN_TEST = (
    "backup.md",
    "first-controller.md",
    "move.md",
    "proxmox.md",
    "restore.md",
    "troubleshooting.md",
    "tutorial-module.md",
)
#: Commands that need nodes, a running manager or the reader's own objects.
ELSEWHERE = (
    r"kubectl .* -n tour ",
    r"kubectl --kubeconfig ",
    r"kubectl (wait terraformcluster|patch machine(pool|deployment|healthcheck)|rollout status|logs |-n blue get)",
    r"kubectl .*(token.yaml|tokens|port-forward)",
    r"kubectl .*(terraform-vms|delete machine NAME)",
    r"kubectl .* tutorial-credentials ",
    r"kubectl .* tutorial-encryption ",
    # tests/proxmox applies this file, which needs the CRDs of other providers.
    r"kubectl apply -f cluster.yaml",
    # test_disaster_recovery.py and tests/e2e run the steps of an uninstall.
    r'kubectl patch -n "\$namespace" "\$object" ',
    r"kubectl (delete clusters\.|delete clusterrolebindings,|get terraformclusters,.* --all-namespaces)",
    # This needs the CRD of ClusterClass.
    r"kubectl annotate clusterclasses ",
    # This needs the CRDs of the Prometheus Operator. test_alerts.py renders the folder.
    r"kubectl apply -k config/prometheus",
)
HERE = ("kubectl ", "captf why ", "captf plan show ")
#: One line, or a command with its here-document.
COMMAND = re.compile(r".*<<(\w+)\n(?:.*\n)*?\1$|.+", re.MULTILINE)
#: The variables and objects that the pages assume.
GIVEN = f"""
namespace=default cluster=demo name=demo plan=demo-plan job=demo-job CLOUD_TOKEN=token DB_PASSWORD=password
image=example.com/module:v2 kind=terraformcluster secret=demo-variables
AWS_ACCESS_KEY_ID=mock AWS_SECRET_ACCESS_KEY=mock REGISTRY_USER=user REGISTRY_PASSWORD=password
kubectl create -f "{REPOSITORY}/config/samples/terraformcluster.yaml"
kubectl create -f "{REPOSITORY}/config/samples/terraformplan.yaml"
kubectl create secret generic demo-credentials -n team-a
kubectl create secret generic demo-variables -n default
kubectl create secret generic prod-variables -n team-a
ln -s "{REPOSITORY}/config" config
kubectl create namespace argocd
kubectl create configmap argocd-cm -n argocd
kubectl create job demo-job --image=example.com/module:v1
kubectl get namespace captf-system || kubectl create namespace captf-system
kubectl create deployment captf-controller-manager -n captf-system --image=example.com/manager:v1
"""


def commands() -> list[str]:
    pages = {REPOSITORY / "README.md", *REPOSITORY.glob("docs/**/*.md"), *REPOSITORY.glob("examples/**/*.md")}
    text = "".join(
        page.read_text() for page in sorted(pages - {REPOSITORY / "docs" / name for name in OWN_TEST})
    )
    blocks = re.findall(r"```(?:sh|bash|shell|console)\n(.*?)```", text, re.DOTALL)
    script = "".join(blocks).replace("\\\n", "")
    lines = (found[0].strip() for found in COMMAND.finditer(script))
    return [line for line in lines if not re.match("|".join(["$", "#", *ELSEWHERE]), line)]


@pytest.mark.real_apiserver
def test_kubectl_and_captf_commands_run_as_printed(harness: Harness, tmp_path: Path) -> None:
    harness.add("TerraformCluster", "prod", namespace=TEAM)
    harness.add("TerraformMachinePool", "workers", namespace="default")
    owner = harness.create(MACHINE, manifests.machine("demo", namespace="default"), "default")
    machine = manifests.terraform_machine(owner, "default")
    del machine["metadata"]["ownerReferences"]  # One command deletes the Machine.
    harness.create(TERRAFORM_MACHINE, machine, "default")
    harness.create(CLUSTER, manifests.cluster("demo", "default"), "default")
    script = "\n".join(["set -x", GIVEN, *(line for line in commands() if line.startswith(HERE))])
    ran = Shell(harness, tmp_path).run(script, timeout=600)
    assert ran.code == 0, ran.text
