from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from captf_controllers.runner.log import Log
from captf_controllers.runner.report.document import Failure, Result, Step, render, write_result

HASH = "p2:" + "a" * 64
TAIL = "head" + "t" * 508


def rendered(result: Result) -> dict[str, Any]:
    data = render(result)
    assert len(data) <= 4096
    document: dict[str, Any] = json.loads(data)
    return document


def planned(count: int, length: int) -> dict[str, Any]:
    return {"hash": HASH, "create": count, "resources": ["p" * length] * count}


def test_result_contains_all_fields() -> None:
    result = Result("apply", "registry/x:1", True, ["/captf/runtime"], "1.11.4", [Step("init", 0, 1.25)])
    assert rendered(result) == {
        "version": 1,
        "op": "apply",
        "image": {"ref": "registry/x:1", "providersMirror": True},
        "runtime": {"command": ["/captf/runtime"], "version": "1.11.4"},
        "steps": [{"name": "init", "exit": 0, "seconds": 1.3}],
        "drift": None,
        "error": None,
    }


def test_failed_creations_are_counted_and_leave_room_for_the_errors_of_members() -> None:
    addresses = [f'vm.member["{number}{"m" * 110}"]' for number in range(10)]
    result = Result("apply", failed_creations=addresses)
    assert rendered(result)["failedCreations"] == [*addresses[:5], "5 more"]
    result.image = "i" * 700
    result.error = Failure("step", "apply", TAIL, [f"{address}: {'e' * 300}" for address in addresses])
    document = rendered(result)
    assert (document["failedCreations"], len(document["error"]["resources"])) == (
        [addresses[0], "others"],
        10,
    )


def big(plan: dict[str, Any], image: str = "") -> Result:
    error = Failure("blocked", None, TAIL, ["r" * 500] * 4)
    return Result("apply", image, changes={"add": 1}, error=error, plan=plan)


@pytest.mark.parametrize(
    ("count", "length", "tail", "kept"), [(40, 42, 512, 40), (45, 79, 64, 45), (50, 302, 0, 12)]
)
def test_large_result_drops_changes_and_errors_before_the_plan(
    count: int, length: int, tail: int, kept: int
) -> None:
    document = rendered(big(planned(count, length)))
    assert "changes" not in document
    assert document["error"] == {"kind": "blocked", "step": None, "tail": TAIL[:tail]}
    assert document["plan"].pop("truncated", False) == (kept < count)
    assert document["plan"] == planned(kept, length) | {"create": count}


def test_large_result_keeps_the_addresses_of_failed_instances() -> None:
    addresses = [f'module.role.server.member["workers-{index}"]' for index in range(10)]
    error = Failure("step", "apply", TAIL, [f"{address}: {'e' * 450}" for address in addresses])
    lines = rendered(Result("apply", "", error=error))["error"]["resources"]
    assert [line.partition(": ")[0] for line in lines] == addresses


def test_large_result_drops_drift_addresses_then_middle_steps() -> None:
    drift = {"update": 20, "resources": ["d" * 300] * 20}
    document = rendered(Result(op="drift", drift=drift, steps=[Step("init", 0, 1)]))
    assert document["drift"]["resources"] == []
    assert document["drift"]["update"] == 20
    steps = [Step("first", 0, 1), *(Step("m" * 300, 0, 1) for _ in range(20)), Step("last", 1, 1)]
    kept = [step["name"] for step in rendered(Result(op="drift", steps=steps))["steps"]]
    assert (kept[0], kept[-1]) == ("first", "last")
    assert len(kept) < len(steps)


def test_smallest_document_keeps_kind_hash_and_counts() -> None:
    document = rendered(big(planned(40, 42), image="i" * 5000))
    assert document == {
        "version": 1,
        "op": "apply",
        "error": {"kind": "blocked"},
        "plan": {"hash": HASH, "create": 40, "truncated": True},
    }


@settings(deadline=None)
@given(st.lists(st.text(max_size=600), max_size=50), st.text(max_size=6000))
def test_result_always_fits_and_keeps_the_plan_hash(planned: list[str], text: str) -> None:
    error, plan = (
        Failure("blocked", None, text, planned[:10]),
        {"hash": HASH, "create": 9, "resources": planned},
    )
    document = rendered(Result("apply", text, error=error, plan=plan))
    assert document["error"]["kind"] == "blocked"
    assert (document["plan"]["hash"], document["plan"]["create"]) == (HASH, 9)
    if len(document["plan"].get("resources", [])) < len(planned):
        assert document["plan"]["truncated"] is True


def test_lone_surrogates_are_replaced() -> None:
    assert rendered(Result(image="a\ud800b"))["image"]["ref"] == "a\ufffdb"


def test_file_is_private_and_overwritten_in_place(tmp_path: Path) -> None:
    path = tmp_path / "result"
    write_result(str(path), big(planned(1, 1)), Log())
    assert path.stat().st_mode & 0o777 == 0o600
    inode = path.stat().st_ino
    write_result(str(path), Result(), Log())
    assert path.read_bytes() == render(Result())
    assert path.stat().st_ino == inode
