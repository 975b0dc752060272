from __future__ import annotations

import hmac
import json
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage

from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import EMPTY_PLAN_HASH, Plan, PlanError
from captf_controllers.runner.plan.verification import (
    REQUEST_FILE,
    PodCredentials,
    Verification,
    parse_verification,
)


def pod(key: str, *, variable: str = "", **request: Any) -> Verification:
    return parse_verification(
        {"salt": "s", **request}, PodCredentials({"KEY": key.encode()}, {"KEY": variable or key}, (), {})
    )


VERIFIED = pod("old").credentials
ACCEPTED = {
    "salt": "other",
    "credentials": pod("new", salt="other").credentials,
    "providers": ["example/cloud"],
}


def state(addresses: str, missed: str = "") -> dict[str, Any]:
    provider = 'provider["example.com/example/cloud"]'
    resources = [
        {"mode": "managed", "type": type_, "name": name, "provider": provider, "instances": [{}]}
        for type_, name in (address.split(".") for address in addresses.split())
    ]
    return {
        "version": 4,
        "resources": resources,
        "outputs": {"captf_missing": {"value": {"addresses": missed.split()}}},
    }


@pytest.mark.parametrize(
    ("key", "request_", "found", "missed_before", "deleted"),
    [
        ("old", {}, "", "", True),
        ("old", {"ready": ["m"]}, "role.a", "", False),
        ("old", {"ready": ["m"]}, "role.a", "vm.a", True),
        ("old", {"changed": ["exports"]}, "vm.b", "", False),
        ("old", {"changed": ["exports"]}, "", "vm.a", True),
        ("old", {"changed": ["jobs"]}, "role.a", "", False),
        ("old", {"changed": ["jobs"]}, "vm.b", "", True),
        ("new", {}, "", "", False),
        ("new", {}, "", "vm.a", False),
        ("new", {}, "vm.b", "", True),
        ("new", {}, "role.a", "", False),
        ("new", {}, "role.a", "vm.a", True),
        ("new", {"changed": ["unknown"]}, "vm.b", "", False),
        ("new", {"accepted": [ACCEPTED]}, "", "", True),
        ("newer", {"accepted": [ACCEPTED]}, "", "", False),
        ("new", {"accepted": [ACCEPTED | {"providers": ["example/dns"]}]}, "", "", False),
        ("new", {"accepted": [ACCEPTED | {"place": "2026-01-01T00:00:00Z"}]}, "", "", False),
        ("new", {"accepted": [ACCEPTED], "changed": ["identityRef"]}, "", "", False),
        ("new", {"allowMissing": True, "changed": ["jobs"], "ready": ["m"]}, "", "", True),
    ],
)
def test_missing_resource_counts_as_deleted_only_with_evidence(
    key: str, request_: dict[str, Any], found: str, missed_before: str, deleted: bool
) -> None:
    verification = pod(key, credentials=VERIFIED, **request_)
    before = state(f"vm.a {found}", missed_before)
    assert verification.judge(RefreshResult.of(before, state(found))).addresses == (
        () if deleted else ("vm.a",)
    )
    assert verification.judge(RefreshResult.of(before, before)).addresses == ()


@pytest.mark.parametrize(
    "change",
    [
        {"version": 5},
        {"resources": None},
        {"resources": [{"kind": "managed", "instances": []}]},
        {"resources": [{"mode": "managed", "objects": [{}]}]},
        {"resources": [{"mode": "managed", "provider": {}, "instances": [{}]}]},
    ],
)
def test_state_with_an_unknown_layout_is_not_taken_for_an_empty_one(change: dict[str, Any]) -> None:
    with pytest.raises(PlanError, match="unknown layout"):
        RefreshResult.of(state("vm.a") | change, state(""))


def test_content_of_variables_and_volumes_is_part_of_the_credentials() -> None:
    east = PodCredentials({}, {"REGION": "east"}, ["REGION"], {"cloud/region": b"east"})
    request = {"salt": "s", "credentials": east.fingerprint("s")}
    assert not parse_verification(request, east._replace(environ={"REGION": "east", "POD": "b"})).changed
    for west in (east._replace(environ={"REGION": "west"}), east._replace(volumes={"cloud/region": b"west"})):
        assert parse_verification(request, west).changed == ("credentials",)


def test_fingerprint_of_v0_4_0_still_matches() -> None:
    stored = hmac.new(b"s", b'[["KEY", "6b", "k"]]', "sha256").hexdigest()[:24]
    credentials = PodCredentials({"KEY": b"k"}, {"KEY": "k"}, (), {"ca/bundle": b"x"})
    assert not parse_verification({"salt": "s", "credentials": stored}, credentials).changed


def test_key_that_changed_after_the_volume_was_mounted_counts_as_a_change() -> None:
    assert not pod("old", credentials=VERIFIED).changed
    assert pod("old", variable="new", credentials=VERIFIED).changed == ("credentials",)


def test_fingerprint_depends_on_the_secret_salt() -> None:
    assert pod("old", salt="other").credentials != VERIFIED


def test_plan_that_only_forgets_missing_resources_is_not_empty() -> None:
    assert Plan({}, (), (), ("vm",)).summarise(bytes(32))["hash"] != EMPTY_PLAN_HASH


@pytest.mark.parametrize("op", ["apply", "refresh", "destroy"])
def test_unreadable_plan_file_stops_the_job(tmp_path: Path, op: str) -> None:
    image = FakeImage(tmp_path)
    (image.config / REQUEST_FILE).write_text(json.dumps({"changed": ["jobs"]}))
    ran = image.run(op)
    assert (ran.exit, ran.calls[-1][0]) == (1, "plan")
    assert "could not be verified" in ran.error["tail"]
