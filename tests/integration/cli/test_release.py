"""Tests of ``captf abandon`` and ``captf retain``: the preview, the predicted effect and the confirmation."""

from __future__ import annotations

import pty
import re
import subprocess

import pytest
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.forked import captf_command
from tests.support.situations import DELETIONS, LIVE
from tests.support.steps import Scenario, delays, do, given, inject, reconcile, run_steps

from captf_controllers.cli import release_commands
from captf_runtime.objects import labels_of
from captf_runtime.testing.faults import Match, forbidden

HELD = [
    "state lost",
    "state corrupt",
    "state encrypted",
    "state inconsistent",
    "outcome unknown",
    "restore failed",
]
STOPPED = ["destroy failed", "destroy failed, due again", "identity refused", "credentials missing"]


@pytest.mark.parametrize(
    ("verb", "situation"),
    [
        *(("abandon", situation) for situation in (*HELD, *STOPPED, "namespace terminating")),
        *(
            ("retain", situation)
            for situation in ("deleted", "state lost", "outcome unknown", "inputs gone", *STOPPED)
        ),
    ],
)
def test_predicted_immediate_effect_happens_in_the_next_reconcile(
    captf: CommandLine, machine_case: Case, verb: str, situation: str
) -> None:
    DELETIONS[situation](case := machine_case)
    answer = captf.on(case, f"{verb} --yes")
    (cause,) = re.findall(r"Takes effect: immediately, in the next reconcile(?: \((.*)\))?\.\n", answer.text)
    case.reconcile()
    assert (answer.code, case.released, bool(cause)) == (0, True, verb == "abandon")
    assert cause[:60] in case.event_messages(f"Infrastructure{verb.title()}ed")[0]


def second_destroy(case: Case) -> None:
    situations.failed_destroy_due_again(case)
    case.reconcile()


@pytest.mark.parametrize(
    ("verb", "situation", "stopped"),
    [
        ("retain", situations.destroying, True),
        ("abandon", situations.destroying, False),
        ("abandon", second_destroy, True),
    ],
)
def test_user_is_warned_if_and_only_if_a_running_destroy_is_stopped(
    captf: CommandLine, machine_case: Case, verb: str, situation: situations.Situation, stopped: bool
) -> None:
    situation(case := machine_case)
    case.harness.start_pod(case.job("destroy"))
    case.advance(30)
    explanation = captf.why(case)["findings"][0]["message"]
    preview = captf.on(case, f"{verb} --yes").text
    case.reconcile()
    assert case.stopped == stopped
    assert ("Warning: the infrastructure is left partly destroyed" in preview) == stopped
    assert ("as soon as the controller has stopped destroy Job" in preview) == stopped
    assert ("has finished" in preview) != stopped
    assert "If the Job is stopped, the infrastructure is left partly destroyed" in explanation
    assert ("Retain and abandon stop the Job" in explanation) == (situation is second_destroy)


@pytest.mark.parametrize("situation", ["deleted", "run lease held", "slots taken"])
def test_abandon_reports_that_a_destroy_runs_first(captf: CommandLine, case: Case, situation: str) -> None:
    DELETIONS[situation](case)
    assert "effect: not now: the state is readable, so a destroy" in captf.on(case, "abandon --yes").text
    case.reconcile()
    assert not case.released


