"""Tests that `captf state list` prints the addresses of `terraform state list`, and no value that Terraform marks."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.support import state_secrets

from captf_controllers.api import names
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.descriptions import Description, describe_resources
from captf_runtime.testing.programs import require

ROOT = """
resource "terraform_data" "one" { input = { users = [{ host = "node", password = sensitive("s3cret") }] } }
resource "terraform_data" "counted" {
  count = 3
}
resource "terraform_data" "keyed" {
  for_each = toset(["a", "b.c", "d\\"e", "ü"])
}
module "plain" { source = "./inner" }
module "many" {
  source   = "./inner"
  for_each = toset(["x", "y"])
}
"""
INNER = """
resource "terraform_data" "deep" {
  count = 2
}
"""


def test_addresses_and_sensitive_values_match_those_of_terraform(tmp_path: Path) -> None:
    runtime = require("terraform", "tofu")
    (tmp_path / "inner").mkdir()
    (tmp_path / "main.tf").write_text(ROOT)
    (tmp_path / "inner" / "main.tf").write_text(INNER)

    def run(*arguments: str) -> str:
        ran = subprocess.run(
            [runtime, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    run("init", "-no-color", "-input=false")
    run("apply", "-no-color", "-input=false", "-auto-approve")
    content = (tmp_path / "terraform.tfstate").read_bytes()
    secrets = state_secrets.state_secrets([state_secrets.payload(content)])
    listed = managed_addresses(names.state_secret(state_secrets.SUFFIX), secrets)
    assert sorted(listed) == sorted(run("state", "list").splitlines())
    assert len(listed) == 14

    vm = {"attributes": {"name": "node", "id": "user:s3cret"}}
    document = json.loads(content)
    document["resources"].append({"mode": "managed", "type": "hv_vm", "name": "a", "instances": [vm]})
    assert describe_resources(json.dumps(document).encode()) == {
        "hv_vm.a": Description("node", "(sensitive)")
    }
