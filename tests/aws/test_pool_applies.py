"""With the real provider, the guard of applies lets the included AWS pool do its ordinary work without an approval."""

from __future__ import annotations

import base64
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from hack.aws_provider import providers
from hack.mock_aws import mock_aws
from tests.system.managed_image import ManagedImage
from tests.system.module_image import EXAMPLES

from captf_controllers.runner.plan.ended_vms import Keep

REGION = "eu-west-1"


class AwsPool(ManagedImage):
    """The pool's module in the default network of the mock."""

    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        super().__init__(folder, "machinepool")
        shutil.rmtree(self.module)
        shutil.copytree(EXAMPLES / "aws" / "machinepool", self.module)
        (self.directory / "providers").symlink_to(providers())
        self.environ |= environment | {"GOGC": "400"}
        endpoint = environment["AWS_ENDPOINT_URL"]
        ec2, iam, sts = (boto3.client(one, REGION, endpoint_url=endpoint) for one in ("ec2", "iam", "sts"))
        iam.create_instance_profile(InstanceProfileName="worker")
        subnet = ec2.describe_subnets()["Subnets"][0]
        self.values: dict[str, Any] = {
            "ami": ec2.describe_images(Owners=["amazon"])["Images"][0]["ImageId"],
            "captf_cluster_outputs": {
                "name": "prod",
                "region": REGION,
                "account": sts.get_caller_identity()["Account"],
                "tags": {},
                "subnets": {subnet["AvailabilityZone"]: subnet["SubnetId"]},
                "security_group": ec2.describe_security_groups()["SecurityGroups"][0]["GroupId"],
                "instance_profiles": {"worker": "worker"},
            },
        }

    def apply(self, keep: Keep, **values: Any) -> set[str]:
        """Apply with changed values, and return the provider IDs. The Job must neither stop nor leave anything out."""
        self.values |= values
        self.configure(**self.values)
        applied = self.job("apply", keep=keep)
        assert (applied.exit, applied.result["omitted"]) == (0, ""), applied.log
        return set(self.outputs()["provider_id_list"])


@pytest.fixture
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsPool]:
    with mock_aws() as environment:
        yield AwsPool(tmp_path_factory.mktemp("job"), environment)


def bootstrap_data(token: str) -> str:
    return base64.b64encode(f"#cloud-config\n# {token}\n".encode()).decode()


def test_token_scale_in_and_edit_need_no_approval(pool: AwsPool) -> None:
    """There is no scale-out, because the mock cannot launch instances from a changed template."""
    both = pool.apply(Keep.NOTHING, replicas=2, bootstrap_data=bootstrap_data("a" * 4000))
    # The shorter data needs one parameter less.
    assert pool.apply(Keep.EDITED, instance_type="t3.xlarge", bootstrap_data=bootstrap_data("b")) == both
    remaining = pool.apply(Keep.REMAINING, replicas=1, bootstrap_data=bootstrap_data("c"))
    assert (len(remaining), remaining < both) == (1, True)
