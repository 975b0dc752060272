"""`YieldingLock` excludes other threads, whether they yield or block."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from captf_runtime import locks


@pytest.mark.parametrize("yields", [0, 1000])
def test_lock_excludes_other_threads(monkeypatch: pytest.MonkeyPatch, yields: int) -> None:
    monkeypatch.setattr(locks, "_YIELDS", yields)
    lock, total = locks.YieldingLock(), [0]

    def increment(_: int) -> None:
        with lock:
            before = total[0]
            time.sleep(0)  # Releases the GIL, so that an unprotected update would be lost.
            total[0] = before + 1

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(200)))
    assert total == [200]
