"""A key of another AWS account neither removes resources from the state nor lets a destroy succeed.

The module has no protection of its own, such as `allowed_account_ids`.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any

import boto3
import pytest
from hack.aws_provider import providers
from hack.mock_aws import mock_aws

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.authoring.trying.trial import trial
from captf_controllers.localenv.environment import MODULES, find_runtime
from captf_runtime.objects import SECRET
from captf_runtime.testing.waiting import eventually

REGION = "eu-west-1"
NETWORK = f"""
provider "aws" {{ region = "{REGION}" }}
resource "aws_vpc" "main" {{ cidr_block = "10.9.0.0/16" }}
"""


def aws(service: str) -> Any:
    return boto3.client(service, REGION, endpoint_url=os.environ["AWS_ENDPOINT_URL"])


def networks() -> list[str]:
    return [vpc["CidrBlock"] for vpc in aws("ec2").describe_vpcs()["Vpcs"] if not vpc["IsDefault"]]


def key_of_another_account() -> dict[str, str]:
    """Return a key that the mock assigns to the account of an assumed role."""
    role = aws("sts").assume_role(RoleArn="arn:aws:iam::210987654321:role/other", RoleSessionName="test")
    key = role["Credentials"]
    return {"AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"]}


def test_key_of_another_account_blocks_refresh_and_destroy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    (module / "network.tf").write_text(NETWORK)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with (
        mock_aws() as environment,
        trial(find_runtime(), {"cluster": module}, providers(), environment) as running,
    ):
        client, name = running.local_env.client, running.name

        def wait_until_blocked(type_: str) -> None:
            def is_blocked() -> bool:
                conditions = client.get(TERRAFORM_CLUSTER, name, name)["status"]["conditions"]
                message = next(item.get("message", "") for item in conditions if item["type"] == type_)
                return (
                    "cannot find module.role.aws_vpc.main with credentials that no Job has tested" in message
                )

            eventually(is_blocked, f"{type_} names the missing VPC", timeout=600)

        running.apply("cluster", {}, "", control_plane=False)
        client.patch(SECRET, "environment", {"stringData": key_of_another_account()}, name)
        client.patch(
            TERRAFORM_CLUSTER, name, {"metadata": {"annotations": {keys.REFRESH_REQUESTED_AT: "1"}}}, name
        )
        wait_until_blocked("DriftJobSucceeded")
        client.delete(TERRAFORM_CLUSTER, name, name, propagation_policy="Background")
        wait_until_blocked("ApplyJobSucceeded")
        assert networks() == ["10.9.0.0/16"]

        client.patch(SECRET, "environment", {"stringData": environment}, name)
        eventually(
            lambda: not client.list(TERRAFORM_CLUSTER, name).items, "the cluster is deleted", timeout=600
        )
        assert networks() == []
