"""The non-blocking lock that keeps the handlers of one object from overlapping."""

from functools import partial

from captf_runtime.operator.exclusion import RESERVATION, Exclusion
from captf_runtime.testing.clock import VirtualClock


def test_released_object_is_reserved_for_the_first_waiter_for_a_limited_time() -> None:
    clock, enqueued = VirtualClock(), []
    exclusion = Exclusion(clock)

    def acquire(handler: str) -> bool:
        return exclusion.try_acquire(handler, partial(lambda *entry: enqueued.append(entry), handler))

    assert [acquire("reconcile"), acquire("timer")] == [True, False]
    exclusion.release()
    assert [acquire("reconcile"), acquire("timer")] == [False, True]
    assert enqueued == [("timer", 0), ("reconcile", RESERVATION)]
    exclusion.release()
    assert not acquire("timer")
    clock.advance(RESERVATION)  # The reconcile found no free worker.
    assert acquire("timer")
