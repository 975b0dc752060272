from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage

from captf_controllers.runner.plan.summary import EMPTY_PLAN_HASH, Plan
from captf_controllers.runner.plan.verification import (
    REQUEST_FILE,
    Observation,
    Verification,
    parse_verification,
)


def pod(key: str, *, variable: str = "", **request: Any) -> Verification:
    return parse_verification({"salt": "s", **request}, {"KEY": key.encode()}, {"KEY": variable or key})


VERIFIED = pod("old").credentials
PEER = {"salt": "other", "credentials": pod("new", salt="other").credentials, "providers": ["aws"]}


@pytest.mark.parametrize(
    ("key", "request_", "seen", "blocked"),
    [
        ("old", {}, [], False),
        ("old", {"changed": ["jobs"]}, ["aws"], True),
        ("new", {}, [], True),
        ("new", {}, ["aws"], False),
        ("new", {}, ["random"], True),
        ("new", {"changed": ["unknown"]}, ["aws"], True),
        ("new", {"peers": [PEER]}, [], False),
        ("newer", {"peers": [PEER]}, [], True),
        ("new", {"peers": [PEER | {"providers": ["random"]}]}, [], True),
        ("new", {"peers": [PEER], "changed": ["jobs"]}, [], True),
        ("new", {"allowMissing": True, "changed": ["jobs"]}, [], False),
    ],
)
def test_missing_resource_blocks_the_job_unless_it_was_really_deleted(
    key: str, request_: dict[str, Any], seen: list[str], blocked: bool
) -> None:
    verification = pod(key, credentials=VERIFIED, **request_)
    assert verification.unexplained(Observation({"vm": "aws"}, frozenset(seen))) == ["vm"] * blocked
    assert verification.unexplained(Observation({}, frozenset(seen))) == []


def test_key_that_changed_after_the_volume_was_mounted_counts_as_a_change() -> None:
    assert not pod("old", credentials=VERIFIED).wanted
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
