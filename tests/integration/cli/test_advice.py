"""The advice of ``captf why`` is ordered, safe for an unknown cause, and compatible for users with any permissions."""

from __future__ import annotations

import gzip
import re
from collections.abc import Iterable
from typing import Any

import pytest
from tests.integration.cli.checks import check_failed, inspect
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.situations import DELETIONS, LIVE, paused_deletion

from captf_controllers.advice import recovery
from captf_controllers.advice.catalog import CATALOG
from captf_controllers.api.owner import Owner
from captf_controllers.api.reasons import REASONS
from captf_controllers.cli.why.explanation import explain
from captf_controllers.state.parsing import MAX_STATE_BYTES
from captf_controllers.status.observation import Observation
from captf_runtime.testing.faults import Match, forbidden

KEYS = sorted({*CATALOG, *((reason, "") for reason in REASONS)})
READS = re.compile(r"kubectl (get|logs|describe) |captf (why|logs|plan show|state (list|backups|retained)) ")


def changes(commands: Iterable[str]) -> list[str]:
    """Return the commands that change something. Only a reader of Secrets learns the serials of the backups."""
    return [
        re.sub(r"restore-state=\d+", "restore-state=<serial>", one)
        for one in commands
        if not READS.match(one)
    ]


def deny_secrets(case: Case) -> None:
    case.harness.server.faults.add(Match(resource="secrets"), forbidden())


@pytest.mark.parametrize("situation", [LIVE["healthy"], DELETIONS["destroy failed"]])
def test_every_reason_has_the_same_advice_without_secrets(
    captf: CommandLine, machine_case: Case, situation
) -> None:
    def advice(cause_override: str = "") -> dict[tuple[str, str], list[str]]:
        found = inspect(captf, machine_case)
        found.client = machine_case.harness.client
        return {
            (reason, cause): changes(
                command
                for option in explain(
                    found,
                    Observation("", "False", reason, "", "j", cause_override or cause),
                    abandonable=found.deleting,
                ).options
                for command in option.commands
            )
            for reason, cause in KEYS
        }

    situation(machine_case)
    of_administrator = advice()
    harmless = re.compile(r'captf (retry|refresh|drift) |"Retain"|restore-state-$')
    assert [
        one for offered in advice("FromANewerManager").values() for one in offered if not harmless.search(one)
    ] == []
    deny_secrets(machine_case)
    assert advice() == of_administrator


def oversized(case: Case) -> None:
    case.provision()
    payload = gzip.compress(b'{"version": 4' + b" " * MAX_STATE_BYTES + b"}", 1)
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=payload)
    case.restore(99)  # The advice for this request must not offer another backup either.


def oversized_and_deleted(case: Case) -> None:
    oversized(case)
    case.delete()


@pytest.mark.parametrize("situation", [*DELETIONS.values(), *LIVE.values(), oversized, oversized_and_deleted])
def test_user_without_secrets_gets_no_step_that_an_administrator_does_not(
    captf: CommandLine, case: Case, situation
) -> None:
    situation(case)
    case.settle()
    complete, has_backups = changes(captf.commands(case)), bool(case.backups())
    deny_secrets(case)
    # Without a backup, no serial exists that the user could fill in.
    limited = [one for one in changes(captf.commands(case)) if has_backups or "<serial>" not in one]
    assert set(limited) <= set(complete)
    if situation in (oversized, oversized_and_deleted):
        assert "restore-state=" not in str(complete)
        assert "captf state rm" in str(captf.why(case)["findings"][0]["exits"])


@pytest.mark.parametrize(
    "typo", [{"when": "deleting deletng"}, {"unless": "deletng"}, {"setting": "$deletng"}]
)
def test_option_with_a_misspelled_placeholder_is_rejected(typo: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="unknown placeholder deletng:"):
        recovery.Option("retry", **typo)


