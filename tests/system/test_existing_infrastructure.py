"""Tests of imports and pushed states with real Terraform or OpenTofu."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import pytest
from tests.system.module_image import ModuleImage

from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import ResourceImport
from captf_controllers.contract.rendering import Files
from captf_controllers.inputs.imports import entries_of, with_imports
from captf_controllers.ledger.model import Ledger
from captf_controllers.state.pushed import rewrite
from captf_runtime.testing.programs import require

RESOURCES = {
    "terraform_data": {"net": {"for_each": {"a.b": 1}}, "disk": {"depends_on": ["terraform_data.net"]}}
}
NET, TEXT = 'terraform_data.net["a.b"]', 'a "${1 + 1}" $${b} %{ if } \\n'


@pytest.fixture(params=[("terraform", "tofu"), ("tofu",)], ids=" or ".join)
def image(tmp_path: Path, request: pytest.FixtureRequest) -> ModuleImage:
    image = ModuleImage(tmp_path, runtime=require(*request.param))
    (image.module / "main.tf").unlink()
    (image.module / "main.tf.json").write_text(json.dumps({"resource": RESOURCES}))
    (image.module / "override.tf").write_text('resource "terraform_data" "disk" { input = "larger" }')
    return image


def configure(image: ModuleImage, imports: dict[str, str]) -> None:
    root = {
        "terraform": {"backend": image.backend},
        "variable": {},
        "module": {"role": {"source": "../../module"}},
    }
    entries = entries_of([ResourceImport(*item) for item in imports.items()])
    files = with_imports(
        Files(json.dumps(root).encode(), b"{}"),
        entries,
        Ledger(Owner("TerraformCluster", "team-a", "c1", "uid")),
        pushed=not imports,
    )
    image.write_root(json.loads(files.main), {})


def ids(image: ModuleImage) -> dict[str, str]:
    resources = json.loads(image.state_file.read_bytes())["resources"] if image.state_file.exists() else []
    return {item["name"]: item["instances"][0]["attributes"]["id"] for item in resources}


@pytest.mark.long
def test_import_needs_approval_only_if_it_changes_the_resource(image: ModuleImage) -> None:
    configure(image, {'terraform_data.net["other"]': "n"})
    assert 'terraform_data.net["other"]' in image.run("apply", "--guard-deletes").error["tail"]
    configure(image, {NET: TEXT, "module.role.terraform_data.disk": "d"})
    blocked = image.run("apply", "--guard-deletes")
    assert blocked.error["tail"].endswith("needs approval: module.role.terraform_data.disk (update, import)")
    assert blocked.result["plan"]["resources"][1] == f"module.role.{NET} (import)"
    assert (image.run("refresh").exit, ids(image)) == (0, {}), "only an apply may import"
    assert image.run("apply", f"--expect-plan={blocked.result['plan']['hash']}").exit == 0
    assert ids(image) == {"net": TEXT, "disk": "d"}


@pytest.mark.long
def test_pushed_root_state_is_moved_into_the_module(image: ModuleImage) -> None:
    image.write_root({"terraform": {"backend": image.backend}, "resource": RESOURCES}, {})
    image.run("apply")
    before = ids(image)
    pushed = rewrite(image.state_file.read_bytes(), "", serial=9, guarded=True)
    image.state_file.write_bytes(gzip.decompress(b"".join(pushed.chunks)))
    configure(image, {})
    blocked = image.run("apply", "--guard-deletes")
    assert blocked.result["plan"]["resources"] == ["module.role.terraform_data.disk (update)"]
    (image.module / "override.tf").unlink()
    assert image.run("apply", "--guard-deletes").result["changes"] == {
        "add": 0,
        "change": 0,
        "destroy": 0,
        "imported": 0,
    }
    assert (ids(image), image.outputs()) == (before, {})
