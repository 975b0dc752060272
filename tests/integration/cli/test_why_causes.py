"""``captf why`` gets each cause as a value, and still understands the messages of older runners and managers."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM
from tests.support.steps import do, given, inject, reconcile, run_steps

from captf_controllers.advice.classification import classify
from captf_controllers.reconcile import rejected_requests
from captf_controllers.runner.protocol.result import RENAMED
from captf_controllers.status.rejections import safe_message

OLD, NEW = "registry.terraform.io/hashicorp/vsphere", "registry.terraform.io/vmware/vsphere"
REWORDED = "a message in other words"
#: These quote v0.10.0.
OLD_RENAMED = 'cannot find module.role.vm.a under its stored name: "m1" is now "other". Nothing was changed'
OLD_MOVED = f"The state names a provider that the image lacks: {OLD} (the image has {NEW}). Use captf state"
#: The program that reports the cause only in the text of its message.
WRITERS = pytest.mark.parametrize("older", ["none", "runner", "manager"])


def start_apply(case: Case) -> None:
    case.add()
    case.settle()


def start_refresh(case: Case) -> None:
    case.provision()
    case.annotate(refresh_requested_at="now")
    case.settle()


def start_destroy(case: Case) -> None:
    case.provision()
    case.delete()
    case.settle()


def store_as_older_manager(case: Case) -> None:
    """Remove the facts that v0.10.0 did not store."""
    facts = [
        {key: value for key, value in one.items() if key not in ("movedProviders", "rejection")}
        for one in case.status["conditionFacts"]
        if one["type"] != "RequestRejected"
    ]
    for one in facts:
        if one.get("cause") == "Renamed":
            del one["cause"]
    patch = {"status": {"conditionFacts": facts}}
    case.harness.client.patch(KINDS[case.kind], case.name, patch, TEAM, subresource="status")


def fail(case: Case, older: str, outcome: Any, old_text: str, values: dict[str, Any], **more: Any) -> None:
    """End the running Job. If no program is older, only `values` show the cause."""
    if older == "none":
        case.end(outcome, tail=REWORDED, error_fields=values, **more)
    else:
        error = {"kind": "step" if outcome == "failed" else outcome, "tail": old_text}
        if outcome == "failed":
            error["step"] = more["steps"][-1]
        result = {"version": 1, "error": error, "verification": more.get("verification")}
        case.end(outcome, message=json.dumps(result), **more)
    case.settle()
    if older == "manager":
        store_as_older_manager(case)


@WRITERS
@pytest.mark.parametrize("start", [start_apply, start_refresh, start_destroy])
def test_resource_with_another_name_gets_its_own_advice(
    captf: CommandLine, machine_case: Case, start: Callable[[Case], None], older: str
) -> None:
    start(machine_case)
    verification = {"credentials": "a" * 24} | ({"stop": "renamed"} if older == "none" else {"blocked": True})
    fail(machine_case, older, "blocked", OLD_RENAMED, {"cause": RENAMED}, verification=verification)
    ends = [finding["ends"] for finding in captf.why(machine_case)["findings"]]
    assert any(one.startswith("the resource has its stored name again") for one in ends)
    causes = [one.get("cause") for one in machine_case.status["conditionFacts"]]
    assert ("Renamed" in causes) == (older != "manager")


@WRITERS
@pytest.mark.parametrize("start", [start_apply, start_destroy])
def test_moved_provider_is_offered_for_replacement(
    captf: CommandLine, machine_case: Case, start: Callable[[Case], None], older: str
) -> None:
    start(machine_case)
    fail(machine_case, older, "failed", OLD_MOVED, {"moved_providers": [[OLD, NEW]]}, steps=("init",))
    command = f"captf state replace-provider terraformmachine m1 -n {TEAM} {OLD} {NEW}"
    assert command in captf.commands(machine_case)


@pytest.mark.parametrize("address", ["--yes", "", f"{NEW}\n", f"{NEW}{'x' * 512}"])
def test_invalid_provider_address_is_not_offered(
    captf: CommandLine, machine_case: Case, address: str
) -> None:
    start_apply(machine_case)
    fail(machine_case, "none", "failed", "", {"moved_providers": [[OLD, address]]}, steps=("init",))
    assert captf.why(machine_case)["findings"][0]["code"] == "ApplyFailed"
    assert "replace-provider" not in str(captf.commands(machine_case))


@pytest.mark.parametrize("older", ["none", "manager"])
def test_rejection_is_reported_once_only_if_another_finding_quotes_it(
    captf: CommandLine, machine_case: Case, monkeypatch: pytest.MonkeyPatch, older: str
) -> None:
    case = machine_case
    if older == "none":
        monkeypatch.setattr(
            rejected_requests, "rejection_message", lambda error: f"No: {safe_message(error)}"
        )
    run_steps(case, given.provisioned, do.delete, inject.exceeded_job_quota, reconcile.raises())
    (stored,) = (one for one in case.status["conditionFacts"] if one["type"] == "RequestRejected")
    assert "quota" in stored["rejection"]
    if older == "manager":
        store_as_older_manager(case)
    assert [finding["code"] for finding in captf.why(case)["findings"]] == ["DestroyDue"]

    conditions = [one for one in case.status["conditions"] if one["type"] == "RequestRejected"]
    only_rejected = case.object | {"status": case.status | {"conditions": conditions}}
    assert classify(only_rejected).summary == f"a request is rejected: {stored['rejection']}"
