"""Injects random API faults under load, and tests that every object converges after the faults stop."""

from __future__ import annotations

import gc
import os
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from captf_runtime import Cache, Client, Context, Controller, Object, Request
from captf_runtime.client import NotFound
from captf_runtime.objects import CONFIG_MAP, ObjectKey, key_of, resource_version_of
from captf_runtime.testing import faults
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually

OBJECTS = 150
WORKERS = 10
SECONDS = 4.0
SECONDS_VARIABLE = "CAPTF_FAULT_SECONDS"
"""The environment variable that overrides the duration of the faults in seconds. Use 60 for a thorough run."""

DROP_PERIOD = 0.2
COMPACTION_PERIOD = 1.0
SHARE = 0.05
SETTLED_WITHIN = 120.0
"""The limit for convergence in seconds. A periodic resync, which would hide a lost event, comes much later."""

WARM_UP = 2.0
MEMORY_MIB = 6.0
CHANGES_PER_SECOND = 100.0
NAMESPACE_NAME = "default"


class Mirror:
    """Copies each ConfigMap's `value` to `mirror`, and records the resourceVersion that it reconciled."""

    def __init__(self, client: Client, cache: Cache) -> None:
        self._client = client
        self._cache = cache
        self.seen: dict[ObjectKey, str] = {}
        self.violations: list[str] = []
        self._busy: set[Request] = set()

    def reconcile(self, ctx: Context, request: Request) -> None:
        """Update `mirror` if it differs from `value`."""
        if request in self._busy:
            self.violations.append(f"two workers had {request}")
        self._busy.add(request)
        try:
            obj = self._cache.get(CONFIG_MAP, request.name, request.namespace)
            data = obj["data"]
            if data.get("mirror") != data["value"]:
                patch = {"data": {"mirror": data["value"]}}
                self._client.bind(ctx).patch(CONFIG_MAP, request.name, patch, request.namespace)
            self.seen[ObjectKey(*request)] = resource_version_of(obj)
        except NotFound:
            self.seen.pop(ObjectKey(*request), None)
        finally:
            self._busy.discard(request)


class Periodic:
    """Calls a function periodically in a thread until it is stopped."""

    def __init__(self, period: float, function: Callable[[], object]) -> None:
        self._period = period
        self._function = function
        self._stop = threading.Event()
        self.calls = 0
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._stop.wait(self._period):
            self._function()
            self.calls += 1

    def stop(self) -> None:
        """Stop, and wait for a call that is in progress."""
        self._stop.set()
        self._thread.join()


class FaultInjection:
    """A context manager that injects all kinds of faults while it is active."""

    def __init__(self, server: FakeApiServer) -> None:
        self._server = server

    def __enter__(self) -> FaultInjection:
        add, everything = self._server.faults.add, faults.Match(user="controller")
        patches = faults.Match(user="controller", verb="patch")
        self.faults = [
            add(patches, faults.reset(after_commit=True), probability=SHARE),
            add(patches, faults.conflict(), probability=SHARE),
            add(everything, faults.internal_error(), probability=SHARE),
            add(everything, faults.too_many_requests(retry_after=1), probability=SHARE),
        ]
        self.drops = Periodic(DROP_PERIOD, self._server.drop_watches)
        self.compactions = Periodic(COMPACTION_PERIOD, self._server.compact)
        return self

    def __exit__(self, *_: object) -> None:
        self.drops.stop()
        self.compactions.stop()
        for fault in self.faults:
            fault.remove()


