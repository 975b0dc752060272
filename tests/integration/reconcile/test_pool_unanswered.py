"""A member whose creation got no response is held until a user confirms, and the rest of its pool keeps working."""

from __future__ import annotations

import json
import re

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import CloudPool, address
from tests.support.pool_edits import confirm
from tests.support.pool_machines import NAME, POOL

from captf_controllers.api import names
from captf_controllers.api.annotations import CONFIRM_NO_RESOURCES, MANAGED_BY, PAUSED
from captf_controllers.api.kinds import (
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_MACHINE_POOL_MACHINE,
)
from captf_controllers.api.ledger_keys import UNCONFIRMED_APPLY
from captf_controllers.api.storage_keys import UNANSWERED_JOB
from captf_runtime.objects import JOB, POD, SECRET, annotations_of, is_deleting, name_of


def scale_out_without_response(harness: Harness) -> CloudPool:
    """Return a pool with a running member, whose next apply gets no response to the creation of a second one."""
    pool = CloudPool(harness)
    pool.start(1, "ab")
    pool.run_until_ready()
    pool.full_zones = {"b"}
    pool.loses_responses = True
    pool.change(replicas=2)
    return pool


@pytest.fixture
def pool(harness: Harness) -> CloudPool:
    """A pool with a running member, and with one whose creation has timed out. The cloud has recovered since."""
    pool = scale_out_without_response(harness)
    pool.run(3)
    pool.full_zones = set()
    return pool


def test_member_is_neither_retried_nor_replaced_until_the_confirmation(pool: CloudPool) -> None:
    (held,) = pool.failing()
    pool.set_conditions(
        held, HealthCheckSucceeded="False/NodeStartupTimeout", OwnerRemediated="False/Waiting"
    )
    pool.run(10, seconds=600)
    assert (len(pool.servers), pool.terminating()) == (1, [])

    pool.set_conditions(held)
    confirm(pool, held, pool.condition()[1])
    pool.run_until_ready()
    assert held in pool.servers
    assert annotations_of(pool.members()[held]).keys().isdisjoint({CONFIRM_NO_RESOURCES, UNANSWERED_JOB})


def fail_apply_unseen(pool: CloudPool) -> tuple[str, str]:
    """Let the apply of the scale-out fail without a reconcile after it. Return its Job and the new member."""
    pool.harness.settle(POOL, NAME)
    job = name_of(pool.harness.running_job(NAME))
    (member,) = pool.members().keys() - pool.servers.keys()
    pool.tick()
    pool.full_zones = set()
    assert UNANSWERED_JOB not in annotations_of(pool.members()[member])
    return job, member


@pytest.mark.parametrize("lost", ["pod", "pod and Job", "pod, Job and status"])
def test_hold_does_not_depend_on_the_result_of_the_job(harness: Harness, lost: str) -> None:
    pool = scale_out_without_response(harness)
    job, held = fail_apply_unseen(pool)
    harness.client.delete(POD, f"{job}-x7k2p", TEAM, propagation_policy="Background")
    if "Job" in lost:
        harness.client.delete(JOB, job, TEAM, propagation_policy="Background")
    if "status" in lost:
        patch = {"status": {"activeJob": None}}
        harness.client.patch(TERRAFORM_MACHINE_POOL, NAME, patch, TEAM, subresource="status")
    pool.run(8, seconds=600)
    assert held not in pool.servers

    confirm(pool, held, pool.condition()[1])
    pool.run_until_ready()
    assert held in pool.servers


def test_member_without_an_object_holds_the_whole_pool(harness: Harness) -> None:
    pool = scale_out_without_response(harness)
    _, held = fail_apply_unseen(pool)
    harness.client.patch(TERRAFORM_MACHINE_POOL_MACHINE, held, {"metadata": {"finalizers": None}}, TEAM)
    harness.client.delete(TERRAFORM_MACHINE_POOL_MACHINE, held, TEAM, propagation_policy="Background")
    pool.run(4, seconds=600)
    status, message = pool.condition("StateReadable")
    assert (status, len(pool.servers)) == ("False/ApplyOutcomeUnknown", 1)
    assert held in message


