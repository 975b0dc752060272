"""No Job treats the instance of a pool's member as deleted if its Node became Ready after a check missed it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from captf_controllers.jobs.verification_report import VerificationReport
from captf_controllers.pool.moved_members import is_member_missed
from captf_controllers.runner.plan.missing import MAX_MISSING, resource_id
from captf_controllers.runner.plan.not_found_verification import Step, Stop, Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.verification_result import verification_result


def address(resource: str) -> str:
    return '{}.x["{}"]'.format(*resource.split("/"))


def state(resources: set[str], listed: str, missed: str) -> dict[str, Any]:
    """Return a pool's state. A resource has the form `type/key`, and each letter of `listed` is a member."""
    block = {"mode": "managed", "name": "x", "provider": 'provider["example.com/example/cloud"]'}
    return {
        "version": 4,
        "resources": [
            block | {"type": type_, "instances": [{"index_key": key}]}
            for type_, key in (one.split("/") for one in resources)
        ],
        "outputs": {
            "instances": {"value": [{"member": name} for name in listed]},
            "captf_missing": {"value": {"addresses": [address(missed)]}},
        },
    }


@pytest.mark.parametrize("job", ["apply", "destroy without a refresh"])
@pytest.mark.parametrize(
    ("missed", "found", "listed", "ready", "stops"),
    [
        pytest.param("box/a", "box/b", "b", "ab", True, id="Node is back"),
        pytest.param("box/a", "box/b", "b", "b", False, id="Node is down"),
        pytest.param("box/0", "box/1", "b", "ab", True, id="other keys, Node is back"),
        pytest.param("box/0", "box/1", "b", "b", False, id="other keys, Node is down"),
        pytest.param("libvirt_domain/a", "libvirt_domain/b", "ab", "ab", True, id="constant outputs"),
        pytest.param("record/a", "libvirt_domain/a", "a", "a", False, id="not the instance"),
        pytest.param("box/a", "box/b", "", "b", False, id="another member could not be destroyed"),
    ],
)
def test_job_stops_only_for_the_instance_of_a_ready_node(
    job: str, missed: str, found: str, listed: str, ready: str, stops: bool
) -> None:
    verification = Verification("key", ready=tuple(ready))
    before = state({missed, found}, listed, missed)
    if job == "apply":
        planned = RefreshResult.of(before, state({found}, listed, missed))
    else:
        planned = verification.without_refresh(RefreshResult.of(before, before))
    assert isinstance(verification.next_step(planned), Stop) == stops


def failed_refresh(
    verification: Verification, stored: set[str], found: set[str], read: set[str]
) -> RefreshResult:
    """Return the plan of a destroy whose refresh has read some of the `found` resources. No check has missed any."""
    before, after = (state(resources, "ab", "box/unrelated") for resources in (stored, found))
    planned = verification.without_refresh(RefreshResult.of(before, before), set(map(address, read)))
    return verification.with_reused_ids(planned, RefreshResult.of(before, after))


@pytest.mark.parametrize(
    ("missed", "ready", "waits_for"),
    [
        pytest.param("libvirt_domain/a", "ab", "a", id="its own Node is Ready"),
        pytest.param("libvirt_domain/a", "b", "", id="only another Node is Ready"),
        pytest.param("libvirt_domain/0", "b", "b", id="the address names no member"),
    ],
)
def test_failed_refresh_waits_for_each_node_that_may_run_on_a_missed_vm(
    missed: str, ready: str, waits_for: str
) -> None:
    verification, found = Verification("key", ready=tuple(ready)), {"libvirt_domain/b"}
    step = verification.next_step(failed_refresh(verification, {missed, *found}, found, found))
    if waits_for:
        assert f"the Node of {waits_for} is Ready" in step.message
    else:
        assert step == Step.PROCEED


