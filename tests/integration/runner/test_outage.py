"""A run must not lose track of resources when the API server is unreachable, or when its Job is restored."""

from __future__ import annotations

import base64
import gzip
import json
import signal
import sys
from datetime import UTC, datetime
from typing import Any

import pytest
from tests.support.fake_runtime import Process, change
from tests.support.runner_pod import (
    BASE,
    CONFIG,
    CREATED,
    FLAGS,
    JOB,
    LINEAGE,
    RECORD,
    STATE,
    TEAM,
    WAIT,
    Pod,
    record,
    recorded_progress,
    state,
    ui_line,
)

from captf_controllers.api import ledger_keys, storage_keys
from captf_controllers.runner.sidecar.client import Sidecar
from captf_runtime.objects import LEASE, SECRET, uid_of
from captf_runtime.testing.faults import Match, forbidden, internal_error, unavailable
from captf_runtime.testing.waiting import eventually

ON_STATE = (*CONFIG, *FLAGS, f"--state-lineage={LINEAGE}")
NEW_STATE = {"version": 4, "serial": 8, "lineage": LINEAGE, "resources": [{"name": "new"}]}
SAVES_LOCALLY = f"echo '{json.dumps(NEW_STATE)}' >errored.tfstate; exit 1"
POD_NAME = f"{JOB}-x7k2p"


def start(pod: Pod, script: str, op: str = "apply") -> Process:
    """Start a run on an existing state. Its state-changing step waits for `proceed` and then runs `script`."""
    record(pod)
    pod.put(BASE, state())
    pod.image.environ["HOSTNAME"] = POD_NAME
    if not (pod.image.directory / "fake" / "plan.sh").exists():
        pod.image.plan()  # An apply ends early if its plan has no changes.
    step = "apply-refresh-only" if op == "refresh" else op
    pod.image.script(step, f'touch "$FAKE/began"\n{WAIT}{script}')
    process = pod.image.start(op, *ON_STATE)
    eventually((pod.image.directory / "fake" / "began").exists, timeout=120)
    return process


def proceed(pod: Pod) -> None:
    (pod.image.directory / "fake" / "go").touch()


def finish(pod: Pod, process: Process) -> Any:
    stdout, stderr = process.communicate(timeout=180)
    return pod.image.ran(process.returncode, stdout, stderr)


def lock_as(pod: Pod, host: str, lock_id: str = "lock-1") -> None:
    info = {"ID": lock_id, "Who": f"user@{host}", "Created": datetime.now(UTC).isoformat()}
    metadata = {"name": f"lock-{BASE}", "annotations": {storage_keys.LOCK_INFO: json.dumps(info)}}
    pod.client.create(LEASE, {"metadata": metadata, "spec": {"holderIdentity": lock_id}}, TEAM)


def lock_holder(pod: Pod) -> str | None:
    return pod.client.get(LEASE, f"lock-{BASE}", TEAM)["spec"].get("holderIdentity")


def stored_state(pod: Pod) -> Any:
    return json.loads(gzip.decompress(pod.stored()[BASE]))


def test_planned_creations_are_recorded_before_an_outage_can_hide_them(pod: Pod) -> None:
    (pod.image.directory / "module" / "main.tf").write_text(
        'resource "terraform_data" "note" {}\nresource "terraform_data" "vm" {\n  provisioner "local-exec" {}\n}\n'
    )
    pod.image.plan(
        change("aws_a.new", "create"),
        change("aws_a.replaced", "delete", "create"),
        change("aws_a.updated", "update"),
        change("module.role.terraform_data.note", "create"),
        change('module.role.terraform_data.vm["a.b"]', "create"),
    )
    process = start(pod, "")
    process.kill()
    process.communicate(timeout=60)
    listed = {"aws_a.replaced", "aws_a.updated"}
    assert set(recorded_progress(pod).untracked(listed)) == {
        "aws_a.new",
        "aws_a.replaced",
        'module.role.terraform_data.vm["a.b"]',
    }


def test_planned_creations_that_never_started_are_dropped_when_the_runtime_crashes(pod: Pod) -> None:
    pod.image.plan(change("aws_a.started", "create"), change("aws_a.later", "create"))
    process = start(pod, ui_line("apply_start", "aws_a.started") + "kill -9 $$")
    proceed(pod)
    finish(pod, process)
    assert set(recorded_progress(pod).untracked(())) == {"aws_a.started"}


