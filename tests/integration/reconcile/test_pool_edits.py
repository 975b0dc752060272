"""`spec.rolloutStrategy` selects the edits that replace the members of a pool."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import BROKEN_OS, CloudPool
from tests.support.pool_edits import DATA_DISKS, NEW_OS, REPLICAS, SILENT, start
from tests.support.pool_machines import MEMBER, NAME, POOL

from captf_controllers.api import annotations as keys
from captf_controllers.api.canonical import canonical
from captf_controllers.api.owner import Owner
from captf_controllers.capi.node_health import is_node_ready
from captf_controllers.jobs.views import fingerprint
from captf_controllers.ledger import storage
from captf_controllers.ledger.model import Ledger
from captf_controllers.pool.module_hashes import attempt_hash
from captf_runtime.objects import SECRET, annotations_of, is_deleting

NEW_IMAGE = {"source": {"image": "example.com/pool:v2"}}
FROM_SECRET = {"variablesFrom": [{"secretRef": {"name": "platform"}}]}


def roll(pool: CloudPool, ticks: int = 18) -> None:
    """Let time pass, and check that the pool keeps its capacity with at most one extra instance."""
    for _ in range(ticks):
        pool.tick()
        ready = [one for one in pool.machines().values() if is_node_ready(one) and not is_deleting(one)]
        assert len(ready) >= REPLICAS
        assert len(pool.servers) <= REPLICAS + 1


def add_extra_member(pool: CloudPool, **edit: Any) -> str:
    """Start a rollout. Return its first member, whose Node has joined but is not Ready for `minReadySeconds` yet."""
    old = set(pool.servers)
    pool.harness.advance(600)
    pool.change(template={"spec": {"minReadySeconds": 600}})
    pool.edit(**edit)
    pool.run(7)
    (extra,) = pool.servers.keys() - old
    return extra


def outdated(pool: CloudPool) -> int:
    return pool.harness.get(POOL, NAME)["status"].get("staleMembers", 0)


def module_hashes(pool: CloudPool) -> set[str]:
    return {member["spec"]["origin"]["moduleHash"] for member in pool.members().values()}


@pytest.mark.parametrize("edit", [NEW_IMAGE, NEW_OS], ids=["image", "variable"])
def test_edit_replaces_the_members_one_at_a_time(harness: Harness, edit: dict[str, Any]) -> None:
    pool = start(harness)
    old = set(pool.servers)
    pool.edit(**edit)
    roll(pool, 3)
    assert outdated(pool) == 2
    assert pool.condition()[1].startswith(
        "Rolling out a new module configuration: 2 members left to replace. "
    )
    roll(pool)
    assert (set(pool.destroyed), outdated(pool)) == (old, 0)
    assert pool.condition() == ("True/MembersReady", "2 of 2 members are ready")


@pytest.mark.parametrize("strategy", [None, "OnDelete"])
def test_edit_waits_for_the_strategy(harness: Harness, strategy: str | None) -> None:
    pool = start(harness, strategy)
    old = set(pool.servers)
    pool.edit(**NEW_OS)
    roll(pool, 5)
    assert (pool.members().keys(), outdated(pool), pool.condition()[0]) == (old, 2, "True/MembersReady")
    assert "set spec.rolloutStrategy: RollingUpdate" in pool.condition()[1]
    pool.edit(rolloutStrategy="RollingUpdate")
    roll(pool)
    assert [pool.os[name] for name in pool.servers] == ["new", "new"]


def test_on_delete_keeps_the_members_in_an_upgrade(harness: Harness) -> None:
    pool = start(harness, "OnDelete")
    replaced, kept = pool.servers
    pool.change(template={"spec": {"version": "v1.34.0"}})
    roll(pool, 5)
    assert (pool.members().keys(), outdated(pool)) == ({replaced, kept}, 2)
    pool.delete_machine(replaced)
    pool.run_until_ready()
    assert [one["kubernetes_version"] for one in pool.servers.values()] == ["v1.33.0", "v1.34.0"]


@pytest.mark.parametrize("remedy", [None, "new"], ids=["undone", "corrected"])
def test_member_that_never_joins_stops_the_rollout(harness: Harness, remedy: str | None) -> None:
    pool = start(harness)
    old = set(pool.servers)
    pool.edit(variables={"os": BROKEN_OS})
    roll(pool, 6)
    pool.run(4, seconds=3600)
    (broken,) = pool.servers.keys() - old
    assert (pool.terminating(), pool.destroyed) == ([], [])
    assert f"Waiting for the Node of Machine {broken}" in pool.condition()[1]

    pool.edit(variables={"os": remedy})
    roll(pool, 26)
    assert (pool.destroyed[0], set(pool.destroyed[1:])) == (broken, old if remedy else set())
    assert ([pool.os[name] for name in pool.servers], outdated(pool)) == ([remedy, remedy], 0)


def test_member_that_cannot_be_created_stops_the_rollout(harness: Harness) -> None:
    pool = start(harness)
    old = set(pool.servers)
    pool.full_zones = {"a"}
    pool.edit(**NEW_OS)
    pool.run(12, seconds=120)
    assert (pool.servers.keys(), len(pool.failing()), pool.terminating()) == (old, 1, [])
    pool.edit(variables=None)
    roll(pool, 8)
    assert (pool.members().keys(), pool.condition()[0]) == (old, "True/MembersReady")


def test_edit_whose_apply_fails_replaces_no_member(harness: Harness) -> None:
    pool = start(harness)
    old = set(pool.servers)
    pool.edit(variables={"typo": "new"})
    pool.settle()
    harness.finish_job(harness.running_job(NAME, op="apply"), "failed", steps=("init", "validate", "plan"))
    pool.settle()
    assert (pool.members().keys(), outdated(pool)) == (old, 0)


def test_old_member_stays_if_the_edit_is_undone_just_before_its_removal(harness: Harness) -> None:
    pool = start(harness)
    extra = add_extra_member(pool, **NEW_OS)
    harness.advance(600)
    pool.edit(variables=None)
    harness.reconcile(POOL, NAME)
    assert pool.condition()[1].endswith("waits until the pool's current spec is applied; see InputsApplied")
    roll(pool, 10)
    assert pool.destroyed == [extra]


def test_rotated_secret_starts_no_rollout_and_changes_no_public_hash(harness: Harness) -> None:
    pool = start(harness, **FROM_SECRET)
    old, hashes, applies = set(pool.servers), module_hashes(pool), pool.applies
    pool.client.patch(SECRET, "platform", {"stringData": {"password": "second"}}, TEAM)
    roll(pool, 4)
    assert (pool.members().keys(), pool.applies, outdated(pool)) == (old, applies + 1, 0)
    pool.change(replicas=3)
    pool.run_until_ready()
    assert module_hashes(pool) == hashes


def test_corrected_secret_ends_the_backoff_of_a_member(harness: Harness) -> None:
    pool = start(harness, **FROM_SECRET)
    pool.full_zones = {"a"}
    pool.change(replicas=3)
    pool.run(6)
    pool.full_zones = set()
    pool.run(3)
    assert len(pool.failing()) == 1
    pool.client.patch(SECRET, "platform", {"stringData": {"password": "second"}}, TEAM)
    pool.run(5)
    assert (pool.failing(), len(pool.servers)) == ([], 3)


@pytest.mark.parametrize(
    ("fields", "variables", "replaced"),
    [
        (NEW_OS, {"os": "new"}, False),
        (NEW_OS, {"os": "old"}, True),
        (FROM_SECRET, {"password": "first"}, False),
        (FROM_SECRET, {"password": "rotated since"}, False),
    ],
)
def test_module_hash_of_0_11_is_converted(
    harness: Harness, fields: dict[str, Any], variables: dict[str, Any], replaced: bool
) -> None:
    """That hash covered the values from Secrets. Only a member that certainly predates an edit is outdated."""
    pool = start(harness, **fields)
    old, applies = set(pool.servers), pool.applies
    earlier = fingerprint(NAME, harness.get(POOL, NAME)["spec"]["source"]["image"], canonical(variables))
    for name in old:
        pool.client.patch(MEMBER, name, {"spec": {"origin": {"moduleHash": earlier}}}, TEAM)
    roll(pool, 18 if replaced else 3)
    assert set(pool.destroyed) == (old if replaced else set())
    assert replaced or (pool.members().keys(), pool.applies) == (old, applies)
    assert earlier not in module_hashes(pool)


def test_hash_of_a_failed_attempt_needs_the_key(harness: Harness) -> None:
    start(harness, **FROM_SECRET)
    applied = storage.load(harness.client, Ledger(Owner.of(harness.get(POOL, NAME)))).applied
    assert applied is not None
    assert attempt_hash(NAME, applied) not in (None, attempt_hash(NAME, replace(applied, hash_key="guess")))
    assert attempt_hash(NAME, replace(applied, hash_key="")) is None


def test_member_without_an_origin_counts_as_current(harness: Harness) -> None:
    pool = start(harness, None)
    old = set(pool.servers)
    pool.edit(**NEW_OS)
    roll(pool, 3)
    for name in old:
        pool.client.patch(MEMBER, name, {"spec": {"origin": None}}, TEAM)
    pool.edit(rolloutStrategy="RollingUpdate")
    roll(pool, 3)
    assert (pool.members().keys(), outdated(pool)) == (old, 0)


def test_member_with_data_disks_is_exempt_although_its_apply_keeps_failing(harness: Harness) -> None:
    pool = start(harness, None)
    old = set(pool.servers)
    pool.has_broken_record = True
    pool.edit(**DATA_DISKS)
    pool.change(replicas=REPLICAS + 1)
    pool.run(8, seconds=61)
    (new,) = (machine for name, machine in pool.machines().items() if name not in old)
    assert harness.status_and_reason(POOL, NAME, "ApplyJobSucceeded") == "False/ApplyFailed"
    assert is_node_ready(new)
    assert keys.SKIP_REMEDIATION in annotations_of(new)


def test_new_member_with_data_disks_that_goes_silent_stalls_the_rollout(harness: Harness) -> None:
    pool = start(harness, **DATA_DISKS)
    old = set(pool.servers)
    extra = add_extra_member(pool, **NEW_OS)
    assert keys.SKIP_REMEDIATION in annotations_of(pool.machines()[extra])
    pool.set_conditions(extra, NodeReady=SILENT)
    pool.run(6, seconds=3600)
    assert (pool.terminating(), pool.destroyed) == ([], [])
    assert f"The Node of Machine {extra} is down" in pool.condition()[1]
    pool.join(extra)
    pool.run_until_ready(seconds=601)
    assert set(pool.destroyed) == old


@pytest.mark.parametrize(
    "stop", [{"variables": {"os": None}}, {"rolloutStrategy": "OnDelete"}], ids=["undo", "pause"]
)
def test_stopped_rollout_keeps_an_old_member_with_data_disks_that_is_silent(
    harness: Harness, stop: dict[str, Any]
) -> None:
    pool = start(harness, **DATA_DISKS)
    silent = max(pool.servers)
    extra = add_extra_member(pool, variables={"os": BROKEN_OS})
    pool.set_conditions(silent, NodeReady=SILENT)
    pool.run(4, seconds=3600)
    pool.edit(**stop)
    pool.run(8, seconds=3600)
    pool.join(silent)
    pool.run_until_ready(seconds=601)
    assert pool.destroyed == [extra]


def test_pause_removes_the_extra_member(harness: Harness) -> None:
    pool = start(harness)
    extra = add_extra_member(pool, **NEW_OS)
    harness.advance(600)
    pool.edit(rolloutStrategy="OnDelete")
    roll(pool, 8)
    assert pool.destroyed == [extra]


@pytest.mark.parametrize("strategy", ["OnDelete", None])
def test_pause_keeps_the_old_members_if_the_extra_one_has_data_disks_and_is_silent(
    harness: Harness, strategy: str | None
) -> None:
    pool = start(harness, **DATA_DISKS)
    extra = add_extra_member(pool, **NEW_OS)
    pool.set_conditions(extra, NodeReady=SILENT)
    pool.edit(rolloutStrategy=strategy)
    pool.run(6, seconds=3600)
    assert (pool.terminating(), pool.destroyed) == ([], [])
    assert f"The Node of Machine {extra} is down" in pool.condition()[1]
    pool.delete_machine(extra)
    pool.run_until_ready()
    assert (pool.destroyed, len(pool.servers)) == ([extra], REPLICAS)


def test_adopted_member_stays_exempt_after_an_edit_has_removed_the_data_disks(harness: Harness) -> None:
    pool = start(harness, "OnDelete", **DATA_DISKS)
    kept, replaced = pool.servers
    pool.edit(variables={"data_disks_gib": None, "os": "new"})
    pool.run(3)
    pool.delete_machine(replaced)
    pool.run_until_ready()
    (new,) = pool.servers.keys() - {kept}

    pool.retain_and_adopt()
    pool.run_until_ready()
    exempt = {name: keys.SKIP_REMEDIATION in annotations_of(one) for name, one in pool.machines().items()}
    assert exempt == {kept: True, new: False}


def test_adoption_during_a_broken_rollout_keeps_the_old_members(harness: Harness) -> None:
    pool = start(harness, **DATA_DISKS)
    old = set(pool.servers)
    broken = add_extra_member(pool, variables={"os": BROKEN_OS})
    pool.retain_and_adopt()
    pool.settle()
    assert pool.terminating() == []
    for name in old:
        pool.join(name)
        pool.settle()
    assert pool.terminating() == []
    assert f"The instance of member {broken} is older than its Machine" in pool.condition()[1]
    pool.delete_machine(broken)
    pool.run_until_ready(seconds=601)
    assert (pool.destroyed, pool.servers.keys()) == ([broken], old)
