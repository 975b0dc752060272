"""A Job stops or proceeds for the resources that it misses, with and without a refresh, and reports the result."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest
from tests.unit.runner.verification_inputs import (
    CLOUD,
    DNS,
    MACHINE,
    NOW,
    POOL,
    TESTED,
    A,
    B,
    entry,
    of,
    pod,
    refresh,
)

from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry, MissingList
from captf_controllers.runner.missing.judgement import Judgement, judge, report_after_apply, with_creations
from captf_controllers.runner.missing.states import with_list
from captf_controllers.runner.missing.verification import Verification
from captf_controllers.runner.plan.refresh_result import NO_REFRESH, RefreshResult
from captf_controllers.runner.protocol.verification import StopCause, VerificationReport

OPS = ("refresh", "drift", "plan", "apply", "destroy")
VM, DISK, RECORD = (entry(address, "m") for address in ("vm.a", "disk.a", "dns_record.a"))
RENAMED_VM = VM._replace(is_renamed=True)
RISK = "which may select another cloud account or region"


def machine(key: str = "old", **fields: Any) -> Verification:
    return pod(key, **MACHINE | fields)


def digests(entries: Iterable[Entry]) -> list[str]:
    return [one.digest for one in entries]


def cause(judgement: Judgement) -> StopCause | None:
    assert judgement.report.stop == (judgement.stop and judgement.stop.cause)
    return judgement.report.stop


def problem(judgement: Judgement) -> str:
    return judgement.stop.problem if judgement.stop else ""


@pytest.mark.parametrize("op", OPS)
def test_job_that_misses_nothing_proceeds_and_stores_nothing(op: str) -> None:
    verification = machine("new", changed=["exports"], ready=["m"], is_restored=True)
    report = VerificationReport(
        verification.credentials,
        tested=(CLOUD,),
        providers=(CLOUD,),
        knows_providers=True,
        has_found_resources=True,
        is_complete=True,
    )
    assert judge(verification, refresh("vm.a disk.a"), op) == Judgement(report, missed=[])
    assert judge(Verification(), NO_REFRESH, op).stop is None


# Checks


@pytest.mark.parametrize("op", ["refresh", "drift"])
@pytest.mark.parametrize(
    ("request_", "refreshed", "stop"),
    [
        pytest.param({}, refresh("disk.a", "vm.a"), None, id="deleted VM"),
        pytest.param({"ready": ["m"]}, refresh("disk.a", "vm.a"), StopCause.MISSING, id="Ready Node"),
        pytest.param({"ready": ["other"]}, refresh("disk.a", "vm.a"), None, id="another Node"),
        pytest.param({"ready": ["m"]}, refresh("vm.a", "disk.a"), None, id="disk of a Ready Node"),
        pytest.param({"changed": ["exports"]}, refresh("role.a", "vm.a"), StopCause.SETTINGS, id="settings"),
        pytest.param({"key": "new"}, refresh("role.a", "vm.a"), StopCause.CREDENTIALS, id="credentials"),
        pytest.param({}, refresh(renamed="vm.a", listed=[VM]), StopCause.RENAMED, id="another name"),
    ],
)
def test_check_that_stops_stores_only_the_list(
    op: str, request_: dict[str, Any], refreshed: RefreshResult, stop: StopCause | None
) -> None:
    judgement = judge(machine(**request_), refreshed, op)
    assert (cause(judgement), judgement.must_store) == (stop, stop is not None)
    assert len(judgement.listed.entries) == 1


@pytest.mark.parametrize("op", OPS)
def test_lasting_miss_stores_nothing(op: str) -> None:
    judgement = judge(machine(ready=["m"]), refresh("disk.a", "vm.a", listed=[VM]), op)
    assert (problem(judgement), judgement.must_store) == (
        "cannot find vm.a although the Node of m is Ready",
        False,
    )
    assert not judgement.report.has_new_miss


@pytest.mark.parametrize("op", OPS)
@pytest.mark.parametrize("listed", [[], [DISK]])
def test_job_that_finds_nothing_with_untested_credentials_stores_nothing(
    op: str, listed: list[Entry]
) -> None:
    judgement = judge(machine("new"), refresh("", "vm.a disk.a", listed=listed), op)
    assert (cause(judgement), judgement.must_store) == (StopCause.CREDENTIALS, False)
    assert (judgement.listed.entries, judgement.report.untested) == (tuple(listed), (CLOUD,))


@pytest.mark.parametrize(
    ("missed", "found", "ready", "stop"),
    [
        (of(A), of(B), [A, B], f"although the Node of {A} is Ready"),
        (of(A), of(B), [B], None),
        (of(A, "disk"), of(A), [A], None),
        (of(A, "box"), of(B, "box"), [A], f"although the Node of {A} is Ready"),
        ("vm.x[0]", "vm.x[1]", [B], "although the Node of a member is Ready"),
        ("vm.x[0]", "vm.x[1]", [], None),
    ],
)
def test_check_of_a_pool_stops_for_each_node_that_may_run_on_a_missed_vm(
    missed: str, found: str, ready: list[str], stop: str | None
) -> None:
    judgement = judge(pod(ready=ready, **POOL), refresh(found, missed), "refresh")
    assert problem(judgement) == (f"cannot find {missed} {stop}" if stop else "")


# Applies and destroys


@pytest.mark.parametrize("op", ["plan", "apply", "destroy"])
@pytest.mark.parametrize(
    ("listed", "released", "proceeds"),
    [
        pytest.param([], [], False, id="first miss"),
        pytest.param([VM], [], False, id="not released"),
        pytest.param([VM], [VM], True, id="released"),
        pytest.param([VM._replace(id="2")], [VM._replace(id="2")], False, id="another ID"),
        pytest.param([RENAMED_VM], [RENAMED_VM], False, id="changed since the release"),
    ],
)
def test_job_drops_only_what_is_listed_unchanged_and_released(
    op: str, listed: list[Entry], released: list[Entry], proceeds: bool
) -> None:
    judgement = judge(machine(released=digests(released)), refresh("disk.a", "vm.a", listed=listed), op)
    assert problem(judgement) == ("" if proceeds else "cannot find vm.a")
    assert (judgement.must_store, judgement.missed, judgement.spared) == (listed != [VM], ["vm.a"], set())


@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_job_removes_the_entry_of_a_found_resource_before_it_proceeds(op: str) -> None:
    judgement = judge(machine(), refresh("vm.a", listed=[VM]), op)
    assert (judgement.stop, judgement.must_store, judgement.listed) == (None, True, MissingList())


@pytest.mark.parametrize(("op", "stores"), [("plan", False), ("apply", False), ("destroy", True)])
def test_apply_stores_no_doubted_miss(op: str, stores: bool) -> None:
    judgement = judge(machine(changed=["variables.region"]), refresh("role.a", "vm.a"), op)
    assert problem(judgement) == f"cannot find vm.a after a change of variables.region, {RISK}"
    assert (judgement.must_store, len(judgement.listed.entries)) == (stores, stores)
    assert not judgement.report.has_new_miss


@pytest.mark.parametrize(
    ("request_", "refreshed", "offers_plan"),
    [
        pytest.param({}, refresh("disk.a", "vm.a", listed=[VM]), False, id="wait"),
        pytest.param({"asked": [VM.digest]}, refresh("disk.a", "vm.a", listed=[VM]), True, id="asked"),
        pytest.param({"changed": ["exports"]}, refresh("", "vm.a"), True, id="doubt"),
        pytest.param({"changed": ["exports"], "in_use": ["m"]}, refresh("", "vm.a"), False, id="VM in use"),
        pytest.param({"changed": ["exports"], "in_use": ["m"]}, refresh("", "disk.a"), False, id="its disk"),
        pytest.param(
            {"changed": ["exports"], "in_use": ["m"]}, refresh("", "dns_record.a"), True, id="record"
        ),
        pytest.param({}, refresh(renamed="vm.a"), False, id="another name"),
    ],
)
def test_only_an_apply_that_needs_a_person_offers_its_plan(
    request_: dict[str, Any], refreshed: RefreshResult, offers_plan: bool
) -> None:
    stops = [judge(machine(**request_), refreshed, op).stop for op in ("apply", "destroy")]
    assert [stop and stop.offers_plan for stop in stops] == [offers_plan, False]


@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_released_resource_with_another_name_is_spared(op: str) -> None:
    listed = [DISK, RENAMED_VM]
    judgement = judge(
        machine(released=digests(listed)), refresh("", "disk.a", renamed="vm.a", listed=listed), op
    )
    assert (judgement.stop, judgement.spared, judgement.must_store) == (None, {"vm.a"}, True)
    assert judgement.listed.entries == (DISK,)


@pytest.mark.parametrize(
    ("refreshed", "spared"),
    [
        (refresh("", "vm.a"), set()),
        (refresh(renamed="vm.a"), {"vm.a"}),
        (refresh("", "disk.a", unread="vm.a"), {"disk.a"}),
    ],
)
def test_allow_missing_releases_everything_but_still_spares_other_resources(
    refreshed: RefreshResult, spared: set[str]
) -> None:
    judgement = judge(machine(allow_missing=True, changed=["exports"], ready=["m"]), refreshed, "destroy")
    assert (judgement.stop, judgement.unread_vms) == (None, ())
    assert (judgement.spared, judgement.must_store) == (spared, bool(spared))


@pytest.mark.parametrize(
    ("request_", "refreshed", "expected"),
    [
        ({"changed": ["unknown"]}, refresh("", "vm.a"), f"vm.a with values that no Job has tested, {RISK}"),
        ({"key": "new"}, refresh("", "vm.a"), f"vm.a with credentials that no Job has tested, {RISK}"),
        ({"key": "new"}, refresh("", "vm.a", listed=[VM]), "vm.a"),
        ({"changed": ["unknown"]}, refresh("", "vm.a", listed=[VM]), "vm.a"),
        ({"changed": ["exports"]}, refresh("", "vm.a", listed=[VM]), "vm.a"),
        (
            {"changed": ["exports"]},
            refresh("", "disk.a", renamed="vm.a"),
            f"disk.a after a change of exports, {RISK}",
        ),
        (
            {"changed": ["exports"]},
            refresh(renamed="vm.a"),
            'vm.a under its stored name: "own" is now "other"',
        ),
        ({}, refresh("", "disk.a", renamed="vm.a"), 'vm.a under its stored name: "own" is now "other"'),
        ({"ready": ["m"]}, refresh("", "disk.a vm.a"), "disk.a, vm.a although the Node of m is Ready"),
    ],
)
def test_stop_names_the_most_specific_cause(
    request_: dict[str, Any], refreshed: RefreshResult, expected: str
) -> None:
    stop = judge(machine(**request_), refreshed, "destroy").stop
    assert stop is not None
    assert stop.message == f"cannot find {expected}. Nothing was changed"


# Members that an apply leaves out


@pytest.mark.parametrize(
    ("op", "request_", "refreshed", "left_out"),
    [
        pytest.param("apply", {}, refresh(f"{of(B)} {of(A, 'disk')}", of(A)), {A}, id="VM"),
        pytest.param("apply", {}, refresh(of(A), of(A, "disk")), {A}, id="disk"),
        pytest.param("destroy", {}, refresh(of(B), of(A)), set(), id="destroy"),
        pytest.param("apply", {"in_use": [B]}, refresh(of(B), of(A)), set(), id="removed member"),
        pytest.param("apply", {"changed": ["exports"]}, refresh(of(B), of(A)), set(), id="doubt"),
        pytest.param("apply", {}, refresh(of(B, "disk"), of(A)), set(), id="no VM found"),
        pytest.param("apply", {}, refresh("vm.gateway", of(A)), set(), id="only a shared VM found"),
        pytest.param("apply", {}, refresh(of(B), "disk.shared"), set(), id="shared resource"),
        pytest.param("apply", {"in_use": [ANY_MEMBER]}, refresh("vm.x[1]", "vm.x[0]"), set(), id="count"),
        pytest.param(
            "apply",
            {"member_prefix": "", "machine": "a", "in_use": ["a"]},
            refresh("vm.a", "disk.a"),
            set(),
            id="machine",
        ),
    ],
)
def test_apply_proceeds_without_a_member_whose_entries_are_confirmed(
    op: str, request_: dict[str, Any], refreshed: RefreshResult, left_out: set[str]
) -> None:
    judgement = judge(pod(**POOL | {"in_use": [A, B]} | request_), refreshed, op)
    assert (judgement.left_out, judgement.stop is None) == (left_out, bool(left_out))
    assert bool(judgement.missed) != bool(left_out)


def test_member_that_is_left_out_is_neither_spared_nor_a_reason_to_offer_no_plan() -> None:
    renamed = entry(of(A), A, is_renamed=True)
    verification = pod(in_use=[A, B], **POOL)
    judgement = judge(verification, refresh(of(B), renamed=of(A), listed=[renamed]), "apply")
    assert (judgement.left_out, judgement.spared, judgement.must_store) == ({A}, set(), False)

    verification = pod(in_use=[A, B], changed=["exports"], **POOL)
    stop = judge(verification, refresh(of(B), "disk.shared", renamed=of(A), listed=[renamed]), "apply").stop
    assert stop is not None
    assert (stop.addresses, stop.offers_plan) == (["disk.shared"], True)


# A destroy whose refresh has failed


@pytest.mark.parametrize(
    ("request_", "unread", "stop", "unread_vms"),
    [
        ({}, "", "", []),
        ({"changed": ["exports"]}, "", "", []),
        ({}, "disk.a", "cannot find disk.a because the refresh failed first", []),
        ({"noted": ["disk.a"]}, "disk.a", "", []),
        ({"noted": ["disk.a"]}, "disk.a disk.b", "cannot find disk.a, disk.b because", []),
        ({"noted": ["vm.a"]}, "disk.a vm.a", "", ["vm.a"]),
        ({"noted": ["disk.a"], "changed": ["exports"]}, "disk.a", "cannot refresh disk.a after a change", []),
        ({"noted": ["disk.a"], "key": "new"}, "disk.a", "cannot refresh disk.a with credentials", []),
        ({"noted": ["role.b"], "key": "new"}, "role.b", "", []),
    ],
)
def test_unread_resource_needs_a_note_and_a_person_for_a_vm_or_a_doubt(
    request_: dict[str, Any], unread: str, stop: str, unread_vms: list[str]
) -> None:
    judgement = judge(machine(**request_), refresh("role.a", unread=unread), "destroy")
    assert problem(judgement).startswith(stop)
    assert (bool(judgement.stop), [*judgement.unread_vms]) == (bool(stop), unread_vms)
    assert (judgement.listed.entries, judgement.must_store) == ((), cause(judgement) == StopCause.UNREAD)
    assert (judgement.report.has_unread, judgement.report.is_complete) == (bool(unread), False)


def test_resource_that_an_apply_only_forgets_stops_nothing_and_is_no_failed_read() -> None:
    refreshed = replace(refresh("vm.a disk.a"), unread=frozenset({"disk.a"}))
    judgement = judge(machine(), refreshed, "apply")
    assert (judgement.stop, judgement.report.has_unread) == (None, False)


@pytest.mark.parametrize(("stored", "must_store"), [(("disk.b",), True), (("disk.a", "disk.b"), False)])
def test_list_of_unread_resources_only_grows(stored: tuple[str, ...], must_store: bool) -> None:
    refreshed = refresh("disk.b", unread="disk.a")
    refreshed = replace(refreshed, before=with_list(refreshed.before, MissingList(unread=stored)))
    judgement = judge(machine(), refreshed, "destroy")
    assert (judgement.listed.unread, judgement.must_store) == (("disk.a", "disk.b"), must_store)


@pytest.mark.parametrize(
    ("listed", "is_unread", "ready", "is_spared"),
    [
        pytest.param(VM, False, [], True, id="missed VM"),
        pytest.param(DISK, False, ["m"], True, id="missed disk"),
        pytest.param(VM, True, ["m"], True, id="unread VM"),
        pytest.param(DISK, True, [], True, id="unread disk"),
        pytest.param(DISK, True, ["m"], False, id="unread disk of a Ready Node"),
        pytest.param(DISK._replace(is_renamed=True), True, ["m"], True, id="unread disk with another name"),
    ],
)
def test_destroy_without_a_refresh_spares_listed_resources_unless_their_node_is_ready(
    listed: Entry, is_unread: bool, ready: list[str], is_spared: bool
) -> None:
    missed, unread = ("", listed.address) if is_unread else (listed.address, "")
    refreshed = refresh("role.a", missed, unread=unread, listed=[listed])
    assert cause(judge(machine(ready=ready), refreshed, "destroy")) == StopCause.MISSING
    judgement = judge(machine(ready=ready, released=[listed.digest]), refreshed, "destroy")
    assert (judgement.stop, judgement.unread_vms, bool(judgement.spared)) == (None, (), is_spared)


# The report


@pytest.mark.parametrize(
    ("request_", "refreshed", "has_found_resources", "is_complete", "providers"),
    [
        ({}, refresh("vm.a", "dns_record.a"), True, True, (CLOUD,)),
        ({}, refresh("", "vm.a"), False, True, ()),
        ({}, refresh("vm.a", unread="disk.a"), False, False, (CLOUD,)),
        ({"changed": ["exports"]}, refresh("vm.a", "dns_record.a"), False, False, (CLOUD, DNS)),
        ({"changed": ["exports"]}, refresh("vm.a", "dns_record.a", listed=[RECORD]), True, False, (CLOUD,)),
        ({"key": "new"}, refresh("vm.a", "dns_record.a", listed=[RECORD]), True, False, (CLOUD,)),
    ],
)
def test_report_shows_what_the_job_has_found_and_what_remains_to_find(
    request_: dict[str, Any],
    refreshed: RefreshResult,
    has_found_resources: bool,
    is_complete: bool,
    providers: tuple[str, ...],
) -> None:
    report = judge(machine(**request_), refreshed, "refresh").report
    assert (report.has_found_resources, report.is_complete) == (has_found_resources, is_complete)
    assert report.providers == providers


def test_report_is_incomplete_if_a_miss_is_neither_listed_nor_spared() -> None:
    assert not judge(machine(), refresh(renamed="vm.a"), "apply").report.is_complete
    released = machine(released=[RENAMED_VM.digest])
    assert judge(released, refresh(renamed="vm.a", listed=[RENAMED_VM]), "apply").report.is_complete


@pytest.mark.parametrize("listed", [[], [VM._replace(is_confirmed=False)]])
def test_confirmation_is_reported_as_a_new_miss(listed: list[Entry]) -> None:
    judgement = judge(machine(), refresh("", "vm.a", listed=listed), "refresh")
    assert judgement.report.has_new_miss
    assert judgement.listed.entries == (VM if listed else VM._replace(since=NOW),)


# Creations


@pytest.mark.parametrize("offers_plan", [False, True])
def test_apply_creates_nothing_with_untested_credentials(offers_plan: bool) -> None:
    verification = machine("new", offers_plan=offers_plan)
    judgement = judge(verification, refresh("vm.a"), "apply")
    assert with_creations(verification, judgement, [CLOUD]) == judgement

    stopped = with_creations(verification, judgement, [CLOUD, DNS])
    assert stopped.stop is not None
    assert (cause(stopped), stopped.stop.offers_plan) == (StopCause.CREDENTIALS, offers_plan)
    assert (stopped.report.untested, stopped.untested_creations) == ((DNS,), [DNS])


def test_untested_creation_offers_no_plan_that_a_miss_forbids() -> None:
    verification = machine("new", offers_plan=True)
    judgement = judge(verification, refresh("vm.b", "vm.a"), "apply")
    stopped = with_creations(verification, judgement, [DNS])
    assert (stopped.stop, cause(stopped)) == (judgement.stop, StopCause.MISSING)


def test_apply_reports_credentials_as_tested_only_if_they_were_or_a_user_has_approved_them() -> None:
    verification = machine(tested={CLOUD: TESTED})
    assert report_after_apply(verification, Judgement(), [CLOUD, DNS]).tested == (CLOUD,)
    approved = report_after_apply(verification, with_creations(verification, Judgement(), [DNS]), [DNS])
    assert approved == VerificationReport(tested=(DNS,), providers=(DNS,), knows_providers=True)
