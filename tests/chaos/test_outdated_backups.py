"""A restore of any age harms nothing, even if the platform has reused IDs since the backup."""

from __future__ import annotations

import sys

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import initialize, invariant, rule
from tests.chaos import actions, backup_file, starting_points
from tests.chaos.backup_file import BackupFile
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import health
from tests.chaos.fleet_faults import power_off
from tests.chaos.starting_points import StartingPoint
from tests.chaos.state_machine import PROFILE, ManagementCluster, run_sequence

from captf_controllers.api import ledger_keys
from captf_controllers.runner.protocol.verification import StopCause
from captf_runtime.objects import annotations_of, is_deleting, uid_of


def take(fleet: Fleet) -> BackupFile:
    file = backup_file.take(fleet.env)
    assert file is not None
    return file


def take_during_destroy(fleet: Fleet, ref: ObjectRef) -> BackupFile:
    fleet.delete_machine(ref)
    fleet.wait_for("the destroy starts", lambda: fleet.env.unfinished_jobs(ref), within=60)
    return take(fleet)


def test_repeated_deletion_spares_the_vm_that_got_the_id(fleet: Fleet) -> None:
    ref, _ = fleet.machines
    file = take_during_destroy(fleet, ref)
    fleet.wait_until_destroyed(ref)
    backup_file.restore(fleet.env, file)
    assert backup_file.reuse_ids(fleet.env, ref)
    fleet.run(180)
    assert fleet.last_stop(ref) == StopCause.RENAMED
    actions.confirm_destroy(fleet.env, ref, allow_missing=True)
    fleet.wait_until_destroyed(ref)


def test_repeated_deletion_destroys_a_vm_that_has_its_name(fleet: Fleet) -> None:
    ref, _ = fleet.machines
    file = take_during_destroy(fleet, ref)
    fleet.env.cloud.stopped.update(fleet.env.cloud.tracked(ref, "server"))
    backup_file.restore(fleet.env, file)
    fleet.wait_until_destroyed(ref)


def test_machine_keeps_its_health_and_reports_the_vm_that_got_its_id(fleet: Fleet) -> None:
    ref, _ = fleet.machines
    file = take(fleet)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)
    backup_file.restore(fleet.env, file)
    assert backup_file.reuse_ids(fleet.env, ref)
    fleet.run(720)
    assert health(fleet, ref) == "True/Healthy"
    assert fleet.last_stop(ref) == StopCause.RENAMED


def test_vm_that_was_renamed_since_the_backup_is_kept_until_it_has_its_name_again(fleet: Fleet) -> None:
    ref, _ = fleet.machines
    file, cloud = take(fleet), fleet.env.cloud
    cloud.new_names = dict.fromkeys(cloud.tracked(ref, "server"), "renamed")
    backup_file.restore(fleet.env, file)
    actions.request_run(fleet.env, ref, "refresh", "1")
    assert not fleet.run(900, until=lambda: not is_marked(fleet, ref))
    assert fleet.is_ready(ref)
    cloud.new_names.clear()
    fleet.wait_for("a check finds the VM", lambda: not is_marked(fleet, ref), within=900)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=JOB_SECONDS + 5)


@pytest.fixture
def pool(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS, size=0, members=2)


def miss_member(pool: Fleet, ref: ObjectRef, seconds: float) -> None:
    """Let one check miss the server of a member whose Node is down. The host is wrong for `seconds`."""
    power_off(pool, ref)
    actions.respond_not_found(pool.env, ref, seconds, "server")
    pool.wait_for("a check misses the server", lambda: ref in pool.env.cloud.misses, 150)


def test_restore_does_not_count_as_the_first_of_two_checks(pool: Fleet) -> None:
    members = pool.members
    backup_file.restore(pool.env, take(pool))
    pool.run(600)
    miss_member(pool, members[0], 170)
    pool.run(600)
    assert pool.members == members


def test_miss_from_before_the_backup_does_not_count_as_the_first_of_two_checks(pool: Fleet) -> None:
    members = pool.members
    miss_member(pool, members[0], 150)
    file = take(pool)
    pool.run(600)
    backup_file.restore(pool.env, file)
    actions.respond_not_found(pool.env, members[0], 170, "server")
    pool.run(600)
    assert pool.members == members


