"""The runner replaces an unreadable state during a restore, and checks the state's lineage in every other run."""

from __future__ import annotations

import gzip
import json
from typing import Any

import pytest
from tests.support.fake_runtime import Process, change
from tests.support.runner_pod import (
    BASE,
    CONFIG,
    LINEAGE,
    OWN_LABELS,
    STATE,
    SUFFIX,
    TEAM,
    Pod,
    state,
)
from tests.unit.runner import verification_inputs

from captf_controllers.api import names
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.runner.missing.states import list_in
from captf_controllers.state.protection import discard
from captf_runtime.objects import LEASE, SECRET, annotations_of, labels_of, name_of
from captf_runtime.testing.faults import Match, forbidden, internal_error
from captf_runtime.testing.waiting import eventually


@pytest.mark.real_apiserver
def test_missing_state_is_written_as_the_backend_would(pod: Pod) -> None:
    assert pod.restore(STATE).exit == 0
    (secret,) = pod.client.list(SECRET, TEAM).items
    assert pod.stored() == {BASE: STATE}
    assert labels_of(secret) == OWN_LABELS | names.backend_labels(SUFFIX)
    assert annotations_of(secret) == {"encoding": "gzip"}
    assert pod.called() == ["version", "init", "state", "state"], "the runtime still pushes and lists"


@pytest.mark.parametrize(
    "present",
    [
        {BASE: b"noise"},
        {BASE: b""},
        {BASE: None},
        {f"{BASE}-part-1": STATE},
        {BASE: STATE, f"{BASE}-part-2": b"x"},
        {BASE: STATE[:20], f"{BASE}-part-1": STATE[20:30]},
        {BASE: gzip.compress(b'{"encryption_version":"v0","encrypted_data":"x"}')},
        {BASE: gzip.compress(b'{"version": 3}')},
        {BASE: STATE, f"{BASE}-stray": b"x"},
    ],
)
def test_restore_replaces_an_unreadable_state(pod: Pod, present: dict[str, bytes | None]) -> None:
    for name, payload in present.items():
        pod.put(name, payload)
    assert pod.restore(STATE).exit == 0
    assert pod.stored() == {BASE: STATE}
    if BASE in present:
        kept = pod.client.get(SECRET, BASE, TEAM)
        assert annotations_of(kept) == {"captf.io/inputs-hash": "h2:a"}, "the existing Secret is updated"


@pytest.mark.real_apiserver
def test_base_of_a_large_state_is_written_last(pod: Pod) -> None:
    pieces = [STATE[:10], STATE[10:20], STATE[20:]]
    assert pod.restore(*pieces).exit == 0
    assert pod.stored() == {BASE: pieces[0], f"{BASE}-part-1": pieces[1], f"{BASE}-part-2": pieces[2]}
    made = pod.client.list(SECRET, TEAM).items
    order = sorted(made, key=lambda secret: int(secret["metadata"]["resourceVersion"]))
    assert name_of(order[-1]) == BASE


@pytest.mark.parametrize("state", [None, STATE])
@pytest.mark.parametrize(("holder", "left"), [("stale", None), ("x", "x")])
def test_only_the_named_stale_lock_is_released(
    pod: Pod, state: bytes | None, holder: str, left: str | None
) -> None:
    if state is not None:
        pod.put(BASE, state)
    pod.lock(holder)
    ran = pod.image.run("refresh", *CONFIG, "--force-unlock=stale", "--lock-timeout=0")
    assert pod.client.get(LEASE, f"lock-{BASE}", TEAM)["spec"].get("holderIdentity") == left
    assert ran.exit == (state is None and holder == "x"), "the first state is created under the lock"


@pytest.mark.parametrize(
    ("present", "holder", "backup", "stored", "error"),
    [
        pytest.param(state(9), "", STATE, state(9), "", id="readable"),
        pytest.param(b"noise", "of-alice", STATE, b"noise", "(lock ID of-alice)", id="locked"),
        pytest.param(b"noise", "stale", STATE, STATE, "", id="stale lock"),
        pytest.param(b"noise", "", STATE[:-9], b"noise", "the backup ends in the middle", id="damaged"),
    ],
)
def test_restore_writes_directly_only_over_an_unlocked_unreadable_state(
    pod: Pod, present: bytes, holder: str, backup: bytes, stored: bytes, error: str
) -> None:
    pod.put(BASE, present)
    pod.lock(holder)
    ran = pod.restore(backup, flags=("--force-unlock=stale", "--lock-timeout=0"))
    assert (ran.exit, pod.stored(), "init" in pod.called()) == (bool(error), {BASE: stored}, not error)
    assert not error or error in ran.error["tail"]


