"""A check that cannot pull the pinned digest runs the tag. That may be other code, so its outputs replace nothing."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case, image_of
from tests.support.environment import IMAGE, OUTPUTS, Harness, Outcome
from tests.support.pool_cloud import CloudPool
from tests.support.pool_machines import NAME, POOL, pool_outputs

from captf_controllers.api.annotations import REFRESH_REQUESTED_AT
from captf_controllers.ledger.per_run import read_verification_request
from captf_runtime.objects import Object, format_time

REMEDIATION = {"annotateMachine": True, "unhealthyThreshold": 1}
TERMINATED = {"health": {"state": "terminated", "healthy": False}}
DRIFT = {"create": 1, "update": 0, "replace": 0, "delete": 1, "resources": ["module.role.vm.node"]}


class PoolCase(Case):
    """The object of a `CloudPool`."""

    name = NAME


def start_check(case: Case, after: float = 1) -> None:
    case.advance(after)
    case.patch({"metadata": {"annotations": {REFRESH_REQUESTED_AT: format_time(case.harness.clock.now())}}})
    case.settle()


def fall_back(case: Case, after: float = 1) -> None:
    """Start a check that runs the tag."""
    start_check(case, after)
    case.block_pod(seconds=120)
    case.end_stopped()
    assert image_of(case.job()) == IMAGE


def finish_check(case: Case, outputs: Object | None = None, outcome: Outcome = "succeeded") -> None:
    case.advance(1)
    case.end(outcome)
    if outputs is not None:
        case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind] | outputs)
    case.settle()


def requested_replacements(harness: Harness) -> int:
    return len(harness.events.of("RemediationRequested"))


def missing(address: str) -> Object:
    entry = {"address": address, "is_confirmed": True}
    return {"captf_missing": {"entries": [entry], "addresses": [address]}}


@pytest.fixture
def machine(machine_case: Case) -> Case:
    machine_case.provision(remediation=REMEDIATION)
    fall_back(machine_case)
    return machine_case


@pytest.mark.parametrize(
    "outputs",
    [
        *(
            {"health": {"state": one, "healthy": False}}
            for one in ("terminated", "stopped", "degraded", "running")
        ),
        {"provider_id": None},
    ],
    ids=str,
)
def test_machine_is_replaced_only_when_the_digest_confirms_the_report(machine: Case, outputs: Object) -> None:
    finish_check(machine, outputs)
    start_check(machine, after=200)
    finish_check(machine)
    assert machine.status_and_reason("InfrastructureHealthy") == "Unknown/HealthUnknown"
    assert "status.source.imageDigest" in machine.message("InfrastructureHealthy")

    start_check(machine, after=600)
    assert image_of(machine.job()) != IMAGE
    finish_check(machine, outcome="failed")
    assert not requested_replacements(machine.harness), "the state still has the outputs of the tag"

    for _ in range(2):
        start_check(machine, after=100)
        finish_check(machine)
    assert requested_replacements(machine.harness) == 1


def test_runner_knows_whether_it_runs_the_tag(machine: Case) -> None:
    def is_fallback() -> bool:
        found = read_verification_request(machine.harness.client, machine.job())
        assert found is not None
        return found[1].is_fallback

    assert is_fallback()
    finish_check(machine)
    start_check(machine, after=600)
    assert not is_fallback()


def test_missing_record_does_not_confirm_the_report(machine: Case) -> None:
    finish_check(machine, TERMINATED | missing("module.role.record.a"))
    assert machine.status_and_reason("InfrastructureHealthy") == "False/InstanceDegraded"
    assert not requested_replacements(machine.harness)


@pytest.fixture
def pool(harness: Harness) -> CloudPool:
    pool = CloudPool(harness)
    pool.start(2, "a")
    harness.patch("TerraformCluster", "prod", {"spec": {"defaults": {"remediation": REMEDIATION}}})
    pool.run_until_ready(seconds=1)
    fall_back(PoolCase(harness, POOL))
    return pool


def test_members_keep_their_machines_and_nodes(pool: CloudPool) -> None:
    finish_check(PoolCase(pool.harness, POOL), pool_outputs([]))
    assert (pool.published(), requested_replacements(pool.harness)) == (set(pool.servers), 0)
    assert "status.source.imageDigest" in pool.condition()[1]


def test_member_keeps_its_provider_id(pool: CloudPool) -> None:
    member = max(pool.servers)
    finish_check(PoolCase(pool.harness, POOL), pool_outputs([member], provider_id="other:///1"))
    assert pool.members()[member]["spec"]["providerID"] == f"noop:///{member}"


def test_member_whose_instance_is_deleted_is_replaced(pool: CloudPool) -> None:
    dead = max(pool.servers)
    del pool.servers[dead]
    pool.run(12, seconds=61)
    assert dead in pool.harness.events.of("MachineDeleted")[0]["note"]
    pool.run_until_ready()
    assert (pool.published(), dead in pool.servers) == (set(pool.servers), False)


@pytest.mark.parametrize(("reported", "expected"), [(0, 3), (5, 5)])
def test_capacity_of_a_pool_only_grows(harness: Harness, reported: int, expected: int) -> None:
    case = Case(harness, POOL)
    case.provision()
    start_check(case)
    finish_check(case, {"desired_replicas": 3})
    fall_back(case)
    finish_check(case, {"desired_replicas": reported})
    assert case.status["desiredReplicas"] == expected


def test_pool_reports_the_provider_ids_that_it_keeps_and_does_not_poll(harness: Harness) -> None:
    case = Case(harness, POOL)
    case.provision(membershipRefreshIntervalSeconds=300)
    fall_back(case)
    finish_check(case, {"provider_id_list": ["noop:///x", "noop:///y"], "replicas": 2})
    assert case.reconcile() >= 290
    assert "status.source.imageDigest" in case.message("Reconciling")


def test_pool_remediates_only_the_drift_that_the_digest_finds(harness: Harness) -> None:
    case = Case(harness, POOL)
    case.provision(drift={"action": "Remediate"})

    def find_drift() -> None:
        finish_check(case)
        case.advance(1)
        harness.finish_job(case.job("drift"), drift=DRIFT)
        case.settle()

    fall_back(case, after=2000)
    find_drift()
    start_check(case, after=600)
    finish_check(case)
    assert (case.status_and_reason("DriftDetected"), len(case.jobs("apply"))) == ("True/DriftReported", 1)

    start_check(case, after=2000)
    find_drift()
    assert case.job("apply")
