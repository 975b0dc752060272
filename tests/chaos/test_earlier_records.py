"""A missing VM needs a person while it has one of the records with which 0.12.0 has marked a doubt."""

from __future__ import annotations

import json

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef, address_of
from tests.chaos.cloud_environment import kind_of
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, SECOND_LOOK_SECONDS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, Event, check, use_wrong_key
from tests.chaos.fleet_faults import power_off
from tests.chaos.hidden_vms import migrate_offline
from tests.support.environment import TEAM

from captf_controllers.api import ledger_keys, names
from captf_runtime.objects import SECRET, annotations_of, format_time


@pytest.fixture
def fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS)


def record_move(fleet: Fleet, ref: ObjectRef) -> None:
    losses = {"suffix": ref.suffix, "items": {address_of("server"): {"instance": True, "outlived": True}}}
    with fleet.env.manager_down():
        obj = fleet.env.get(*ref)
        obj["metadata"].setdefault("annotations", {})[ledger_keys.MISSING_RESOURCES] = json.dumps(losses)
        fleet.env.server.objects.put(kind_of(ref), obj)


def record_other_group(fleet: Fleet, ref: ObjectRef) -> None:
    env, name = fleet.env, names.durable_inputs_secret(*ref)
    record = json.loads(annotations_of(env.peek(SECRET, name))[ledger_keys.VERIFIED_VALUES])
    text = json.dumps(record | {"relocated": format_time(env.clock.now())})
    env.client.patch(SECRET, name, {"metadata": {"annotations": {ledger_keys.VERIFIED_VALUES: text}}}, TEAM)


records = pytest.mark.parametrize("record", [record_move, record_other_group])


@records
def test_destroy_of_a_missing_vm_asks(fleet: Fleet, record: Event) -> None:
    env, ref = fleet.env, fleet.machines[0]
    power_off(fleet, ref)
    env.cloud.migrated.update(env.cloud.tracked(ref))
    check(fleet, ref)
    record(fleet, ref)
    fleet.delete_machine(ref)
    fleet.run(2 * BACKOFF_SECONDS)
    assert len(env.cloud.tracked(ref)) == 2
    assert "/allow-missing" in env.condition(*ref, "ApplyJobSucceeded")["message"]
    actions.confirm_destroy(env, ref, allow_missing=True)
    fleet.wait_until_destroyed(ref, within=JOB_SECONDS + 5)


@records
def test_record_ends_when_a_check_finds_the_vm(fleet: Fleet, record: Event) -> None:
    ref = fleet.machines[0]
    server = migrate_offline(fleet, ref)
    check(fleet, ref)
    record(fleet, ref)
    fleet.env.cloud.migrated.remove(server)
    check(fleet, ref)
    actions.delete_by_hand(fleet.env, ref)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=SECOND_LOOK_SECONDS)


def test_machine_outside_its_account_group_tests_no_key(fleet: Fleet) -> None:
    """Its VM is in another account, where 0.12.0 has created it with a key that no Job had tested."""
    cloud, (old, stray) = fleet.env.cloud, fleet.machines
    for name in cloud.tracked(stray):
        resource = cloud.existing[name]
        cloud.existing[name] = resource._replace(values=resource.values._replace(key=actions.OTHER_ACCOUNT))
    record_other_group(fleet, stray)
    use_wrong_key(fleet)
    check(fleet, stray)
    assert fleet.last_stop(stray) is None

    new = fleet.add_machine()
    power_off(fleet, old)
    fleet.delete_machine(old)
    fleet.run(2 * BACKOFF_SECONDS)
    assert (len(cloud.tracked(old)), cloud.tracked(new)) == (2, [])
