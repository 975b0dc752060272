"""`get(done)` notifies no other worker for a dirty key, and still leaves no key waiting."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from captf_runtime.queue import WorkQueue
from captf_runtime.testing.clock import VirtualClock


@pytest.mark.parametrize("combined", [True, False])
def test_dirty_and_delayed_keys_are_served_while_another_worker_is_the_timer(combined: bool) -> None:
    clock = VirtualClock()
    queue = WorkQueue(clock=clock)
    queue.add("dirty")
    item = queue.get()
    queue.add("dirty")
    queue.add_after("delayed", 10)
    with ThreadPoolExecutor(2) as pool:
        try:
            timer = pool.submit(queue.get)
            clock.wait_for_waiters(1)
            if combined:
                assert queue.get(item).key == "dirty"
            else:
                queue.done("dirty")
                assert timer.result(60).key == "dirty"
                timer = pool.submit(queue.get)
            clock.wait_for_waiters(1)
            clock.advance(10)
            assert timer.result(60).key == "delayed"
        finally:
            queue.shutdown()
