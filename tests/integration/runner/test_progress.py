"""The durable inputs Secret names the resources that an apply is creating, even if the runner is killed."""

from __future__ import annotations

import signal
import sys

import pytest
from tests.support.fake_runtime import Process, change, failure, prints
from tests.support.runner_pod import (
    CREATED,
    FLAGS,
    JOB,
    RECORD,
    TEAM,
    WAIT,
    Pod,
    record,
    recorded_progress,
    ui_line,
)

from captf_controllers.api.owner import Owner
from captf_controllers.ledger.encoding import decode_durable
from captf_controllers.ledger.model import Ledger
from captf_runtime.objects import SECRET
from captf_runtime.testing.faults import Match, conflict, forbidden, internal_error
from captf_runtime.testing.waiting import eventually


def applying(pod: Pod) -> Process:
    """Start a run and wait until its runtime executes `apply`."""
    process = pod.image.start("apply", *FLAGS)
    eventually(lambda: "apply" in pod.called())
    return process


def plan_to_forget(pod: Pod, op: str, addresses: list[str]) -> tuple[str, ...]:
    """Let the operation's plan forget these resources. Return the flags of its run."""
    record(pod)
    pod.image.plan(*(change(address, "forget") for address in addresses))
    if op == "apply":
        return *FLAGS, "--guard-deletes", "--inputs-hash=h", "--allow-deletes-hash=h", "--allow-forget"
    pod.image.script("plan", "".join(ui_line("planned_change", address, "remove") for address in addresses))
    return *FLAGS, "--allow-forget"


def forgotten(pod: Pod) -> tuple[str, ...]:
    return decode_durable(pod.client.get(SECRET, RECORD, TEAM)).forgotten


@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_forgotten_resources_are_recorded_before_they_leave_the_state(pod: Pod, op: str) -> None:
    flags = plan_to_forget(pod, op, ["disk.b", "disk.a"])
    pod.image.script(op, "exec sleep 600")
    process = pod.image.start(op, *flags)
    eventually(lambda: "apply" in pod.called())
    process.send_signal(signal.SIGKILL)
    process.communicate(timeout=60)
    assert forgotten(pod) == ("disk.a", "disk.b")


def test_many_forgotten_resources_are_recorded_as_their_block(pod: Pod) -> None:
    flags = plan_to_forget(pod, "apply", [f'disk.a["workers-{number:040}"]' for number in range(300)])
    pod.image.fields["reports"] = {"result": "result"}
    assert (pod.image.run("apply", *flags).exit, forgotten(pod)) == (0, ("disk.a",))


def test_nothing_is_forgotten_unless_that_is_recorded(pod: Pod) -> None:
    flags = plan_to_forget(pod, "destroy", ["disk.a"])
    pod.server.faults.add(Match(verb="update", resource="secrets", name=RECORD), forbidden())
    assert "could not be recorded" in pod.image.run("destroy", *flags).error["tail"]
    assert "apply" not in pod.called()


def test_record_names_the_creations_of_a_killed_runner(pod: Pod) -> None:
    """The start is recorded before the runtime runs, and each creation while it runs."""
    record(pod)
    pod.image.script("apply", WAIT + ui_line("apply_start", "module.role.aws_instance.web") + "sleep 60")
    process = applying(pod)
    assert recorded_progress(pod).interrupted
    assert recorded_progress(pod).creating == {}
    (pod.image.directory / "fake" / "go").touch()
    eventually(lambda: recorded_progress(pod).creating)
    process.send_signal(signal.SIGKILL)
    process.communicate(timeout=60)
    progress = recorded_progress(pod)
    assert set(progress.untracked(())) == {"module.role.aws_instance.web"}
    assert progress.untracked({"module.role.aws_instance.web"}) == {}


ERRORED = ui_line("apply_errored", "aws_b.y")
CANCELLED = failure(
    "Request cancelled", detail="The plugin.(*GRPCProvider).ApplyResourceChange request was cancelled."
)
REPLACED = ui_line("planned_change", "aws_a.x", "replace") + ui_line("apply_start", "aws_a.x")


@pytest.mark.parametrize(
    ("script", "left"),
    [
        (CREATED, None),
        (CREATED + ERRORED + prints(failure("Quota exceeded", address="aws_b.y")) + "exit 1", None),
        (CREATED + ERRORED + prints(CANCELLED) + "exit 1", {"aws_b.y"}),
        (CREATED + "kill -9 $$", {"aws_a.x", "aws_b.y"}),
        ("kill -9 $$", set()),
        (CREATED + "exit 11", {"aws_a.x", "aws_b.y"}),
        (REPLACED + "exit 2", {"aws_a.x"}),
        (ui_line("apply_start", "aws_a.x", "update") + ui_line("apply_start", "aws_b.y", "delete") + "exit 2", set()),
        (ui_line("apply_start", "random_id.x", provider="random") + "exit 2", set()),
        (
            ui_line("apply_start", "terraform_data.x", provider="terraform")
            + ui_line("provision_start", "terraform_data.x", "", "terraform")
            + "exit 2",
            {"terraform_data.x"},
        ),
        ('''echo '{"version": 4}' >errored.tfstate\n''' + CREATED + "exit 1", None),
    ],
    ids=[
        "succeeded", "failed", "provider died", "killed", "killed wrapper without output", "panicked", "replacing",
        "no creation", "in the state only", "provisioner", "state pushed after all",
    ],
)  # fmt: skip
def test_record_keeps_only_creations_with_unknown_outcome(
    pod: Pod, script: str, left: set[str] | None
) -> None:
    """`left` is None if the runtime exited normally and its state is stored."""
    record(pod)
    pod.image.script("apply", script)
    pod.image.run("apply", *FLAGS)
    progress = recorded_progress(pod)
    assert progress.since
    assert progress.interrupted is (left is not None)
    assert set(progress.untracked(())) == (left or set())
    if script.startswith(REPLACED):
        assert set(progress.untracked({"aws_a.x"})) == left, "the state may list the replaced resource"


