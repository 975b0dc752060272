"""`captf module` with a pool module whose members have Machines."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

from tests.support.modules import build, captf_module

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


def test_new_pool_module_reports_no_member_whose_creation_failed(runtime: Runtime) -> None:
    assert captf_module("init --role machinepool new").exit_code == 0
    main = Path("new/main.tf")
    failure = 'provisioner "local-exec" { command = "false" }\n  for_each ='
    main.write_text(main.read_text().replace("for_each =", failure))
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