@pytest.mark.parametrize(("id_in_backup", "is_kept"), [("1", True), ("2", False)])
def test_restore_keeps_the_entry_of_a_missing_vm(pod: Pod, id_in_backup: str, is_kept: bool) -> None:
    moved = verification_inputs.entry("vm.a")
    current = verification_inputs.state("vm.a", [moved], id="1") | {"serial": 9, "lineage": LINEAGE}
    backup = verification_inputs.state("vm.a", id=id_in_backup, size=0.5) | {"lineage": LINEAGE}
    pod.put(BASE, gzip.compress(json.dumps(current).encode()))
    assert pod.restore(gzip.compress(json.dumps(backup).encode())).exit == 0
    (file,) = pod.image.directory.rglob("restore.tfstate")
    pushed = json.loads(file.read_bytes())
    assert list_in(pushed).entries == (moved,) * is_kept
    assert pushed | {"outputs": {}} == backup


def test_restore_changes_nothing_if_the_request_for_the_current_state_fails(pod: Pod) -> None:
    pod.put(BASE, state(9))
    # The first list opens the state.
    pod.server.faults.add(Match(verb="list", resource="secrets"), forbidden(), after=1, times=1)
    ran = pod.restore(STATE)
    assert (ran.exit, pod.called()) == (1, ["version", "init"])
    assert ran.error["tail"].startswith("the current state could not be read, so nothing was restored: ")


QUOTA = "exceeded quota: team, requested: secrets=1"
WEBHOOK = 'admission webhook "cost-center" denied the request'


@pytest.mark.parametrize(("message", "shown"), [(QUOTA, QUOTA), (f"{WEBHOOK}: found hunter2", WEBHOOK)])
def test_denied_write_reports_its_cause_without_quoting_the_state(pod: Pod, message: str, shown: str) -> None:
    denial = pod.server.faults.add(Match(verb="create", resource="secrets"), forbidden(message))
    ran = pod.restore(STATE)
    assert (ran.exit, ran.error["step"], denial.hits) == (1, "prepare", 1)
    assert ran.error["tail"].startswith("the state's Secrets could not be written: ")
    assert ran.error["tail"].endswith(f"{shown} (status 403)")


def destroy(pod: Pod, lineage: str = LINEAGE) -> Any:
    return pod.image.run("destroy", *CONFIG, f"--state-lineage={lineage}")


#: The verb in "nothing was ..." for each operation.
NOT_DONE = {
    "apply": "applied",
    "plan": "planned",
    "refresh": "refreshed",
    "drift": "checked",
    "destroy": "destroyed",
}


def test_destroy_succeeds_on_the_expected_lineage(pod: Pod) -> None:
    first, second = state()[:40], state()[40:]
    pod.put(BASE, first)
    pod.put(f"{BASE}-part-1", second)
    pod.server.requests.clear()
    ran = destroy(pod)
    # The lineage is checked before and after the run, each chunk is labelled once, and the secrets are read once.
    assert [entry.verb for entry in pod.server.requests] == ["list", "update", "update", "list", "list"]
    assert (ran.exit, ran.steps) == (0, [("init", 0), ("plan", 0), ("destroy", 0)])


@pytest.mark.parametrize(
    ("op", "present", "found"),
    [
        *((op, {}, "it is missing") for op in NOT_DONE),
        ("destroy", {BASE: state(lineage="of-somebody-else")}, "it has another lineage"),
        ("destroy", {BASE: gzip.compress(b'{"version": 4, "serial": 7}')}, "it has another lineage"),
        ("destroy", {BASE: b"noise"}, "it cannot be read"),
        ("destroy", {BASE: state(), f"{BASE}-part-2": b"x"}, "it cannot be read"),
    ],
)
def test_run_does_not_start_on_an_unexpected_state(
    pod: Pod, op: str, present: dict[str, bytes], found: str
) -> None:
    for name, payload in present.items():
        pod.put(name, payload)
    ran = pod.image.run(op, *CONFIG, f"--state-lineage={LINEAGE}")
    assert (ran.exit, ran.error["kind"], ran.error["step"]) == (1, "step", op)
    assert ran.error["tail"] == (
        f"the state is not the one that the {'drift check' if op == 'drift' else op} was started for: "
        f"{found}; nothing was {NOT_DONE[op]}"
    )
    assert pod.called() == ["version"], "the runtime's init would make an empty state of a missing one"
    assert pod.stored() == present