def test_record_keeps_all_creations_if_the_state_was_not_stored(pod: Pod) -> None:
    record(pod)
    pod.image.script("apply", "touch errored.tfstate\n" + CREATED + "exit 1")
    pod.image.run("apply", *FLAGS)
    assert set(recorded_progress(pod).untracked(())) == {"aws_a.x", "aws_b.y"}


@pytest.mark.parametrize("why", ["no record", "another attempt", "refused"])
def test_apply_does_not_start_if_it_cannot_be_recorded(pod: Pod, why: str) -> None:
    if why != "no record":
        record(pod, JOB if why == "refused" else "captf-m-web-apply-a2-abc123")
    if why == "refused":
        pod.server.faults.add(Match(verb="update", resource="secrets"), forbidden("no"))
    ran = pod.image.run("apply", *FLAGS)
    assert "apply" not in pod.called()
    assert (ran.exit, ran.error["kind"], ran.error["step"]) == (1, "step", "apply")
    assert "nothing was applied" in ran.error["tail"]
    assert RECORD in ran.error["tail"]


def test_record_write_is_retried_after_a_conflict_or_error(pod: Pod) -> None:
    record(pod)
    pod.image.script("apply", WAIT + ui_line("apply_start", "aws_a.x") + "while sleep 0.5; do echo; done")
    process = applying(pod)
    pod.server.faults.add(Match(verb="update", resource="secrets"), internal_error(), times=1)
    pod.server.faults.add(Match(verb="update", resource="secrets"), conflict(), times=1)
    (pod.image.directory / "fake" / "go").touch()
    eventually(lambda: recorded_progress(pod).creating, timeout=60)
    process.send_signal(signal.SIGKILL)
    process.communicate(timeout=60)


def test_record_fits_into_an_annotation(pod: Pod) -> None:
    """The newest creations are kept, because the state is more likely to list the older ones."""
    record(pod)
    lines = [
        ui_line("apply_start", f"aws_a.x[{number}]").removeprefix("echo ").strip("'\n")
        for number in range(3000)
    ]
    (pod.image.directory / "fake" / "lines").write_text("\n".join(lines) + "\n")
    pod.image.script("apply", 'cat "$FAKE/lines"; exit 2')
    pod.image.run("apply", *FLAGS)
    progress = recorded_progress(pod)
    assert "aws_a.x[2999]" in progress.creating
    assert len(progress.creating) + progress.more == 3000


def test_progress_updates_are_batched(pod: Pod) -> None:
    record(pod)
    # `tail` delivers all lines in one read, regardless of process scheduling.
    pod.image.script("apply", f"(\n{CREATED}\n) | tail -n 100")
    pod.server.requests.clear()
    pod.image.run("apply", *FLAGS)
    # One update each for the start, the creations and the end.
    asked = [entry.verb for entry in pod.server.requests if entry.name == RECORD]
    assert asked == ["get", "update", "update", "update"]


#: Starts the runner with a progress interval of 0 instead of 30 seconds.
WITHOUT_PERIOD = """
import sys
from captf_controllers.runner.report import apply_progress
assert apply_progress._COUNT_PERIOD == 30
apply_progress._COUNT_PERIOD = 0
from captf_controllers.runner.cli import main
sys.exit(main(sys.argv[1:]))
"""


def test_long_destroy_reports_its_progress(pod: Pod) -> None:
    record(pod)
    pod.image.runner = (sys.executable, "-Sc", WITHOUT_PERIOD)
    pod.image.fields["progress_record"] = RECORD
    planned = ui_line("planned_change", "a.x", "delete") + ui_line("planned_change", "a.y", "delete")
    pod.image.script("destroy", planned + ui_line("apply_complete", "a.x", "delete") + WAIT)
    process = pod.image.start("destroy", "--job-name=destroy-a1")

    def step() -> str:
        stored = decode_durable(pod.client.get(SECRET, RECORD, TEAM))
        return Ledger(Owner("TerraformMachine", TEAM, "web", "uid"), stored).step_of("destroy-a1")

    try:
        eventually(lambda: step() == "1 of 2 resources", timeout=120)
    finally:
        (pod.image.directory / "fake" / "go").touch()
        process.communicate(timeout=120)
    assert process.returncode == 0
