"""The first apply of a cluster has a separate plan, and the first apply of a machine has none."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest
from tests.support.runner_pod import FLAGS, Pod, pod, record, recorded_progress
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

from captf_runtime.testing.programs import require

__all__ = ["pod"]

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


def test_first_apply_of_a_cluster_plans_and_guards_a_state_that_the_manager_has_not_seen(
    image: ModuleImage,
) -> None:
    (image.module / "more.tf").write_text('resource "terraform_data" "a" {}')
    steps = image.run("apply", "--guard-deletes").steps
    assert steps == [("init", 0), ("plan", 2), ("show-json", 0), ("apply", 0)]
    (image.module / "more.tf").unlink()
    # The manager has not seen this state, so it passes no lineage.
    assert image.run("apply", "--guard-deletes").error["kind"] == "blocked"


@pytest.mark.parametrize(
    ("flags", "blocks_in", "failed_step"),
    [(["--guard-deletes"], "plan", "plan"), ([], "plan", "apply"), ([], "apply", "apply")],
    ids=["cluster that plans", "machine that plans", "machine that creates"],
)
def test_killed_terraform_leaves_an_unknown_outcome_only_after_its_plan(
    image: ModuleImage, pod: Pod, flags: list[str], blocks_in: str, failed_step: str
) -> None:
    """Terraform blocks on a named pipe, so the runner kills it after the stop timeout."""
    os.mkfifo(pipe := image.directory / "pipe")
    known_after_creation = "${substr(terraform_data.a.id, 0, 0)}" if blocks_in == "apply" else ""
    blocked = f'resource "terraform_data" "b" {{ input = file("{pipe}{known_after_creation}") }}'
    (image.module / "more.tf").write_text('resource "terraform_data" "a" {}\n' + blocked)
    image.api_access = pod.image.api_access
    pod.image = image
    record(pod)
    try:
        runner = image.start("apply", *flags, "--stop-timeout=1", *FLAGS)
        with pipe.open("w"):
            # The manager reads this record if the whole container is killed now.
            assert recorded_progress(pod).interrupted is not bool(flags)
            runner.send_signal(signal.SIGTERM)
            ran = image.ran(1, *runner.communicate(timeout=120))
    finally:
        image.stop_sidecar()
    assert (ran.error["kind"], ran.steps) == ("interrupted", [("init", 0), (failed_step, 1)])
    assert recorded_progress(pod).interrupted is (blocks_in == "apply")


@pytest.mark.parametrize("source", SENSITIVE)
def test_sensitive_values_of_the_plan_are_redacted(image: ModuleImage, source: str) -> None:
    write_mirror(image.directory / "providers")
    (image.module / "secret").write_text("hunter2")
    (image.module / "more.tf").write_text(SENSITIVE[source] + PRINTS_SECRET)
    ran = image.run("apply", "--guard-deletes")
    assert (ran.exit, "(local-exec): (sensitive)" in ran.log, "hunter2" in ran.log) == (0, True, False)
