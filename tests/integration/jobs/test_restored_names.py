"""After a restore, Jobs compare the name of every resource until a check or an apply has succeeded."""

from __future__ import annotations

import json

from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.kinds import MACHINE
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_runtime.objects import format_time, name_of

MARK = {"metadata": {"annotations": AFTER_RESTORE}}


def restore(case: Case) -> None:
    case.provision()
    case.patch(MARK)


def next_job_compares_every_name(case: Case, op: str) -> bool:
    case.advance(1)
    case.settle()
    files = case.files_of(names.per_run_secret(name_of(case.job(op))))
    return json.loads(files[REQUEST_FILE])["is_restored"]


def check_compares_every_name(case: Case, request: str) -> bool:
    case.patch({"metadata": {"annotations": {"captf.io/refresh-requested-at": request}}})
    return next_job_compares_every_name(case, "refresh")


def test_destroy_compares_every_name(case: Case) -> None:
    restore(case)
    case.delete()
    assert next_job_compares_every_name(case, "destroy")


def test_checks_compare_every_name_until_one_succeeds(case: Case) -> None:
    restore(case)
    assert check_compares_every_name(case, "1")
    case.end("failed")
    case.settle()
    case.advance(120)
    assert check_compares_every_name(case, "2")
    case.end()
    case.settle()
    assert ledger_keys.RESTORED not in case.annotations
    assert not check_compares_every_name(case, "3")


def test_mark_changes_no_status_and_starts_no_job(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    now = format_time(case.harness.clock.now())
    ready = {"type": "NodeReady", "status": "True", "reason": "NodeReady", "lastTransitionTime": now}
    change = {"status": {"nodeRef": {"name": case.name}, "conditions": [ready]}}
    case.harness.client.patch(MACHINE, case.name, change, TEAM, subresource="status")
    delay, status = case.settle(), case.status
    case.patch(MARK)
    assert (case.settle(), case.status, case.unfinished_jobs()) == (delay, status, [])
    case.advance(660)
    case.settle()
    assert case.status_and_reason("InfrastructureHealthy") == "True/Healthy"
