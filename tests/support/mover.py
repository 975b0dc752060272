"""A stand-in for `clusterctl move` in one namespace, whose steps a test can interleave with other events.

Source: mover.go and objectgraph.go in cmd/clusterctl/client/cluster of Cluster API 1.14. Call the steps in this order::

    mover = Mover(source)  # lists the objects
    mover.pause()
    assert not mover.blocking()
    mover.create(target, mover.read())
    mover.delete_source()
    mover.unpause(target)

`tests/system/test_move.py` runs the real clusterctl.
"""

from __future__ import annotations

import copy
from contextlib import suppress
from typing import NamedTuple

from tests.support.environment import TEAM, Harness

from captf_controllers.api import labels
from captf_controllers.api.annotations import BLOCK_MOVE, DELETE_FOR_MOVE
from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_POOL
from captf_controllers.json_paths import at, list_at
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import (
    CONFIG_MAP,
    SECRET,
    Kind,
    Object,
    annotations_of,
    finalizers_of,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)

#: The total of the backoff with which `waitReadyForMove` waits for one object.
TIMEOUT_SECONDS = 375
#: clusterctl keeps some of these fields, but the API server ignores them in a new object.
_SERVER_FIELDS = (
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "generation",
    "managedFields",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
)


class Item(NamedTuple):
    kind: Kind
    obj: Object


class Mover:
    """One move from `source`. Like `objectGraph.Discovery`, it lists the objects once, before the pause.

    Attributes:
        listed: the objects to move as they were listed, with each owner before its dependents.
    """

    def __init__(self, source: Harness) -> None:
        self.source = source
        self.listed = _move_sequence(source)
        self._statuses: list[Item] = []

    def can_start(self, *, needs_nodes: bool = True) -> bool:
        """Imitate `checkProvisioningCompleted` and `checkClustersNotPaused`."""
        for kind, obj in self.listed:
            is_provisioned = at(obj, "status", "initialization", "infrastructureProvisioned")
            if kind == CLUSTER and (obj["spec"].get("paused") or not is_provisioned):
                return False
            if kind == MACHINE and needs_nodes and not at(obj, "status", "nodeRef"):
                return False
        return True

    def pause(self) -> None:
        self._set_paused(self.source, True)

    def blocking(self) -> list[str]:
        """Imitate `waitReadyForMove`, which checks only the objects that had the annotation in the list.

        Raises:
            NotFound: such an object was deleted. clusterctl fails too.
        """
        return sorted(
            name_of(obj)
            for kind, obj in self.listed
            if BLOCK_MOVE in annotations_of(obj) and BLOCK_MOVE in annotations_of(self._get(kind, obj))
        )

    def read(self) -> list[Item]:
        """Read the current version of each listed object, as `createTargetObject` and `backupTargetObject` do.

        Raises:
            NotFound: a listed object was deleted. clusterctl fails too.
        """
        return [Item(kind, self._get(kind, obj)) for kind, obj in self.listed]

    def create(self, target: Harness, items: list[Item]) -> None:
        """Imitate `createTargetObject`. A copy has no status, and the copy of a terminating object is a live one."""
        new_uids: dict[str, str] = {}
        for kind, obj in items:
            moved = copy.deepcopy(obj)
            moved.pop("status", None)
            metadata = moved["metadata"]
            for field in _SERVER_FIELDS:
                metadata.pop(field, None)
            references = metadata.pop("ownerReferences", ())
            if kept := [one | {"uid": new_uids[one["uid"]]} for one in references if one["uid"] in new_uids]:
                metadata["ownerReferences"] = kept
            new_uids[uid_of(obj)] = uid_of(target.client.create(kind, moved, TEAM))
        self._statuses = [item for item in items if item.kind in (CLUSTER, MACHINE)]

    def delete_source(self) -> None:
        """Delete the listed objects, dependents first."""
        for kind, obj in reversed(self.listed):
            with suppress(NotFound):
                self.start_deletion(kind, name_of(obj))
                if finalizers_of(self._get(kind, obj)):
                    self.source.client.patch(kind, name_of(obj), {"metadata": {"finalizers": []}}, TEAM)
        self.source.step()

    def start_deletion(self, kind: Kind, name: str) -> None:
        """Imitate `deleteSourceObject` up to its removal of the finalizers. It replaces all annotations."""
        client = self.source.client
        annotations = dict.fromkeys(annotations_of(client.get(kind, name, TEAM))) | {DELETE_FOR_MOVE: ""}
        client.patch(kind, name, {"metadata": {"annotations": annotations}}, TEAM)
        client.delete(kind, name, TEAM, propagation_policy="Background")

    def unpause(self, harness: Harness) -> None:
        """Unpause the Clusters. After `create`, Cluster API then rebuilds the parts of a status that CAPTF reads."""
        self._set_paused(harness, False)
        for kind, obj in self._statuses:
            conditions = [one for one in list_at(obj, "status", "conditions") if one["type"] == "NodeReady"]
            status = {field: at(obj, "status", field) for field in ("initialization", "nodeRef")}
            patch = {"status": status | {"conditions": conditions or None}}
            harness.client.patch(kind, name_of(obj), patch, TEAM, subresource="status")

    def _set_paused(self, harness: Harness, paused: bool) -> None:
        for kind, obj in self.listed:
            if kind == CLUSTER:
                harness.client.patch(kind, name_of(obj), {"spec": {"paused": paused}}, TEAM)

    def _get(self, kind: Kind, obj: Object) -> Object:
        return self.source.client.get(kind, name_of(obj), TEAM)


def _move_sequence(source: Harness) -> list[Item]:
    """Imitate `getMoveNodes` and `getMoveSequence`: an object moves only after all of its owners have moved."""
    remaining = [
        Item(kind, obj)
        for kind, obj in source.server.objects.everything()
        if namespace_of(obj) == TEAM
        and (kind in (SECRET, CONFIG_MAP) or kind.group.endswith("cluster.x-k8s.io"))
    ]
    sequence: list[Item] = []
    moved: set[str] = set()
    while group := [item for item in remaining if _is_next(item, moved)]:
        sequence += sorted(group, key=lambda item: item.kind != CLUSTER)
        moved.update(uid_of(item.obj) for item in group)
        remaining = [item for item in remaining if uid_of(item.obj) not in moved]
    return sequence


def _is_next(item: Item, moved: set[str]) -> bool:
    if owners := owner_references(item.obj):
        return all(owner.uid in moved for owner in owners)
    if {labels.MOVE, labels.MOVE_HIERARCHY} & labels_of(item.obj).keys():
        return True
    # Cluster API would give these an owner in the Cluster's hierarchy, but `Harness` does not.
    return item.kind in (CLUSTER, MACHINE, MACHINE_POOL) or name_of(item.obj).endswith("-bootstrap")
