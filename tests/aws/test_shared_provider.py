"""A check shares a process of the real AWS provider only if the provider has one configuration."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from hack.aws_provider import providers
from hack.mock_aws import mock_aws
from tests.system.managed_image import ManagedImage

from captf_controllers.localenv.environment import find_runtime

SHARING = "sharing one provider process"
IRELAND = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}
provider "aws" { region = "eu-west-1" }
data "aws_region" "ireland" {}
"""
OHIO = """
provider "aws" {
  alias  = "ohio"
  region = "us-east-2"
}
data "aws_region" "ohio" { provider = aws.ohio }
data "aws_region" "default" { depends_on = [data.aws_region.ohio] }
"""
EXPORTS = """
output "exports" { value = { regions = [data.aws_region.default.region, data.aws_region.ohio.region] } }
"""


@pytest.fixture
def image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ManagedImage]:
    """A cluster module whose state has one configuration. The path is short enough for the provider's socket."""
    image = ManagedImage(tmp_path_factory.mktemp("job"))
    image.runtime.unlink()
    image.runtime.symlink_to(find_runtime())
    (image.directory / "providers").symlink_to(providers())
    (image.module / "ireland.tf").write_text(IRELAND)
    image.request["has_resources"] = True
    resource = {"module": "module.role", "mode": "data", "type": "aws_region", "name": "ireland"}
    resource |= {
        "provider": 'module.role.provider["registry.terraform.io/hashicorp/aws"]',
        "instances": [{"schema_version": 0, "attributes": {}}],
    }
    image.state_file.write_text(
        json.dumps({"version": 4, "serial": 1, "lineage": "x", "resources": [resource]})
    )
    with mock_aws() as environment:
        image.environ |= environment
        yield image


def test_second_alias_ends_the_sharing_and_keeps_its_region(image: ManagedImage) -> None:
    exports = image.module / "override.tf"
    exports.write_text('output "exports" { value = { regions = [data.aws_region.ireland.region] } }')
    shared = image.job("refresh")
    assert (shared.exit, image.outputs()["exports"]) == (0, {"regions": ["eu-west-1"]})
    assert SHARING in shared.log
    assert "starting the check again" not in shared.log

    # The state does not show the second configuration yet.
    (image.module / "ohio.tf").write_text(OHIO)
    exports.write_text(EXPORTS)
    aliased = image.job("refresh")
    assert (aliased.exit, image.outputs()["exports"]) == (0, {"regions": ["eu-west-1", "us-east-2"]})
    assert SHARING not in aliased.log
