"""A later version of a module retires a provider, or takes it from another address."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

LOOKUP = 'data "local_file" "own" { filename = "${path.module}/main.tf" }'
UNORDERED = """
resource "terraform_data" "unordered" {
  count = 6
  input = { for name in ["a", "b", "c", "d"] : name => sensitive(name) }
  lifecycle {
    precondition {
      condition     = var.captf_contract != ""
      error_message = "No contract."
    }
  }
}
"""


@pytest.fixture
def image(tmp_path: Path) -> ModuleImage:
    image = ModuleImage(tmp_path)
    write_mirror(image.directory / "providers")
    return image


def requires(source: str) -> str:
    return f'terraform {{\n  required_providers {{\n    local = {{ source = "{source}" }}\n  }}\n}}\n'


def test_apply_without_changes_lets_the_next_version_omit_a_provider(image: ModuleImage) -> None:
    extra = image.module / "extra.tf"
    extra.write_text(requires("hashicorp/local") + LOOKUP)
    assert image.run("apply").exit == 0

    extra.write_text(requires("hashicorp/local"))
    emptied = image.run("apply", "--guard-deletes", image.existing_state())
    assert (emptied.exit, emptied.result["changes"]) == (0, {"add": 0, "change": 0, "destroy": 0})
    assert [one["type"] for one in json.loads(image.state_file.read_bytes())["resources"]] == [
        "terraform_data"
    ]

    extra.unlink()
    for registry in (image.directory / "providers").iterdir():
        shutil.rmtree(registry)
    assert image.run("plan", image.existing_state()).exit == 0


def test_apply_that_changes_nothing_keeps_the_serial(image: ModuleImage) -> None:
    """Each new serial displaces a backup. The runtimes write these resources and checks in random order."""
    (image.module / "extra.tf").write_text(UNORDERED)
    image.run("apply")
    before = image.state_file.read_bytes()
    again = image.run("apply", "--guard-deletes", image.existing_state())
    assert (again.exit, again.steps[-1]) == (0, ("apply", 0))
    assert image.state_file.read_bytes() == before