def test_second_check_from_before_the_backup_does_not_count(pool: Fleet) -> None:
    env, members = pool.env, pool.members
    miss_member(pool, members[0], 900)
    pool.run(5)
    env.advance(300)
    pool.wait_for("the second check starts", lambda: env.unfinished_jobs(POOL_REF), 60)
    env.advance(JOB_SECONDS)
    # The backup comes before the next reconcile, which would replace the member.
    env.runner.finish(*env.unfinished_jobs(POOL_REF))
    backup_file.restore(env, take(pool))
    env.cloud.api_down = True
    assert not pool.run(300, until=lambda: pool.members != members)


def test_vm_that_was_deleted_since_the_backup_is_replaced_without_a_person(fleet: Fleet) -> None:
    ref, _ = fleet.machines
    fleet.env.cloud.health_checks[ref] = "default"
    file = take(fleet)
    actions.delete_by_hand(fleet.env, ref, "server")
    backup_file.restore(fleet.env, file)
    fleet.wait_for("a check misses the VM", lambda: not is_marked(fleet, ref), within=120)
    assert backup_file.reuse_ids(fleet.env, ref)
    fleet.wait_for("the replacement", lambda: ref in fleet.replaced, within=400)
    fleet.wait_until_destroyed(ref)


def is_marked(fleet: Fleet, ref: ObjectRef) -> bool:
    return ledger_keys.RESTORED in annotations_of(fleet.env.get(*ref))


class RestoredManagementCluster(ManagementCluster):
    """The random events, with a backup at any moment. Each example restores it at least once."""

    def __init__(self, env: CheckedEnvironment, start: StartingPoint) -> None:
        super().__init__(env, start)
        self.file = backup_file.take(env)
        self.was_restored = False
        self.deleted_at_the_end: set[ObjectRef] = set()
        #: The reused IDs in the state of each restored object, by the object and its UID.
        self.reused: dict[tuple[ObjectRef, str], set[str]] = {}

    @initialize(kept=st.sets(st.sampled_from(ALL_REFS)))
    def choose_ending(self, kept: set[ObjectRef]) -> None:
        self.deleted_at_the_end = set(ALL_REFS) - kept

    @rule(is_renamed=st.booleans(), is_on=st.booleans())
    def change_server(self, is_renamed: bool, is_on: bool) -> None:
        if is_renamed:
            actions.rename_server(self.env, MACHINE_REF)
        actions.set_power(self.env, MACHINE_REF, is_on)

    @rule()
    def take_file(self) -> None:
        self.file = backup_file.take(self.env) or self.file

    @rule(deleted=st.sets(st.sampled_from(ALL_REFS)), seconds=st.sampled_from([31, 61, 601]))
    def restore_file(self, deleted: set[ObjectRef], seconds: int) -> None:
        """Let the resources of some objects be deleted, and their IDs be reused, and restore the backup."""
        env = self.env
        if self.file is None or not backup_file.can_restore(env):
            return
        for ref in deleted:
            actions.delete_by_hand(env, ref)
        env.cloud.reused_ids.clear()
        env.cloud.reused_without_protection.clear()
        backup_file.restore(env, self.file)
        self.was_restored = True
        self.reused = {
            (ref, uid_of(obj)): backup_file.reuse_ids(env, ref)
            for ref in ALL_REFS
            # Without Nodes, only a destroy compares the names.
            if (obj := env.object_of(ref)) is not None and (ref == MACHINE_REF or is_deleting(obj))
        }
        self.record_unprotected_reuse()
        actions.request_run(env, MACHINE_REF, "refresh", str(env.cloud.next_number()))
        self.run_normally(MACHINE_REF, all_objects=True, seconds=seconds)

    @invariant()
    def record_unprotected_reuse(self) -> None:
        """Record that a state may reach an object in another way: by adoption, or by another kind of restore."""
        cloud = self.env.cloud
        for (ref, uid), ids in self.reused.items():
            is_unmarked = uid_of(self.env.object_of(ref) or {}) != uid or ref in cloud.requested_restores
            if is_unmarked and ref == CLUSTER_REF:  # The name of a VM is always compared.
                cloud.reused_without_protection |= ids

    def teardown(self) -> None:
        if sys.exc_info()[0] is None and not self.was_restored:
            self.restore_file(self.deleted_at_the_end, 61)
        super().teardown()


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(PROFILE.max_examples))
@pytest.mark.parametrize(
    "start",
    [
        starting_points.all_ready_with_parts,
        starting_points.machine_and_pool_applying,
        starting_points.all_deleting,
        starting_points.stateful_machine_cut_off,
    ],
)
def test_invariants_hold_after_the_restore_of_a_random_moment(
    env: CheckedEnvironment, start: StartingPoint, seed: int
) -> None:
    run_sequence(RestoredManagementCluster, env, start, seed)
