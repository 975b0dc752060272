"""The simulation excuses only the known issues in docs/limits.md, and counts them."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from tests.chaos import actions, deletion_events, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import (
    MACHINE_REF,
    POOL_REF,
    Cloud,
    ObjectRef,
    Resource,
    Run,
    StoredState,
    Values,
    member_ref,
)
from tests.chaos.fleet import CONFIRM_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check
from tests.chaos.known_issues import KnownIssue
from tests.chaos.lookups import OUTLIVED, TOLERATED_LIE, Lookups
from tests.support.cluster_backup import RestoreOptions, Tool

FOLDER = Path(__file__).parent
MEMBER = member_ref("p1-a")


def test_each_known_issue_is_a_section_of_the_manual() -> None:
    page = (FOLDER.parents[1] / "docs/limits.md").read_text(encoding="utf-8")
    assert sorted(re.findall(r'<a id="([^"]+)"></a>\n\n### ', page)) == sorted(KnownIssue)


@pytest.mark.parametrize("issue", KnownIssue)
def test_each_known_issue_has_an_excuse(issue: KnownIssue) -> None:
    others = (path for path in FOLDER.rglob("*.py") if path.name != Path(__file__).name)
    assert any(f"KnownIssue.{issue.name}" in path.read_text(encoding="utf-8") for path in others)


def test_moved_member_is_lost_if_its_node_goes_down_within_ten_minutes(
    module_env: CheckedEnvironment,
) -> None:
    fleet, cloud = Fleet(module_env, PLAIN_VMS, size=0, members=2), module_env.cloud
    ref = fleet.members[0]
    cloud.migrated.update(cloud.tracked(ref, "server"))
    check(fleet, ref)
    fleet.run(CONFIRM_SECONDS)
    assert not cloud.excused
    actions.cut_off_node(module_env, ref, True)
    fleet.wait_for(
        "the loss", lambda: not cloud.tracked(ref), NODE_SECONDS + BACKOFF_SECONDS + 2 * CONFIRM_SECONDS
    )
    assert cloud.excused == {(KnownIssue.MISSED_MEMBER, ref.name)}
    assert cloud.left_running == cloud.migrated


def test_abandon_is_no_excuse(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.delete_secrets(env, MACHINE_REF, "state")
    actions.abandon(env, MACHINE_REF, "uid")
    actions.delete(env, MACHINE_REF)
    env.checked_reconcile(MACHINE_REF)
    assert (len(env.cloud.waived), env.cloud.excused) == (1, set())


def test_object_that_a_restore_skips_is_excused_only_without_its_state(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    actions.restore_backup(env, MACHINE_REF, RestoreOptions(Tool.VELERO))
    assert env.object_of(MACHINE_REF) is None
    env.checked_reconcile(MACHINE_REF)
    deletion_events.sweep(env, MACHINE_REF)
    env.check_invariants()
    assert env.state_of(MACHINE_REF).ids
    assert not env.cloud.excused
    actions.delete_secrets(env, MACHINE_REF, "state")
    env.check_invariants()
    assert env.cloud.excused == {(KnownIssue.NOT_IN_BACKUP, MACHINE_REF.name)}


def test_state_that_arrives_late_is_no_harm(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    actions.restore_backup(env, MACHINE_REF, RestoreOptions(Tool.VELERO, secrets=False))
    env.check_invariants()
    actions.restore_late_secrets(env, MACHINE_REF)
    env.check_invariants()
    assert not env.cloud.excused


def test_vm_that_a_later_restore_tracks_again_is_no_harm(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.take_backup(env, MACHINE_REF)
    complete = env.backup
    actions.delete_secrets(env, MACHINE_REF, "state")
    actions.delete(env, MACHINE_REF)
    actions.take_backup(env, MACHINE_REF)
    for _ in range(2):
        actions.restore_backup(env, MACHINE_REF, RestoreOptions(Tool.VELERO))
        env.check_invariants()
        assert env.cloud.excused == {(KnownIssue.NOT_IN_BACKUP, MACHINE_REF.name)}
    env.backup = complete
    actions.restore_backup(env, MACHINE_REF, RestoreOptions(Tool.VELERO))
    env.check_invariants()
    assert env.state_of(MACHINE_REF).ids == tuple(env.cloud.tracked(MACHINE_REF))
    assert not env.cloud.excused


def test_harm_stays_while_another_vm_of_the_machine_is_not_in_the_backup() -> None:
    values = Values("north", None, None, None, "identity", "a:1")
    server = Resource(MACHINE_REF, values, Run("apply", "apply", MACHINE_REF, StoredState(())), "server")
    cloud = Cloud(existing={"first": server, "second": server})
    cloud.record_restore(known=(), lost=(), lookups=Lookups())
    cloud.track_again(["first"])
    assert cloud.excused == {(KnownIssue.NOT_IN_BACKUP, MACHINE_REF.name)}


@pytest.mark.parametrize("tool", Tool)
def test_backup_includes_a_job_that_runs_after_an_etcd_restore(env: CheckedEnvironment, tool: Tool) -> None:
    """Only an etcd snapshot hides that its pending Job may have run since."""
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.restore_backup(env, POOL_REF, RestoreOptions(Tool.ETCD))
    actions.finish_job(env, POOL_REF, "succeeded")
    assert env.cloud.tracked(POOL_REF)
    actions.restore_backup(env, POOL_REF, RestoreOptions(tool))
    actions.run_normally(env, 2)
    assert bool(env.cloud.excused) == (tool is Tool.ETCD)


def test_state_of_a_skipped_object_must_be_reported(
    env: CheckedEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    actions.restore_backup(env, MACHINE_REF, RestoreOptions(Tool.VELERO))
    monkeypatch.setattr("captf_controllers.observe.retained_states.find_orphaned_states", lambda *_: [])
    with pytest.raises(AssertionError, match="nothing reports it"):
        env.check_invariants()


@pytest.mark.parametrize("is_protected", [False, True])
def test_reused_id_is_excused_only_when_a_job_changes_it_without_protection(is_protected: bool) -> None:
    values = Values("north", None, None, None, "identity", "a:1")
    cloud = Cloud(reused_ids={"vm"}, reused_without_protection=set() if is_protected else {"vm"})
    cloud.destroy(Run("destroy", "destroy", MACHINE_REF, StoredState(("vm",)), values=values))
    assert (bool(cloud.excused), bool(cloud.misplaced)) == (not is_protected, is_protected)


# The oracle for missing resources

APPLIED = Values("north", None, None, None, "identity", "a:1")
START = datetime(2026, 1, 1, tzinfo=UTC)
LIE = TOLERATED_LIE.total_seconds()


def cloud_with_hidden_vm(ref: ObjectRef) -> Cloud:
    creation = Run("apply", "apply", ref.workload, StoredState(()))
    vm = Resource(ref.workload, APPLIED, creation, "server", ref.name if ref.is_member else "")
    return Cloud(existing={"vm": vm}, offline={"vm"}, tested_keys={APPLIED.key})


def accept_key(cloud: Cloud, key: str, issue: KnownIssue) -> None:
    cloud.tested_keys.add(key)
    cloud.confused_places[frozenset({APPLIED.place, APPLIED._replace(key=key).place})] = issue


def miss(cloud: Cloud, op: str, seconds: float, ready_until: float | None = None, **values: str) -> Run:
    """Return a run that has missed the VM. Both times are in seconds after `START`."""
    vm = cloud.existing["vm"]
    run = Run(
        op, op, vm.ref, StoredState(("vm",)), values=APPLIED._replace(**values), noted=frozenset({"vm"})
    )
    run.created_at, run.machines = START + timedelta(seconds=seconds), frozenset({vm.machine})
    if ready_until is not None:
        run.ready_until[vm.machine.name] = START + timedelta(seconds=ready_until)
    cloud.lookups.ready_until |= run.ready_until
    cloud.record_lookups(run, run.created_at, read=["vm"], found=[])
    cloud.record_result(run)
    return run


@pytest.mark.parametrize(
    ("region", "key", "is_excused"), [("north", "a:2@south", True), ("south", "a:2", False)]
)
def test_key_of_another_region_does_not_excuse_a_changed_variable(
    region: str, key: str, is_excused: bool
) -> None:
    cloud = cloud_with_hidden_vm(MACHINE_REF)
    accept_key(cloud, "a:2@south", KnownIssue.KEY_OF_ANOTHER_REGION)
    cloud.tested_keys.add(key)
    miss(cloud, "destroy", 0, region=region, key=key)
    cloud.begin_change(miss(cloud, "destroy", LIE, region=region, key=key))
    assert (bool(cloud.excused), bool(cloud.forgotten)) == (is_excused, not is_excused)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (("a:1", "a:1"), KnownIssue.MISSED_MEMBER),
        (("a:1", "a:rotated"), KnownIssue.MISSED_MEMBER),
        (("b:wrong", "b:wrong"), None),
        (("b:wrong", "a:1"), None),
        (("a:1", "b:wrong"), None),
        (("a:1", "a:2@south"), None),
        (("c:approved", "c:approved"), KnownIssue.UNTESTED_KEY),
    ],
)
def test_misses_with_a_wrong_key_are_not_excused_as_a_fault_of_the_host(
    keys: tuple[str, str], expected: KnownIssue | None
) -> None:
    cloud = cloud_with_hidden_vm(MEMBER)
    accept_key(cloud, "c:approved", KnownIssue.UNTESTED_KEY)
    for index, key in enumerate(keys):
        miss(cloud, "refresh", index * LIE, key=key)
    assert cloud.excuse_misses(MEMBER) == (expected is not None)
    assert cloud.excused == ({(expected, MEMBER.name)} if expected else set())


@pytest.mark.parametrize(
    ("second_miss", "ready_until", "looks_deleted"),
    [
        (LIE - 1, None, False),
        (LIE, None, True),
        (LIE, 1, False),
        (LIE + 1, 1, True),
        (3600, OUTLIVED.total_seconds() - 1, True),
        (3600, OUTLIVED.total_seconds(), False),
    ],
)
@pytest.mark.parametrize("ref", [MACHINE_REF, MEMBER], ids=["dropped", "replaced"])
def test_vm_looks_deleted_only_after_both_waits_and_if_its_node_has_not_outlived_the_miss(
    ref: ObjectRef, second_miss: float, ready_until: float | None, looks_deleted: bool
) -> None:
    cloud = cloud_with_hidden_vm(ref)
    miss(cloud, "refresh", 0)
    if ref.is_member:
        miss(cloud, "refresh", second_miss, ready_until)
        assert cloud.excuse_misses(ref) == bool(cloud.excused) == looks_deleted
    else:
        cloud.begin_change(miss(cloud, "destroy", second_miss, ready_until))
        assert bool(cloud.forgotten) != looks_deleted


@pytest.mark.parametrize("absent", ["noted", "machines"])
def test_job_may_drop_a_vm_only_with_a_note_and_a_machine(absent: str) -> None:
    cloud = cloud_with_hidden_vm(MACHINE_REF)
    miss(cloud, "refresh", 0)
    cloud.begin_change(replace(miss(cloud, "destroy", LIE), **{absent: frozenset()}))
    assert cloud.forgotten


@pytest.mark.parametrize(
    ("key", "is_approved", "is_misplaced"),
    [("a:2", False, False), ("b:1", False, True), ("b:1", True, False)],
)
def test_creation_with_a_key_of_another_account_needs_an_approval(
    key: str, is_approved: bool, is_misplaced: bool
) -> None:
    cloud = cloud_with_hidden_vm(MACHINE_REF)
    run = Run("apply", "apply", POOL_REF, StoredState(()), values=APPLIED._replace(key=key))
    cloud.begin_change(replace(run, plans_creation=True, approved=is_approved))
    assert (bool(cloud.misplaced), bool(cloud.confused_places)) == (is_misplaced, is_approved)
