"""After a restore, Jobs compare the names of the resources for which no Ready Node vouches."""

from __future__ import annotations

import json

import pytest
from tests.support import state_secrets
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.pool_machines import NAME, POOL, MemberPool, pool_outputs

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.kinds import MACHINE
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_controllers.runner.plan.missing import ALL_RESOURCES, resource_id
from captf_controllers.runner.plan.verification_request import REQUEST_FILE
from captf_runtime.objects import Object, format_time, name_of

EVERYTHING = {"restored": [ALL_RESOURCES]}
MARK = {"metadata": {"annotations": AFTER_RESTORE}}
REFRESH = {"metadata": {"annotations": {"captf.io/refresh-requested-at": "1"}}}


def restore(case: Case) -> None:
    case.provision()
    case.patch(MARK)


def losses_of(case: Case, job: Object) -> Object:
    return dict(json.loads(case.files_of(names.per_run_secret(name_of(job)))[REQUEST_FILE]).get("losses", {}))


def losses_of_next_job(case: Case, op: str) -> Object:
    case.advance(1)
    case.settle()
    return losses_of(case, case.job(op))


def report_node(case: Case, status: str = "", reason: str = "") -> None:
    now = format_time(case.harness.clock.now())
    condition = {"type": "NodeReady", "status": status, "reason": reason, "lastTransitionTime": now}
    change = {"status": {"nodeRef": {"name": case.name}, "conditions": [condition] if status else []}}
    case.harness.client.patch(MACHINE, case.name, change, TEAM, subresource="status")


def test_destroy_compares_every_name(case: Case) -> None:
    restore(case)
    case.delete()
    assert losses_of_next_job(case, "destroy") == EVERYTHING


def test_only_the_check_of_a_machine_compares_every_name(case: Case) -> None:
    restore(case)
    case.patch(REFRESH)
    assert losses_of_next_job(case, "refresh") == (EVERYTHING if case.kind == "TerraformMachine" else {})


def test_mark_lasts_until_a_check_succeeds(case: Case) -> None:
    restore(case)
    case.patch(REFRESH)
    losses_of_next_job(case, "refresh")
    case.end("failed")
    case.settle()
    assert ledger_keys.RESTORED in case.annotations
    case.advance(120)
    case.patch({"metadata": {"annotations": {"captf.io/refresh-requested-at": "2"}}})
    losses_of_next_job(case, "refresh")
    case.end()
    case.settle()
    assert ledger_keys.RESTORED not in case.annotations


def test_mark_is_no_loss_for_the_manager(machine_case: Case) -> None:
    """The health, the metrics and the timers of a miss all depend on the record of losses or on the state."""
    case = machine_case
    case.provision()
    report_node(case, "True", "NodeReady")
    delay, status = case.settle(), case.status
    case.patch(MARK)
    assert (case.settle(), case.status, case.unfinished_jobs()) == (delay, status, [])
    case.advance(660)
    case.settle()
    assert ledger_keys.MISSING_RESOURCES not in case.annotations
    assert case.status_and_reason("InfrastructureHealthy") == "True/Healthy"


@pytest.mark.parametrize("unread", [(), ("Unknown", "ConnectionDown")], ids=["no condition", "not connected"])
@pytest.mark.parametrize("is_ready", [True, False])
def test_job_waits_a_minute_for_a_node_that_may_vouch(
    machine_case: Case, unread: tuple[str, ...], is_ready: bool
) -> None:
    case = machine_case
    restore(case)
    report_node(case, *unread)
    case.patch(REFRESH)
    case.settle()
    assert case.unfinished_jobs() == []
    if is_ready:
        report_node(case, "True", "NodeReady")
    else:
        case.advance(60)
    assert losses_of_next_job(case, "refresh") == ({} if is_ready else EVERYTHING)


def test_pool_compares_the_names_of_the_members_without_a_ready_node(harness: Harness) -> None:
    pool = MemberPool(harness)
    pool.create()
    down, ready = pool.members()
    document = json.loads(state_secrets.document(serial=9, outputs=pool_outputs([down, ready])))
    document["resources"][-1]["instances"] = [{"index_key": down}, {"index_key": ready}]
    harness.write_state(POOL, NAME, payload=state_secrets.payload(json.dumps(document).encode()))
    pool.set_conditions(down, NodeReady="Unknown/NodeReadyUnknown")
    harness.patch(POOL, NAME, MARK)
    harness.patch(POOL, NAME, REFRESH)
    harness.advance(1)
    pool.settle()
    job = harness.running_job(NAME, op="refresh")
    assert losses_of(Case(harness, POOL), job) == {"restored": [resource_id(down)]}
