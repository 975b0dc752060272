"""The simulation excuses only the known issues in docs/limits.md, and counts them."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from tests.chaos import actions, deletion_events, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import (
    MACHINE_REF,
    POOL_REF,
    TOLERATED_LIE,
    Cloud,
    Resource,
    Run,
    StoredState,
    Values,
    member_ref,
)
from tests.chaos.fleet import CONFIRM_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check
from tests.chaos.known_issues import KnownIssue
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
    cloud.record_restore(known=(), lost=())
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


@pytest.mark.parametrize(
    ("region", "key", "is_excused"), [("north", "a:2@south", True), ("south", "a:2", False)]
)
def test_key_of_another_region_does_not_excuse_a_changed_variable(
    region: str, key: str, is_excused: bool
) -> None:
    applied = Values("north", None, None, None, "identity", "a:1")
    run = Run("destroy", "destroy", MACHINE_REF, StoredState(("vm",)))
    run.values = applied._replace(region=region, key=key)
    cloud = Cloud(existing={"vm": Resource(MACHINE_REF, applied, run, "server")}, tested_keys={key})
    cloud.confused_places[frozenset({applied.place, run.values.place})] = KnownIssue.KEY_OF_ANOTHER_REGION
    cloud.begin_change(run, ready=())
    assert (bool(cloud.excused), bool(cloud.misplaced)) == (is_excused, not is_excused)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (("a:1", "a:1"), KnownIssue.MISSED_MEMBER),
        (("a:1", "a:rotated"), KnownIssue.MISSED_MEMBER),
        (("b:wrong", "b:wrong"), None),
        (("b:wrong", "a:1"), None),
        (("a:1", "b:wrong"), None),
        (("a:1", "a:2@south"), None),
        (("c:accepted", "c:accepted"), KnownIssue.UNTESTED_KEY),
    ],
)
def test_misses_with_a_wrong_key_are_not_excused_as_a_fault_of_the_host(
    keys: tuple[str, str], expected: KnownIssue | None
) -> None:
    applied = Values("north", None, None, None, "identity", "a:1")
    run = Run("refresh", "refresh", POOL_REF, StoredState(("vm",)))
    cloud = Cloud(
        existing={"vm": Resource(POOL_REF, applied, run, "server", MEMBER.name)}, tested_keys={"c:accepted"}
    )
    accepted = applied._replace(key="c:accepted")
    cloud.confused_places[frozenset({applied.place, accepted.place})] = KnownIssue.UNTESTED_KEY
    for index, key in enumerate(keys):
        run.values = applied._replace(key=key)
        now = datetime(2026, 1, 1, tzinfo=UTC) + index * TOLERATED_LIE
        cloud.record_lookup(run, MEMBER, now, found=False, renamed=False, listed=index > 0, node_ready=False)
    assert cloud.excuse_misses(MEMBER) == (expected is not None)
    assert cloud.excused == ({(expected, MEMBER.name)} if expected else set())


@pytest.mark.parametrize(
    ("ready", "is_excused"),
    [((True, True), False), ((True, False), False), ((False, True), False), ((True, False, False), True)],
)
def test_only_misses_while_the_node_is_down_excuse_a_replacement(
    ready: tuple[bool, ...], is_excused: bool
) -> None:
    values = Values("north", None, None, None, "identity", "a:1")
    run = Run("refresh", "refresh", POOL_REF, StoredState(("vm",)), values=values)
    cloud = Cloud(existing={"vm": Resource(POOL_REF, values, run, "server", MEMBER.name)})
    for index, node_ready in enumerate(ready):
        now = datetime(2026, 1, 1, tzinfo=UTC) + index * TOLERATED_LIE
        is_listed = not all(ready[:index])
        cloud.record_lookup(
            run, MEMBER, now, found=False, renamed=False, listed=is_listed, node_ready=node_ready
        )
    assert cloud.excuse_misses(MEMBER) == is_excused
    assert bool(cloud.excused) == is_excused


@pytest.mark.parametrize(("second_miss", "is_excused"), [(179.9, False), (180, True)])
def test_time_between_two_misses_is_measured_in_whole_seconds(second_miss: float, is_excused: bool) -> None:
    values = Values("north", None, None, None, "identity", "a:1")
    run = Run("refresh", "refresh", POOL_REF, StoredState(("vm",)), values=values)
    cloud = Cloud(existing={"vm": Resource(POOL_REF, values, run, "server", MEMBER.name)})
    for seconds in (0.6, second_miss):
        now = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)
        cloud.record_lookup(run, MEMBER, now, found=False, renamed=False, listed=True, node_ready=False)
    assert cloud.excuse_misses(MEMBER) == is_excused


@pytest.mark.parametrize(
    ("is_unrecorded", "key", "is_excused"), [(True, "a:1", True), (False, "a:1", False), (True, "c:1", False)]
)
def test_old_key_is_excused_only_after_an_unrecorded_move_to_another_account(
    is_unrecorded: bool, key: str, is_excused: bool
) -> None:
    old = Values("north", None, None, None, "identity", "a:1")
    first = Run("first", "apply", MACHINE_REF, StoredState(()), values=old)
    move = Run("move", "apply", MACHINE_REF, StoredState(()), approved=True, is_unrecorded=is_unrecorded)
    moved = Resource(MACHINE_REF, old._replace(key="b:1"), move, "server")
    cloud = Cloud(existing={"vm": moved}, runs={"first": first})
    destroy = Run("destroy", "destroy", MACHINE_REF, StoredState(("vm",)), values=old._replace(key=key))
    cloud.begin_change(destroy, ready=())
    assert (bool(cloud.excused), bool(cloud.misplaced)) == (is_excused, not is_excused)


@pytest.mark.parametrize(("is_noted", "was_missed"), [(True, True), (True, False), (False, True)])
def test_job_may_drop_a_vm_only_after_an_earlier_miss_and_with_a_note(
    is_noted: bool, was_missed: bool
) -> None:
    values = Values("north", None, None, None, "identity", "a:1")
    run = Run("destroy", "destroy", MACHINE_REF, StoredState(("vm",)), values=values)
    run.noted = frozenset({"vm"} if is_noted else ())
    cloud = Cloud(existing={"vm": Resource(MACHINE_REF, values, run, "server")}, offline={"vm"})
    cloud.missed_by["vm"] = {("", "destroy"), ("", "refresh")} if was_missed else {("", "destroy")}
    cloud.begin_change(run, ready=())
    assert bool(cloud.forgotten) != (is_noted and was_missed)
