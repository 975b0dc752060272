"""What a reconcile reads and records before it allows a move. `test_block_move.py` has the workflows."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.capi.owners import Owners
from captf_controllers.capi.terminating_machines import find_terminating_machine
from captf_controllers.reconcile import move
from captf_controllers.reconcile.scope import Outcome

OBJECT = {"metadata": {"name": "prod", "namespace": "team"}}
#: A gate is only tested for its presence.
OWNERS = {"unread": Owners(), "gated": Owners(owner=OBJECT, cluster=OBJECT, gate=Mock())}


def reader(name: str, steps: list[str], *, is_terminating: bool) -> Mock:
    def get(*_: object) -> object:
        steps.append(name)
        deletion = {"deletionTimestamp": "2026-01-01T00:00:00Z"} if is_terminating else {}
        return {"metadata": {"name": "m", **deletion}}

    return Mock(get=get)


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ("paused blocks", "cache server lease record allow"),
        ("paused blocks unrecorded", "cache server lease allow"),
        ("paused blocks terminating", "cache block"),
        ("paused blocks uncached-job", "cache"),
        ("paused", "cache"),
        ("gated blocks terminating", "lease allow"),
        ("unread blocks", "lease allow"),
    ],
)
def test_steps_before_a_move(monkeypatch: pytest.MonkeyPatch, facts: str, expected: str) -> None:
    words = facts.split()
    steps: list[str] = []
    scope = Mock(kind=TERRAFORM_MACHINE, external=False)
    scope.owners = OWNERS.get(words[0], Owners(owner=OBJECT, cluster=OBJECT))
    scope.preflight.paused = "paused" in words
    scope.annotation.return_value = "" if "blocks" in words else None
    scope.finished.recorded = "unrecorded" not in words
    scope.start.created_job = None
    scope.jobs.active = None
    scope.active.uncached = Mock() if "uncached-job" in words else None
    scope.env.cache = reader("cache", steps, is_terminating="terminating" in words)
    scope.client = reader("server", steps, is_terminating="terminating" in words)
    scope.leases.live = lambda: steps.append("lease")
    scope.annotate = lambda _, value: steps.append("allow" if value is None else "block")
    monkeypatch.setattr(move, "list_jobs", Mock(return_value=[]))
    monkeypatch.setattr(move, "record_inputs_hash_while_paused", lambda _: steps.append("record"))

    move.allow_move(scope, Outcome())

    assert steps == expected.split()


@pytest.mark.parametrize("owners", [Owners(owner=OBJECT), Owners(cluster=OBJECT)])
def test_object_without_both_owners_waits_for_no_machine(owners: Owners) -> None:
    assert find_terminating_machine(reader("cache", [], is_terminating=True), TERRAFORM_MACHINE, owners) == ""
