"""A stale cache may delay an action, but it never causes one."""

from __future__ import annotations

import pytest
from tests.chaos.profile import WATCHED
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.steps import Step, do, given, inject, run_steps, scenario_id

from captf_controllers.api import labels, names
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import JOB, LEASE, SECRET, labels_of, name_of

CLUSTER, MACHINE, POOL = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"

#: A kind, the steps that make an action due, and the changes that each cancel the action.
CANCELLATIONS: list[tuple[str, tuple[Step, ...], list[Step]]] = [
    (
        MACHINE,
        (given.unreconciled_object,),
        [
            do.pause,
            do.pause_cluster,
            do.mark_externally_managed,
            do.disallow_namespace,
            do.hold_run_lease,
            do.delete,
        ],
    ),
    (
        CLUSTER,
        (given.provisioned, do.change_variables),
        [
            do.revert_variables,
            do.require_manual_approval,
            do.delete,
            inject.lost_state,
            inject.corrupt_state,
            do.disallow_namespace,
        ],
    ),
    (
        MACHINE,
        (given.provisioned, do.wait_for_drift_check),
        [do.delete, inject.lost_state, do.disallow_namespace],
    ),
    (
        MACHINE,
        (given.provisioned, inject.lost_state, do.request_restore),
        [do.withdraw_requests, do.pause],
    ),
    (
        POOL,
        (given.provisioned, do.delete),
        [
            do.set_retain_policy,
            do.set_retain_policy_on_cluster,
            inject.lost_state,
            inject.corrupt_state,
            do.pause_cluster,
        ],
    ),
    (
        CLUSTER,
        (given.provisioned, do.delete),
        [do.add_machine, do.mark_externally_managed, do.hold_run_lease],
    ),
    (
        MACHINE,
        (given.unreconciled_object, do.disallow_namespace, do.settle, do.delete),
        [do.write_state, do.hold_run_lease, do.pause, do.pause_cluster],
    ),
    (
        MACHINE,
        (given.provisioned, inject.corrupt_state, do.delete, do.abandon),
        [do.withdraw_requests, do.set_retain_policy, do.write_state, do.pause_cluster],
    ),
    (
        MACHINE,
        (given.provisioned, do.set_retain_policy, do.delete),
        [do.set_destroy_policy, do.pause, do.pause_cluster],
    ),
    (CLUSTER, (given.provisioned, do.mark_externally_managed, do.delete), [do.unmark_externally_managed]),
]


def irreversible_actions(case: Case, reconciles: int, seconds: float = 0) -> list[str]:
    """Reconcile several times and return the irreversible actions. If `seconds` is set, Jobs succeed in between."""
    store = case.harness.server.objects
    since = store.version
    for _ in range(reconciles):
        try:
            case.reconcile()
        except* ApiError:
            assert case.harness.cache.lags
        case.advance(seconds)
        if seconds and case.unfinished_jobs():
            case.end()
    actions = []
    for _, kind, old, new in (change for change in store.history if change.version > since):
        is_state = kind == SECRET and old and name_of(old) == names.state_secret(case.suffix)
        if kind == JOB and not old:
            actions.append(labels_of(new)[labels.OP])
        elif is_state and (not new or labels.RETAINED_FROM_UID in labels_of(new).keys() - labels_of(old)):
            actions.append("state retained" if new else "state removed")
    return actions + ["finalizer removed"] * case.released


@pytest.mark.parametrize(
    ("kind", "setup", "cancel"),
    [(kind, setup, cancel) for kind, setup, changes in CANCELLATIONS for cancel in changes],
    ids=scenario_id,
)
def test_cancelled_action_does_not_run_while_caches_are_stale(
    harness: Harness, kind: str, setup: tuple[Step, ...], cancel: Step
) -> None:
    case = Case(harness, kind)
    run_steps(case, *setup)
    start = harness.checkpoint()

    def actions_after(*changes: Step, lag: float = 0) -> set[str]:
        harness.rewind(start)
        # Reconciles that stop only at the Lease have read, and may have cached, everything the action needs.
        do.hold_run_lease(case)
        irreversible_actions(case, 3)
        harness.client.delete(LEASE, names.run_lease(case.suffix), TEAM, propagation_policy="Background")
        harness.cache.lag(dict.fromkeys(WATCHED, lag))
        run_steps(case, *changes)
        return set(irreversible_actions(case, 2))

    expected = actions_after(cancel)
    assert actions_after() - expected, "the change does not cancel any action"
    assert actions_after(cancel, lag=8) <= expected


@pytest.mark.parametrize("kind", [CLUSTER, MACHINE])
@pytest.mark.parametrize(
    ("own_kind_lags", "other_kinds"),
    [
        (True, []),
        (False, ["Job"]),
        (False, ["Secret"]),
        (False, ["Lease"]),
        (True, ["Job"]),
        (False, ["Job", "Secret", "Lease"]),
        (True, ["Job", "Secret", "Lease"]),
    ],
    ids=str,
)
def test_action_is_not_repeated_while_caches_are_stale(
    harness: Harness, kind: str, own_kind_lags: bool, other_kinds: list[str]
) -> None:
    case = Case(harness, kind)
    case.add()
    harness.cache.lag(dict.fromkeys([kind, *other_kinds] if own_kind_lags else other_kinds, 7))
    assert irreversible_actions(case, 14, 2) == ["apply"]
    assert case.status_and_reason("Ready") == "True/Ready"
    case.delete(keep=False)
    assert irreversible_actions(case, 18, 2) == ["destroy", "state removed", "finalizer removed"]
    assert [case.reasons().count(reason) for reason in ("JobSucceeded", "Destroyed")] == [2, 1]
