"""`captf module` with a pool module whose members have Machines."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.modules import build, captf_module

from captf_controllers.authoring.runtime import Runtime


def test_pool_module_for_machines_builds_and_must_name_its_members(runtime: Runtime) -> None:
    assert captf_module("init --role machinepool --pool-machines new").exit_code == 0
    runtime.run(Path("new"), Path("data"), "fmt", "-check")
    result = build("--strict", "new")
    assert result.exit_code == 0, result.stderr
    outputs, contract = Path("new/outputs.tf"), Path("new/contract.tf")
    outputs.write_text(outputs.read_text().replace("member = name, ", ""))
    contract.write_text(re.sub(r"map\(object.*", "set(string)", contract.read_text()))
    findings = captf_module("check new").output
    assert "needs the attribute member" in findings
    assert "The variable captf_members cannot hold the value that CAPTF passes" in findings
