"""Each rule by which a live object chooses its next Job."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from captf_controllers import delays
from captf_controllers.reconcile.next_job import (
    Approval,
    Decision,
    LivePlan,
    Remediation,
    Schedule,
    Snapshot,
    decide,
    next_check_time,
    pending_refresh_delay,
)

NOW = datetime(2026, 9, 25, 12, 0, tzinfo=UTC)
CREATED = NOW - timedelta(hours=1)


def snapshot(**changes: object) -> Snapshot:
    base: dict[str, object] = {
        "now": NOW,
        "uid": "uid-1",
        "created": CREATED,
        "mutable": True,
        "has_state": True,
        "state_hash": "h2:a",
        "current_hash": "h2:a",
    }
    return Snapshot(**{**base, **changes})  # type: ignore[arg-type]


RULES = [
    (
        "a restore takes precedence over a hold and every backoff",
        {"restore": True, "held": True, "backoff": {"restore": 500.0}},
        "restore",
        "RestoreRequested",
        0.0,
    ),
    ("a held object waits and never applies", {"held": True, "has_state": False}, None, "StateHeld", 60.0),
    ("no state applies", {"has_state": False, "state_hash": ""}, "apply", "NoState", 0.0),
    ("a state without a hash applies", {"state_hash": ""}, "apply", "StateWithoutInputsHash", 0.0),
    (
        "a machine's state without a hash applies too",
        {"state_hash": "", "mutable": False},
        "apply",
        "StateWithoutInputsHash",
        0.0,
    ),
    ("changed inputs apply", {"current_hash": "h2:b"}, "apply", "InputsChanged", 0.0),
    (
        "an apply waits for a missing resource",
        {
            "current_hash": "h2:b",
            "schedule": Schedule(second_check=NOW + timedelta(seconds=100), delays_apply=True),
        },
        None,
        "AwaitingSecondCheck",
        100.0,
    ),
    (
        "a second check that is due runs before an apply",
        {"current_hash": "h2:b", "schedule": Schedule(second_check=NOW)},
        "refresh",
        "ResourcesMissing",
        0.0,
    ),
    (
        "an apply with another identity does not wait for a second check",
        {"current_hash": "h2:b", "changes_access": True, "schedule": Schedule(second_check=NOW)},
        "apply",
        "InputsChanged",
        0.0,
    ),
    (
        "an apply with another identity does not wait for the refresh after a withheld plan",
        {"current_hash": "h2:b", "changes_access": True, "schedule": Schedule(plan_withheld=True)},
        "apply",
        "InputsChanged",
        0.0,
    ),
    (
        "a second check runs during the backoff of an apply with another identity",
        {
            "current_hash": "h2:b",
            "changes_access": True,
            "schedule": Schedule(second_check=NOW),
            "backoff": {"apply": 60.0},
        },
        "refresh",
        "ResourcesMissing",
        0.0,
    ),
    (
        "an apply does not wait for a second check that is in backoff",
        {"current_hash": "h2:b", "schedule": Schedule(second_check=NOW), "backoff": {"refresh": 60.0}},
        "apply",
        "InputsChanged",
        0.0,
    ),
    (
        "a second check is not repeated at once",
        {"schedule": Schedule(second_check=NOW, last_refresh=NOW)},
        None,
        "UpToDate",
        30.0,
    ),
    ("a machine's inputs never change", {"current_hash": "h2:b", "mutable": False}, None, "UpToDate", 0.0),
    ("gated inputs look unchanged", {"current_hash": None}, None, "UpToDate", 0.0),
    ("a failed apply is repeated", {"last_apply_failed": True}, "apply", "LastApplyFailed", 0.0),
    (
        "LastApplyFailed does not apply to a machine",
        {"last_apply_failed": True, "mutable": False},
        None,
        "UpToDate",
        0.0,
    ),
    (
        "drift is remediated",
        {"remediation": Remediation(enabled=True, drift_detected=True)},
        "apply",
        "DriftRemediation",
        0.0,
    ),
    (
        "drift is not remediated after the failure limit",
        {"remediation": Remediation(enabled=True, drift_detected=True, failures=3)},
        None,
        "UpToDate",
        0.0,
    ),
    (
        "a limit of 0 counts as 1",
        {"remediation": Remediation(enabled=True, drift_detected=True, failures=1, limit=0)},
        None,
        "UpToDate",
        0.0,
    ),
    (
        "an apply in backoff waits and stops the evaluation",
        {
            "current_hash": "h2:b",
            "backoff": {"apply": 42.0},
            "schedule": Schedule(refresh_after_apply=True),
        },
        None,
        "InputsChangedBackoff",
        42.0,
    ),
    (
        "the first apply backs off under its own reason",
        {"has_state": False, "state_hash": "", "backoff": {"apply": 60.0}},
        None,
        "NoStateBackoff",
        60.0,
    ),
]


@pytest.mark.parametrize(
    ("changes", "operation", "reason", "requeue"),
    [rule[1:] for rule in RULES],
    ids=[rule[0] for rule in RULES],
)
def test_rules(changes: dict[str, object], operation: str | None, reason: str, requeue: float) -> None:
    decision = decide(snapshot(**changes))
    assert (decision.operation, decision.reason, decision.requeue_after) == (operation, reason, requeue)


def plan(**changes: object) -> LivePlan:
    base: dict[str, object] = {
        "name": "c1-1",
        "reason": "Manual",
        "plan_hash": "p2:x",
        "inputs_hash": "h2:b",
        "approved": False,
    }
    return LivePlan(**{**base, **changes})  # type: ignore[arg-type]


class TestManual:
    """With `applyPolicy: Manual`, every apply except the first needs an approved plan."""

    def manual(self, **changes: object) -> Decision:
        approval = Approval(policy="Manual", wanted_hash="h2:b", **changes)  # type: ignore[arg-type]
        return decide(snapshot(current_hash="h2:b", approval=approval))

    def test_first_apply_needs_no_approval(self) -> None:
        approval = Approval(policy="Manual", wanted_hash="h2:b")
        decision = decide(snapshot(has_state=False, state_hash="", approval=approval))
        assert (decision.operation, decision.reason) == ("apply", "NoState")

    def test_plan_job_starts_if_there_is_no_plan(self) -> None:
        assert self.manual().operation == "plan"

    def test_an_unapproved_plan_waits_while_checks_continue(self) -> None:
        decision = decide(
            snapshot(
                current_hash="h2:b",
                approval=Approval(policy="Manual", wanted_hash="h2:b", plan=plan()),
                schedule=Schedule(refresh_after_apply=True),
            )
        )
        assert decision == Decision(
            reason="RefreshAfterApply", operation="refresh", waiting_reason="PlanAwaitingApproval"
        )

    def test_apply_expects_the_approved_plan(self) -> None:
        decision = self.manual(plan=plan(approved=True))
        assert (decision.operation, decision.expect_plan, decision.plan) == ("apply", "p2:x", "c1-1")

    def test_plan_for_other_inputs_is_ignored(self) -> None:
        assert self.manual(plan=plan(inputs_hash="h2:old", approved=True)).operation == "plan"

    def test_approved_plan_of_the_automatic_policy_is_ignored(self) -> None:
        assert self.manual(plan=plan(reason="Destructive", approved=True)).operation == "plan"

    def test_an_empty_plan_applies_without_approval(self) -> None:
        decision = self.manual(empty_plan_hash="p2:empty")
        assert (decision.operation, decision.expect_plan) == ("apply", "p2:empty")


class TestGuard:
    """With `applyPolicy: Automatic`, only an apply that deletes resources waits for approval."""

    def automatic(self, **changes: object) -> Decision:
        approval = Approval(wanted_hash="h2:b", **changes)  # type: ignore[arg-type]
        return decide(snapshot(current_hash="h2:b", approval=approval))

    def test_a_blocked_plan_waits(self) -> None:
        decision = self.automatic(plan=plan(reason="Destructive"))
        assert (decision.operation, decision.reason) == (None, "DestructivePlanBlocked")
        assert decision.requeue_after == 600.0

    def test_an_approved_destructive_plan_is_expected_exactly(self) -> None:
        decision = self.automatic(plan=plan(reason="Destructive", approved=True))
        assert (decision.operation, decision.expect_plan) == ("apply", "p2:x")

    def test_approved_plan_of_the_manual_policy_is_ignored(self) -> None:
        decision = self.automatic(plan=plan(reason="Manual", approved=True))
        assert (decision.operation, decision.expect_plan) == ("apply", None)

    def test_an_approved_exports_change_covers_only_its_plan(self) -> None:
        decision = self.automatic(plan=plan(reason="ExportsChange", approved=True))
        assert (decision.operation, decision.expect_plan) == ("apply", plan().plan_hash)

    def test_blocked_apply_without_a_plan_is_retried_after_ten_minutes(self) -> None:
        early = self.automatic(blocked_hash="h2:b", blocked_at=NOW - timedelta(seconds=100))
        late = self.automatic(blocked_hash="h2:b", blocked_at=NOW - timedelta(seconds=600))
        assert (early.operation, early.requeue_after) == (None, 500.0)
        assert late.operation == "apply"

    def test_new_inputs_start_at_once(self) -> None:
        assert self.automatic(blocked_hash="h2:old", blocked_at=NOW).operation == "apply"

    def test_a_waiting_remediation_keeps_the_schedule(self) -> None:
        decision = decide(
            snapshot(
                remediation=Remediation(enabled=True, drift_detected=True),
                approval=Approval(wanted_hash="h2:a", plan=plan(reason="Destructive", inputs_hash="h2:a")),
                schedule=Schedule(refresh_after_apply=True),
            )
        )
        assert (decision.operation, decision.waiting_reason) == ("refresh", "DestructivePlanBlocked")


class TestSchedule:
    """The first refresh or drift check that is due starts. Otherwise the object is requeued for the earliest one."""

    def test_refresh_after_an_apply_comes_first(self) -> None:
        schedule = Schedule(refresh_after_apply=True, drift_interval=1.0)
        assert decide(snapshot(schedule=schedule)).reason == "RefreshAfterApply"

    def test_converging_membership_takes_precedence_over_pending_health(self) -> None:
        schedule = Schedule(converging=True, health_pending=True)
        assert decide(snapshot(schedule=schedule)).reason == "MembershipConverging"

    @pytest.mark.parametrize(
        ("count", "seconds"), [(0, 30), (1, 30), (2, 60), (3, 120), (4, 240), (5, 300), (6, 300), (999, 300)]
    )
    def test_pending_refreshes_back_off_exponentially(self, count: int, seconds: float) -> None:
        assert pending_refresh_delay(count) == seconds
        schedule = Schedule(health_pending=True, pending_refreshes=count, last_refresh=NOW)
        assert decide(snapshot(schedule=schedule)).requeue_after == seconds

    @pytest.mark.parametrize(
        ("refreshed", "elapsed", "wait"),
        [
            (0, 0, 30),
            (30, 30, 30),
            (60, 60, 60),
            (240, 250, 230),
            (480, 480, 300),
            (780, 780, 0),
            (0, 901, 0),
        ],
    )
    def test_missing_address_is_refreshed_early_for_a_limited_time(
        self, refreshed: int, elapsed: int, wait: int
    ) -> None:
        applied = NOW - timedelta(seconds=elapsed)
        schedule = Schedule(
            awaits_address=True,
            newest_successful_apply=applied,
            last_refresh=applied + timedelta(seconds=refreshed),
        )
        decision = decide(snapshot(schedule=schedule))
        assert (decision.operation, decision.requeue_after or 0) == (None, wait)

    def test_drift_is_due_after_interval_and_jitter(self) -> None:
        jitter = delays.jitter_ns("uid-1", 1800 * 10**9) / 1e9
        last = NOW - timedelta(seconds=1800)
        waiting = decide(snapshot(schedule=Schedule(drift_interval=1800.0, last_drift_check=last)))
        assert waiting.operation is None
        assert waiting.requeue_after == pytest.approx(jitter, abs=1.0)
        due = last - timedelta(seconds=jitter)
        decision = decide(snapshot(schedule=Schedule(drift_interval=1800.0, last_drift_check=due)))
        assert (decision.operation, decision.reason) == ("drift", "DriftDue")

    def test_first_check_is_scheduled_from_the_last_apply_or_the_creation(self) -> None:
        applied = Schedule(drift_interval=7200.0, newest_successful_apply=NOW)
        created = Schedule(drift_interval=7200.0)
        assert decide(snapshot(schedule=applied)).requeue_after > 7199
        assert 3599 < decide(snapshot(schedule=created)).requeue_after < 3600 + 720

    def test_check_in_backoff_does_not_block_other_checks(self) -> None:
        schedule = Schedule(health_pending=True, drift_interval=60.0)
        decision = decide(snapshot(schedule=schedule, backoff={"refresh": 300.0}))
        assert decision.operation == "drift"

    def test_requeues_for_the_earliest_check_if_all_are_in_backoff(self) -> None:
        schedule = Schedule(health_pending=True, drift_interval=60.0)
        decision = decide(snapshot(schedule=schedule, backoff={"refresh": 300.0, "drift": 120.0}))
        assert (decision.reason, decision.requeue_after) == ("HealthPendingBackoff", 120.0)

    def test_no_requeue_if_no_check_is_scheduled(self) -> None:
        assert decide(snapshot()) == Decision(reason="UpToDate")


def test_overdue_checks_of_a_large_fleet_are_spread_and_all_start() -> None:
    schedule = Schedule(drift_interval=1800, fleet_size=10_000)
    waits = {uid: decide(snapshot(uid=uid, schedule=schedule)).requeue_after for uid in map(str, range(1000))}
    assert max(waits.values()) < 2048
    assert max(Counter(wait // 120 for wait in waits.values()).values()) < 120
    for uid, wait in waits.items():
        turn = NOW + timedelta(seconds=wait and wait + 1)
        assert decide(snapshot(uid=uid, schedule=schedule, now=turn)).operation == "drift"


@pytest.mark.parametrize("fleet_size", [3, 1000, 10_000])
def test_failed_check_starts_at_the_reported_time(fleet_size: int) -> None:
    schedule = Schedule(drift_interval=1800, fleet_size=fleet_size)
    backoff_end = NOW + timedelta(minutes=10)
    for uid in map(str, range(50)):
        start = next_check_time(snapshot(uid=uid, schedule=schedule), {"refresh": None, "drift": backoff_end})
        assert start is not None
        assert start >= backoff_end
        then = start + timedelta(milliseconds=1)
        assert decide(snapshot(uid=uid, schedule=schedule, now=then)).operation == "drift"


@pytest.mark.parametrize(
    "changes",
    [
        {"fleet_size": 300},
        {"requested": "drift"},
        {"node_refresh_trigger": CREATED},
        {"drift_interval": 300, "last_drift_check": NOW - timedelta(seconds=330)},
    ],
)
def test_only_overdue_periodic_checks_of_a_large_fleet_wait(changes: dict) -> None:
    schedule = Schedule(**{"drift_interval": 1800, "fleet_size": 10_000} | changes)
    assert all(decide(snapshot(uid=str(uid), schedule=schedule)).operation for uid in range(20))