@pytest.mark.parametrize(
    ("instance", "read", "changed", "unknown"),
    [
        pytest.param("libvirt_domain", {"libvirt_domain/a"}, (), "b", id="its VM"),
        pytest.param("libvirt_domain", {"disk/a"}, (), "ab", id="only its disk"),
        pytest.param("box", {"box/a"}, (), "ab", id="one of two unknown types"),
        pytest.param("box", {"box/a", "disk/a"}, (), "b", id="both unknown types"),
        pytest.param("libvirt_domain", {"libvirt_domain/a"}, ("credentials",), "ab", id="untested key"),
    ],
)
def test_failed_refresh_reports_a_member_as_found_only_if_it_has_read_its_instance(
    instance: str, read: set[str], changed: tuple[str, ...], unknown: str
) -> None:
    verification = Verification("key", ready=("a", "b"), changed=changed)
    stored = {f"{type_}/{member}" for type_ in (instance, "disk") for member in "ab"}
    result = verification_result(verification, failed_refresh(verification, stored, stored, read))
    assert (result["missedMembers"], result["unknownMembers"]) == ([], [*map(resource_id, unknown)])


@pytest.mark.parametrize("is_missed", [True, False], ids=["missed", "not reached"])
def test_failed_refresh_does_not_take_a_gateway_for_the_instance_of_a_moved_member(is_missed: bool) -> None:
    verification = Verification("key", ready=("b",), moved=("a",))
    stored = {f"{type_}/{member}" for type_ in ("box", "libvirt_domain", "disk") for member in "ab"}
    read = stored - {"box/a"}
    planned = failed_refresh(verification, stored, read if is_missed else stored, read)
    result = verification_result(verification, planned)
    assert resource_id("a") in (*result["missedMembers"], *result["unknownMembers"])


def test_failed_refresh_waits_for_a_returned_member_of_which_it_has_read_only_a_gateway() -> None:
    verification = Verification("key", ready=("a",))
    before = state({"box/a", "libvirt_domain/a"}, "", "box/a")
    planned = verification.without_refresh(RefreshResult.of(before, before), {address("libvirt_domain/a")})
    assert isinstance(verification.next_step(planned), Stop)


def members(prefix: str, count: int) -> list[str]:
    return [f"{prefix}{number:02}" for number in range(count)]


def vms(names: list[str]) -> set[str]:
    return {f"libvirt_domain/{name}" for name in names}


def missed_by_report(
    verification: Verification, refreshed: RefreshResult, names: list[str]
) -> list[bool | None]:
    """Return what the manager concludes about each member from the Job's result."""
    report = msgspec.convert(verification_result(verification, refreshed), VerificationReport)
    return [is_member_missed(name, [report]) for name in names]


@pytest.mark.parametrize(
    ("ready", "down", "last_down", "found"),
    [
        pytest.param(1, MAX_MISSING - 1, True, False, id="all fit"),
        pytest.param(1, MAX_MISSING, None, None, id="too many"),
        pytest.param(MAX_MISSING, 1, None, None, id="only the Ready Nodes fit"),
        pytest.param(MAX_MISSING + 1, 1, True, True, id="too many Ready Nodes"),
    ],
)
def test_long_list_of_missed_members_has_each_ready_node_and_reports_no_missed_member_as_found(
    ready: int, down: int, last_down: bool | None, found: bool | None
) -> None:
    running, stopped = members("running", ready), members("down", down)
    verification = Verification("c0ffee", ready=("a", *running))
    before, after = (state(vms(names), "a", "box/unrelated") for names in (["a", *running, *stopped], ["a"]))
    refreshed = replace(RefreshResult.of(before, after), outputs=after["outputs"])
    assert all(missed_by_report(verification, refreshed, running))
    assert missed_by_report(verification, refreshed, [stopped[-1], "a"]) == [last_down, found]


@pytest.mark.parametrize(("count", "found"), [(MAX_MISSING, False), (MAX_MISSING + 1, None)])
def test_long_list_of_unknown_members_reports_no_unread_member_as_found(
    count: int, found: bool | None
) -> None:
    unread = members("unread", count)
    verification = Verification("c0ffee", ready=("a", "b", *unread))
    planned = failed_refresh(verification, vms(["a", "b", *unread]), vms(["a", *unread]), vms(["a"]))
    assert missed_by_report(verification, planned, ["a", "b", *unread]) == [found, True, *[None] * count]
