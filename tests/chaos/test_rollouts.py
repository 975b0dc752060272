"""An edit rolls through a pool while it is edited again, paused and resized, and while members fail.

`rollout_rules.py` fails these tests at the moment of a replacement that breaks a promise.
"""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.cluster_api import STARTUP_TIMEOUT
from tests.chaos.fleet import PLAIN_VMS, WITH_DATA, WITH_NETWORK, Fleet, Shape
from tests.chaos.fleet_events import (
    BACKOFF_SECONDS,
    Event,
    accounts,
    crash,
    fail_next_job,
    play,
    renew_token,
    resume,
    rolling_pool,
    scale_down,
    use_wrong_key,
)
from tests.chaos.fleet_faults import end_faults, power_off, power_on, resize_pool, restore_management_cluster
from tests.chaos.profile import chaos_profile
from tests.chaos.rollout_rules import created_sizes
from tests.chaos.stateful_machines import OUTAGE_SECONDS

from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE

FINAL_SIZE = 2


def edit(fleet: Fleet, ref: ObjectRef) -> None:
    actions.change_size(fleet.env, POOL_REF, 100 + fleet.env.cloud.next_number())


def edit_badly(fleet: Fleet, ref: ObjectRef) -> None:
    actions.change_size(fleet.env, POOL_REF, machine_pool.BROKEN_SIZE)
    fleet.run(120)


def undo(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.patch(*POOL_REF, {"spec": {"variables": {"size": None}}})


def pause(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.patch(*POOL_REF, {"spec": {"rolloutStrategy": "OnDelete"}})


def change_max_surge(fleet: Fleet, ref: ObjectRef) -> None:
    has_batches = "maxSurge" in fleet.env.get(*POOL_REF)["spec"]
    fleet.env.patch(*POOL_REF, {"spec": {"maxSurge": None if has_batches else 3}})


def roll_out_in_batches(fleet: Fleet, ref: ObjectRef) -> None:
    """Start a rollout of a pool that is large enough for a batch of several members."""
    fleet.env.patch(*POOL_REF, {"spec": {"maxSurge": 3}})
    machine_pool.scale(fleet.env, 4)
    fleet.run(120)
    edit(fleet, ref)


def rotate_password(fleet: Fleet, ref: ObjectRef) -> None:
    actions.rotate_password(fleet.env, POOL_REF, fleet.env.cloud.next_number())


def scale_in_during_an_outage(fleet: Fleet, ref: ObjectRef) -> None:
    machine_pool.scale(fleet.env, 3)
    fleet.run(120)
    power_off(fleet, ref)
    machine_pool.scale(fleet.env, 2)


EVENTS: list[Event] = [
    *[edit, edit_badly, power_off, roll_out_in_batches, rotate_password] * 2,
    change_max_surge,
    crash,
    fail_next_job,
    pause,
    power_on,
    renew_token,
    resize_pool,
    restore_management_cluster,
    resume,
    scale_down,
    scale_in_during_an_outage,
    undo,
]


@pytest.mark.parametrize("shape", [PLAIN_VMS, WITH_DATA], ids=lambda shape: shape.name)
@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_rollouts_keep_the_capacity_and_end(
    module_env: CheckedEnvironment, shape: Shape, seed: int
) -> None:
    fleet = rolling_pool(module_env, shape)
    play(fleet, EVENTS, seed)
    actions.change_size(module_env, POOL_REF, FINAL_SIZE)
    resume(fleet, POOL_REF)
    end_faults(fleet)
    fleet.wait_for(
        "the last edit has reached all members",
        lambda: created_sizes(module_env, POOL_REF) == {FINAL_SIZE},
        within=3 * BACKOFF_SECONDS,
    )
    fleet.wait_until_pool_is_complete()


@pytest.mark.parametrize("stop", [undo, pause])
def test_broken_edit_costs_no_member_with_data_disks_that_goes_silent(
    module_env: CheckedEnvironment, stop: Event
) -> None:
    fleet = rolling_pool(module_env, WITH_DATA)
    members, resources = fleet.members, module_env.cloud.tracked(POOL_REF)
    edit_badly(fleet, POOL_REF)
    power_off(fleet, members[-1])
    fleet.run(max(OUTAGE_SECONDS, STARTUP_TIMEOUT.seconds + 120))
    stop(fleet, POOL_REF)
    fleet.run(300)
    power_on(fleet, members[-1])
    fleet.wait_until_pool_is_complete()
    assert (fleet.members, module_env.cloud.tracked(POOL_REF)) == (members, resources)


def test_batch_waits_for_the_right_key_and_keeps_the_capacity(module_env: CheckedEnvironment) -> None:
    env = module_env
    fleet = Fleet(env, WITH_NETWORK, size=0, members=4)
    env.patch(*POOL_REF, {"spec": {"rolloutStrategy": "RollingUpdate", "maxSurge": 3}})
    actions.change_size(env, POOL_REF, FINAL_SIZE)
    fleet.wait_for("a batch starts", lambda: len(env.stored(TERRAFORM_MACHINE_POOL_MACHINE)) == 7, within=900)

    use_wrong_key(fleet)
    assert not fleet.run(400, until=lambda: len(env.ready_machines() & {*fleet.members}) < 4)
    assert accounts(fleet) == {actions.HOME_ACCOUNT}
    assert created_sizes(env, POOL_REF) != {FINAL_SIZE}

    fleet.rotate_key()
    fleet.wait_for("the rollout ends", lambda: created_sizes(env, POOL_REF) == {FINAL_SIZE}, within=300)
    fleet.wait_until_pool_is_complete()
