"""The example modules of every release, and the modules that its `captf module init` writes, still build."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from hack.compat.releases import RELEASES, check_out
from tests.support.modules import build, write_files

from captf_controllers.inputs.contract import CONTRACT_INPUTS

SCAFFOLDS = {
    **{role: f"--role {role}" for role in CONTRACT_INPUTS},
    "members": "--role machinepool --pool-machines",
    "wrapper": "--role machine --wrap existing",
}
#: Runs each argument as a `captf` command.
CAPTF = """
import sys
from captf_controllers.cli import captf
assert captf.__file__.startswith(sys.argv[1])
for command in sys.argv[2:]:
    captf.main(command.split(), standalone_mode=False)
"""


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.long
def test_example_modules_build(release: str) -> None:
    check_out(release, Path("release"), "examples/modules")
    for role in CONTRACT_INPUTS:
        result = build(f"--output {role}-image", f"release/examples/modules/{role}")
        assert result.exit_code == 0, result.stderr


@pytest.mark.parametrize("release", [*RELEASES][2:])  # The command exists since v0.3.0.
@pytest.mark.long
def test_scaffolds_build(release: str) -> None:
    source = str(check_out(release, Path("release"), "src").absolute() / "src")
    write_files("existing", {"main.tf": 'variable "size" {}\noutput "size" { value = var.size }\n'})
    commands = [f"module init {options} {name}" for name, options in SCAFFOLDS.items()]
    subprocess.run(
        [sys.executable, "-c", CAPTF, source, *commands], env={**os.environ, "PYTHONPATH": source}, check=True
    )
    for name in SCAFFOLDS:
        # The wrapper does not use bootstrap_data or captf_tags, which is a warning in v0.4.0 too.
        # Since v0.4.1, its provider ID needs machine_name, which is a warning in those releases too.
        has_placeholder = name == "wrapper" and release not in ("v0.3.0", "v0.4.0")
        ignored = "unused-input,placeholder" if has_placeholder else "unused-input"
        result = build(f"--output {name}-image --strict --ignore {ignored}", name)
        assert result.exit_code == 0, result.stderr
