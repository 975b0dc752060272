"""Reconciles count each occurrence once, and an object's gauges are removed with the object."""

from __future__ import annotations

from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.environment import IDENTITY, OUTPUTS, TEAM, Harness
from tests.support.job_requests import request_of

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY, TERRAFORM_PLAN
from captf_controllers.api.labels import WATCH_FILTER
from captf_controllers.metrics import PER_OBJECT
from captf_controllers.state.protection import discard
from captf_runtime.objects import LEASE, name_of

MACHINE, CLUSTER = "TerraformMachine", "TerraformCluster"


def value(harness: Harness, series: str, **labels: str) -> float | None:
    """Return the value of a series, or None if the series does not exist."""
    for family in text_string_to_metric_families(harness.scrape()):
        for sample in family.samples:
            if sample.name == series and sample.labels == labels:
                return sample.value
    return None


def metrics_of_object(harness: Harness, name: str) -> set[str]:
    """Return the names of the metrics that have a series for the object."""
    return {line.partition("{")[0] for line in harness.scrape().splitlines() if f'name="{name}"' in line}


def settle(harness: Harness, kind: str, name: str) -> None:
    """Reconcile until idle three times, so that a counter that increments on every reconcile is detected."""
    for _ in range(3):
        harness.settle(kind, name)


def begin(harness: Harness, kind: str, name: str) -> dict[str, Any]:
    harness.settle(kind, name)
    return harness.running_job(name)


def test_job_is_counted_once_with_its_steps_and_attempts(harness: Harness) -> None:
    harness.ensure_cluster()
    harness.add(MACHINE, "m1")
    apply = {"kind": MACHINE, "op": "apply"}
    job = begin(harness, MACHINE, "m1")
    harness.start_pod(job)
    harness.advance(40)
    harness.finish_job(job, "failed")
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_jobs_total", **apply, result="failed") == 1
    assert value(harness, "captf_job_errors_total", **apply, error_kind="step", step="apply") == 1
    assert value(harness, "captf_job_duration_seconds_sum", **apply, result="failed") == 40
    assert value(harness, "captf_job_queue_seconds_count", **apply) == 1
    harness.advance(601)
    job = begin(harness, MACHINE, "m1")
    harness.advance(20)
    harness.finish_job(job)
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_jobs_total", **apply, result="succeeded") == 1
    assert value(harness, "captf_job_attempts_sum", **apply) == 2
    for step in ("init", "validate", "apply"):
        assert value(harness, "captf_job_step_duration_seconds_count", **apply, step=step)
    labels = {"kind": MACHINE, "namespace": TEAM, "name": "m1"}
    assert value(harness, "captf_ready", **labels) == 1
    assert value(harness, "captf_infrastructure_healthy", **labels) == 1
    assert value(harness, "captf_drift_detected", **labels) == 0
    for series in ("captf_state_resources", "captf_state_bytes", "captf_inputs_bytes"):
        assert (value(harness, series, **labels) or 0) > 0, series
    now = harness.clock.now().timestamp()
    assert value(harness, "captf_last_success_timestamp_seconds", **labels, op="apply") == now


def test_decisions_are_counted_and_series_are_removed_with_the_object(harness: Harness) -> None:
    def decided(op: str, reason: str) -> float:
        return value(harness, "captf_reconcile_op_decisions_total", kind=MACHINE, op=op, reason=reason) or 0

    harness.provisioned(MACHINE, "m1")
    assert decided("apply", "NoState") == 1
    assert decided("none", "UpToDate") >= 1
    assert metrics_of_object(harness, "m1") == set(PER_OBJECT) - {
        "captf_unhealthy_samples",
        "captf_deletion_waiting",
        "captf_needs_attention",
        "captf_provisioning",
    }
    harness.delete(MACHINE, "m1")
    harness.settle(MACHINE, "m1")
    assert decided("destroy", "Deleting") == 1
    harness.reconcile(MACHINE, "m1")
    assert decided("none", "JobActive") >= 1
    assert decided("destroy", "Deleting") == 1
    harness.finish_job(harness.running_job("m1", op="destroy"))
    harness.settle(MACHINE, "m1")
    assert decided("finalizer", "Destroyed") == 1
    harness.provisioned(MACHINE, "m2", deletionPolicy="Retain")
    harness.delete(MACHINE, "m2")
    harness.settle(MACHINE, "m2")
    assert decided("finalizer", "Retained") == 1
    assert metrics_of_object(harness, "m1") == metrics_of_object(harness, "m2") == set()


