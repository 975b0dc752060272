"""Starts a pool whose spec a test then edits, and confirms a member whose creation got no response."""

from __future__ import annotations

from typing import Any

from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import CloudPool

from captf_controllers.api.annotations import CONFIRM_NO_RESOURCES
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.storage_keys import UNANSWERED_JOB
from captf_runtime.objects import SECRET, annotations_of

REPLICAS = 2

NEW_OS = {"variables": {"os": "new"}}
DATA_DISKS = {"variables": {"data_disks_gib": [10]}}

SILENT = "Unknown/NodeReadyUnknown"


def start(harness: Harness, strategy: str | None = "RollingUpdate", **fields: Any) -> CloudPool:
    pool = CloudPool(harness)
    harness.cached_setup("a cluster", harness.ensure_cluster)
    if "variablesFrom" in fields:
        metadata = {"name": "platform", "labels": {"captf.io/variables": "true"}}
        pool.client.create(SECRET, {"metadata": metadata, "stringData": {"password": "first"}}, TEAM)
    pool.start(REPLICAS, "a", fields=fields | ({"rolloutStrategy": strategy} if strategy else {}))
    pool.run_until_ready(seconds=1)
    return pool


def confirm(pool: CloudPool, member: str, message: str) -> None:
    job = annotations_of(pool.members()[member])[UNANSWERED_JOB]
    assert f"{member} --overwrite {CONFIRM_NO_RESOURCES}={job}" in message
    patch = {"metadata": {"annotations": {CONFIRM_NO_RESOURCES: job}}}
    pool.harness.client.patch(TERRAFORM_MACHINE_POOL_MACHINE, member, patch, TEAM)
