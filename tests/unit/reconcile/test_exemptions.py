"""Which Machines CAPTF exempts from health checks."""

from __future__ import annotations

import pytest

from captf_controllers.api import annotations as keys
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.observe.exemptions import HAS_DATA, LOST_NODE_REF, exemption_changes
from captf_runtime.objects import Object

SKIP = keys.SKIP_REMEDIATION
PARTS = {
    "exempt": {SKIP: HAS_DATA},
    "exempt-after-move": {SKIP: LOST_NODE_REF},
    "exempt-by-user": {SKIP: ""},
    "had-node": {keys.HAD_NODE: "true"},
    "opted-out": {keys.KEEP_DATA: "false"},
    "user-request": {keys.REMEDIATE_MACHINE: ""},
    "own-request": {keys.REMEDIATE_MACHINE: "", keys.REMEDIATION_REQUESTED: "terminated"},
}


def machine(words: list[str]) -> Object:
    conditions = [
        {"type": "NodeReady", "status": "True" if "ready" in words else "Unknown"},
        {"type": "HealthCheckSucceeded", "status": "False" if "failed" in words else "True"},
    ]
    metadata = {
        "labels": {CONTROL_PLANE: ""} if "control-plane" in words else {},
        "annotations": {key: value for word in words for key, value in PARTS.get(word, {}).items()},
    }
    node = {"nodeRef": {"name": "node"}} if "joined" in words else {}
    return {"metadata": metadata, "status": {"conditions": conditions, **node}}


@pytest.mark.parametrize(
    ("facts", "changes"),
    [
        ("joined", {}),
        ("disks", {}),
        ("disks joined", {SKIP: HAS_DATA}),
        ("disks joined own-request", {SKIP: HAS_DATA}),
        ("disks joined failed", {}),
        ("disks joined exempt failed", {}),
        ("disks joined exempt failed ready", {SKIP: None}),
        ("disks joined exempt opted-out", {SKIP: None}),
        ("disks joined exempt user-request", {SKIP: None}),
        ("disks joined exempt-by-user opted-out", {}),
        ("exempt", {}),
        ("control-plane", {}),
        ("control-plane joined", {keys.HAD_NODE: "true"}),
        ("control-plane had-node", {SKIP: LOST_NODE_REF}),
        ("control-plane had-node user-request", {}),
        ("control-plane had-node joined exempt-after-move", {SKIP: None}),
        ("control-plane had-node joined exempt-after-move disks", {SKIP: HAS_DATA}),
    ],
)
def test_exemption(facts: str, changes: Object) -> None:
    words = facts.split()
    assert exemption_changes(machine(words), has_disks="disks" in words) == changes