def test_output_state_and_identity_errors_are_counted_once(harness: Harness) -> None:
    harness.provisioned(MACHINE, "m1")
    broken = {**OUTPUTS[MACHINE], "provider_id": "noop:///another"}
    harness.write_state(MACHINE, "m1", outputs=broken, serial=50)
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_outputs_invalid_total", kind=MACHINE, reason="ProviderIDChanged") == 1
    for secret in harness.state_secrets(MACHINE, "m1"):
        discard(harness.client, TEAM, name_of(secret))
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_state_read_errors_total", kind=MACHINE, reason="lost") == 1
    elsewhere = {"allowedNamespaces": {"list": ["x"], "selector": None}}
    harness.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, {"spec": elsewhere})
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_identity_denied_total", reason="namespace") == 1
    harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_identity_denied_total", reason="notfound") == 1


@pytest.mark.parametrize("reason", ["run_lease", "cluster_operation", "machine_operations", "job_slot"])
def test_a_wait_is_counted_when_it_begins(harness: Harness, reason: str) -> None:
    kind, name = (CLUSTER, "prod") if reason == "machine_operations" else (MACHINE, "m1")
    if kind == MACHINE:
        harness.ensure_cluster()
    harness.add(kind, name)
    harness.add_job("other-job")
    if reason == "run_lease":
        harness.hold_run_lease(kind, name, "other-job")
    elif reason == "cluster_operation":
        harness.hold_write_lease("prod", "other-job")
    elif reason == "machine_operations":
        harness.hold_run_lease(MACHINE, "m9", "other-job", cluster="prod", op="apply")
    else:
        harness.restart(max_active_jobs=1)
        harness.take_slot("other-job")
    for _ in range(3):
        harness.settle(kind, name)
        harness.advance(31)
    assert value(harness, "captf_lease_waits_total", kind=kind, reason=reason) == 1
    assert harness.jobs(name) == []


def test_input_changes_and_drifted_resources_are_counted(harness: Harness) -> None:
    harness.provisioned(CLUSTER, "prod")
    harness.patch(CLUSTER, "prod", {"spec": {"variables": {"size": 2}}})
    job = begin(harness, CLUSTER, "prod")
    assert value(harness, "captf_inputs_hash_changes_total", kind=CLUSTER) == 1
    harness.finish_job(job)
    settle(harness, CLUSTER, "prod")
    assert value(harness, "captf_inputs_hash_changes_total", kind=CLUSTER) == 1
    harness.advance(harness.settle(CLUSTER, "prod"))
    job = begin(harness, CLUSTER, "prod")
    harness.finish_job(job, drift={"create": 0, "update": 2, "replace": 0, "delete": 1, "resources": ["a.b"]})
    settle(harness, CLUSTER, "prod")
    assert value(harness, "captf_drift_resources_total", kind=CLUSTER, action="update") == 2
    assert value(harness, "captf_drift_resources_total", kind=CLUSTER, action="delete") == 1
    assert value(harness, "captf_drift_resources_total", kind=CLUSTER, action="create") is None
    assert value(harness, "captf_drift_detected", kind=CLUSTER, namespace=TEAM, name="prod") == 1