@pytest.mark.parametrize(
    ("words", "scenario", "expected"),
    [
        (
            "abandon",
            Scenario(situations.never_applied),
            "effect: never: the deletion already finishes in another way (no-state)",
        ),
        (
            "abandon",
            Scenario(situations.destroyed),
            "effect: never: the deletion already finishes in another way (destroyed)",
        ),
        ("abandon", Scenario(situations.retained), "effect: never: spec.deletionPolicy is Retain"),
        (
            "abandon",
            Scenario(situations.foreign_state),
            "effect: never: the deletion already finishes in another way (released)",
        ),
        (
            "abandon",
            Scenario(situations.foreign_state_adopted),
            "effect: not yet: the state of an earlier object is adopted",
        ),
        (
            "abandon",
            Scenario(given.provisioned, do.add_machine, do.delete),
            "effect: not before the machines and pools",
        ),
        ("abandon", Scenario(given.running_destroy), "effect: not before destroy Job captf-"),
        (
            "abandon",
            Scenario(given.provisioned, do.pause, do.delete),
            "effect: not while the object is paused.",
        ),
        ("abandon --yes", Scenario(given.provisioned), "is not being deleted. Delete its Cluster"),
        ("retain", Scenario(given.provisioned), "and for its own resources when it is deleted."),
        (
            "abandon",
            Scenario(situations.failed_destroy),
            "(the state with serial 1):\n  x.r0\n  1 resource instance in total\n",
        ),
        (
            "abandon",
            Scenario(situations.failed_destroy),
            "Will be deleted: 1 state, 1 backup (serials: 1) and 2 inputs Secrets. Save them",
        ),
        (
            "abandon",
            Scenario(given.held_deletion),
            "(the backup with serial 1, taken 2026|the state is unreadable):\n  x.r0\n",
        ),
        (
            "abandon",
            Scenario(given.held_deletion, inject.lost_backups),
            "check on your platform):\n  (unknown)\n",
        ),
        (
            "abandon",
            Scenario(given.held_deletion, inject.forbidden_secret_lists),
            "(unknown)|because you lack the permission to list secrets",
        ),
        (
            "abandon",
            Scenario(given.held_deletion, inject.lost_all_secrets),
            "Will be deleted: nothing; the object has no state, backup or inputs Secret.",
        ),
        ("abandon", Scenario(given.held_deletion), "without a terminal: pass --yes"),
        ("abandon --yes", Scenario(given.provisioned, do.mark_externally_managed), "is externally managed"),
        (
            "retain --yes",
            Scenario(given.new_object, do.delete, reconcile.releases_without_destroy),
            "CAPTF has already removed its finalizer",
        ),
        (
            "retain",
            Scenario(situations.failed_destroy),
            "Kept: 1 state, 1 backup|retained-from-uid={uid}|adoptRetainedState: true",
        ),
        ("retain", Scenario(situations.destroyed), "effect: never: the destroy has already succeeded."),
        ("retain", Scenario(situations.run_lease_held), "effect: as soon as Job"),
        (
            "retain",
            Scenario(given.provisioned, do.add_machine, do.delete),
            "effect: not before the machines and pools",
        ),
        ("retain", Scenario(situations.namespace_terminating), "use captf rescue --retain to keep them"),
        (
            "retain",
            Scenario(given.held_deletion, inject.lost_all_secrets),
            "Kept: nothing; the object has no state, backup or inputs Secret.\n\n",
        ),
    ],
)
def test_preview_is_shown_and_nothing_changes_without_confirmation(
    captf: CommandLine, cluster_case: Case, words: str, scenario: Scenario, expected: str
) -> None:
    run_steps(case := cluster_case, scenario)
    before, answer = case.object, captf.on(case, words)
    assert (answer.code, case.object, "s3cret" in answer.text) == (1, before, False)
    for part in expected.format(uid=case.uid).split("|"):
        assert part in answer.text


def test_repeated_retain_of_a_live_object_neither_asks_nor_waits(captf: CommandLine, case: Case) -> None:
    run_steps(case, given.provisioned)
    captf.on(case, "retain --yes")
    answer = captf.on(case, "retain --wait")
    assert answer.code == 0
    assert answer.text.endswith(
        "already set.\nThe object is not being deleted: there is nothing to wait for.\n"
    )


@pytest.mark.parametrize("verb", ["abandon", "retain"])
def test_wait_returns_when_the_object_is_deleted(captf: CommandLine, case: Case, verb: str) -> None:
    DELETIONS["state lost"](case)
    case.patch({"metadata": {"finalizers": [case.finalizer]}})
    answer = captf.on(case, f"{verb} --yes --wait", lambda _: case.reconcile())
    assert f"the infrastructure is {verb}ed; the finalizer will be removed" in answer.text
    assert (answer.code, answer.text.splitlines()[-1]) == (0, f"{case.kind.lower()} {case.name} is deleted.")


def test_wait_timeout_prints_the_remaining_blocker(captf: CommandLine, case: Case) -> None:
    DELETIONS["run lease held"](case)
    answer = captf.on(case, "abandon --yes --wait --timeout 5s", case.advance)
    assert answer.code == 1
    assert "the next Job is waiting for another Job" in answer.text
    assert f"timed out after 5 seconds waiting for {case.kind.lower()} {case.name} (--timeout)" in answer.text


