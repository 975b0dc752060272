"""The destroy waits for the drain if a request gets past the webhook and deletes a TerraformMachine."""

from __future__ import annotations

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.fake_server import definitions
from tests.support.pool_machines import MemberPool
from tests.support.steps import Step, check, delays, do, reconcile, run_steps

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.capi.node_health import is_machine_drained, trim_machine, waiting_for_drain
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, name_of


def delete_machine(case: Case, policy: str) -> None:
    case.provision()
    case.harness.client.patch(MACHINE, "m1", {"metadata": {"finalizers": ["machine.cluster.x-k8s.io"]}}, TEAM)
    case.harness.client.delete(MACHINE, "m1", TEAM, propagation_policy=policy)
    if policy == "Foreground":
        case.harness.keep(case.kind, case.name)
        do.collect_garbage(case)
    else:
        case.delete()


def report(case: Case, reason: str) -> None:
    MemberPool(case.harness).set_conditions("m1", "a disruption budget", Deleting=f"True/{reason}")


@pytest.mark.parametrize(
    ("action", "result"),
    [
        (lambda case: report(case, "WaitingForInfrastructureDeletion"), reconcile.starts("destroy")),
        (do.set_retain_policy, reconcile.retains),
    ],
    ids=["drained", "retained"],
)
@pytest.mark.parametrize("policy", ["Foreground", "Background"])
def test_destroy_waits_for_the_drain(
    captf: CommandLine, machine_case: Case, policy: str, action: Step, result: Step
) -> None:
    delete_machine(case := machine_case, policy)
    case.abandon()
    # Cluster API has not reported yet.
    run_steps(case, reconcile.requeues(delays.BLOCKED, "WaitingForDrain"))
    report(case, "DrainingNode")
    run_steps(case, reconcile.requeues(delays.BLOCKED, "WaitingForDrain"), check.no_job("destroy"))
    assert "drain Machine m1 (a disruption budget)" in case.message("ApplyJobSucceeded")
    assert captf.why(case)["findings"][0]["code"] == "WaitingForDrain"
    run_steps(case, action, result)


@pytest.mark.parametrize("reason", ["DrainingNode", "WaitingForInfrastructureDeletion"])
def test_cached_machine_keeps_the_progress_of_its_drain(machine_case: Case, reason: str) -> None:
    delete_machine(machine_case, "Background")
    report(machine_case, reason)
    cached = trim_machine(machine_case.harness.client.get(MACHINE, "m1", TEAM))
    assert is_machine_drained(cached) == (reason != "DrainingNode")
    assert "a disruption budget" in waiting_for_drain(cached)


@pytest.mark.parametrize(
    "reason", ["WaitingForPreDrainHook", "WaitingForVolumeDetach", "WaitingForPreTerminateHook"]
)
def test_destroy_waits_for_volumes_and_hooks_that_need_the_instance(machine_case: Case, reason: str) -> None:
    delete_machine(case := machine_case, "Background")
    report(case, reason)
    run_steps(case, reconcile.requeues(delays.BLOCKED, "WaitingForDrain"), check.no_job("destroy"))


def test_direct_deletion_does_not_wait_for_a_machine_that_is_not_terminating(machine_case: Case) -> None:
    """A manifest can set the foreground finalizer in advance, to choose how the Machine is deleted later."""
    (case := machine_case).provision()
    finalizers = ["machine.cluster.x-k8s.io", "foregroundDeletion"]
    case.harness.client.patch(MACHINE, "m1", {"metadata": {"finalizers": finalizers}}, TEAM)
    run_steps(case, do.delete, reconcile.starts("destroy"))


def test_wait_for_the_drain_survives_a_pause_and_leaves_no_condition_behind(
    captf: CommandLine, machine_case: Case
) -> None:
    delete_machine(case := machine_case, "Foreground")
    report(case, "DrainingNode")
    run_steps(case, do.settle, do.pause, do.settle)
    assert captf.why(case)["findings"][0]["code"] == "Paused"
    run_steps(case, do.unpause, do.restart_manager, do.settle, check.no_job("destroy"))
    assert captf.why(case)["findings"][0]["code"] == "WaitingForDrain"
    report(case, "WaitingForInfrastructureDeletion")
    run_steps(case, reconcile.starts("destroy"))
    assert "drain" not in str(case.status["conditions"]).lower()


def test_drain_that_outlasts_the_reinstallation_of_a_crd_does_not_hide_it(machine_case: Case) -> None:
    (case := machine_case).provision()
    client = case.harness.client
    client.patch(MACHINE, "m1", {"metadata": {"finalizers": ["machine.cluster.x-k8s.io"]}}, TEAM)
    client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    case.advance(60)
    crd = next(one for one in definitions() if name_of(one) == CLUSTER.resource)
    case.harness.create(CUSTOM_RESOURCE_DEFINITION, crd)
    case.advance(60)
    report(case, "WaitingForInfrastructureDeletion")
    run_steps(
        case, do.delete, do.settle, check.condition("Paused", "True", "CRDDeleted"), check.no_job("destroy")
    )
