"""A pod, or a pod and its Job, is deleted before the manager has read the result, and a second fault follows.

The state machine has neither a pool with members nor a module that forgets a resource. For these two facts the cases
can be listed, so the tests try them all. Only the durable inputs Secret has the fact in each case.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable

import pytest
from tests.chaos.cloud import noted_ids
from tests.support import cluster_backup, state_secrets
from tests.support.cluster_backup import RestoreOptions, Tool
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, KINDS, OPERATOR, OUTPUTS, TEAM, Harness
from tests.support.environment.observers import Crash
from tests.support.pool_cloud import CloudPool
from tests.support.pool_machines import NAME, POOL
from tests.support.steps import do

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.annotations import CONFIRM_NO_RESOURCES, PAUSED
from captf_runtime.objects import JOB, POD, SECRET, Kind, name_of

Fault = Callable[[Harness, str, str], object]
DISK = "vol-7"


def restart_manager(harness: Harness, kind: str, name: str) -> None:
    harness.restart()


def rotate_key(harness: Harness, kind: str, name: str) -> None:
    harness.client.patch(SECRET, f"{IDENTITY}-credentials", {"data": {"TOKEN": "bmV3"}}, OPERATOR)


def pause(harness: Harness, kind: str, name: str) -> None:
    for value in ("", None):
        harness.patch(kind, name, {"metadata": {"annotations": {PAUSED: value}}})
        harness.settle(kind, name)


def lose_status(harness: Harness, kind: str, name: str) -> None:
    patch = {"status": dict.fromkeys(harness.get(kind, name)["status"])}
    harness.client.patch(KINDS[kind], name, patch, TEAM, subresource="status")


def restore(options: RestoreOptions) -> Fault:
    def lose_and_restore(harness: Harness, kind: str, name: str) -> None:
        backup = cluster_backup.take_backup(harness)
        cluster_backup.lose_namespace(harness)
        cluster_backup.restore_backup(harness, backup, options)
        harness.restart()

    return lose_and_restore


FAULTS: dict[str, Fault] = {
    "restart": restart_manager,
    "rotation": rotate_key,
    "pause": pause,
    "lost status": lose_status,
    "etcd snapshot": restore(RestoreOptions(Tool.ETCD)),
    "Velero": restore(RestoreOptions(Tool.VELERO)),
    "Velero with the status": restore(RestoreOptions(Tool.VELERO, status=True)),
}


def delete_unread(harness: Harness, job: str, lost: list[Kind]) -> None:
    for kind in lost:
        name = job if kind == JOB else f"{job}-x7k2p"
        harness.client.delete(kind, name, TEAM, propagation_policy="Background")


def lose_result_of_unanswered_creation(harness: Harness, lost: list[Kind], fault: Fault) -> None:
    """A pool scales out, and the creation of the new member gets no response. No apply may repeat it."""
    pool = CloudPool(harness)
    pool.start(1, "ab")
    pool.run_until_ready()
    running = set(pool.servers)
    pool.full_zones = {"b"}
    pool.loses_responses = True
    pool.change(replicas=2)
    pool.settle()
    job = name_of(harness.running_job(NAME))
    (held,) = pool.members().keys() - running
    pool.tick()
    pool.full_zones = set()
    delete_unread(harness, job, lost)
    fault(harness, POOL, NAME)
    pool.settle()
    harness.advance(600)  # After a crash, the manager then deletes a Job that has no Secret.
    pool.settle()
    pool.run(8, seconds=600)
    assert pool.servers.keys() == running
    message = pool.condition()[1]
    assert held in message
    assert f"{CONFIRM_NO_RESOURCES}={job}" in message


def store_disks(case: Case, *ids: str) -> None:
    serial = case.harness.serial(case.kind, case.name) + 1
    document = json.loads(state_secrets.document(serial=serial, outputs=OUTPUTS[case.kind]))
    document["resources"] += (
        {"mode": "managed", "type": "hv_disk", "name": "a", "instances": [{"attributes": {"id": one}}]}
        for one in ids
    )
    payload = state_secrets.payload(json.dumps(document).encode())
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=payload)


def lose_result_of_forgotten_disk(harness: Harness, lost: list[Kind], fault: Fault) -> None:
    """An apply removes a disk from the state and leaves it running. A note must name its ID."""
    case = Case(harness, "TerraformCluster")
    case.provision()
    store_disks(case, DISK)
    case.settle()
    do.change_variables(case)
    case.settle()
    job = name_of(case.job("apply"))
    listed = {"metadata": {"annotations": {ledger_keys.FORGOTTEN: json.dumps({"addresses": ["hv_disk.a"]})}}}
    harness.client.patch(SECRET, names.durable_inputs_secret(case.kind, case.name), listed, TEAM)
    case.end(forgotten=["hv_disk.a"])
    delete_unread(harness, job, lost)
    fault(harness, case.kind, case.name)
    case.settle()
    case.advance(600)
    case.settle()
    assert noted_ids(harness.reader.list(SECRET, TEAM)) == {DISK}


Scenario = Callable[[Harness, list[Kind], Fault], None]
pytestmark = [
    pytest.mark.parametrize("scenario", [lose_result_of_unanswered_creation, lose_result_of_forgotten_disk]),
    pytest.mark.parametrize("lost", [[POD], [POD, JOB]], ids=["pod", "pod and Job"]),
]


@pytest.mark.parametrize("fault", FAULTS)
def test_fact_survives_a_second_fault(
    harness: Harness, scenario: Scenario, lost: list[Kind], fault: str
) -> None:
    scenario(harness, lost, FAULTS[fault])


def test_fact_survives_a_crash_after_each_write(
    harness: Harness, scenario: Scenario, lost: list[Kind]
) -> None:
    crashes: list[int] = []

    def crash(write: int) -> None:
        if write == len(crashes) + 1:
            crashes.append(write)
            raise Crash

    def crash_one_write_later(harness: Harness, kind: str, name: str) -> None:
        harness.write_watch.watch(crash)
        try:
            harness.settle(kind, name)
        except Crash:
            harness.restart()
        harness.write_watch.watch(None)

    for attempt in itertools.count(1):
        harness.reset()
        scenario(harness, lost, crash_one_write_later)
        if len(crashes) < attempt:
            break
    assert crashes