def resident_mib(server: FakeApiServer) -> float:
    """Return the resident memory of this process in MiB, after discarding the in-process server's history."""
    server.requests.clear()
    server.compact()
    gc.collect()
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def fault_seconds() -> float:
    return float(os.environ.get(SECONDS_VARIABLE, SECONDS))


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("seed", [20260815])
def test_all_objects_converge_after_the_faults_stop(seed: int) -> None:
    with FakeApiServer(seed=seed) as server:
        user = Client.from_config(kubeconfig=server.kubeconfig())
        client = Client.from_config(kubeconfig=server.kubeconfig(user="controller"))
        for number in range(OBJECTS):
            user.create(CONFIG_MAP, config_map(number), NAMESPACE_NAME)
        threads_before = own_threads()
        manager = RunningManager(client)
        manager.cache.informer(CONFIG_MAP, namespace=NAMESPACE_NAME)
        mirror = Mirror(client, manager.cache)
        manager.add(
            Controller("mirror", for_=CONFIG_MAP, reconciler=mirror, cache=manager.cache, concurrency=WORKERS)
        )
        manager.start()
        eventually(lambda: settled(user, manager.cache, mirror), timeout=180)
        with FaultInjection(server):
            change_for(user, seed, WARM_UP)  # Allocate connections and buffers before the first measurement.
        eventually(lambda: settled(user, manager.cache, mirror), timeout=180)
        threads_running = own_threads()
        memory_before = resident_mib(server)

        with FaultInjection(server) as injection:
            change_for(user, seed, fault_seconds())
            # Continue until every kind of fault has occurred, however slow the machine is.
            eventually(
                lambda: change_for(user, seed, 0.2) or all(fault.hits for fault in injection.faults),
                timeout=180,
            )
            relists = "captf_runtime_informer_relists_total"
            eventually(lambda: change_for(user, seed, 0.2) or value(manager, relists) > 0, timeout=180)
        eventually(lambda: settled(user, manager.cache, mirror), timeout=SETTLED_WITHIN)

        assert mirror.violations == []
        assert value(manager, "captf_runtime_informer_reconnects_total") > 0
        assert value(manager, "captf_runtime_thread_failures_total", component="reflector") == 0
        eventually(lambda: own_threads() <= threads_running)
        memory_after = resident_mib(server)
        assert memory_after - memory_before < MEMORY_MIB, (
            f"{memory_before:.0f} MiB have become {memory_after:.0f}"
        )
        assert manager.stop() == 0
        client.close()
        eventually(lambda: own_threads() <= threads_before)
        user.close()


def config_map(number: int) -> Object:
    return {"metadata": {"name": f"item-{number}"}, "data": {"value": "0"}}


def change_for(user: Client, seed: int, seconds: float) -> None:
    """Modify random objects at a steady rate for the given number of seconds."""
    draw = random.Random(seed)
    pause = threading.Event()
    start = time.monotonic()
    changes = 0
    while (passed := time.monotonic() - start) < seconds:
        changes += 1
        number = draw.randrange(OBJECTS)
        name = f"item-{number}"
        if changes % 10 == 0:
            user.delete(CONFIG_MAP, name, NAMESPACE_NAME, propagation_policy="Background")
            user.create(CONFIG_MAP, config_map(number), NAMESPACE_NAME)
        user.patch(CONFIG_MAP, name, {"data": {"value": str(start + passed)}}, NAMESPACE_NAME)
        pause.wait(max(0.0, changes / CHANGES_PER_SECOND - passed))


def settled(user: Client, cache: Cache, mirror: Mirror) -> bool:
    """Return whether the latest version of every object is cached and has been reconciled."""
    stored = user.list(CONFIG_MAP, NAMESPACE_NAME).items
    versions = {key_of(obj): resource_version_of(obj) for obj in stored}
    cached = {header.key: header.resource_version for header in cache.headers(CONFIG_MAP)}
    in_line = all(obj["data"].get("mirror") == obj["data"]["value"] for obj in stored)
    return in_line and cached == versions and mirror.seen == versions


def own_threads() -> set[str]:
    """Return the names of all running threads, except those of the fake API server."""
    return {thread.name for thread in threading.enumerate() if not thread.name.startswith("apiserver")}


def value(manager: RunningManager, series: str, **labels: str) -> float:
    registry = manager.manager.metrics.registry
    found = registry.get_sample_value(series, labels or {"kind": "ConfigMap"})
    return -1.0 if found is None else found