def test_long_resource_list_is_complete_and_counted(captf: CommandLine, case: Case) -> None:
    case.provision()
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=60)
    case.delete()
    text = captf.on(case, "abandon").text
    assert text.count("  x.r") == 60
    assert "60 resource instances in total" in text


def test_retain_of_a_cluster_names_its_machines_and_the_setting_that_exempts_them(
    captf: CommandLine, cluster_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster_case.provision()
    monkeypatch.setattr(release_commands, "ask", lambda _yes, question: print(question))
    text = captf.on(cluster_case, "retain").text
    assert "first set spec.defaults.deletionPolicy: Destroy" in text
    assert "Takes effect: at once for its machines and pools" in text
    assert "Set spec.deletionPolicy: Retain, also for its machines and pools?" in text


def test_object_recreated_during_the_confirmation_is_not_patched(
    captf: CommandLine, case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The confirmation applies only to the object in the preview."""
    case.add()

    def recreate(yes: bool, question: str) -> None:
        case.harness.delete(case.kind, case.name)
        case.harness.add(case.kind, case.name, cluster=case.cluster)

    monkeypatch.setattr(release_commands, "ask", recreate)
    answer = captf.on(case, "retain")
    assert (answer.code, "changed after the preview" in answer.text) == (1, True)
    assert "deletionPolicy" not in case.object["spec"]


@pytest.mark.parametrize("verb", ["abandon", "retain"])
def test_preview_says_that_the_state_of_an_earlier_object_is_unchanged(
    captf: CommandLine, case: Case, verb: str
) -> None:
    LIVE["found retained"](case)
    (earlier,) = {labels_of(secret)["captf.io/retained-from-uid"] for secret in case.states()}
    run_steps(case, do.delete)
    text = captf.run(verb, case.kind, case.name).text
    assert "the state found under its name belongs to an earlier object" in text
    assert f"They have the label captf.io/retained-from-uid={earlier}." in text
    assert "Kept:" not in text
    assert "Lost:" not in text
    run_steps(case, reconcile.releases_without_destroy)
    assert {labels_of(secret)["captf.io/retained-from-uid"] for secret in case.states()} == {earlier}


@pytest.mark.parametrize("verb", ["abandon", "retain"])
def test_preview_of_an_empty_state_warns_about_an_interrupted_apply(
    captf: CommandLine, machine_case: Case, verb: str
) -> None:
    run_steps(
        case := machine_case,
        given.running_apply,
        do.write_empty_state,
        do.crash_job,
        reconcile.requeues(delays.POLL),
        do.delete,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
    )
    text = captf.run(verb, case.kind, case.name).text
    assert f"Job {case.created_jobs()[0]} may have created more resources):\n  (unknown)" in text


def test_missing_patch_permission_is_named(captf: CommandLine, case: Case) -> None:
    DELETIONS["state lost"](case)
    case.harness.server.faults.add(Match(verb="patch"), forbidden())
    answer = captf.on(case, "retain --yes")
    assert answer.code == 1
    assert f"you may not patch terraform{case.kind.removeprefix('Terraform').lower()}s." in answer.text


@pytest.mark.parametrize("reply", [b"n", b"", b"y"])
def test_abandon_asks_for_confirmation_on_a_terminal(
    captf: CommandLine, machine_case: Case, reply: bytes
) -> None:
    DELETIONS["state lost"](case := machine_case)
    command = [*captf_command(), "abandon", "tfm", case.name, "-n", TEAM, "--kubeconfig", captf.kubeconfig]
    outer, inner = pty.openpty()
    with open(outer, "wb", 0) as keyboard, open(inner, "rb") as terminal:
        keyboard.write(reply + b"\n")
        ran = subprocess.run(command, stdin=terminal, capture_output=True)
    assert f"Set captf.io/abandon-infrastructure={case.uid}? [y/N]" in ran.stdout.decode()
    done = ran.returncode, case.annotations.get("captf.io/abandon-infrastructure")
    assert done == ((0, case.uid) if reply == b"y" else (1, None))
