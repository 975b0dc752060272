"""Runs one Job in a `World`. The manager's table and the runner's judgement are the real ones."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import NamedTuple

from tests.chaos.fault_sequences.world import PARTS, STEP_MINUTES, Response, Subject, World, normalized

from captf_controllers.capi.node_health import node_alive_until
from captf_controllers.missing.release import CheckSeries, Facts, Verdict
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.judgement import Judgement, judge
from captf_controllers.runner.missing.states import with_list
from captf_controllers.runner.missing.verification import Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.protocol.verification import VerificationRequest
from captf_runtime.objects import Object, format_time

Table = Callable[[Entry, Facts, datetime], Verdict]

NOW = datetime(2026, 1, 1, tzinfo=UTC)
#: The machine whose resources have the faults, and a member of the same pool that has none.
OWN, OTHER = "workers-bbbbb", "workers-ccccc"
_PROVIDER = "example/hv"
#: The runner copies any valid time of an entry, so its judgements are cached with these two in its place.
_EARLIER = format_time(NOW - timedelta(minutes=1))
_THIS_JOB = format_time(NOW)


def address_of(part: str, machine: str = OWN) -> str:
    return f'hv_{part}.main["{machine}"]'


class Change(NamedTuple):
    """The effect of an apply or a destroy that has proceeded, on the parts of the machine `OWN`.

    Attributes:
        dropped: the parts that have left the state without a request to the platform. An apply creates them again.
        touched: the parts whose ID Terraform has updated or deleted.
        noted: the parts that the Job's note names.
    """

    dropped: frozenset[str]
    touched: frozenset[str]
    noted: frozenset[str]


def run_job(world: World, subject: Subject, op: str, unread: tuple[str, ...], table: Table) -> World | Change:
    """Return the world after a Job that has changed none of the machine's resources, or else the change."""
    is_in_use = op == "apply" and subject in ("machine", "member")
    checks = world.first_check, world.last_check
    released = frozenset(
        entry
        for entry, age in world.listed
        if op != "refresh" and _verdict(table, subject, op, entry, age, world.down_for, checks).is_released
    )
    responses = tuple(map(world.response, PARTS))
    judgement = _judge(
        subject,
        op,
        responses,
        unread,
        MissingList(tuple(entry for entry, _ in world.listed), unread=world.unread),
        released,
        is_tested=world.credentials == "tested",
        has_changed=world.has_wrong_settings,
        is_ready=subject in ("machine", "member") and world.down_for is None,
        is_in_use=is_in_use,
    )
    missed = {part for part, response in zip(PARTS, responses, strict=True) if response == "not found"}
    spared = {part for part in PARTS if address_of(part) in judgement.spared}
    has_stopped = op == "refresh" or judgement.stop or judgement.unread_vms or OWN in judgement.left_out
    if has_stopped or (op == "apply" and set(responses) == {"found"}):
        return normalized(_after(world, subject, op, judgement), subject)
    dropped = spared | missed.difference(unread)
    noted = {
        part for part in PARTS if address_of(part) in {*world.unread, *(one.address for one in released)}
    }
    return Change(frozenset(dropped), frozenset(PARTS) - dropped, frozenset(noted))


def _after(world: World, subject: Subject, op: str, judgement: Judgement) -> World:
    """Store the Job's list, its test of the credentials, and a pool's check."""
    ages = {entry.address: age for entry, age in world.listed}
    listed = tuple(
        (entry._replace(since=_EARLIER), ages[entry.address] if entry.since == _EARLIER else 0)
        for entry in judgement.listed.entries
    )
    world = world._replace(listed=listed, unread=judgement.listed.unread, lies_once=False)
    if judgement.report.tested:
        assert world.credentials != "wrong", "a Job has tested the credentials of another account"
        world = world._replace(credentials="tested")
    if subject != "group" or op != "refresh":
        return world
    if not (judgement.report.is_complete and listed):
        return world._replace(first_check=None, last_check=None)
    return world._replace(first_check=world.first_check or 0, last_check=0)


@cache
def _verdict(
    table: Table,
    subject: Subject,
    op: str,
    entry: Entry,
    age: int,
    down_for: int | None,
    checks: tuple[int | None, int | None],
) -> Verdict:
    """Collect the facts as `missing.situation` does."""
    has_node = subject in ("machine", "member")
    facts = Facts(
        is_in_use=has_node and op == "apply",
        is_destroyed_with_cluster=subject == "cluster" and op == "destroy",
        is_created_by_group=subject == "group" and op == "apply",
        alive_until=node_alive_until(_machine(down_for), NOW) if has_node else None,
        checks=None if checks[0] is None else CheckSeries(*map(_time, checks)),
    )
    return table(entry._replace(since=format_time(_time(age))), facts, NOW)


def _machine(down_for: int | None) -> Object:
    """Return a Machine whose workload cluster has a clock that is a day late."""
    changed = _time(down_for or 0)
    status = "True" if down_for is None else "Unknown"
    times = {"NodeReady": changed - timedelta(days=1), "NodeHealthy": changed}
    conditions = [
        {"type": type_, "status": status, "lastTransitionTime": format_time(time)}
        for type_, time in times.items()
    ]
    return {"metadata": {}, "status": {"conditions": conditions}}


def _time(age: int) -> datetime:
    return NOW - timedelta(minutes=age * STEP_MINUTES)


@cache
def _judge(
    subject: Subject,
    op: str,
    responses: tuple[Response, ...],
    unread: tuple[str, ...],
    listed: MissingList,
    released: frozenset[Entry],
    *,
    is_tested: bool,
    has_changed: bool,
    is_ready: bool,
    is_in_use: bool,
) -> Judgement:
    names = dict.fromkeys(map(address_of, PARTS), "own")
    found = {
        address_of(part): "own" if response == "found" or part in unread else "other"
        for part, response in zip(PARTS, responses, strict=True)
        if response != "not found" or part in unread
    }
    if subject == "member":
        others = {address_of(part, OTHER): "own" for part in PARTS}
        names |= others
        # With wrong credentials or settings, the Job finds nothing at all.
        found |= {} if has_changed or (not is_tested and set(responses) == {"not found"}) else others
    refreshed = RefreshResult.of(with_list(_state(names), listed), _state(found))
    if unread:
        refreshed = refreshed.failed_after(names.keys() - set(map(address_of, unread)))
    request = VerificationRequest(
        now=_THIS_JOB,
        has_resources=True,
        has_instances=subject != "cluster",
        machine=OWN if subject == "machine" else "",
        member_prefix="workers" if subject == "member" else "",
        changed=["variables.region"] if has_changed else [],
        tested={_PROVIDER: ("salt", "hash")},
        ready=[OWN] if is_ready else [],
        in_use=[OWN, OTHER] if is_in_use else [],
        released=[entry.digest for entry in released],
        noted=listed.unread,
    )
    return judge(Verification(request, "hash", (_PROVIDER,) if is_tested else ()), refreshed, op)


def _state(names: dict[str, str]) -> Object:
    """Return a state whose resources have these names, by address."""
    resources = []
    for address, name in names.items():
        block, _, key = address.removesuffix('"]').partition('["')
        resources.append(
            {
                "mode": "managed",
                "type": block.removesuffix(".main"),
                "name": "main",
                "provider": f'provider["example.com/{_PROVIDER}"]',
                "instances": [{"index_key": key, "attributes": {"id": address, "name": name}}],
            }
        )
    return {"version": 4, "serial": 1, "outputs": {}, "resources": resources}
