"""Once the cause of a problem is gone, every condition returns to the value of a healthy object."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support import situations
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.steps import do, inject, run_steps

from captf_controllers.advice.classification import classify
from captf_controllers.api import names
from captf_runtime.objects import CONFIG_MAP, LEASE

Change = Callable[[Case], object]
#: Causes a problem, and returns the change that removes its cause.
Cause = Callable[[Case], Change]


def undone_by(cause: Change, cure: Change) -> Cause:
    def problem(case: Case) -> Change:
        cause(case)
        return cure

    return problem


def owner_reference_removed(case: Case) -> Change:
    references = case.object["metadata"]["ownerReferences"]
    do.remove_owner_references(case)
    return lambda _: case.patch({"metadata": {"ownerReferences": references}})


def foreign_cluster_label(case: Case) -> Change:
    def label(value: str) -> None:
        case.patch({"metadata": {"labels": {"cluster.x-k8s.io/cluster-name": value}}})

    label("another")
    return lambda _: label(case.cluster)


def state_damaged(damage: Change) -> Cause:
    return undone_by(damage, do.request_restore)


def unlock(case: Case) -> None:
    case.harness.client.delete(
        LEASE, names.state_lock_lease(case.suffix), TEAM, propagation_policy="Background"
    )


def drift_check(outcome: str = "succeeded", **result: object) -> Change:
    def run(case: Case) -> None:
        case.annotate(drift_requested_at=str(len(case.jobs())))
        case.settle()
        case.advance(1)
        case.end(outcome, **result)

    return run


def change_fails(case: Case) -> None:
    do.change_variables(case)
    case.settle()
    case.advance(1)
    case.end("failed")


def variables_source_missing(case: Case) -> Change:
    case.spec(variablesFrom=[{"configMapRef": {"name": "sizes"}}])
    source = {"metadata": {"name": "sizes", "labels": {"captf.io/variables": "true"}}, "data": {"size": "s"}}
    return lambda _: case.harness.create(CONFIG_MAP, source, TEAM)


DRIFT = {"create": 0, "update": 1, "replace": 0, "delete": 0}
OF_EVERY_KIND: dict[str, Cause] = {
    "owner reference removed": owner_reference_removed,
    "foreign cluster label": foreign_cluster_label,
    "paused": undone_by(do.pause, do.unpause),
    "cluster paused": undone_by(do.pause_cluster, do.unpause_cluster),
    "namespace not allowed": undone_by(do.disallow_namespace, do.allow_namespace),
    "credentials missing": undone_by(inject.lost_credentials, do.recreate_credentials),
    "state lost": state_damaged(inject.lost_state),
    "state corrupt": state_damaged(inject.corrupt_state),
    "state locked": undone_by(do.lock_state, unlock),
    "backup not found": undone_by(do.request_restore_of(99), do.remove_restore_annotation),
    "drift": undone_by(drift_check(drift=DRIFT), drift_check()),
    "drift check failed": undone_by(drift_check("failed"), drift_check()),
}
OF_CLUSTERS_AND_POOLS: dict[str, Cause] = {
    "apply failed": undone_by(change_fails, do.revert_variables),
    "variables source missing": variables_source_missing,
}


def conditions(case: Case) -> dict[str, str]:
    return {one["type"]: f"{one['status']}/{one['reason']}" for one in case.status["conditions"]}


def finish_jobs(case: Case) -> None:
    """Reconcile the object, and let each Job succeed, until no Job starts."""
    for _ in range(5):
        case.settle()
        if "activeJob" not in case.status:
            return
        case.advance(1)
        case.end()
    raise AssertionError("the object keeps starting Jobs")


@pytest.mark.parametrize(
    ("kind", "problem"),
    [
        *(("TerraformMachine", problem) for problem in OF_EVERY_KIND),
        *(
            (kind, problem)
            for kind in ("TerraformCluster", "TerraformMachinePool")
            for problem in OF_EVERY_KIND | OF_CLUSTERS_AND_POOLS
        ),
    ],
)
def test_conditions_recover_once_their_cause_is_gone(machine_case: Case, kind: str, problem: str) -> None:
    case = Case(machine_case.harness, kind)
    case.provision()
    case.harness.cached_setup("a drift check", lambda: run_steps(case, drift_check(), finish_jobs))
    healthy = conditions(case)
    cure = (OF_EVERY_KIND | OF_CLUSTERS_AND_POOLS)[problem](case)
    case.settle()
    assert classify(case.object).state != "ready"
    cure(case)
    finish_jobs(case)
    recovered = conditions(case)
    assert recovered.pop("RestoreJobSucceeded", "True/StateRestored") == "True/StateRestored"
    assert recovered == healthy
    assert classify(case.object).state == "ready"


def test_held_object_stops_waiting_for_an_owner_that_it_has(case: Case) -> None:
    situations.found_retained(case)
    cure = owner_reference_removed(case)
    case.settle()
    assert case.status_and_reason("DependenciesReady") == "Unknown/WaitingForOwner"
    cure(case)
    case.settle()
    assert classify(case.object).reason == "RetainedStateFound"
    assert case.status_and_reason("DependenciesReady") == ""
