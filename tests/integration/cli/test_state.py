"""Tests of ``captf state``: its output, the protection of sensitive values, and restores."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support import situations, state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM, Outcome
from tests.support.situations import DELETIONS, LOCK_HOLDER
from tests.support.steps import Scenario, do, given, inject, run_steps

from captf_controllers.api import names
from captf_runtime.objects import SECRET, name_of

RESTORE = "restore --serial 1 -y"
MARKER = "m4rker-of-a-secret"


def write_outputs(case: Case, **outputs: object) -> None:
    case.harness.write_state(
        case.kind, case.name, cluster=case.cluster, outputs={**OUTPUTS[case.kind], **outputs}, resources=2
    )


def test_list_prints_the_resource_addresses(captf: CommandLine, case: Case) -> None:
    case.provision()
    write_outputs(case)
    assert captf.on(case, "state list").text == "x.r0\nx.r1\n"
    assert captf.on(case, "state list -o json").json == ["x.r0", "x.r1"]


def test_show_prints_the_state_metadata(captf: CommandLine, case: Case) -> None:
    case.provision()
    document = captf.on(case, "state show -o json").json
    assert document["serial"] == 1
    assert document["terraformVersion"] == "1.11.4"
    assert document["managedResources"] == document["resourceInstances"] == 1
    assert document["secrets"] == [names.state_secret(case.suffix)]
    assert document["inputsHash"].startswith("h2:")
    assert document["lock"]["state"] == "free"
    assert [output["name"] for output in document["outputs"]] == sorted(OUTPUTS[case.kind])
    text = captf.on(case, "state show").text
    assert "Serial:            1\n" in text
    assert "  health: dynamic\n" in text


@pytest.mark.parametrize("form", [[], ["-o", "json"]])
def test_values_are_printed_only_when_asked_for(captf: CommandLine, case: Case, form: list[str]) -> None:
    case.provision()
    write_outputs(case, password=MARKER)
    shown = captf.run("state", "show", case.kind, case.name, *form)
    assert "password" in shown.text
    asked = captf.run("state", "show", case.kind, case.name, *form, "--show-sensitive")
    assert MARKER in asked.text
    for command in (["state", "list"], ["state", "backups"], ["why"]):
        assert MARKER not in captf.run(*command, case.kind, case.name, *form).text
    assert MARKER not in shown.text
    assert "s3cret" not in asked.text, "attributes of resources are never printed"


@pytest.mark.parametrize(
    ("scenario", "words", "expected"),
    [
        (Scenario(given.provisioned, do.lock_state), "show", f"held by another process ({LOCK_HOLDER}"),
        (
            Scenario(given.retained_state_found),
            "show",
            "Retained:          from an earlier object of this name, UID ",
        ),
        (
            Scenario(given.provisioned, inject.incomplete_backup),
            "backups -o json",
            '"complete": false,\n    "check": "incomplete"',
        ),
        (
            Scenario(given.provisioned, do.request_restore),
            "backups",
            "captf.io/restore-state=1 is set on the object.",
        ),
        (Scenario(given.provisioned, inject.lost_backups), "backups", "has no backup of its state"),
        (Scenario(given.provisioned, inject.lost_backups), "backups -o json", "[]"),
        (
            Scenario(given.held_deletion),
            "restore --serial 1 -y --no-wait",
            "captf.io/restore-state=1 is set.",
        ),
    ],
)
def test_output_describes_locks_backups_and_requests(
    captf: CommandLine, machine_case: Case, scenario: Scenario, words: str, expected: str
) -> None:
    run_steps(machine_case, scenario)
    answer = captf.on(machine_case, f"state {words}")
    assert (answer.code, expected in answer.text) == (0, True), answer.text


def test_list_reads_a_chunked_state(captf: CommandLine, case: Case) -> None:
    case.provision()
    content = state_secrets.document(serial=9, resources=300)
    pieces = state_secrets.chunks_of(state_secrets.payload(content), 200)
    case.remove_secrets(case.states())
    labels = names.state_labels(case.kind, case.name, case.cluster)
    for secret in state_secrets.state_secrets(pieces, suffix=case.suffix, labels=labels):
        case.harness.client.create(SECRET, secret, TEAM)
    assert len(captf.on(case, "state list").text.split()) == 300


def test_backups_are_newest_first_and_checked(captf: CommandLine, case: Case) -> None:
    case.provision()
    case.advance(60)
    write_outputs(case)
    case.settle()
    listed = captf.on(case, "state backups -o json").json
    assert [(item["serial"], item["check"], item["complete"]) for item in listed] == [
        (2, "ok", True),
        (1, "ok", True),
    ]
    text = captf.on(case, "state backups").text.splitlines()
    assert text[0].split() == ["SERIAL", "TAKEN", "AGE", "BYTES", "RESOURCES", "CHECK", "NAME"]
    assert text[1].split()[0] == "2"


def test_damaged_backup_is_reported_and_not_restored(captf: CommandLine, case: Case) -> None:
    DELETIONS["state lost"](case)
    assert "(available serials: 1)" in captf.on(case, "why").text
    other = state_secrets.secret("x", state_secrets.payload(state_secrets.document(serial=1, resources=9)))
    case.harness.client.patch(SECRET, name_of(case.backups()[0]), {"data": other["data"]}, TEAM)
    assert captf.on(case, "state backups -o json").json[0]["check"] == "damaged"
    assert (
        "Error: serial 1: the backup is damaged (digest mismatch)" in captf.on(case, f"state {RESTORE}").text
    )
    assert "no complete backup exists, and the existing backups are damaged" in captf.on(case, "why").text


def test_restore_takes_the_newest_backup_unless_it_is_damaged(captf: CommandLine, machine_case: Case) -> None:
    case = machine_case
    case.provision()
    case.advance(60)
    write_outputs(case)
    case.settle()
    case.remove_secrets(case.states())
    case.settle()
    assert "will be replaced with the backup with serial 2," in captf.on(case, "state restore").text

    newest = max(map(name_of, case.backups()))
    other = state_secrets.secret("x", state_secrets.payload(state_secrets.document(serial=2, resources=9)))
    case.harness.client.patch(SECRET, newest, {"data": other["data"]}, TEAM)
    answer = captf.on(case, "state restore --yes")
    assert "serial 2, is incomplete or damaged. Select an older one with --serial" in answer.text
    assert "captf.io/restore-state" not in case.annotations


def test_edit_that_was_never_stored_does_not_hide_a_damaged_newest_backup(
    captf: CommandLine, machine_case: Case
) -> None:
    case = machine_case
    case.provision()
    case.advance(60)
    write_outputs(case)
    case.settle()
    newest = max(map(name_of, case.backups()))
    case.advance(60)
    assert captf.run("state", "rm", case.kind, case.name, "x.r1", "--yes", "--no-wait").code == 0
    case.remove_secrets(case.states())
    other = state_secrets.secret("x", state_secrets.payload(state_secrets.document(serial=2, resources=9)))
    case.harness.client.patch(SECRET, newest, {"data": other["data"]}, TEAM)
    assert "serial 2, is incomplete or damaged" in captf.on(case, "state restore").text


def test_restore_of_a_live_object_previews_and_replaces_the_state(captf: CommandLine, case: Case) -> None:
    case.provision()
    case.advance(60)
    write_outputs(case)
    case.settle()
    answer = captf.on(case, "state restore --serial 1 --yes", between=manager(case))
    assert answer.code == 0, answer.text
    assert (
        "its state will be replaced with the backup with serial 1, taken 2026-01-01T00:00:00Z (1m)."
        in answer.text
    )
    assert "removed from the state: 1\n    x.r1\n" in answer.text
    assert "added to the state: none" in answer.text
    assert answer.text.endswith("Serial 1 is restored.\n")
    case.settle()
    assert captf.on(case, "state list").text == "x.r0\n"


@pytest.mark.parametrize(
    ("scenario", "outcome", "expected"),
    [
        (
            Scenario(given.held_deletion),
            "succeeded",
            "The current state is missing.|Serial 1 is restored.\nThe destroy starts next|"
            f"run captf top -n {TEAM}.",
        ),
        (Scenario(given.held_deletion), "failed", "the restore of serial 1 is not retried automatically"),
        (
            Scenario(situations.restore_failed),
            "succeeded",
            "Removing that request first|Serial 1 is restored.",
        ),
        (Scenario(situations.restore_not_found), "succeeded", "Serial 1 is restored."),
        (
            Scenario(
                given.provisioned,
                do.request_restore,
                do.settle,
                do.succeed_job,
                do.settle,
                do.delete_all_jobs,
            ),
            "failed",
            "is not retried automatically",
        ),
    ],
)
def test_restore_ignores_the_result_of_an_earlier_request(
    captf: CommandLine, case: Case, scenario: Scenario, outcome: Outcome, expected: str
) -> None:
    run_steps(case, scenario)
    answer = captf.on(case, f"state {RESTORE}", manager(case, outcome))
    assert answer.code == (outcome == "failed")
    assert all(part in answer.text for part in expected.split("|")), answer.text


@pytest.mark.parametrize(
    ("scenario", "words", "expected"),
    [
        (Scenario(situations.state_lost), "list", "has no state: there is no Secret tfstate-default-"),
        (Scenario(situations.corrupt), "show", "the state cannot be read (StateCorrupt)"),
        (Scenario(situations.encrypted), "list", "the state cannot be read (StateEncrypted)"),
        (Scenario(situations.inconsistent), "show", "the state cannot be read (StateInconsistent)"),
        (
            Scenario(given.provisioned, inject.forbidden_secret_lists),
            "list",
            f"forbidden: you may not list secrets in namespace {TEAM}.",
        ),
        (
            Scenario(given.held_deletion),
            "restore --serial 1",
            "cannot ask for confirmation without a terminal",
        ),
        (
            Scenario(given.provisioned),
            "restore --serial 9 -y",
            "no backup has this serial; complete backups: 1",
        ),
        (Scenario(given.provisioned, do.pause), RESTORE, "no restore starts until it is unpaused"),
        (Scenario(given.provisioned, do.mark_externally_managed), RESTORE, "is externally managed"),
        (Scenario(situations.deleted), RESTORE, "its state is readable: a restore would be ignored"),
        (Scenario(situations.retained), RESTORE, "deletionPolicy Retain: no restore starts"),
        (
            Scenario(situations.abandoned),
            RESTORE,
            "remove the annotation captf.io/abandon-infrastructure first",
        ),
        (Scenario(situations.foreign_state), RESTORE, "found the state of an earlier object"),
    ],
)
def test_impossible_request_fails_with_its_reason(
    captf: CommandLine, machine_case: Case, scenario: Scenario, words: str, expected: str
) -> None:
    run_steps(machine_case, scenario)
    answer = captf.on(machine_case, f"state {words}")
    assert (answer.code, expected in answer.text.splitlines()[-1]) == (1, True), answer.text
    assert "captf.io/restore-state" not in machine_case.annotations


def manager(case: Case, outcome: Outcome = "succeeded") -> Callable[[float], None]:
    """Return a callback that reconciles once between two polls and finishes any running restore Job."""

    def between(seconds: float) -> None:
        case.advance(seconds)
        case.reconcile()
        running = [job for job in case.jobs("restore") if not (job.get("status") or {}).get("conditions")]
        if running:
            case.end(outcome)

    return between


def test_sensitive_value_is_shown_exactly(captf: CommandLine, machine_case: Case) -> None:
    machine_case.provision()
    write_outputs(machine_case, password="a  b\u00a0c\u009b ü")
    assert '= "a  b\\u00a0c\\u009b ü"\n' in captf.on(machine_case, "state show --show-sensitive").text


def test_backups_fit_a_terminal_of_80_columns(
    captf: CommandLine, machine_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine_case.provision()
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr("captf_controllers.cli.state_commands.on_terminal", lambda: True)
    head, row = captf.on(machine_case, "state backups").text.splitlines()
    assert (head.split()[-1], row.split()[-1], len(head) <= 80) == ("CHECK", "ok", True)
