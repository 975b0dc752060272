"""Scripts read the JSON output of `captf`, so its fields are an interface.

`json_fields.txt` lists them. Run this file with `UPDATE_GOLDEN=1` to add new fields. Remove a line only together with
an upgrade step in the changelog.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import Harness
from tests.support.vm_states import write_vm_state

from captf_controllers.cli.captf import main

GOLDEN = Path(__file__).with_name("json_fields.txt")
COMMANDS = (
    "delete machine m1 --dry-run",
    "plan list",
    "plan show tfc/c1",
    "state backups tfm/m1",
    "state retained",
    "state show tfm/m1",
    "timeline tfm/m1",
    "top",
    "why tfm/m1",
)


def field_paths(path: str, value: object) -> Iterator[str]:
    """Yield the path of every field in a JSON value, such as `.findings[].code`."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}.{key}"
            yield from field_paths(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from field_paths(f"{path}[]", item)


def prepare(harness: Harness) -> None:
    """Store a machine whose destroy has failed, a cluster with a waiting plan, and the retained state of a pool."""
    situations.failed_destroy(Case(harness, "TerraformMachine"))

    cluster = Case(harness, "TerraformCluster")
    cluster.provision()
    cluster.advance(1)
    cluster.spec(variables={"size": 2})
    cluster.settle()
    plan = {"hash": f"p2:{'a' * 64}", "replace": 1, "resources": ["module.role.network.main (replace)"]}
    cluster.end("blocked", plan=plan, steps=("init", "validate", "plan"))
    cluster.settle()

    pool = Case(harness, "TerraformMachinePool")
    pool.provision(deletionPolicy="Retain")
    write_vm_state(pool)
    pool.delete(keep=False)
    pool.reconcile()


def test_json_output_keeps_its_fields(
    captf: CommandLine, harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "captf_controllers.cli.delete.command._denial", lambda *_: ""
    )  # The fake has no dry runs.
    prepare(harness)
    documents = {command: captf.run(*command.split(), "-o", "json").json for command in COMMANDS}
    (module := tmp_path / "module").mkdir()
    (module / "main.tf").write_text('variable "unknown" {}\n')
    checked = CliRunner().invoke(main, ["module", "check", str(module), "--role", "machine", "-o", "json"])
    documents["module check"] = json.loads(checked.stdout)

    printed = {path for command, one in documents.items() for path in field_paths(f"{command}: ", one)}
    promised = set(GOLDEN.read_text().splitlines())
    assert promised - printed == set()
    if os.environ.get("UPDATE_GOLDEN"):
        GOLDEN.write_text("".join(f"{path}\n" for path in sorted(printed)))
    else:
        assert printed - promised == set()
