"""A Job copies the runner with `cp` only if the manager has seen `cp` in the runner image."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.sample_jobs import request

from captf_controllers.jobs.podspec import build_job
from captf_controllers.manager.options import ManagerOptions
from captf_controllers.manager.wiring import runner_image_has_cp
from captf_runtime.objects import ObjectKey


@pytest.mark.parametrize(
    ("runner_image", "files", "command"),
    [
        ("", ("runner", "bin/cp"), ["/bin/cp", "-f", "/runner"]),
        ("", ("runner",), ["/runner", "copy"]),
        ("", ("bin/cp",), ["/runner", "copy"]),
        ("example.com/runner:v1", ("runner", "bin/cp"), ["/runner", "copy"]),
    ],
    ids=["own image", "own image without cp", "manager runs outside its image", "other image"],
)
def test_copy_command(tmp_path: Path, runner_image: str, files: tuple[str, ...], command: list[str]) -> None:
    (tmp_path / "bin").mkdir()
    for name in files:
        (tmp_path / name).touch(0o755)
    options = ManagerOptions(runner_image=runner_image, own_pod=ObjectKey("captf-system", "manager-0"))
    job = build_job(request(runner_image_has_cp=runner_image_has_cp(options, tmp_path)))
    (container,) = job["spec"]["template"]["spec"]["initContainers"]
    assert container["lifecycle"]["postStart"]["exec"]["command"] == [*command, "/captf/bin/runner"]
