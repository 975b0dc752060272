"""A later version of a module retires a provider, or takes it from another address."""

from __future__ import annotations

import gzip
import json
import shutil
from pathlib import Path

import pytest
from hack import local_provider
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

from captf_controllers.localenv.environment import write_runtime
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_controllers.state.edits import StateDocument
from captf_runtime.testing.programs import require

LOOKUP = 'data "local_file" "own" { filename = "${path.module}/main.tf" }'
FILE = 'resource "local_file" "kept" {\n  filename = "%s"\n  content = "kept"\n}\n'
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


def keep_only(image: ModuleImage, host: str) -> None:
    """Give the image the providers of one host."""
    mirror = image.directory / "providers"
    shutil.rmtree(mirror)
    write_mirror(mirror)
    for folder in mirror.iterdir():
        if folder.name != host:
            shutil.rmtree(folder)


def use(image: ModuleImage, source: str, host: str) -> Path:
    """Change to a module that manages a file with the provider `source`, and return that file."""
    keep_only(image, host)
    (image.module / "extra.tf").write_text(requires(source) + FILE % (image.directory / "kept"))
    return image.directory / "kept"


def edit_as_advised(image: ModuleImage, error: dict) -> str:
    """Mount the state with the providers that a failed Job names, and return the runner's flag for it."""
    document = StateDocument(image.state_file.read_bytes())
    [(old, new)] = error["moved_providers"]
    document.replace_provider([old], new)
    return image.backup(gzip.compress(document.encode(document.serial + 1)))


def test_apply_without_changes_lets_the_next_version_omit_a_provider(image: ModuleImage) -> None:
    extra = image.module / "extra.tf"
    extra.write_text(requires("hashicorp/local") + LOOKUP)
    assert image.run("apply").exit == 0

    extra.write_text(requires("hashicorp/local"))
    emptied = image.run("apply", "--guard-deletes", image.existing_state())
    assert (emptied.exit, emptied.result["changes"]) == (
        0,
        {"add": 0, "change": 0, "destroy": 0, "imported": 0},
    )
    assert [one["type"] for one in json.loads(image.state_file.read_bytes())["resources"]] == [
        "terraform_data"
    ]

    extra.unlink()
    keep_only(image, "none")
    assert image.run("plan", image.existing_state()).exit == 0


def test_apply_that_changes_nothing_keeps_the_serial(image: ModuleImage) -> None:
    """Each new serial displaces a backup. The runtimes write these resources and checks in random order."""
    (image.module / "extra.tf").write_text(UNORDERED)
    image.run("apply")
    before = image.state_file.read_bytes()
    again = image.run("apply", "--guard-deletes", image.existing_state())
    assert (again.exit, again.steps[-1]) == (0, ("apply", 0))
    assert image.state_file.read_bytes() == before


def test_destroy_with_a_moved_provider_names_it_and_succeeds_with_the_edit(image: ModuleImage) -> None:
    kept = use(image, "registry.terraform.io/hashicorp/local", "registry.terraform.io")
    assert image.run("apply").exit == 0

    use(image, "example.com/vendor/local", "none")
    local_provider.write_mirror(image.directory / "providers", "example.com/vendor/local")
    for host in ("registry.terraform.io", "registry.opentofu.org"):
        shutil.rmtree(image.directory / "providers" / host)
    error = image.run("destroy", image.existing_state()).error
    assert error["tail"].startswith(
        "The state names a provider that the image lacks: registry.terraform.io/hashicorp/local (the image has "
        "example.com/vendor/local). Use captf state replace-provider"
    )

    destroyed = image.run("destroy", edit_as_advised(image, error), "--store-edit", image.existing_state())
    assert (destroyed.exit, kept.exists()) == (0, False), destroyed.log


@pytest.mark.long
def test_state_moves_to_opentofu_by_itself_and_back_with_an_edit(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, runtime=require("tofu"))
    (image.directory / "providers").mkdir()
    kept = use(image, "registry.terraform.io/hashicorp/local", "registry.terraform.io")
    assert image.run("apply").exit == 0

    use(image, "hashicorp/local", "registry.opentofu.org")
    (image.config / REQUEST_FILE).write_text(json.dumps({"has_resources": True}))
    for op in ("drift", "refresh", "apply"):
        ran = image.run(op, image.existing_state())
        assert ran.exit == 0, ran.log
    assert ran.result["changes"] == {"add": 0, "change": 0, "destroy": 0, "imported": 0}

    write_runtime(image.runtime, require("terraform"))
    use(image, "hashicorp/local", "registry.terraform.io")
    edit = edit_as_advised(image, image.run("apply", image.existing_state()).error)

    # The Job that stores an edit has the applied image.
    write_runtime(image.runtime, require("tofu"))
    use(image, "hashicorp/local", "registry.opentofu.org")
    assert image.run("restore", edit).exit == 0

    write_runtime(image.runtime, require("terraform"))
    use(image, "hashicorp/local", "registry.terraform.io")
    applied = image.run("apply", image.existing_state())
    assert (applied.result["changes"], kept.exists()) == (
        {"add": 0, "change": 0, "destroy": 0, "imported": 0},
        True,
    )
