"""Builds a Machine with the annotations and conditions that decide its remediation."""

from __future__ import annotations

from captf_controllers.api import annotations as keys
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.observe.exemptions import HAS_DATA, LOST_NODE_REF
from captf_runtime.objects import Object

SKIP = keys.SKIP_REMEDIATION
PARTS = {
    "exempt": {SKIP: HAS_DATA},
    "exempt-after-move": {SKIP: LOST_NODE_REF},
    "exempt-by-user": {SKIP: ""},
    "had-node": {keys.HAD_NODE: "true"},
    "moved": {keys.INSTANCE_MISSED: "moved"},
    "opted-out": {keys.KEEP_DATA: "false"},
    "user-request": {keys.REMEDIATE_MACHINE: ""},
    "own-request": {keys.REMEDIATE_MACHINE: "", keys.REMEDIATION_REQUESTED: "the instance is terminated"},
    "own-request-for-health": {keys.REMEDIATE_MACHINE: "", keys.REMEDIATION_REQUESTED: "InstanceStopped"},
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
    if "terminating" in words:
        metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    node = {"nodeRef": {"name": "node"}} if "joined" in words else {}
    return {"metadata": metadata, "status": {"conditions": conditions, **node}}
