"""Remembers the objects that this manager has seen with their owner, in a Cluster that was not paused.

If the owner of any other object is missing, a hand-over may have removed it while no manager was watching the Cluster.
The object's `deletionTimestamp` cannot show that: the webhook keeps the garbage collector out until a manager runs
again.
"""

from __future__ import annotations

from captf_controllers.api.owner import Owner
from captf_controllers.capi.owners import Owners


class SeenUnpaused:
    """The objects of one kind. Reconciles and the watch on Clusters change it with single atomic operations."""

    def __init__(self) -> None:
        #: The UID of each object, or None if its Cluster has been paused since.
        self._uids: dict[tuple[str, str], str | None] = {}

    def __contains__(self, obj: Owner) -> bool:
        return self._uids.get((obj.namespace, obj.name)) == obj.uid

    def observe(self, obj: Owner, owners: Owners) -> None:
        """Record the owners that a reconcile has found. A missing owner changes nothing."""
        if owners.pausing_cluster:
            self.record_pause(obj.namespace, obj.name)
        elif owners.owner is not None:
            self._uids[obj.namespace, obj.name] = obj.uid

    def record_pause(self, namespace: str, name: str) -> None:
        self._uids[namespace, name] = None

    def was_paused(self, obj: Owner) -> bool:
        """Return whether the object's Cluster was paused, and no reconcile has observed the end of that pause."""
        return self._uids.get((obj.namespace, obj.name), obj.uid) is None

    def forget(self, namespace: str, name: str) -> None:
        self._uids.pop((namespace, name), None)