@pytest.mark.parametrize("op", ["apply", "destroy", "refresh"])
def test_upload_outlasts_an_outage_and_releases_the_lock_of_its_own_pod(pod: Pod, op: str) -> None:
    process = start(pod, SAVES_LOCALLY, op)
    lock_as(pod, POD_NAME, Sidecar.of(pod.image.environ).lock_id)
    outage = pod.server.faults.add(Match(resource="leases"), unavailable(), times=3)
    proceed(pod)
    ran = finish(pod, process)
    assert (outage.hits, ran.steps[-1]) == (3, ("state-push", 0))
    assert (stored_state(pod), lock_holder(pod)) == (NEW_STATE, None)
    assert not ran.result["unsaved_state"]
    assert ran.error["tail"].startswith("the runner saved the state of this run afterwards\n")
    assert not recorded_progress(pod).interrupted


@pytest.mark.parametrize(
    ("own_write", "foreign_write", "serial"),
    [(False, False, 8), (True, False, 9), (False, True, None)],
    ids=["same serial", "serial of the saved plan", "another process wrote the state"],
)
def test_state_of_a_crashed_runtime_is_uploaded_with_the_next_serial(
    pod: Pod, own_write: bool, foreign_write: bool, serial: int | None
) -> None:
    partial = NEW_STATE | {"serial": 7, "resources": [{"name": "new", "serial": 1}]}
    crash = f"echo '{json.dumps(partial)}' >errored.tfstate; exit 11"
    process = start(pod, ui_line("apply_start", "aws_a.started") + crash)
    runtime = Sidecar.of(pod.image.environ)
    runtime.call("GET", "/state", timeout=120)
    if own_write:
        runtime.call("POST", "/state", NEW_STATE, timeout=120)
    if foreign_write:
        pod.client.patch(SECRET, BASE, {"data": {"tfstate": base64.b64encode(state(8)).decode()}}, TEAM)
    proceed(pod)
    ran = finish(pod, process)
    assert bool(ran.result["unsaved_state"]) is foreign_write
    expected = json.loads(gzip.decompress(state(8))) if foreign_write else partial | {"serial": serial}
    assert stored_state(pod) == expected
    assert set(recorded_progress(pod).untracked(())) == {"aws_a.started"}


def test_upload_after_a_crash_succeeds_if_its_first_response_is_lost(pod: Pod) -> None:
    partial = NEW_STATE | {"serial": 7}
    process = start(pod, f"echo '{json.dumps(partial)}' >errored.tfstate; exit 11")
    Sidecar.of(pod.image.environ).call("GET", "/state", timeout=120)
    lost = pod.server.faults.add(Match(verb="update", name=BASE), internal_error(after_commit=True), times=1)
    proceed(pod)
    ran = finish(pod, process)
    assert lost.hits == 1
    assert not ran.result["unsaved_state"]
    assert stored_state(pod) == NEW_STATE


def test_upload_repairs_a_state_that_was_written_in_part(pod: Pod) -> None:
    process = start(pod, SAVES_LOCALLY)
    pod.client.patch(SECRET, BASE, {"stringData": {"tfstate": "the first chunk of another state"}}, TEAM)
    proceed(pod)
    finish(pod, process)
    assert stored_state(pod) == NEW_STATE


def test_upload_waits_for_a_foreign_lock_and_records_the_cause(pod: Pod) -> None:
    process = start(pod, SAVES_LOCALLY)
    lock_as(pod, "laptop")
    proceed(pod)
    eventually(lambda: "locked by user@laptop" in recorded_progress(pod).uncertain, timeout=60)
    assert (lock_holder(pod), stored_state(pod)["serial"]) == ("lock-1", 7)
    pod.client.delete(LEASE, f"lock-{BASE}", TEAM, propagation_policy="Background")
    finish(pod, process)
    assert (stored_state(pod), recorded_progress(pod).ended) == (NEW_STATE, True)


def test_upload_never_overwrites_a_newer_state(pod: Pod) -> None:
    process = start(pod, CREATED + SAVES_LOCALLY)
    pod.client.delete(SECRET, BASE, TEAM, propagation_policy="Background")
    pod.client.patch(SECRET, BASE, {"metadata": {"finalizers": None}}, TEAM)
    pod.put(BASE, state(serial=9))
    proceed(pod)
    ran = finish(pod, process)
    assert "another process wrote serial 9" in ran.result["unsaved_state"]
    assert (stored_state(pod)["serial"], lock_holder(pod)) == (9, None)
    assert set(recorded_progress(pod).untracked(())) == {"aws_a.x", "aws_b.y"}


