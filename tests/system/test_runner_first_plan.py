"""A first apply skips `show -json` only if the text of its plan has everything that the runner needs."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

from captf_controllers.runner.plan.first_plan import read_first_plan
from captf_runtime.testing.programs import require

PRINTS_SECRET = """
resource "terraform_data" "log" {
  provisioner "local-exec" { command = "cat ${path.module}/secret" }
}
"""
SENSITIVE = {
    "resource": 'resource "terraform_data" "a" { triggers_replace = [sensitive(file("${path.module}/secret"))] }',
    "data source": 'data "local_sensitive_file" "a" { filename = "${path.module}/secret" }',
}


@pytest.fixture(params=[("terraform", "tofu"), ("tofu",)], ids=" or ".join)
def image(tmp_path: Path, request: pytest.FixtureRequest) -> ModuleImage:
    return ModuleImage(tmp_path, runtime=require(*request.param))


def test_creations_are_read_from_the_text(image: ModuleImage) -> None:
    (image.module / "more.tf").write_text(r'resource "terraform_data" "a" { for_each = toset(["b.\"c\""]) }')
    ran = image.run("apply", "--guard-deletes")
    assert ran.steps == [("init", 0), ("plan", 2), ("apply", 0)]
    saved = str(image.directory / "work" / "apply.tfplan")
    assert {str(change) for change in read_first_plan(ran.stdout, saved).resources} == {
        r'module.role.terraform_data.a["b.\"c\""] (create)',
        "module.role.terraform_data.load_balancer (create)",
    }
    for usual, other in (
        ("will be created", "is new"),
        ("0 to destroy", "1 to destroy"),
        ("Plan: ", "Plan: 1 to import, "),
    ):
        assert read_first_plan(ran.stdout.replace(usual, other), saved) is None


@pytest.mark.parametrize("source", SENSITIVE)
def test_sensitive_values_of_the_plan_are_redacted(image: ModuleImage, source: str) -> None:
    write_mirror(image.directory / "providers")
    (image.module / "secret").write_text("hunter2")
    (image.module / "more.tf").write_text(SENSITIVE[source] + PRINTS_SECRET)
    ran = image.run("apply", "--guard-deletes")
    assert (ran.exit, "(local-exec): (sensitive)" in ran.log, "hunter2" in ran.log) == (0, True, False)
