"""An approval that lets an attribute vary still covers everything else in the plan."""

from __future__ import annotations

import json
from typing import Any

import pytest
from tests.support.fake_runtime import change

from captf_controllers.runner.plan.summary import Plan, parse_plan
from captf_controllers.runner.plan.varying import MAX_VARYING, PlanDigests

KEY = bytes(32)


def digests(*changes: dict[str, Any], inputs: bytes = b"{}") -> PlanDigests:
    plan = parse_plan(json.dumps({"format_version": "1.2", "resource_changes": changes}).encode())
    return PlanDigests.of(plan, inputs, KEY)


def server(time: object, size: str = "small", actions: str = "update", **more: Any) -> dict[str, Any]:
    return change(
        "vm.a",
        *actions.split(),
        before={"tags": {"at": 0}},
        after={"tags": {"at": time}, "size": size},
        **more,
    )


def after_approval(approved: PlanDigests, now: PlanDigests) -> tuple[Plan, str]:
    """Return the plan that is submitted because it differs from the approved one, and its saved digests."""
    varying = now.varying(approved.encode(frozenset()), compare=True)
    return now.marked(varying), now.encode(varying)


@pytest.mark.parametrize("actions", ["create", "update", "delete create"])
def test_approval_accepts_only_another_value_of_the_varying_attribute(actions: str) -> None:
    submitted, saved = after_approval(
        digests(server(1, actions=actions)), digests(server(2, actions=actions))
    )
    assert submitted.varying_attributes() == ["vm.a.tags.at"]

    def is_approved(now: PlanDigests) -> bool:
        marked = now.marked(now.varying(saved, compare=False))
        return marked.summarise(KEY).hash == submitted.summarise(KEY).hash

    assert is_approved(digests(server(3, actions=actions)))
    assert not is_approved(digests(server(3, "large", actions)))
    assert not is_approved(digests(server(3, actions="create delete")))
    assert not is_approved(digests(server(3, actions=actions), change("db.a", "delete", before={})))
    assert not is_approved(digests(server(3, actions=actions), inputs=b'{"a": 1}'))


def test_forged_list_of_varying_attributes_does_not_match_the_approved_hash() -> None:
    submitted, _ = after_approval(digests(server(1)), digests(server(2)))
    now = digests(server(2, "large"))
    forged = now.marked(now.varying(now.encode(frozenset(now.values)), compare=False))
    assert len(forged.varying_attributes()) == 2
    assert forged.summarise(KEY).hash != submitted.summarise(KEY).hash


def test_name_of_a_varying_attribute_ends_at_a_sensitive_value() -> None:
    first, second = (digests(server(time, after_sensitive={"tags": True})) for time in (1, 2))
    assert after_approval(first, second)[0].varying_attributes() == ["vm.a.tags"]


@pytest.mark.parametrize(("count", "named"), [(MAX_VARYING, MAX_VARYING), (MAX_VARYING + 1, 0)])
def test_number_of_varying_attributes_is_limited(count: int, named: int) -> None:
    first, second = (digests(server([time] * count, actions="create")) for time in (1, 2))
    assert len(after_approval(first, second)[0].varying_attributes()) == named
