"""The deletion of a machine waits if another machine's state has its VM, and only then."""

from __future__ import annotations

import json

import pytest
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, WITH_MACS, Fleet
from tests.support import state_secrets

from captf_controllers.observe.instance_hash import published_hash


@pytest.fixture(params=[PLAIN_VMS, WITH_MACS], ids=lambda shape: shape.name)
def fleet(module_env: CheckedEnvironment, request: pytest.FixtureRequest) -> Fleet:
    return Fleet(module_env, request.param)


def test_machine_with_its_own_vm_is_destroyed_at_once(fleet: Fleet) -> None:
    first, second = fleet.machines
    assert published_hash(fleet.env.get(*first)) not in ("", published_hash(fleet.env.get(*second)))
    fleet.delete_machine(first)
    fleet.wait_until_destroyed(first, within=JOB_SECONDS + 5)


def test_destroy_is_held_while_another_state_has_the_vm(fleet: Fleet) -> None:
    env = fleet.env
    first, second = fleet.machines
    shared = env.state_of(first).document["resources"][0] | {"name": "shared"}
    state = env.state_of(second).document
    state = state | {"serial": state["serial"] + 1, "resources": [shared, *state["resources"]]}
    env.write_state(*second, cluster="prod", payload=state_secrets.payload(json.dumps(state).encode()))
    fleet.run(1)
    fleet.delete_machine(first)
    fleet.run(300)
    assert env.cloud.tracked(first, "server")
    assert f"also belongs to TerraformMachine {second.name}" in env.condition(*first, "Deleting")["message"]
