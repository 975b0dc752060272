"""Periodic work: drift checks and remediation, health samples, Machine remediation, and pool replica updates."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import HEALTHY, OUTPUTS, TEAM, Harness
from tests.support.job_requests import request_of
from tests.support.requeues import until_job
from tests.support.steps import delays, do, given, reconcile, run_steps

from captf_controllers.api import names
from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL
from captf_runtime.objects import JOB, SECRET, annotations_of, name_of
from captf_runtime.testing.faults import Match, conflict

DRIFT: dict[str, Any] = {"create": 0, "update": 2, "replace": 0, "delete": 1, "resources": ["module.role.x"]}


def input_file(harness: Harness, job: dict[str, Any], name: str) -> bytes:
    files = harness.client.get(SECRET, names.per_run_secret(name_of(job)), TEAM)["data"]
    return base64.b64decode(files[name])


def requested_replicas(harness: Harness, job: dict[str, Any]) -> int:
    return json.loads(input_file(harness, job, "terraform.tfvars.json"))["replicas"]


@pytest.mark.parametrize(
    ("kind", "check"),
    [("TerraformCluster", "drift"), ("TerraformMachine", "drift"), ("TerraformMachinePool", "refresh")],
)
def test_apply_emits_three_events_and_a_clean_check_emits_none(
    harness: Harness, kind: str, check: str
) -> None:
    """The runner adds `RunStarted`, so an apply emits at most four events in total."""
    harness.provisioned(kind, "x")
    assert harness.events.reasons("x") == ["JobCreated", "JobSucceeded", "Provisioned"]
    assert request_of(harness.jobs("x", op="apply")[0]).event_object
    job = until_job(harness, kind, "x", check)
    assert not request_of(job).event_object
    harness.finish_job(job)
    harness.settle(kind, "x")
    assert len(harness.events.reasons("x")) == 3


def test_each_failed_job_emits_one_event(harness: Harness) -> None:
    harness.provisioned("TerraformMachinePool", "x")
    harness.finish_job(
        until_job(harness, "TerraformMachinePool", "x", "refresh"), "failed", tail="Error: gone"
    )
    harness.patch("TerraformMachinePool", "x", {"spec": {"variables": {"size": 2}}})
    harness.settle("TerraformMachinePool", "x")
    harness.finish_job(harness.running_job("x", op="apply"), "failed", tail="Error: boom")
    harness.settle("TerraformMachinePool", "x")
    assert harness.status_and_reason("TerraformMachinePool", "x", "Ready") == "False/NotReady"
    assert harness.events.reasons("x")[3:] == ["JobCreated", "JobFailed", "JobFailed"]
    assert [event["note"].count("boom") for event in harness.events.of("JobFailed", "x")] == [0, 1]


def test_pool_inherits_its_refresh_interval_but_not_a_drift_interval_of_zero(harness: Harness) -> None:
    harness.provisioned("TerraformMachinePool", "x")
    assert harness.settle("TerraformMachinePool", "x") < 70
    defaults = {"drift": {"intervalSeconds": 0}, "membershipRefreshIntervalSeconds": 86400}
    harness.patch("TerraformCluster", "prod", {"spec": {"defaults": defaults}})
    assert 1700 < harness.settle("TerraformMachinePool", "x") < 1980
    assert until_job(harness, "TerraformMachinePool", "x", "drift")


def test_drift_is_checked_when_it_is_due_and_reported(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod")
    requeue = harness.settle("TerraformCluster", "prod")
    assert 1800 < requeue < 1980
    check = until_job(harness, "TerraformCluster", "prod", "drift")
    assert (
        harness.status_and_reason("TerraformCluster", "prod", "DriftJobSucceeded")
        == "Unknown/DriftJobRunning"
    )
    harness.finish_job(check, drift=DRIFT, steps=("init", "plan"))
    harness.settle("TerraformCluster", "prod")
    found = harness.condition("TerraformCluster", "prod", "DriftDetected")
    assert (found["status"], found["reason"]) == ("True", "DriftReported")
    assert "2 to update" in found["message"]
    assert "1 to delete" in found["message"]
    assert len(harness.events.of("DriftDetected", "prod")) == 1
    assert harness.get("TerraformCluster", "prod")["status"]["lastDriftCheck"]
    assert harness.status_and_reason("TerraformCluster", "prod", "Ready") == "True/Ready"


def test_clean_check_clears_detected_drift(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod")
    harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"), drift=DRIFT)
    harness.settle("TerraformCluster", "prod")
    harness.advance(1)
    harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"))
    harness.settle("TerraformCluster", "prod")
    assert harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "False/NoDrift"
    assert len(harness.events.of("DriftResolved", "prod")) == 1


def test_later_apply_clears_reported_drift_until_a_check_finds_more(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod")
    for cidr in ("10.1.0.0/16", "10.2.0.0/16"):
        harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"), drift=DRIFT)
        harness.settle("TerraformCluster", "prod")
        harness.patch("TerraformCluster", "prod", {"spec": {"variables": {"cidr": cidr}}})
        for outcome in ("failed", "succeeded"):
            apply = until_job(harness, "TerraformCluster", "prod", "apply")
            assert (
                harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "True/DriftReported"
            )
            harness.advance(1)
            harness.finish_job(apply, outcome)
            harness.settle("TerraformCluster", "prod")
        assert harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "False/NoDrift"


def test_check_without_a_result_keeps_the_previous_finding(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod")
    harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"), drift=DRIFT)
    harness.settle("TerraformCluster", "prod")
    harness.advance(1)
    harness.end_job(until_job(harness, "TerraformCluster", "prod", "drift"), succeeded=True)
    harness.settle("TerraformCluster", "prod")
    assert harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "True/DriftReported"
    assert harness.events.of("DriftResolved", "prod") == []


def test_drift_is_remediated_by_a_guarded_apply(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod", drift={"action": "Remediate"})
    harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"), drift=DRIFT)
    harness.settle("TerraformCluster", "prod")
    job = harness.running_job("prod", op="apply")
    assert annotations_of(job)["captf.io/drift-remediation"] == "true"
    assert request_of(job).guard_deletes
    assert harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "True/DriftRemediating"
    harness.advance(30)
    harness.finish_job(job)
    harness.settle("TerraformCluster", "prod")
    assert harness.status_and_reason("TerraformCluster", "prod", "DriftDetected") == "False/NoDrift"


def test_a_failing_remediation_backs_off_and_stops_at_the_limit(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod", drift={"action": "Remediate"})
    harness.finish_job(until_job(harness, "TerraformCluster", "prod", "drift"), drift=DRIFT)
    for _ in range(3):
        job = until_job(harness, "TerraformCluster", "prod", "apply")
        harness.advance(1)
        harness.finish_job(job, "failed")
        harness.settle("TerraformCluster", "prod")
    requeue = harness.settle("TerraformCluster", "prod")
    assert requeue > 600
    found = harness.condition("TerraformCluster", "prod", "DriftDetected")
    assert found["reason"] == "DriftPending"
    assert found["message"].count("; remediation ") == 1


def trusts_outputs(harness: Harness, job: dict[str, Any]) -> bool:
    files = harness.client.get(SECRET, names.per_run_secret(name_of(job)), TEAM)["data"]
    return json.loads(base64.b64decode(files["verify.json"]))["outputs_current"]


def test_drift_check_does_not_trust_the_outputs_after_the_jobs_were_lost(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod")
    [applied] = harness.jobs("prod", op="apply")
    harness.client.delete(JOB, name_of(applied), TEAM, propagation_policy="Background")
    assert not trusts_outputs(harness, until_job(harness, "TerraformCluster", "prod", "drift"))


def test_drift_check_does_not_trust_the_outputs_after_a_failed_remediation(harness: Harness) -> None:
    harness.provisioned("TerraformCluster", "prod", drift={"action": "Remediate"})
    check = until_job(harness, "TerraformCluster", "prod", "drift")
    assert trusts_outputs(harness, check)
    harness.finish_job(check, drift=DRIFT)
    for _ in range(3):
        job = until_job(harness, "TerraformCluster", "prod", "apply")
        harness.advance(1)
        harness.finish_job(job, "failed")
    assert not trusts_outputs(harness, until_job(harness, "TerraformCluster", "prod", "drift"))


def test_remediation_is_requested_while_a_machine_is_unhealthy(harness: Harness) -> None:
    harness.provisioned(
        "TerraformMachine", "m1", remediation={"annotateMachine": True, "unhealthyThreshold": 2}
    )

    def sample(**health: Any) -> None:
        job = until_job(harness, "TerraformMachine", "m1", "refresh")
        harness.advance(1)
        outputs = {**OUTPUTS["TerraformMachine"], "health": {**HEALTHY, **health}}
        harness.write_state("TerraformMachine", "m1", outputs=outputs)
        harness.finish_job(job)
        harness.settle("TerraformMachine", "m1")

    def requested() -> str | None:
        return annotations_of(harness.client.get(MACHINE, "m1", TEAM)).get("captf.io/remediation-requested")

    sample(healthy=False)
    assert (
        harness.status_and_reason("TerraformMachine", "m1", "InfrastructureHealthy")
        == "False/InstanceUnhealthy"
    )
    assert requested() is None
    sample(healthy=False)
    assert requested() == "InstanceUnhealthy for 2 consecutive samples"
    assert len(harness.events.of("RemediationRequested", "m1")) == 1
    assert 'captf_remediation_requests_total{action="requested"} 1.0' in harness.scrape()
    assert f'captf_unhealthy_samples{{name="m1",namespace="{TEAM}"}} 2.0' in harness.scrape()
    sample()
    assert requested() is None
    assert len(harness.events.of("RemediationWithdrawn", "m1")) == 1
    assert 'captf_remediation_requests_total{action="withdrawn"} 1.0' in harness.scrape()
    assert "captf_unhealthy_samples{" not in harness.scrape()
    assert "unhealthySamples" not in harness.get("TerraformMachine", "m1")["status"]


def test_refresh_that_provisions_a_machine_is_not_a_background_job(harness: Harness) -> None:
    harness.ensure_cluster()
    harness.add("TerraformMachine", "m1")
    harness.settle("TerraformMachine", "m1")
    pending = {**OUTPUTS["TerraformMachine"], "health": {"state": "pending", "healthy": False}}
    harness.finish_job(harness.running_job("m1", op="apply"), state=pending)
    harness.restart(max_active_jobs=6)  # The namespace has 5 of them.
    for index in range(4):  # Background Jobs start only while less than 80 % of the slots are in use.
        harness.take_slot(f"burst-{index}")
    harness.settle("TerraformMachine", "m1")
    assert harness.get("TerraformMachine", "m1")["status"]["activeJob"]["operation"] == "refresh"


def enable_autoscaling(harness: Harness, **outputs: int) -> None:
    """Give a pool with one member the size 4 and the limits 1 and 5. Its module reports the additional `outputs`."""
    harness.provisioned("TerraformMachinePool", "p1")
    harness.write_state("TerraformMachinePool", "p1", outputs={**OUTPUTS["TerraformMachinePool"], **outputs})
    prefix = "cluster.x-k8s.io/cluster-api-autoscaler-node-group"
    sizes = {f"{prefix}-min-size": "1", f"{prefix}-max-size": "5"}
    harness.client.patch(
        MACHINE_POOL, "p1", {"metadata": {"annotations": sizes}, "spec": {"replicas": 4}}, TEAM
    )


def test_autoscaling_pool_keeps_its_size_while_its_members_start(harness: Harness) -> None:
    enable_autoscaling(harness)
    harness.settle("TerraformMachinePool", "p1")
    job = harness.running_job("p1")
    assert requested_replicas(harness, job) == 4
    assert b"try(module.role.desired_replicas, null)" in input_file(harness, job, "main.tf.json")
    assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == 4


def test_autoscaling_pool_writes_its_desired_capacity_to_the_machine_pool(harness: Harness) -> None:
    enable_autoscaling(harness, desired_replicas=2)
    harness.settle("TerraformMachinePool", "p1")
    pool = harness.client.get(MACHINE_POOL, "p1", TEAM)
    assert annotations_of(pool)["cluster.x-k8s.io/replicas-managed-by"] == "captf"
    assert pool["spec"]["replicas"] == 2
    assert [event["note"] for event in harness.events.of("ReplicasWrittenBack")] == [
        f"Wrote the desired replicas of MachinePool {name_of(pool)}: 4 → 2"
    ]


def test_group_that_one_check_has_not_found_keeps_its_size_and_its_nodes(harness: Harness) -> None:
    pool = "TerraformMachinePool", "p1"
    enable_autoscaling(harness, desired_replicas=2)
    harness.settle(*pool)
    harness.finish_job(harness.running_job("p1"), state=OUTPUTS[pool[0]] | {"desired_replicas": 2})
    harness.settle(*pool)
    ids = harness.get(*pool)["spec"]["providerIDList"]
    empty = {"provider_id_list": [], "instances": [], "replicas": 0, "desired_replicas": 0}
    missing = {"addresses": ["module.role.group.main"], "remaining": 0}
    harness.write_state(*pool, outputs=OUTPUTS[pool[0]] | empty | {"captf_missing": missing})
    harness.settle(*pool)
    assert "instances" not in harness.get(*pool)["status"]
    assert harness.get(*pool)["spec"]["providerIDList"] == ids
    assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == 2


@pytest.mark.parametrize(("outputs", "size"), [({"desired_replicas": 2}, 2), ({}, 5)])
def test_autoscaling_pool_warns_once_about_each_size_that_someone_else_sets(
    harness: Harness, outputs: dict[str, int], size: int
) -> None:
    enable_autoscaling(harness, **outputs)
    harness.settle("TerraformMachinePool", "p1")
    assert not harness.events.of("ReplicasChangeIgnored")
    harness.client.patch(MACHINE_POOL, "p1", {"spec": {"replicas": 5}}, TEAM)
    for _ in range(2):
        harness.settle("TerraformMachinePool", "p1")
    (warning,) = harness.events.of("ReplicasChangeIgnored")
    assert warning["type"] == "Warning"
    assert "changed spec.replicas of MachinePool p1 to 5" in warning["note"]
    assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == size


def test_size_from_the_module_causes_no_warning_and_its_record_ends_with_autoscaling(
    harness: Harness,
) -> None:
    pool = "TerraformMachinePool", "p1"
    enable_autoscaling(harness, desired_replicas=2)
    harness.settle(*pool)
    harness.finish_job(harness.running_job("p1"), state=OUTPUTS[pool[0]] | {"desired_replicas": 3})
    harness.settle(*pool)
    owner = harness.client.get(MACHINE_POOL, "p1", TEAM)
    assert owner["spec"]["replicas"] == 3
    sizes = {key: None for key in annotations_of(owner) if key.endswith("-size")}
    harness.client.patch(
        MACHINE_POOL, "p1", {"metadata": {"annotations": sizes}, "spec": {"replicas": 1}}, TEAM
    )
    harness.settle(*pool)
    assert not harness.events.of("ReplicasChangeIgnored")
    assert not annotations_of(harness.client.get(MACHINE_POOL, "p1", TEAM))


@pytest.mark.parametrize(
    ("reports", "sizes"),
    [
        pytest.param([(5, 4), (5, 5), (2, 2)], [5, 5, 4], id="capacity, scaled out and in"),
        pytest.param([(4, 3), (2, 2)], [4, 4], id="count that includes a terminated member"),
        pytest.param([(4, 4), (2, 2), (0, 0)], [4, 4, 4], id="count, members fail"),
    ],
)
def test_output_replicas_never_lowers_the_size(
    harness: Harness, reports: list[tuple[int, int]], sizes: list[int]
) -> None:
    """Each report has the output `replicas` and the number of running members."""
    pool = "TerraformMachinePool", "p1"
    enable_autoscaling(harness)
    harness.settle(*pool)
    stored_by_0_4_0 = {"status": {"desiredReplicas": 2, "desiredReplicasOutput": "replicas"}}
    harness.client.patch(TERRAFORM_MACHINE_POOL, "p1", stored_by_0_4_0, TEAM, subresource="status")
    for (replicas, members), size in zip(reports, sizes, strict=True):
        ids = [f"noop:///{index}" for index in range(members)]
        instances = [{"provider_id": one, "state": "running"} for one in ids]
        outputs = OUTPUTS[pool[0]] | {"replicas": replicas, "provider_id_list": ids, "instances": instances}
        harness.advance(1)
        harness.finish_job(harness.running_job("p1", op="apply"), state=outputs)
        token = {"stringData": {"value": f"#cloud-config\n# {harness.clock.now()}"}}
        harness.client.patch(SECRET, "p1-bootstrap", token, TEAM)
        harness.settle(*pool)
        assert requested_replicas(harness, harness.running_job("p1")) == size
        assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == 4


@pytest.mark.parametrize(
    ("before", "after"), [("abcd", "cdef"), ("abcde", "abc")], ids=["replaced", "missed"]
)
def test_retry_of_an_apply_keeps_the_size_of_a_group(harness: Harness, before: str, after: str) -> None:
    pool = "TerraformMachinePool", "p1"
    enable_autoscaling(harness)
    for members in (before, after):
        job = until_job(harness, *pool, "apply")
        reported = {"provider_id_list": [f"noop:///{one}" for one in members], "replicas": len(members)}
        harness.write_state(*pool, outputs=OUTPUTS[pool[0]] | reported)
        harness.finish_job(job, "failed")
    retry = until_job(harness, *pool, "apply")
    assert requested_replicas(harness, retry) == len(before)


def test_other_size_of_an_autoscaled_pool_starts_no_apply(harness: Harness) -> None:
    enable_autoscaling(harness)
    harness.settle("TerraformMachinePool", "p1")
    harness.advance(1)
    harness.finish_job(harness.running_job("p1", op="apply"), state=OUTPUTS["TerraformMachinePool"])
    managed = {"annotations": {"cluster.x-k8s.io/replicas-managed-by": "other"}}
    harness.client.patch(MACHINE_POOL, "p1", {"metadata": managed, "spec": {"replicas": 5}}, TEAM)
    harness.settle("TerraformMachinePool", "p1")
    assert len(harness.jobs("p1", op="apply")) == 2


def test_replica_update_rereads_the_machine_pool_after_a_conflict(harness: Harness) -> None:
    enable_autoscaling(harness, desired_replicas=1)
    harness.server.faults.add(Match(verb="patch", resource="machinepools", name="p1"), conflict(), times=1)
    harness.forget_requests()
    harness.reconcile("TerraformMachinePool", "p1")
    asked = [entry.verb for entry in harness.requests() if entry.resource == "machinepools"]
    assert asked == ["patch", "get", "patch"]
    assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == 1


def test_waiting_cluster_transfers_its_leases_to_its_next_job(cluster_case: Case) -> None:
    """The inputs change while a cluster waits for a machine. The lease of the uncreated Job blocks nothing."""
    run_steps(
        cluster_case,
        given.provisioned,
        do.start_machine_operation,
        do.change_image,
        reconcile.requeues(delays.BLOCKED, "WaitingForMachineOperations"),
    )
    run_steps(
        cluster_case,
        do.change_variables,
        reconcile.requeues(delays.BLOCKED, "WaitingForMachineOperations"),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("apply"),
    )


@pytest.mark.parametrize(
    ("threshold", "interval", "instances", "state", "replaced"),
    [
        (100, 86400, None, "degraded", False),
        (100, 86400, None, "terminated", True),
        (99, 86400, None, "degraded", True),
        (100, 3600, None, "degraded", True),
        (3, 3600, "Terminated", "degraded", False),
        (3, 3600, "Terminated", "terminated", True),
        (100, 86400, "Unhealthy", "degraded", True),
    ],
)
def test_drift_checks_replace_an_existing_instance_only_if_the_policy_selects_it(
    harness: Harness, threshold: int, interval: int, instances: str | None, state: str, replaced: bool
) -> None:
    policy = {
        "annotateMachine": True,
        "unhealthyThreshold": threshold,
        "healthCheckIntervalSeconds": interval,
    } | ({"instances": instances} if instances else {})
    harness.provisioned("TerraformMachine", "m1", remediation=policy)
    job = until_job(harness, "TerraformMachine", "m1", "drift")
    harness.patch("TerraformMachine", "m1", {"status": {"unhealthySamples": 99}}, subresource="status")
    outputs = OUTPUTS["TerraformMachine"] | {"health": HEALTHY | {"state": state, "healthy": False}}
    harness.write_state("TerraformMachine", "m1", outputs=outputs)
    harness.finish_job(job)
    harness.settle("TerraformMachine", "m1")
    annotations = annotations_of(harness.client.get(MACHINE, "m1", TEAM))
    assert ("cluster.x-k8s.io/remediate-machine" in annotations) is replaced


def test_failed_apply_does_not_shrink_a_group_that_a_check_has_missed(harness: Harness) -> None:
    pool = "TerraformMachinePool", "p1"
    enable_autoscaling(harness, desired_replicas=4)
    harness.settle(*pool)
    # The apply has dropped `captf_missing`, and has kept the other outputs of the check.
    empty = {"provider_id_list": [], "instances": [], "replicas": 0, "desired_replicas": 0}
    harness.write_state(*pool, outputs=OUTPUTS[pool[0]] | empty)
    harness.finish_job(harness.running_job("p1", op="apply"), "failed")
    harness.settle(*pool)
    assert harness.client.get(MACHINE_POOL, "p1", TEAM)["spec"]["replicas"] == 4


def test_failed_remediation_does_not_remove_the_provider_ids_of_a_pool(harness: Harness) -> None:
    pool = "TerraformMachinePool", "p1"
    harness.provisioned(*pool, drift={"action": "Remediate"}, membershipRefreshIntervalSeconds=86400)
    ids = harness.get(*pool)["spec"]["providerIDList"]
    harness.finish_job(until_job(harness, *pool, "drift"), drift=DRIFT)
    remediation = until_job(harness, *pool, "apply")
    harness.advance(1)
    # Unlike other failed applies, a remediation does not stay due. Its outputs may still be outdated.
    empty = {"provider_id_list": [], "instances": [], "replicas": 0}
    harness.write_state(*pool, outputs=OUTPUTS[pool[0]] | empty)
    harness.finish_job(remediation, "failed")
    harness.settle(*pool)
    assert harness.get(*pool)["spec"]["providerIDList"] == ids
