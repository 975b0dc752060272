"""Tests of the guard that protects a pool from destructive changes of its cluster's exports."""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from typing import Any

import pytest

from captf_controllers.api.canonical import Number
from captf_controllers.api.hashes import exports_hash
from captf_controllers.api.owner import Owner
from captf_controllers.inputs.exports import decide_exports
from captf_controllers.ledger.encoding import decode_durable
from captf_controllers.ledger.exports import exports_in
from captf_controllers.ledger.model import Ledger

OLD: Any = {"network": "old"}
NEW: Any = {"network": "new"}
APPROVAL = "h2:approval"
POOL = Owner("TerraformMachinePool", "team-a", "p1", "uid")


def durable(
    *, data: Any = None, hashed: Any = None, pending: Any = None, partial: str | None = None
) -> Ledger:
    annotations = {"captf.io/inputs-hash": "h2:x"}
    if hashed is not None:
        annotations["captf.io/applied-cluster-outputs-hash"] = exports_hash(hashed)
    if pending is not None:
        annotations["captf.io/pending-cluster-outputs"] = json.dumps(
            {"exportsHash": exports_hash(pending), "approvalHash": APPROVAL, "job": "j"}
        )
    if partial is not None:
        annotations["captf.io/partial-cluster-outputs"] = partial
    stored = (
        {}
        if data is None
        else {"applied-cluster-outputs.json": base64.b64encode(json.dumps(data).encode()).decode()}
    )
    return Ledger(
        POOL, decode_durable({"metadata": {"name": "x", "annotations": annotations}, "data": stored})
    )


BLOCKED = {"data": OLD, "hashed": OLD, "pending": NEW}
UNGUARDED, GUARDED, HELD = (NEW, False, False), (NEW, False, True), (OLD, True, False)
CASES = {
    "a first apply": (Ledger(POOL), {"ever_applied": False}, UNGUARDED),
    "before the first success": (durable(), {"ever_applied": False}, UNGUARDED),
    "applied last": (durable(data=NEW, hashed=NEW), {}, UNGUARDED),
    "applied last, by the hash alone": (durable(hashed=NEW), {}, UNGUARDED),
    "applied last, by the data alone": (durable(data=NEW), {}, UNGUARDED),
    "back to what was applied": (durable(data=NEW, hashed=NEW, pending=OLD), {}, UNGUARDED),
    "applied exports unknown": (durable(), {}, GUARDED),
    "changed": (durable(data=OLD, hashed=OLD), {}, GUARDED),
    "blocked": (durable(**BLOCKED), {"planned_hashes": [APPROVAL], "approved_hashes": ["h2:other"]}, HELD),
    "approved": (durable(**BLOCKED), {"approved_hashes": [APPROVAL]}, GUARDED),
    "no plan names it": (durable(**BLOCKED), {"planned_hashes": ["h2:other"]}, GUARDED),
    "no plan at all": (durable(**BLOCKED), {"planned_hashes": []}, GUARDED),
    "another change was blocked": (durable(data=OLD, hashed=OLD, pending={"a": 1}), {}, GUARDED),
    "partly applied": (durable(**BLOCKED, partial='{"exportsHash":"x","job":"j"}'), {}, GUARDED),
    "partly applied, unreadable": (durable(**BLOCKED, partial="not json"), {}, GUARDED),
    "partly applied and reverted": (durable(data=NEW, hashed=NEW, partial=""), {}, GUARDED),
    "recorded exports missing": (durable(hashed=OLD, pending=NEW), {}, GUARDED),
    "recorded exports do not match their hash": (
        durable(data={"a": 1}, hashed=OLD, pending=NEW),
        {},
        GUARDED,
    ),
}


@pytest.mark.parametrize(("ledger", "facts", "expected"), CASES.values(), ids=CASES)
def test_changed_exports_are_guarded_and_held_while_they_await_approval(
    ledger: Ledger, facts: Any, expected: Any
) -> None:
    plans = {name: value for name, value in facts.items() if name != "ever_applied"}
    ledger = replace(ledger, provisioned=facts.get("ever_applied", True))
    found = decide_exports(ledger, NEW, approval_hash=APPROVAL, **plans)
    assert (found.exports, found.held, found.guarded) == expected


def test_exports_are_read_from_the_recorded_variables() -> None:
    tfvars = base64.b64encode(b'{"captf_cluster_outputs": {"a": 1.50}}').decode()
    record = decode_durable({"metadata": {"name": "x"}, "data": {"terraform.tfvars.json": tfvars}})
    assert exports_in(record) == {"a": Number("1.50")}
    assert exports_in(None) is None
    assert exports_in(decode_durable({"metadata": {"name": "x"}, "data": {}})) is None
