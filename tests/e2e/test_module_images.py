"""An image from `captf module build --base --push` runs in a real pod.

The module is called from git, and it also uses `local-exec` and the real AWS provider.
The provider only renders a policy document, which needs no request to AWS or to a metadata service.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from pathlib import Path

import pytest
from hack.aws_provider import providers
from tests.e2e import images
from tests.e2e.cluster import Cluster, Report, is_true, run, status
from tests.support import network_module
from tests.support.modules import git_source, write_files

pytestmark = pytest.mark.restricted

CAPTF = Path(sys.executable).with_name("captf")
EXTRAS = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {
  region                      = "eu-west-1"
  access_key                  = "unused" # captf:ignore=literal-credential
  secret_key                  = "unused" # captf:ignore=literal-credential
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
}

data "aws_iam_policy_document" "this" {
  statement {
    actions   = ["ec2:DescribeVpcs"]
    resources = ["*"]
  }
}

resource "terraform_data" "hook" {
  provisioner "local-exec" {
    command = "test -f /etc/debian_version && ! command -v git"
  }
}
"""
MANIFESTS = """\
apiVersion: v1
kind: Secret
metadata:
  name: wrapped-credentials
stringData:
  AWS_EC2_METADATA_DISABLED: "true"
---
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformCluster
metadata:
  name: wrapped
spec:
  source:
    image: {image}
  identityRef:
    kind: Secret
    name: wrapped-credentials
  jobs:
    automountServiceAccountToken: false
  variables:
    cidr: 10.0.0.0/16
---
apiVersion: cluster.x-k8s.io/v1beta2
kind: Cluster
metadata:
  name: wrapped
spec:
  infrastructureRef:
    apiGroup: infrastructure.cluster.x-k8s.io
    kind: TerraformCluster
    name: wrapped
"""
EXPORTS = 'output "exports" { value = { policy = data.aws_iam_policy_document.this.minified_json } }'


def build_image(folder: Path) -> str:
    """Wrap the module, push its image, and return the reference."""
    base = images.build(
        write_files(folder / "base", {"Dockerfile": "FROM debian:bookworm-slim\n"}), "captf-base"
    )
    source, module = (
        git_source(write_files(folder / "network", {"main.tf": network_module.SOURCE})),
        folder / "module",
    )
    run(CAPTF, "module", "init", "--role=cluster", f"--wrap={source}", module)
    write_files(
        module, {"extras.tf": EXTRAS, "a_override.tf": network_module.OUTPUTS, "b_override.tf": EXPORTS}
    )
    options = [
        f"--base={base}",
        f"--tag={base.replace('captf-base:', 'captf-wrapped:')}",
        "--push",
        "--strict",
    ]
    if mirror := providers():
        options.append(f"--providers={mirror}")
    if os.environ.get("PLAIN_HTTP_REGISTRY"):
        options.append("--plain-http")
    reference = run(CAPTF, "module", "build", module, *options, timeout=images.BUILD).strip()
    shutil.rmtree(folder / "network")
    return reference


@pytest.mark.on_request
@pytest.mark.skipif(
    not (os.environ.get("REGISTRY") or os.environ.get("IMAGE_COMMAND")),
    reason="captf module build needs a registry: set REGISTRY or IMAGE_COMMAND",
)
def test_module_with_git_source_shell_and_aws_provider_is_applied(
    management: Cluster, namespace: str, report: Report, tmp_path: Path
) -> None:
    report("captf module init --wrap GIT_URL, and captf module build --base IMAGE --push")
    manifests = MANIFESTS.format(image=build_image(tmp_path))

    report("kubectl apply -f cluster.yaml")
    management.kubectl("apply", f"--namespace={namespace}", "--filename=-", stdin=manifests)
    management.until(
        "the TerraformCluster is Ready",
        lambda: is_true(management.get("terraformcluster", namespace, "wrapped"), "Ready"),
    )
    cluster = management.get("terraformcluster", namespace, "wrapped")
    assert cluster is not None
    assert cluster["spec"]["controlPlaneEndpoint"] == {"host": "10.0.0.10", "port": 6443}
    assert json.loads(status(cluster)["exports"]["policy"])["Statement"][0]["Action"] == "ec2:DescribeVpcs"

    report("kubectl delete cluster wrapped")
    management.kubectl("delete", "cluster", "wrapped", f"--namespace={namespace}", "--wait=false")
    management.until(
        "the Cluster is deleted", lambda: management.get("cluster", namespace, "wrapped") is None
    )