def test_context_with_a_misspelled_placeholder_is_rejected() -> None:
    with pytest.raises(ValueError, match="unknown placeholder deletng:"):
        recovery.context_of(Owner("TerraformMachine", "team", "m1", "uid"), deletng=True)


def test_retain_and_then_abandon_are_the_last_options() -> None:
    last = (*recovery.RETAIN, recovery.ABANDON)
    for key, advice in CATALOG.items():
        assert recovery.ABANDON not in advice.options or advice.options[-len(last) :] == last, key


#: These options end a deletion without a destroy, or are offered only for an object that is not terminating.
WITHOUT_DESTROY = (
    *recovery.RETAIN,
    recovery.ABANDON,
    recovery.ABANDON_ANYWAY,
    recovery.ABANDON_RETAINED,
    recovery.DELETE_RETAINED,
    recovery.INCLUDE_IN_MOVE,
    recovery.RELEASE,
)
ONLY_WHILE_LIVE = (
    *recovery.APPROVE,
    *recovery.APPROVE_UNTESTED,
    *recovery.END_VMS,
    *recovery.KEEP_VMS,
    recovery.CHECK_DRIFT,
    recovery.FIX_SOURCES,
    recovery.GIVE_UP_SHARED_INSTANCE,
    recovery.MANAGE_AGAIN,
    recovery.MOVE_BACK,
    recovery.REFRESH,
    recovery.REMEDIATE,
)


def test_every_option_that_lets_a_destroy_start_says_so() -> None:
    options = {option for advice in CATALOG.values() for option in advice.options}
    silent = []
    for option in options - {*WITHOUT_DESTROY, *ONLY_WHILE_LIVE}:
        context = {name: name == "deleting" or name != option.unless for name in recovery.PLACEHOLDERS}
        if (shown := option.render(context)) is None:
            assert option.unless == "deleting"
            continue
        only_reads = shown.commands and all(READS.match(one) or " | jq " in one for one in shown.commands)
        if not only_reads and "destroy" not in shown.purpose:
            silent.append(shown.purpose)
    assert silent == []


@pytest.mark.parametrize(("policy", "destroys"), [("Destroy", True), ("Retain", False)])
def test_unpause_of_a_terminating_object_names_the_destroy_unless_it_is_retained(
    captf: CommandLine, machine_case: Case, policy: str, destroys: bool
) -> None:
    paused_deletion(machine_case)
    machine_case.spec(deletionPolicy=policy)
    (option,) = captf.why(machine_case)["findings"][0]["exits"]
    assert ("destroy" in option["purpose"]) == destroys


def test_person_gets_the_commands_that_ask_and_a_script_gets_those_that_do_not(
    captf: CommandLine, machine_case: Case
) -> None:
    def printed() -> list[str]:
        return re.findall(r"(?m)^     (.+)", captf.on(case, "why").text)

    DELETIONS["state lost"](case := machine_case)
    restore, retain, abandon = printed()
    assert restore == f"captf state restore terraformmachine m1 -n {TEAM} --serial 1"
    for command, resources in (
        (restore, "resources in the new state"),
        (retain, "Resources that keep running"),
        (abandon, "Resources that keep running"),
    ):
        answer = captf.run(*command.split()[1:]).text
        assert resources in answer
        assert "cannot ask for confirmation without a terminal" in answer
    assert [command.split()[0] for command in captf.commands(case)] == ["kubectl"] * 3

    deny_secrets(case)
    assert printed() == captf.commands(case), "captf state restore needs the Secrets"


def test_failed_check_of_a_machine_offers_the_changed_field_that_it_ignores(
    captf: CommandLine, machine_case: Case
) -> None:
    check_failed(case := machine_case)
    case.settle()
    assert "use-current" not in str(captf.commands(case))
    case.spec(jobs={"env": [{"name": "ENDPOINT", "value": "https://new.example.com"}]})
    assert " captf.io/use-current=jobs.env " in str(captf.commands(case))