def test_backups_and_restores_are_counted(harness: Harness) -> None:
    harness.provisioned(MACHINE, "m1")
    assert value(harness, "captf_state_backups_total", kind=MACHINE, result="taken") == 1
    serial = harness.serial(MACHINE, "m1")
    for number in range(serial + 1, serial + 7):
        harness.write_state(MACHINE, "m1", outputs=OUTPUTS[MACHINE], serial=number)
        settle(harness, MACHINE, "m1")
    assert value(harness, "captf_state_backups_total", kind=MACHINE, result="taken") == 7
    assert value(harness, "captf_state_backups_total", kind=MACHINE, result="pruned") == 2
    harness.annotate(MACHINE, "m1", restore_state="999")
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_state_restores_total", kind=MACHINE, result="not_found") == 1
    harness.annotate(MACHINE, "m1", restore_state=str(serial + 5))
    job = begin(harness, MACHINE, "m1")
    harness.advance(1)
    harness.finish_job(job)
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_state_restores_total", kind=MACHINE, result="succeeded") == 1


def test_force_unlock_is_counted(harness: Harness) -> None:
    harness.provisioned(CLUSTER, "prod")
    suffix = names.state_suffix(TEAM, CLUSTER, "prod")
    pod = f"{names.job_name(CLUSTER, 'prod', 'apply', 1, 'h', '')}-x7k2p"
    info = f'{{"ID":"4711","Who":"root@{pod}","Operation":"OperationTypeApply"}}'
    metadata = {"name": names.state_lock_lease(suffix), "annotations": {"app.terraform.io/lock-info": info}}
    harness.create(LEASE, {"metadata": metadata, "spec": {"holderIdentity": "4711"}}, TEAM)
    harness.patch(CLUSTER, "prod", {"spec": {"variables": {"size": 2}}})
    job = begin(harness, CLUSTER, "prod")
    assert request_of(job).force_unlock, "the pod that held the lock is gone"
    settle(harness, CLUSTER, "prod")
    assert value(harness, "captf_lock_force_unlocks_total", kind=CLUSTER) == 1


def test_plan_phase_changes_are_counted(harness: Harness) -> None:
    def counted(result: str) -> float:
        return value(harness, "captf_plan_approvals_total", kind=CLUSTER, result=result) or 0

    plan = {"hash": "p2:" + "1" * 64, "update": 1, "resources": ["a.b"]}
    harness.provisioned(CLUSTER, "prod", applyPolicy="Manual")
    if not harness.client.list(TERRAFORM_PLAN, TEAM).items:
        harness.patch(CLUSTER, "prod", {"spec": {"variables": {"size": 2}}})
        harness.settle(CLUSTER, "prod")
    before = {result: counted(result) for result in ("created", "approved", "applied")}
    job = harness.running_job("prod", op="plan")
    harness.finish_job(job, plan=plan)
    settle(harness, CLUSTER, "prod")
    assert counted("created") == before["created"] + 1
    (pending,) = harness.client.list(TERRAFORM_PLAN, TEAM).items
    approval = {"spec": {"approved": True, "approvedBy": "alice"}}
    harness.client.patch(TERRAFORM_PLAN, name_of(pending), approval, TEAM)
    harness.settle(CLUSTER, "prod")
    assert counted("approved") == before["approved"] + 1
    harness.advance(1)
    harness.finish_job(harness.running_job("prod", op="apply"))
    settle(harness, CLUSTER, "prod")
    assert counted("applied") == before["applied"] + 1


