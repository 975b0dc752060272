"""A manager waits for a cache whose initial list is slow, and fails only when the list makes no progress."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest
from tests.support.runnables import Running

from captf_runtime.cache import Cache, NotSynced
from captf_runtime.client import Client
from captf_runtime.controller import Controller
from captf_runtime.manager import Group, Manager
from captf_runtime.objects import CONFIG_MAP, Kind
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match, internal_error
from captf_runtime.testing.waiting import eventually

#: The number of objects that an informer delivers before it counts them as progress.
BATCH = 256


def test_manager_waits_for_another_timeout_while_the_initial_list_makes_progress() -> None:
    permits, steps = threading.Semaphore(0), [BATCH, BATCH, 0]

    class SlowCache(Cache):
        def wait_for_sync(self, timeout: float) -> None:
            """Let the handler process the objects of one step, and then time out."""
            eventually(lambda: informer.has_listed)
            expected = informer.sync_progress + steps[0]
            for _ in range(steps.pop(0)):
                permits.release()
            eventually(lambda: informer.sync_progress == expected)
            super().wait_for_sync(0)

    with FakeApiServer() as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        for number in range(2 * BATCH + 1):
            client.create(CONFIG_MAP, {"metadata": {"name": f"c{number}"}}, "default")
        cache = SlowCache(client)
        informer = cache.informer(CONFIG_MAP)
        manager = Manager(caches=[cache])
        informer.add_handler(
            lambda _: eventually(lambda: permits.acquire(False) or manager.failures), name="slow"
        )
        assert manager.run(threading.Event()) == 1
    assert "handlers are still processing" in str(manager.failures[0][1])
    assert steps == []


@pytest.mark.parametrize("group", [Group.CACHES, None])
def test_added_cache_syncs_before_its_readers_start(group: Group | None) -> None:
    stop = threading.Event()
    with FakeApiServer() as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        server.faults.add(Match(verb="list"), internal_error(), times=1)
        cache = Cache(client)
        cache.informer(CONFIG_MAP)
        manager = Manager()
        manager.add(SimpleNamespace(run=lambda _: (cache.list(CONFIG_MAP), stop.set())))
        manager.add(cache, group=group)
        assert (manager.run(stop), manager.failures) == (0, [])


def test_reader_waits_for_a_cache_that_is_added_to_a_running_manager() -> None:
    stop = threading.Event()
    with FakeApiServer() as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        server.faults.add(Match(resource="configmaps"), internal_error(), times=1)
        cache = Cache(client)
        cache.informer(CONFIG_MAP)
        manager = Manager()
        manager.add(SimpleNamespace(run=lambda _: (manager.add(cache), cache.list(CONFIG_MAP), stop.set())))
        assert (manager.run(stop), manager.failures) == (0, [])


def test_added_cache_that_cannot_sync_delays_only_its_readers() -> None:
    monitor = Kind("example.com", "v1", "Monitor", "monitors")
    reconciled, errors = [], []

    def read(stop: threading.Event) -> None:
        with pytest.raises(NotSynced) as raised:
            optional.list(monitor)
        errors.append(raised.value)

    with FakeApiServer() as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        client.create(CONFIG_MAP, {"metadata": {"name": "a"}}, "default")
        own, optional = Cache(client), Cache(client)
        optional.informer(monitor)
        manager = Manager(caches=[own])
        manager.add(optional)
        manager.add(SimpleNamespace(run=read))
        manager.add(
            Controller("maps", for_=CONFIG_MAP, reconciler=lambda _, one: reconciled.append(one), cache=own)
        )
        running = Running(manager)
        try:
            eventually(lambda: reconciled and errors)
        finally:
            assert running.end() == 0
