"""Reproduces what Velero's backup and restore do to the objects of the test namespace. Needs a real API server."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Sequence

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_runtime.client import AlreadyExists
from captf_runtime.objects import JOB, LEASE, POD, SECRET, Kind, Object, is_deleting, labels_of, name_of

Backup = list[tuple[Kind, Object]]

#: Velero restores Secrets and pods first, then the other resources in alphabetical order, and Clusters last.
_ORDER = (
    *(SECRET, POD),
    *(JOB, LEASE, MACHINE_POOL, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE),
    CLUSTER,
)
#: The metadata that Velero does not reset. It keeps finalizers and field managers, and removes owner references.
_KEPT = ("name", "namespace", "labels", "annotations", "finalizers", "managedFields")


def back_up(harness: Harness) -> Backup:
    """Return the objects in the order of a restore, without those that are terminating or have the exclude label."""
    return [
        (kind, obj)
        for kind in _ORDER
        for obj in harness.client.list(kind, TEAM)
        if not is_deleting(obj) and labels_of(obj).get("velero.io/exclude-from-backup") != "true"
    ]


def restore(
    harness: Harness, backup: Backup, resources: Sequence[str] = (), with_status: Sequence[str] = ()
) -> list[str]:
    """Create the objects with new UIDs, and return the names of those that exist and are skipped.

    Only the resources in `with_status` keep their status.
    """
    skipped = []
    for kind, obj in backup:
        if resources and f"{kind.plural}.{kind.group}" not in resources:
            continue
        metadata = {key: value for key, value in obj["metadata"].items() if key in _KEPT}
        metadata["labels"] = labels_of(obj) | {"velero.io/restore-name": "restore"}
        content = {key: value for key, value in obj.items() if key != "status"}
        try:
            harness.client.create(kind, content | {"metadata": metadata}, TEAM)
        except AlreadyExists:
            skipped.append(name_of(obj))
        else:
            if managers := metadata.get("managedFields"):
                harness.client.patch(kind, name_of(obj), {"metadata": {"managedFields": managers}}, TEAM)
            if f"{kind.plural}.{kind.group}" in with_status and "status" in obj:
                harness.client.patch(
                    kind, name_of(obj), {"status": obj["status"]}, TEAM, subresource="status"
                )
    return skipped


def run_restore(harness: Harness, backup: Backup, command: str) -> list[str]:
    """Do what a `velero restore create` command does. An option that is not reproduced here fails the test."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--from-backup", required=True)
    parser.add_argument("--include-resources", type=lambda text: text.split(","), default=())
    parser.add_argument("--status-include-resources", type=lambda text: text.split(","), default=())
    parser.add_argument("--wait", action="store_true", required=True)
    options = parser.parse_args(
        shlex.split(command.replace("\\\n", "").removeprefix("velero restore create"))
    )
    return restore(harness, backup, options.include_resources, options.status_include_resources)