def test_unscheduled_checks_have_no_last_success_series(harness: Harness) -> None:
    """Otherwise CAPTFNoRecentSuccess would fire for objects whose checks are disabled or paused."""
    harness.provisioned(CLUSTER, "prod")
    labels = {"kind": CLUSTER, "namespace": TEAM, "name": "prod"}

    def last(op: str) -> float | None:
        return value(harness, "captf_last_success_timestamp_seconds", **labels, op=op)

    harness.advance(harness.settle(CLUSTER, "prod"))
    harness.finish_job(begin(harness, CLUSTER, "prod"))
    checked = int(harness.clock.now().timestamp())
    for patch, drift in (
        ({}, checked),
        ({"spec": {"drift": {"intervalSeconds": 0}}}, None),
        ({"spec": {"drift": None}}, checked),
        ({"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}}, None),
        ({"metadata": {"annotations": {"cluster.x-k8s.io/paused": None}}}, checked),
    ):
        harness.patch(CLUSTER, "prod", patch)
        settle(harness, CLUSTER, "prod")
        assert (last("drift"), last("refresh"), bool(last("apply"))) == (drift, None, True), patch
    harness.delete(CLUSTER, "prod")
    harness.settle(CLUSTER, "prod")
    assert last("drift") is None


@pytest.mark.parametrize(
    ("drift_interval", "is_scheduled"), [(0, True), (1800, False), (90000, False), (172800, True)]
)
def test_health_check_that_drift_checks_replace_has_no_last_success_series(
    harness: Harness, drift_interval: int, is_scheduled: bool
) -> None:
    harness.provisioned(
        MACHINE,
        "m1",
        drift={"intervalSeconds": drift_interval},
        remediation={"annotateMachine": True, "healthCheckIntervalSeconds": 86400},
    )
    harness.patch(MACHINE, "m1", {"metadata": {"annotations": {"captf.io/refresh-requested-at": "now"}}})
    harness.settle(MACHINE, "m1")
    harness.finish_job(harness.running_job("m1", op="refresh"))
    harness.settle(MACHINE, "m1")
    labels = {"kind": MACHINE, "namespace": TEAM, "name": "m1", "op": "refresh"}
    assert (value(harness, "captf_last_success_timestamp_seconds", **labels) is not None) == is_scheduled


def test_series_are_removed_when_the_object_leaves_the_watch_filter(harness: Harness) -> None:
    harness.provisioned(MACHINE, "m1")
    harness.restart(watch_filter="mine")
    for owner in ("mine", "others"):
        harness.patch(MACHINE, "m1", {"metadata": {"labels": {WATCH_FILTER: owner}}})
        harness.settle(MACHINE, "m1")
        assert bool(metrics_of_object(harness, "m1")) is (owner == "mine")


def test_deletion_is_reported_only_while_it_waits_without_a_job(harness: Harness) -> None:
    def waiting() -> float | None:
        harness.settle(CLUSTER, "prod")
        return value(harness, "captf_deletion_waiting", kind=CLUSTER, namespace=TEAM, name="prod")

    harness.provisioned(MACHINE, "m1", deletionPolicy="Retain")
    assert waiting() is None
    harness.delete(CLUSTER, "prod")
    assert waiting() == 1
    harness.delete(MACHINE, "m1")
    harness.settle(MACHINE, "m1")
    assert waiting() is None
    assert harness.running_job("prod", op="destroy")


@pytest.mark.parametrize(("state", "is_provisioning"), [("pending", 1), ("stopped", None), ("running", None)])
def test_only_an_instance_that_is_being_created_is_provisioning(
    harness: Harness, state: str, is_provisioning: int | None
) -> None:
    labels = {"kind": MACHINE, "namespace": TEAM, "name": "m1"}
    harness.ensure_cluster()
    harness.add(MACHINE, "m1")
    job = begin(harness, MACHINE, "m1")
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_infrastructure_healthy", **labels) == 0
    assert value(harness, "captf_provisioning", **labels) == 1
    health = {**OUTPUTS[MACHINE]["health"], "state": state, "healthy": False}
    harness.finish_job(job, state={**OUTPUTS[MACHINE], "health": health})
    settle(harness, MACHINE, "m1")
    assert value(harness, "captf_infrastructure_healthy", **labels) == 0
    assert value(harness, "captf_provisioning", **labels) == is_provisioning
