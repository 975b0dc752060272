"""The in-memory state that an operator keeps for each object. Losing it in a restart is harmless."""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass, field
from typing import Final

from captf_runtime.cache import StoredObject
from captf_runtime.objects import Kind, ObjectKey
from captf_runtime.operator.caches import Caches

Address = tuple[Kind, str, str]
"""The kind, namespace and name of an object."""

Applied = dict[Address, tuple[bytes, str]]
"""For each applied child: the digest of its content, and the resourceVersion that the apply produced."""

RECONCILE: Final = "reconcile"
"""The name of the reconcile and finalize handlers. Timers and daemons have names such as "timer refresh"."""

_CACHE_TIMEOUT: Final = 2.0


@dataclass(slots=True)
class Failure:
    """Records that one of the operator's functions, such as a timer, failed for an object.

    The Ready condition stays False until the function succeeds or the failure expires.
    """

    message: str
    expires: float = math.inf


@dataclass(slots=True)
class ObjectState:
    """The in-memory data that an operator keeps about one object.

    All access is under `lock`, which also serializes reconciles and timers.

    Attributes:
        uid: The UID of the object that the state belongs to.
        written: The resourceVersion that the cache must reach before the next handler runs.
        conflicts: The number of consecutive reconciles that ended in a conflict.
        applied: The children that each handler applied in its last run.
        failures: The handlers whose last run failed.
        timers_due: The next run of each timer, on the monotonic clock. Empty while timers are stopped.
    """

    lock: threading.RLock = field(default_factory=threading.RLock)
    uid: str = ""
    written: str = ""
    conflicts: int = 0
    applied: dict[str, Applied] = field(default_factory=dict)
    failures: dict[str, Failure] = field(default_factory=dict)
    timers_due: dict[str, float] = field(default_factory=dict)

    def reset(self, uid: str) -> None:
        """Discard the in-memory data about an object, because it was recreated with the same name."""
        self.uid, self.conflicts = uid, 0
        self.applied, self.failures, self.timers_due = {}, {}, {}

    def has_applied(self, child: StoredObject) -> bool:
        """Return whether the last reconcile produced this version of an owned object. This needs no lock."""
        header = child.header
        applied = self.applied.get(RECONCILE, {}).get((child.kind, header.namespace, header.name))
        return applied is not None and applied[1] == header.resource_version

    def wait_for_cache(self, caches: Caches, address: Address, handler: str) -> bool:
        """Wait until the cache reflects the operator's last writes to the object and to the objects that it owns.

        `handler` names the function whose writes to owned objects are waited for.

        Returns:
            False if the cache is still behind after a short timeout.
        """
        writes = [(child, version) for child, (_, version) in self.applied.get(handler, {}).items()]
        for (kind, namespace, name), version in (*writes, (address, self.written)):
            if version and not caches.of(kind, namespace).wait_for(
                kind, ObjectKey(namespace, name), version, _CACHE_TIMEOUT
            ):
                return False
        return True
