"""`captf module` with a pool module whose members have Machines."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
from tests.support.modules import build, captf_module, git_source, write_files

from captf_controllers.authoring.runtime import Runtime


def test_pool_module_for_machines_builds_and_must_name_its_members(runtime: Runtime) -> None:
    assert "needs spec.machinePoolMachines: true" in captf_module("init --role machinepool new").stdout
    runtime.run(Path("new"), Path("data"), "fmt", "-check")
    result = build("--strict", "new")
    assert result.exit_code == 0, result.stderr
    outputs, contract = Path("new/outputs.tf"), Path("new/contract.tf")
    outputs.write_text(outputs.read_text().replace("member = name, ", ""))
    contract.write_text(re.sub(r"map\(object.*", "set(string)", contract.read_text()))
    findings = captf_module("check new").output
    assert "needs the attribute member" in findings
    assert "The variable captf_members cannot hold the value that CAPTF passes" in findings


@pytest.mark.parametrize("wrap", ["", "--wrap vm"])
def test_new_pool_module_reports_no_member_whose_creation_failed(runtime: Runtime, wrap: str) -> None:
    failure = 'provisioner "local-exec" { command = "false" }\n'
    write_files("vm", {"main.tf": f'resource "terraform_data" "vm" {{\n{failure}}}'})
    assert captf_module(f"init --role machinepool new {wrap}").exit_code == 0
    if wrap:
        runtime.run(Path("new"), Path("new/.terraform").absolute(), "get")
    else:
        main = Path("new/main.tf")
        main.write_text(main.read_text().replace("for_each =", f"{failure}for_each ="))
    names = re.findall(r'variable "(\w+)"', Path("new/contract.tf").read_text())
    values = dict.fromkeys(names) | {
        "bootstrap_data": "",
        "captf_members": {"a": {"kubernetes_version": None, "failure_domain": None}},
        "captf_object": {"kind": "TerraformMachinePool", "namespace": "team", "name": "pool"},
    }
    Path("new/terraform.tfvars.json").write_text(json.dumps(values))
    applied = subprocess.run(
        [runtime.path, "-chdir=new", "apply", "-auto-approve"], capture_output=True, check=False
    )
    assert b"local-exec provisioner error" in applied.stderr
    outputs = json.loads(Path("new/terraform.tfstate").read_text())["outputs"]
    assert outputs.keys().isdisjoint({"provider_id_list", "instances", "replicas"})


@pytest.mark.parametrize(
    ("variable", "options", "has_members"),
    [
        ("size", "", True),
        ("size", "--no-pool-machines", False),
        ("size", "--connect size=var.replicas", False),
        ("replicas", "", False),
        ("replicas", "--no-connect replicas", True),
        ("replicas", "--pool-machines", True),
    ],
)
def test_wrapped_module_is_called_for_each_member_unless_it_gets_the_size(
    variable: str, options: str, has_members: bool
) -> None:
    write_files("vm", {"main.tf": f'variable "{variable}" {{}}'})
    assert captf_module(f"init --role machinepool --wrap vm new {options}").exit_code == 0
    main = Path("new/main.tf").read_text()
    assert ("for_each = var.captf_members" in main) == has_members
    assert ("captf_members" in Path("new/contract.tf").read_text()) == has_members
    assert not (has_members and "var.replicas" in main)
    assert ("only a placeholder until each instance" in captf_module("check new").stdout) == has_members


def test_wrapped_pool_is_formatted_and_builds(runtime: Runtime) -> None:
    text = 'variable "kubernetes_version" { default = "1.33" }\nvariable "seed" {}\noutput "id" { value = 1 }'
    write_files("vm", {"main.tf": text})
    connection = "--connect seed=local.cloud_init_metadata[each.key]"
    assert captf_module(f"init --role machinepool --wrap vm new {connection}").exit_code == 0
    assert 'regex("[0-9]+[.][0-9]+", each.value.kubernetes_version)' in Path("new/main.tf").read_text()
    runtime.run(Path("new"), Path("data"), "fmt", "-check")
    result = build("--strict --ignore unused-input", "new")
    assert result.exit_code == 0, result.stderr


def test_build_rejects_a_scale_set_in_a_remote_module() -> None:
    text = 'resource "azurerm_linux_virtual_machine_scale_set" "nodes" {}'
    source = git_source(write_files("remote", {"main.tf": text}))
    assert captf_module(f"init --role machinepool --no-pool-machines --wrap {source} new").exit_code == 0
    result = build("--no-verify", "new")
    assert result.exit_code == 1
    assert result.stderr.count("roll_instances_when_required = false") == 1
