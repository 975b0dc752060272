"""The requeue delays of the controllers in seconds, by reason. They use the library's standard policies."""

from typing import Final

from captf_runtime.queue import JitterPolicy, policies
from captf_runtime.queue.delays import JITTER_DIVISOR as JITTER_DIVISOR
from captf_runtime.queue.delays import jitter_ns as jitter_ns
from captf_runtime.queue.delays import shortest as shortest

#: A write lost a race, or a blocker has just been removed.
SHORT: Final = policies.SHORT.delay()
#: The cache has not caught up yet.
LAG: Final = policies.LAG.delay()
#: An owner, dependency or credential is missing, other objects must be deleted first, or a Lease is held.
GATE: Final = policies.GATE.delay()
#: The state is lost or unreadable, or a deletion is held.
STATE: Final = policies.STATE.delay()
#: A Job is running. Its completion triggers a reconcile, so this is only a fallback.
ACTIVE: Final = policies.ACTIVE.delay()
#: The longest backoff after a failed request. No event marks a raised quota or a repaired webhook.
REJECTED: Final = 60.0
#: A Job failed: 60, 120, 240, 480, 600, 600 …
RETRY: Final = policies.RETRY
#: All Job slots are in use. Jitter from the object's UID keeps waiting objects from being requeued together.
slot: Final = policies.SLOT.delay
#: Many objects are waiting for a slot. Each is enqueued when a slot is free for it, so this is only a fallback.
slot_in_long_line: Final = JitterPolicy("LONG_LINE", 600).delay