@pytest.mark.parametrize("op", ["refresh", "destroy"])
def test_run_does_not_start_if_the_state_cannot_be_checked(pod: Pod, op: str) -> None:
    pod.put(BASE, state())
    pod.server.faults.add(Match(verb="list", resource="secrets"), internal_error())
    ran = pod.image.run(op, *CONFIG, f"--state-lineage={LINEAGE}")
    assert (ran.exit, ran.error["step"]) == (1, op)
    assert "could not be listed" in ran.error["tail"]
    assert pod.called() == ["version"]


#: For each operation: the step during which the state is deleted, and the end of the failure message.
AFTERWARDS = {
    "apply": ("apply", "the apply may have created existing resources a second time"),
    "refresh": ("apply-refresh-only", "the result of the refresh is not valid"),
    "drift": ("apply-refresh-only", "the result of the drift check is not valid"),
    "destroy": ("destroy", "the destroy may have missed resources"),
}


@pytest.mark.parametrize("left", [None, state(1, "made-by-init")], ids=["nothing left", "another one left"])
@pytest.mark.parametrize("op", AFTERWARDS)
def test_run_fails_if_its_state_is_deleted_while_it_runs(pod: Pod, op: str, left: bytes | None) -> None:
    command, expected = AFTERWARDS[op]
    pod.put(BASE, state())
    process = _started(pod, op, command)
    discard(pod.client, TEAM, BASE)
    if left is not None:
        pod.put(BASE, left)
    error = _ended(pod, process)["error"]
    assert process.returncode == 1
    assert error["step"] == op
    assert error["tail"].endswith(expected)


@pytest.mark.parametrize("op", AFTERWARDS)
def test_only_destroy_fails_if_the_final_state_check_fails(pod: Pod, op: str) -> None:
    """Only a successful destroy lets the manager delete the state."""
    pod.put(BASE, state())
    process = _started(pod, op, AFTERWARDS[op][0])
    pod.server.faults.add(Match(verb="list", resource="secrets"), internal_error())
    result = _ended(pod, process)
    assert (process.returncode, bool(result.get("error"))) == ((1, True) if op == "destroy" else (0, False))


def _started(pod: Pod, op: str, command: str) -> Process:
    """Start a run and wait until it is blocked in the given step."""
    pod.image.plan(change("vm.a", "update"))
    pod.image.script(command, 'touch "$FAKE/began"; until [ -e "$FAKE/go" ]; do sleep 0.02; done')
    process = pod.image.start(op, *CONFIG, f"--state-lineage={LINEAGE}")
    eventually((pod.image.directory / "fake" / "began").exists)
    return process


def _ended(pod: Pod, process: Process) -> Any:
    (pod.image.directory / "fake" / "go").touch()
    process.communicate(timeout=180)
    return json.loads(pod.image.result_path.read_bytes())


@pytest.mark.parametrize("lost", ["tfstate", "captf.io/managed"])
@pytest.mark.parametrize("lineage", ["", LINEAGE])
def test_backend_finds_a_state_that_lost_a_label(pod: Pod, lost: str, lineage: str) -> None:
    for name, piece in {BASE: state()[:20], f"{BASE}-part-1": state()[20:]}.items():
        pod.put(name, piece)
        pod.client.patch(SECRET, name, {"metadata": {"labels": {**OWN_LABELS, lost: None}}}, TEAM)
    assert destroy(pod, lineage).exit == 0
    for secret in pod.client.list(SECRET, TEAM):
        assert labels_of(secret) == OWN_LABELS | names.backend_labels(SUFFIX)
        assert secret["metadata"]["finalizers"] == [STATE_PROTECTION]
