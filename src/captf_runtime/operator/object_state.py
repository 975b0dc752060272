"""The in-memory state that an operator keeps for each object."""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from captf_runtime.cache import StoredObject
from captf_runtime.objects import Kind, Object, ObjectKey, uid_of
from captf_runtime.operator.caches import Caches
from captf_runtime.operator.status_merge import Merge
from captf_runtime.resources.encoding import FieldPath

Address = tuple[Kind, str, str]
"""The kind, namespace and name of an object."""

Applied = dict[Address, tuple[bytes, str]]
"""For each applied child: the digest of its content, and the resourceVersion that the apply produced.

Both are empty for a name under which the API server has no child.
"""

RECONCILE: Final = "reconcile"
"""The name of the reconcile and finalize handlers. Timers and daemons have names such as "timer refresh"."""

_CACHE_TIMEOUT: Final = 2.0


@dataclass(slots=True)
class Failure:
    """Records that one of the operator's functions, such as a timer, failed for an object.

    The Ready condition stays False until the function succeeds or the failure expires.

    Attributes:
        generation: The `metadata.generation` that the function read.
        delayed: Whether the function reported a temporary error and chose the time of its retry.
    """

    message: str
    generation: int
    delayed: bool
    expires: float = math.inf


class UnsavedStatus(NamedTuple):
    """The changes of an object's status whose writes failed with a temporary error.

    Attributes:
        before: The stored status at the last attempt.
        after: That status with all the changes.
    """

    uid: str
    before: Object
    after: Object

    def applied_to(self, obj: Object, merge: Merge | None = None) -> Object:
        """Return a version of the object as it would be with the changes stored."""
        if uid_of(obj) != self.uid:
            return obj
        return obj | {"status": (merge or Merge()).of(self.before, self.after, obj.get("status") or {})}


@dataclass(slots=True)
class ObjectState:
    """The in-memory data that an operator keeps about one object.

    Attributes:
        lock: Serializes the status writes, and protects `failures` and `unsaved`. It is not held while a handler runs.
        uid: The UID of the object that the state belongs to.
        written: The resourceVersion that the cache must reach before the next handler runs.
        finalized: Whether the operator has tried to remove its finalizer. If that write deletes the object, the
            response has the previous resourceVersion, so `written` cannot show that the cache is behind.
        repeats_removal: Whether the write that is repeated for the object is the removal of the finalizer. A status
            write must not replace it.
        conflicts: The number of consecutive reconciles that ended in a conflict.
        applied: The children that each handler applied in its last run.
        failures: The handlers whose last run failed.
        timers_due: The next run of each timer, on the monotonic clock. Empty while timers are stopped.
        returned_conditions: The types of the conditions that the reconcile handler put into its last returned status.
        record_is_pruned: Whether the installed CRD lacks the status field that stores `returned_conditions`.
        unsaved: The status changes that are not stored yet. Read it before `wait_for_cache`: a change is then either in
            this value or in the cache, even if another thread stores it meanwhile.
        daemon_fields: The status fields that each daemon has changed.
    """

    lock: threading.RLock = field(default_factory=threading.RLock)
    uid: str = ""
    written: str = ""
    finalized: bool = False
    repeats_removal: bool = False
    conflicts: int = 0
    applied: dict[str, Applied] = field(default_factory=dict)
    failures: dict[str, Failure] = field(default_factory=dict)
    timers_due: dict[str, float] = field(default_factory=dict)
    returned_conditions: tuple[str, ...] = ()
    record_is_pruned: bool = False
    unsaved: UnsavedStatus | None = None
    daemon_fields: dict[str, set[FieldPath]] = field(default_factory=dict)

    def reset(self, uid: str) -> None:
        """Discard the in-memory data about an object, because it was recreated with the same name."""
        with self.lock:
            self.uid, self.finalized, self.conflicts, self.returned_conditions = uid, False, 0, ()
            self.applied, self.failures, self.timers_due, self.daemon_fields = {}, {}, {}, {}
            self.unsaved = None
            self.repeats_removal = False

    def has_applied(self, child: StoredObject) -> bool:
        """Return whether the last reconcile produced this version of an owned object."""
        header = child.header
        applied = self.applied.get(RECONCILE, {}).get((child.kind, header.namespace, header.name))
        return applied is not None and applied[1] == header.resource_version

    def wait_for_cache(self, caches: Caches, address: Address, handler: str) -> bool:
        """Wait until the cache reflects the operator's last writes to the object and to the objects that it owns.

        `handler` names the function whose writes to owned objects are waited for.

        Returns:
            False if the cache is still behind after a short timeout.
        """
        writes = [(child, version) for child, (_, version) in self.applied.get(handler, {}).copy().items()]
        for (kind, namespace, name), version in (*writes, (address, self.written)):
            if version and not caches.of(kind, namespace).wait_for(
                kind, ObjectKey(namespace, name), version, _CACHE_TIMEOUT
            ):
                return False
        return True