def test_failed_creation_whose_progress_record_is_lost_holds_the_whole_pool(harness: Harness) -> None:
    pool = scale_out_without_response(harness)
    harness.settle(POOL, NAME)
    (member,) = pool.members().keys() - pool.servers.keys()
    durable = names.durable_inputs_secret(POOL, NAME)
    harness.client.patch(SECRET, durable, {"metadata": {"finalizers": None}}, TEAM)
    harness.client.delete(SECRET, durable, TEAM, propagation_policy="Background")
    harness.finish_job(harness.running_job(NAME), "failed", failed_creations=[address(member)])
    pool.full_zones = set()
    pool.run(6, seconds=600)
    assert (pool.condition("StateReadable")[0], len(pool.servers)) == ("False/ApplyOutcomeUnknown", 1)

    job = annotations_of(harness.get(POOL, NAME))[UNCONFIRMED_APPLY]
    harness.patch(POOL, NAME, {"metadata": {"annotations": {CONFIRM_NO_RESOURCES: job}}})
    pool.run_until_ready()
    assert len(pool.servers) == 2


def test_job_of_0_12_0_names_the_member_in_its_result(harness: Harness) -> None:
    pool = scale_out_without_response(harness)
    harness.settle(POOL, NAME)
    (held,) = pool.members().keys() - pool.servers.keys()
    error = {"kind": "step", "step": "apply", "resources": [f"{address(held)}: the creation got no response"]}
    result = {"version": 1, "steps": [{"name": "apply", "exit": 1, "seconds": 9}], "error": error}
    harness.finish_job(harness.running_job(NAME), "failed", message=json.dumps(result))
    pool.full_zones = set()
    pool.run(8, seconds=600)
    assert held not in pool.servers
    assert UNANSWERED_JOB in annotations_of(pool.members()[held])


def test_hold_survives_a_move_that_has_waited_for_the_apply(harness: Harness) -> None:
    pool = scale_out_without_response(harness)
    harness.settle(POOL, NAME)
    (held,) = pool.members().keys() - pool.servers.keys()
    assert harness.get(POOL, NAME)["status"]["activeJob"]["operation"] == "apply"
    harness.patch(POOL, NAME, {"metadata": {"annotations": {PAUSED: ""}}})
    pool.run(2)
    pool.full_zones = set()

    pool.restore_and_unpause()
    pool.run(8, seconds=600)
    assert held not in pool.servers

    confirm(pool, held, pool.condition()[1])
    pool.run_until_ready()
    assert held in pool.servers


@pytest.mark.parametrize("rounds_between", [4, 0])
def test_deleted_member_stays_while_the_pool_replaces_another_one(
    pool: CloudPool, rounds_between: int
) -> None:
    (held,) = pool.failing()
    (running,) = pool.servers
    pool.change(replicas=1)
    pool.run(rounds_between)
    pool.delete_machine(running)
    pool.run(12, seconds=61)
    (replacement,) = pool.servers
    assert replacement not in (held, running)
    assert is_deleting(pool.members()[held])

    confirm(pool, held, pool.condition()[1])
    pool.run_until_ready()
    assert held not in pool.members()


@pytest.mark.parametrize("is_external", [False, True], ids=["Retain", "externally managed"])
def test_hold_survives_retain_and_adopt(pool: CloudPool, harness: Harness, is_external: bool) -> None:
    (held,) = pool.failing()
    pool.run(3)
    if is_external:
        harness.patch(POOL, NAME, {"metadata": {"annotations": {MANAGED_BY: "someone"}}})
    pool.retain_and_adopt()
    pool.run(4, seconds=600)
    status, message = pool.condition("StateReadable")
    assert (status, len(pool.servers)) == ("False/ApplyOutcomeUnknown", 1)
    assert held in message

    (job,) = set(re.findall(rf"{CONFIRM_NO_RESOURCES}=([\w-]+)", message))
    harness.patch(POOL, NAME, {"metadata": {"annotations": {CONFIRM_NO_RESOURCES: job}}})
    pool.run(2)
    pool.run_until_ready()
    assert (len(pool.servers), pool.destroyed) == (2, [])


def test_destroy_of_the_pool_waits_for_the_confirmation(pool: CloudPool, harness: Harness) -> None:
    (held,) = pool.failing()
    pool.run(3)
    pool.delete(TERRAFORM_MACHINE_POOL, NAME)
    harness.reconcile(POOL, NAME)
    for machine in pool.machines():
        pool.finish_drain(machine)
    harness.settle(POOL, NAME)
    assert "activeJob" not in harness.get(POOL, NAME)["status"]

    confirm(pool, held, pool.condition("Deleting")[1])
    harness.settle(POOL, NAME)
    assert harness.get(POOL, NAME)["status"]["activeJob"]["operation"] == "destroy"
