"""Keys `TF_VAR_<name>` of the credentials set variables, with real Terraform."""

from __future__ import annotations

import base64
import shutil
from pathlib import Path

import pytest
from tests.support.modules import write_files
from tests.system.module_image import ModuleImage
from tests.system.tenant import Tenant

from captf_controllers.api import labels
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES
from captf_controllers.runner.mounts import credentials_directory
from captf_runtime.objects import SECRET
from captf_runtime.testing.programs import require

IMAGE = "example.com/tests/password-machine:v1"
TYPED = """
variable "text" {}
variable "size" { type = number }
variable "login" {
  type = object({ user = string, pins = list(string) })
  validation {
    condition     = var.login.pins[0] == "first-pin"
    error_message = "Wrong pin."
  }
}
resource "terraform_data" "typed" {
  lifecycle {
    precondition {
      condition     = var.text == "[\\"$${a}\\"\\n" && var.size + 1 == 4
      error_message = "Wrong values."
    }
  }
}
"""
# The validation stands for a platform that rejects a revoked password.
PASSWORD = """
variable "password_file" {}
variable "password" {
  sensitive = true
  validation {
    condition     = var.password == file(var.password_file)
    error_message = "Access denied."
  }
}
"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    module = shutil.copytree(MODULES / "machine", tmp_path_factory.mktemp("images") / "machine")
    return {IMAGE: write_files(module, {"password.tf": PASSWORD})}


@pytest.mark.parametrize("names", [("terraform", "tofu"), ("tofu",)], ids=" or ".join)
def test_values_are_read_as_terraform_reads_them(tmp_path: Path, names: tuple[str, ...]) -> None:
    image = ModuleImage(tmp_path, runtime=require(*names))
    write_files(image.module, {"typed.tf": TYPED})
    keys = {
        "TF_VAR_text": '["${a}"\n',
        "TF_VAR_size": "3",
        "TF_VAR_login": '{ user = "alice", pins = ["first-pin"] }',
        "TF_VAR_undeclared": "a",
    }
    write_files(credentials_directory(image.config), keys)
    image.environ |= keys
    for op in ("apply", "destroy"):  # The destroy applies a saved plan.
        ran = image.run(op)
        assert ran.exit == 0, ran.log
        assert "first-pin" not in ran.log + image.state_file.read_text()


@pytest.mark.slow
@pytest.mark.long
def test_machines_are_destroyed_after_their_password_was_rotated(tenant: Tenant, tmp_path: Path) -> None:
    def set_key(value: str) -> None:
        tenant.client.patch(SECRET, "key", {"stringData": {"TF_VAR_password": value}}, tenant.namespace)

    password = tmp_path / "password"
    password.write_text("first-password")
    values = manifests.secret("values", tenant.namespace, {"password": "first-password"})
    values["metadata"]["labels"] = {labels.VARIABLES: "true"}
    tenant.ensure(SECRET, values)
    tenant.ensure(SECRET, manifests.secret("key", tenant.namespace, {"OTHER": "a"}))
    tenant.ready_cluster(image=manifests.CLUSTER_IMAGE, identityRef={"kind": "Secret", "name": "key"})
    spec = {"image": IMAGE, "variables": {"password_file": str(password)}}
    old = tenant.machine("old", variablesFrom=[{"secretRef": {"name": "values"}}], **spec)
    old.wait_ready()

    password.write_text("second-password")
    old.delete()
    old.wait(lambda obj: "error" in obj["status"]["lastRun"], "the destroy has failed")
    set_key("second-password")
    old.wait_deleted()

    new = tenant.machine("new", **spec)
    new.wait_ready()
    for secret in tenant.client.list(SECRET, tenant.namespace):
        holds_password = any(
            b"second-password" in base64.b64decode(each) for each in secret.get("data", {}).values()
        )
        assert holds_password == (secret["metadata"]["name"] in ("key", "captf-copy-secret-key"))
    password.write_text("third-password")
    set_key("third-password")
    new.delete()
    new.wait_deleted()
