"""Tests the names that earlier releases exported and that remain as deprecated aliases."""

from __future__ import annotations

import socket

import pytest

from captf_runtime import cache, controller, locks, threads
from captf_runtime.client import limits
from captf_runtime.queue import lock


def test_renamed_and_moved_names_resolve_with_a_warning() -> None:
    with pytest.warns(DeprecationWarning, match=r"captf_runtime\.locks\.YieldingLock"):
        assert lock.YieldingLock is locks.YieldingLock
    with pytest.warns(DeprecationWarning, match="short_switch_interval"):
        assert threads.short_turns is threads.short_switch_interval


def test_cache_and_controller_export_the_same_sync_timeout() -> None:
    assert controller.SyncTimeout is cache.SyncTimeout


def test_errand_returns_its_outcome() -> None:
    with pytest.warns(DeprecationWarning, match="Errand"):
        errand = limits.Errand(lambda: 42, "test", "the call")
    assert (errand.outcome(), errand.over) == (42, True)


def test_bounded_socket_respects_the_time_limit() -> None:
    with pytest.warns(DeprecationWarning, match="Bounded"):
        bounded, _ = limits.BoundedSocket, limits.BoundedTlsSocket
    near, far = socket.socketpair()
    with (
        far,
        bounded(fileno=near.detach()) as sock,
        limits.limited(lambda: 0.01),
        pytest.raises(TimeoutError),
    ):
        sock.recv_into(bytearray(1))