#: Starts the runner with a shorter time for the upload after SIGTERM.
SHORT_GRACE = """
import sys
from captf_controllers.runner.state import state_upload
assert state_upload.UPLOAD_GRACE <= 20
state_upload.UPLOAD_GRACE = 1.0
from captf_controllers.runner.cli import main
sys.exit(main(sys.argv[1:]))
"""


def test_upload_ends_at_the_deadline_and_reports_the_cause(pod: Pod) -> None:
    pod.image.runner = (sys.executable, "-Sc", SHORT_GRACE)
    process = start(pod, SAVES_LOCALLY)
    pod.server.faults.add(Match(verb="update", resource="secrets", name=BASE), forbidden())
    proceed(pod)
    eventually(lambda: recorded_progress(pod).uncertain, timeout=60)
    process.send_signal(signal.SIGTERM)
    ran = finish(pod, process)
    assert ran.steps[-1] == ("state-push", 1)
    assert "403" in ran.result["unsaved_state"]
    assert recorded_progress(pod).interrupted
    assert "403" in recorded_progress(pod).uncertain


def set_job_uids(pod: Pod, created: str, running: str) -> None:
    (pod.image.config / "job-uid").write_text(created)
    pod.image.environ["CAPTF_JOB_UID"] = running


def set_progress(pod: Pod, **fields: object) -> None:
    text = json.dumps({"job": JOB, "since": "2026-01-01T00:00:00Z", **fields})
    pod.client.patch(SECRET, RECORD, {"metadata": {"annotations": {ledger_keys.APPLY_PROGRESS: text}}}, TEAM)


@pytest.mark.parametrize("op", ["apply", "destroy", "restore", "refresh", "drift", "plan"])
def test_restored_job_runs_nothing(pod: Pod, op: str) -> None:
    record(pod)
    set_job_uids(pod, "original", "copy")
    ran = pod.image.run(op, *CONFIG, *FLAGS, pod.image.backup(STATE))
    assert (ran.exit, pod.called(), list(pod.stored())) == (1, [], [RECORD])
    assert "restored from a backup" in ran.error["tail"]
    assert recorded_progress(pod).interrupted is (op == "apply"), (
        "the original apply may have started after the backup"
    )


@pytest.mark.parametrize("op", ["apply", "destroy"])
@pytest.mark.parametrize("restored", [True, False])
def test_restored_pod_runs_nothing(pod: Pod, op: str, restored: bool) -> None:
    """Velero keeps the labels of a pod, and removes the owner references of its per-run Secret."""
    record(pod)
    job = pod.client.create(SECRET, {"metadata": {"name": "stands-in-for-the-job"}}, TEAM)
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "stands-in-for-the-job", "uid": uid_of(job)}
    metadata = {"name": "per-run", "ownerReferences": [] if restored else [owner]}
    pod.client.create(SECRET, {"metadata": metadata}, TEAM)
    (pod.image.config / "secret-name").write_text("per-run")
    set_job_uids(pod, uid_of(job), uid_of(job))
    ran = pod.image.run(op, *FLAGS)
    assert (ran.exit, pod.called() == []) == (int(restored), restored)
    assert recorded_progress(pod).interrupted is (restored and op == "apply")


@pytest.mark.parametrize("uids", [("original", "copy"), ("original", "original"), ("", "")])
def test_second_run_of_an_apply_keeps_the_record_of_the_first(pod: Pod, uids: tuple[str, str]) -> None:
    record(pod)
    set_progress(pod, jobUid=uids[0], creating={"aws_a.x": "2026-01-01T00:00:01Z"})
    set_job_uids(pod, *uids)
    assert pod.image.run("apply", *FLAGS).exit == 1
    assert "apply" not in pod.called()
    assert set(recorded_progress(pod).untracked(())) == {"aws_a.x"}


def test_new_job_with_the_name_of_a_deleted_job_applies(pod: Pod) -> None:
    record(pod)
    set_progress(pod, jobUid="deleted")
    set_job_uids(pod, "new", "new")
    assert pod.image.run("apply", *FLAGS).exit == 0
    assert recorded_progress(pod).ended
