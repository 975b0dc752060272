"""The first apply of a guarded object skips its plan only if the plan would protect nothing."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest
from tests.integration.runner.test_progress import FLAGS, record, recorded_progress
from tests.integration.runner.test_state import Pod, pod
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

from captf_runtime.testing.programs import require

__all__ = ["pod"]

DIRECT = [("init", 0), ("apply", 0)]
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
    image = ModuleImage(tmp_path)
    image.runtime.unlink()
    image.runtime.symlink_to(require(*request.param))
    image.environ |= {name: os.environ[name] for name in os.environ.keys() & {"GOGC", "GOMAXPROCS"}}
    main = image.module / "main.tf"
    main.write_text(re.sub(r'(?ms)^  provisioner "local-exec" \{$.*?^  \}$', "", main.read_text()))
    return image


def test_only_an_empty_state_is_applied_directly(image: ModuleImage) -> None:
    (image.module / "more.tf").write_text('resource "terraform_data" "a" {}')
    assert image.run("apply", "--guard-deletes").steps == DIRECT
    (image.module / "more.tf").unlink()
    # The manager has not seen this state, so it passes no lineage.
    assert image.run("apply", "--guard-deletes").error["kind"] == "blocked"


def test_failure_before_the_first_change_is_reported_as_plan(image: ModuleImage) -> None:
    check = 'precondition {\ncondition = var.captf_contract == ""\nerror_message = "Denied."\n}'
    (image.module / "more.tf").write_text(f'resource "terraform_data" "a" {{\nlifecycle {{\n{check}\n}}\n}}')
    failed = image.run("apply", "--guard-deletes")
    assert (failed.steps, failed.error["step"]) == ([("init", 0), ("plan", 1)], "plan")


@pytest.mark.parametrize("step", ["plan", "apply"])
def test_killed_terraform_leaves_an_unknown_outcome_only_after_its_plan(
    image: ModuleImage, pod: Pod, step: str
) -> None:
    """Terraform blocks on a named pipe, so the runner kills it after the stop timeout."""
    os.mkfifo(pipe := image.directory / "pipe")
    known_after_creation = "${substr(terraform_data.a.id, 0, 0)}" if step == "apply" else ""
    blocked = f'resource "terraform_data" "b" {{ input = file("{pipe}{known_after_creation}") }}'
    (image.module / "more.tf").write_text('resource "terraform_data" "a" {}\n' + blocked)
    image.api_access = pod.image.api_access
    pod.image = image
    record(pod)
    try:
        runner = image.start("apply", "--guard-deletes", "--stop-timeout=1s", *FLAGS)
        with pipe.open("w"):
            runner.send_signal(signal.SIGTERM)
            ran = image.ran(1, *runner.communicate(timeout=120))
    finally:
        image.stop_sidecar()
    assert (ran.error["kind"], ran.steps) == ("interrupted", [("init", 0), (step, 1)])
    assert recorded_progress(pod).interrupted is (step == "apply")


@pytest.mark.parametrize("source", SENSITIVE)
def test_sensitive_values_of_the_plan_are_redacted(image: ModuleImage, source: str) -> None:
    write_mirror(image.directory / "providers")
    (image.module / "secret").write_text("hunter2")
    (image.module / "more.tf").write_text(SENSITIVE[source] + PRINTS_SECRET)
    ran = image.run("apply", "--guard-deletes")
    assert (ran.exit, "(local-exec): (sensitive)" in ran.log, "hunter2" in ran.log) == (0, True, False)
