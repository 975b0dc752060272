"""`captf module init`. `tests/system/test_module_try.py` applies the modules that it writes."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from tests.support.modules import build, captf_module, git_source, image_config, write_files
from tests.system.module_image import ModuleImage

from captf_controllers.authoring.runtime import Runtime
from captf_controllers.contract.inputs import CONTRACT_INPUTS

EXISTING = {
    "variables.tf": """
variable "cidr" {
  description = <<-EOT
    The address range.
  EOT
  type = string
  validation {
    condition     = can(cidrhost(var.cidr, 0))
    error_message = "Not a CIDR."
  }
}
variable "tags" {
  type    = map(string)
  default = {}
}
variable "kubernetes_version" {}
variable "key" {
  default   = null
  sensitive = true
}
output "key" {
  value     = var.key
  sensitive = true
}
output "health" { value = "of another shape" }
""",
    "more.tf.json": json.dumps({"variable": {"zones": {"type": "list(string)", "default": ["${a}"]}}}),
}


@pytest.mark.parametrize("role", CONTRACT_INPUTS)
def test_new_module_is_formatted_and_passes_the_strict_check(runtime: Runtime, role: str) -> None:
    assert captf_module(f"init --role {role} new").exit_code == 0
    *notes, result = captf_module("check --strict new").output.splitlines()[:-2]
    assert result == f"new: no errors as a {role} module"
    assert {note.split()[-1] for note in notes} == ({"[placeholder]"} if role == "machinepool" else set())
    runtime.run(Path("new"), Path("data"), "fmt", "-check")


def test_new_cluster_module_leaves_the_endpoint_to_the_control_plane(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    image = ModuleImage(tmp_path_factory.mktemp("image"), "cluster")
    shutil.rmtree(image.module)
    assert captf_module(f"init --role cluster {image.module}").exit_code == 0
    assert image.run("apply").exit == 0
    assert image.outputs().get("control_plane_endpoint") is None


@pytest.mark.parametrize("remote", [False, True], ids=["directory", "git"])
def test_wrapper_passes_variables_through_and_builds(remote: bool) -> None:
    existing = write_files("existing", EXISTING)
    assert (
        captf_module(
            f"init --role cluster --wrap {git_source(existing) if remote else existing} new"
        ).exit_code
        == 0
    )
    call = " ".join(Path("new/main.tf").read_text().split())
    assert "tags = merge(var.tags, {" in call
    assert "kubernetes_version = var.kubernetes_version" in call
    result = build("--strict", "new")
    assert result.exit_code == 0, result.stderr
    schema = json.loads(image_config()["config"]["Labels"]["io.captf.variables-schema"])
    assert (list(schema["properties"]), schema["required"]) == (["cidr", "key", "tags", "zones"], ["cidr"])


@pytest.mark.parametrize(("passed", "expected"), [(None, "default"), ("v1.34.0", "v1.34.0")])
def test_wrapped_module_gets_portable_tag_names_and_keeps_its_default_for_a_null_input(
    runtime: Runtime, passed: str | None, expected: str
) -> None:
    text = """
variable "kubernetes_version" { default = "default" }
variable "tags" { type = map(string) }
output "selected" { value = [var.kubernetes_version, var.tags] }
"""
    write_files("existing", {"main.tf": text})
    assert captf_module("init --role cluster --wrap existing new").exit_code == 0
    values = {
        "captf_contract": "v1alpha1",
        "captf_cluster": {"name": "a", "namespace": "a"},
        "captf_object": {"kind": "TerraformCluster", "name": "a", "namespace": "a"},
        "captf_tags": {"captf.io/managed-by": "captf"},
        "tags": {"team/name": "a"},
        "control_plane_initialized": False,
        "kubernetes_version": passed,
    }
    Path("new/terraform.tfvars.json").write_text(json.dumps(values))
    runtime.run(Path("new"), Path("data"), "get")
    runtime.run(Path("new"), Path("data"), "apply", "-auto-approve", "-input=false")
    selected = json.loads(Path("new/terraform.tfstate").read_text())["outputs"]["selected"]["value"]
    assert selected == [expected, {"captf_io_managed-by": "captf", "team/name": "a"}]


def test_numbers_with_an_exponent_are_copied_as_written() -> None:
    default = '[1e3, -2E+2, 1.5e-1, "1e3 \\u1e30"]'
    write_files("existing", {"main.tf": f'variable "v1e3" {{ default = {default} }}\n'})
    assert captf_module("init --role cluster --wrap existing new").exit_code == 0
    assert f'variable "v1e3" {{\n  default = {default}\n}}' in Path("new/variables.tf").read_text()


def test_all_unparsable_variables_are_reported_with_a_fix() -> None:
    write_files("existing", {"main.tf": 'variable "a" {}\nvariable "size" { default = 1 + }\n'})
    error = captf_module("init --role cluster --wrap existing new").stderr
    assert "cannot copy them: a, size. Fix or simplify their syntax." in error


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("module", "module is not empty"),
        ("--wrap ./missing new", "./missing does not exist"),
        ("--wrap empty new", "contains no *.tf"),
        ("--wrap module module/new", "is inside module"),
        ("--version 1 new", "--version requires --wrap"),
    ],
)
def test_invalid_arguments_write_nothing(arguments: str, message: str) -> None:
    before = sorted(Path().rglob("*"))
    assert message in captf_module(f"init --role cluster {arguments}").stderr
    assert sorted(Path().rglob("*")) == before


def test_wrapped_module_in_another_encoding_is_reported() -> None:
    write_files("old", {"main.tf": 'variable "a" {\n  description = "café"\n}\n'.encode("latin-1")})
    result = captf_module("init --role cluster --wrap old new")
    assert "main.tf:2: The file is not valid UTF-8" in result.stderr
