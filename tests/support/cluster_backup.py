"""Simulated backup and restore of one namespace of the management cluster.

`dump`, `wipe` and `create_again` use only requests. The other functions need the fake API server::

    backup = take_backup(harness)
    lose_namespace(harness)
    late = restore_backup(harness, backup, RestoreOptions(Tool.VELERO, secrets=False))
    harness.settle("TerraformMachine", "m1")
    late.restore(harness)  # the Secrets arrive
"""

from __future__ import annotations

import copy
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto

from tests.support.environment import KINDS, TEAM, Harness

from captf_controllers.api import labels
from captf_controllers.api.kinds import OWNER_KINDS, WORKLOAD_KINDS
from captf_runtime.client.errors import AlreadyExists, Forbidden, NotFound
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    SECRET,
    Kind,
    Object,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)

Item = tuple[Kind, Object]
Dump = dict[Kind, list[Object]]

_SERVER_FIELDS = (
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "managedFields",
)


class Tool(Enum):
    """How the backup is restored."""

    #: An etcd snapshot: every object returns exactly as it was, with its UID and its status.
    ETCD = auto()
    #: Velero: new UIDs and no owner references. Cluster API then sets its own references again.
    VELERO = auto()
    #: `kubectl create` from a dump: new UIDs, and owner references that still name the old UIDs.
    KUBECTL = auto()


@dataclass(frozen=True)
class RestoreOptions:
    """The parts of a backup to restore. An etcd snapshot always restores everything.

    Attributes:
        secrets: the Secrets that CAPTF manages. Other Secrets are always restored.
        status: the status of the Terraform objects.
        jobs: the Jobs that had not succeeded. They lose their status, so Kubernetes runs them again.
    """

    tool: Tool = Tool.VELERO
    secrets: bool = True
    status: bool = False
    jobs: bool = False


@dataclass(frozen=True)
class Backup:
    """Objects of the test namespace, and how to create them again."""

    items: tuple[Item, ...] = ()
    options: RestoreOptions = RestoreOptions()

    def restore(self, harness: Harness) -> None:
        """Create the items with new UIDs. Like the real tools, skip those that exist or are rejected."""
        for kind, obj in self.items:
            with suppress(AlreadyExists, Forbidden, NotFound):
                harness.create(kind, _as_manifest(obj, self.options.tool), TEAM)
                # Cluster API rebuilds the status of its own objects.
                rebuilt = kind in OWNER_KINDS.values()
                if obj.get("status") and (rebuilt or (self.options.status and kind in KINDS.values())):
                    harness.client.patch(
                        kind, name_of(obj), {"status": obj["status"]}, TEAM, subresource="status"
                    )


def take_backup(harness: Harness) -> Backup:
    """Return a consistent copy of the test namespace and all objects in it."""
    return Backup(tuple(copy.deepcopy(item) for item in _contents(harness)))


def lose_namespace(harness: Harness) -> None:
    """Remove the test namespace and its objects at once. No finalizer runs, as when the cluster is lost."""
    with harness.server.objects.lock:
        for kind, obj in _contents(harness):
            harness.server.objects.remove(kind, obj)


def restore_backup(harness: Harness, backup: Backup, options: RestoreOptions) -> Backup:
    """Restore a backup after `lose_namespace`. Return the Secrets that were left out, for a later restore."""
    if options.tool is Tool.ETCD:
        with harness.server.objects.lock:
            for kind, obj in backup.items:
                harness.server.objects.put(kind, copy.deepcopy(obj))
        return Backup()
    harness.create(NAMESPACE, {"metadata": {"name": TEAM}})
    items = [item for item in backup.items if _is_restorable(*item, options)]
    omitted = [] if options.secrets else [item for item in items if _is_managed_secret(*item)]
    restored = Backup(tuple(item for item in items if item not in omitted), options)
    restored.restore(harness)
    if options.tool is Tool.VELERO:
        _set_cluster_api_owners(harness, restored)
    return replace(restored, items=tuple(omitted))


def dump(harness: Harness) -> Dump:
    """Return the Secrets and the objects of Cluster API and CAPTF."""
    kinds = (*OWNER_KINDS.values(), *WORKLOAD_KINDS, SECRET)
    return {kind: harness.client.list(kind, TEAM).items for kind in kinds}


def wipe(harness: Harness) -> None:
    """Remove all objects of the namespace without any cleanup, and start a new manager.

    Unlike `lose_namespace`, this keeps the namespace, and works on a real API server.
    """
    for kind in (*WORKLOAD_KINDS, *OWNER_KINDS.values(), JOB, POD, LEASE, SECRET):
        for obj in harness.server.objects.items(kind, TEAM):
            with suppress(NotFound):
                harness.client.patch(kind, name_of(obj), {"metadata": {"finalizers": None}}, TEAM)
                harness.client.delete(kind, name_of(obj), TEAM, propagation_policy="Background")
    harness.restart()


def create_again(harness: Harness, kind: Kind, objects: Iterable[Object]) -> None:
    """Create dumped objects as `kubectl create` does: with new UIDs, their old owner references, and no status."""
    for obj in objects:
        harness.create(kind, _as_manifest(obj, Tool.KUBECTL), TEAM)


def _contents(harness: Harness) -> list[Item]:
    return [
        (kind, obj)
        for kind, obj in harness.server.objects.everything()
        if (name_of(obj) if kind == NAMESPACE else namespace_of(obj)) == TEAM
    ]


def _is_restorable(kind: Kind, obj: Object, options: RestoreOptions) -> bool:
    """Completed Jobs are not restored, and the Job controller creates new pods.

    Velero skips terminating objects. kubectl dumps them, and `WipeObjectMetaSystemFields` of the API server ends their
    deletion when they are created again.
    """
    if kind in (NAMESPACE, POD) or (is_deleting(obj) and options.tool is Tool.VELERO):
        return False
    return kind != JOB or (options.jobs and "completionTime" not in obj.get("status", {}))


def _is_managed_secret(kind: Kind, obj: Object) -> bool:
    return kind == SECRET and labels.MANAGED in labels_of(obj)


def _as_manifest(obj: Object, tool: Tool) -> Object:
    manifest = copy.deepcopy(obj)
    manifest.pop("status", None)
    for field in _SERVER_FIELDS:
        manifest["metadata"].pop(field, None)
    if tool is Tool.VELERO:
        manifest["metadata"].pop("ownerReferences", None)
    return manifest


def _set_cluster_api_owners(harness: Harness, restored: Backup) -> None:
    for kind, obj in restored.items:
        if kind not in KINDS.values():
            continue
        owner_kind = OWNER_KINDS[kind.kind]
        references = [
            reference | {"uid": uid_of(owner)}
            for reference in obj["metadata"].get("ownerReferences", ())
            if reference["kind"] == owner_kind.kind
            and (owner := harness.server.objects.get(owner_kind, TEAM, reference["name"]))
        ]
        harness.patch(kind.kind, name_of(obj), {"metadata": {"ownerReferences": references}})
