"""Tests of how the progress of an apply or destroy gets from Terraform's output to the object's status."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.runner_pod import FLAGS, JOB, RECORD, TEAM, Pod, record, recorded_progress, ui_line

from captf_controllers.api import ledger_keys
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.encoding import decode_durable
from captf_controllers.ledger.model import Ledger
from captf_controllers.runner.log import Log
from captf_controllers.runner.report import apply_progress as runner_progress
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.runner.terraform.diagnostics import UiReader
from captf_runtime.objects import SECRET, name_of
from captf_runtime.testing.faults import Match, forbidden
from captf_runtime.testing.programs import require


def test_progress_is_counted_from_real_output_and_a_replacement_counts_once(tmp_path: Path) -> None:
    def counts(resources: int, *arguments: str) -> list[tuple[int, int]]:
        module = f'resource "terraform_data" "x" {{\ncount = {resources}\ntriggers_replace = {resources}\n}}'
        (tmp_path / "main.tf").write_text(module)
        command, ui, seen = [require("terraform", "tofu"), *arguments], UiReader(str), set()
        output = subprocess.check_output(command, cwd=tmp_path, env={"CHECKPOINT_DISABLE": "1"}, text=True)
        for line in output.splitlines():
            ui.read(line)
            seen.add((ui.done, len(ui.planned)))
        return sorted(count for count in seen if count[0])

    assert counts(3, "apply", "-json", "-auto-approve") == [(1, 3), (2, 3), (3, 3)]
    counts(2, "plan", "-out=saved")
    assert counts(2, "apply", "-json", "saved") == [(1, 3), (2, 3), (3, 3)]
    counts(2, "plan", "-destroy", "-out=saved")
    assert counts(2, "apply", "-json", "saved") == [(1, 2), (2, 2)]


def test_runner_writes_the_count_with_other_updates_or_every_30_seconds(
    pod: Pod, monkeypatch: pytest.MonkeyPatch
) -> None:
    record(pod)
    pod.image.script(
        "apply",
        ui_line("planned_change", "a.x")
        + ui_line("planned_change", "a.y")
        + ui_line("apply_complete", "a.x"),
    )
    pod.image.run("apply", *FLAGS)
    assert recorded_progress(pod).step == "1 of 2 resources"

    now = 100
    monkeypatch.setattr(runner_progress, "time", SimpleNamespace(monotonic=lambda: now))
    progress = runner_progress.Progress(Sidecar.of(pod.image.environ), RECORD, JOB, Log())
    progress.begin()
    for seconds, done, writes in ((29, 1, 0), (1, 1, 1), (29, 2, 0), (1, 3, 1), (600, 3, 0)):
        now += seconds
        pod.server.requests.clear()
        progress.count(done, 40)
        assert sum(entry.verb == "update" for entry in pod.server.requests) == writes


def test_status_progress_is_updated_at_most_every_30_seconds(cluster_case: Case) -> None:
    case = cluster_case
    case.add()
    case.settle()
    case.harness.start_pod(job := case.job())
    for seconds, done, shown in ((29, 5, 0), (1, 12, 12), (29, 20, 12), (1, 21, 21)):
        case.advance(seconds)
        case.harness.record_progress(job, since="then", count=[done, 40])
        case.settle()
        text = f"{shown} of 40 resources" if shown else None
        assert case.status["activeJob"].get("progress") == text
        assert case.message("InputsApplied") == f"Job {name_of(job)}" + (f": {text}" if text else "")


def test_destroy_progress_is_written_every_30_seconds_and_errors_are_ignored(
    pod: Pod, monkeypatch: pytest.MonkeyPatch
) -> None:
    record(pod)
    now, of_apply = 100, recorded_progress(pod)
    monkeypatch.setattr(runner_progress, "time", SimpleNamespace(monotonic=lambda: now))
    pod.image.fields["progress_record"] = RECORD
    pod.image.start_sidecar("destroy", "--job-name=destroy-a1")
    Sidecar.of(pod.image.environ, wait=120)
    progress = runner_progress.DestroyProgress(pod.image.environ, Log())
    pod.server.faults.add(Match(verb="update", resource="secrets"), forbidden("no"), times=1)
    for seconds, done, requests, shown in (
        (29, 1, 0, 0),
        (1, 1, 2, 0),
        (29, 2, 0, 0),
        (1, 3, 2, 3),
        (600, 3, 0, 3),
    ):
        now += seconds
        pod.server.requests.clear()
        progress.count(done, 40)
        assert sum(entry.resource == "secrets" for entry in pod.server.requests) == requests
        ledger = Ledger(
            Owner("TerraformMachine", TEAM, "m1", "uid"), decode_durable(pod.client.get(SECRET, RECORD, TEAM))
        )
        assert ledger.step_of("destroy-a1") == (f"{shown} of 40 resources" if shown else "")
    assert ledger.step_of("destroy-a2") == ""
    assert recorded_progress(pod) == of_apply


def test_destroy_progress_is_shown_in_the_status_and_the_cli(captf: CommandLine, case: Case) -> None:
    case.harness.start_pod(job := case.destroying())
    case.advance(30)
    annotations = {ledger_keys.DESTROY_PROGRESS: json.dumps({"job": name_of(job), "count": [12, 40]})}
    case.harness.client.patch(
        SECRET,
        case.inputs_secrets[0],
        {"metadata": {"annotations": annotations}},
        job["metadata"]["namespace"],
    )
    case.settle()
    assert case.status["activeJob"]["progress"] == "12 of 40 resources"
    assert "destroy: 12 of 40 resources" in captf.run("top").text
    assert "12 of 40 resources" in captf.run("why", case.kind, case.name, "-o", "json").text
    case.end()
    case.settle()
    assert case.released
