"""A forked child uses the client with its own connections, and leaves those of its parent alone."""

from __future__ import annotations

import multiprocessing
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_runtime import log_output
from captf_runtime.client import Client, ClientConfig, RequestMetrics, TokenFile, TransportError
from captf_runtime.client.credentials import PluginCredentials
from captf_runtime.metrics import Metrics
from captf_runtime.objects import CONFIG_MAP, name_of
from captf_runtime.testing.apiserver import ApiServer

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")

TIMEOUT = 60


def run_in_child(work: Callable[[], object]) -> None:
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join(TIMEOUT)
    child.kill()
    assert child.exitcode == 0


def echo_name(request: Received, reply: Reply) -> None:
    reply.send(200, {"metadata": {"name": request.path.rpartition("/")[2]}}, {"Warning": '299 - "old"'})


def read(client: Client, name: str) -> None:
    assert name_of(client.get(CONFIG_MAP, name, "default", timeout=TIMEOUT)) == name


def test_child_opens_its_own_connection() -> None:
    with ScriptedServer(echo_name) as server, server.client() as client:
        read(client, "before")
        run_in_child(lambda: read(client, "child"))
        read(client, "after")
    assert [request.connection for request in server.requests] == [1, 2, 1]


def test_child_is_not_limited_by_the_running_requests_of_its_parent() -> None:
    may_respond = threading.Event()

    def script(request: Received, reply: Reply) -> None:
        if request.path.endswith("slow"):
            may_respond.wait(2 * TIMEOUT)
        echo_name(request, reply)

    def read_and_close() -> None:
        read(client, "child")
        client.close()

    with ScriptedServer(script) as server, server.client(pool_size=1) as client, ThreadPoolExecutor() as pool:
        slow = pool.submit(read, client, "slow")
        server.wait_for(lambda: bool(server.requests))
        try:
            run_in_child(read_and_close)
        finally:
            may_respond.set()
        slow.result()
    assert len(server.requests) == 2


def test_watch_of_the_parent_survives_a_child_that_uses_and_closes_it(
    target: ApiServer, client: Client, namespace: str
) -> None:
    def use_and_close() -> None:
        client.create(CONFIG_MAP, {"metadata": {"name": "from-child"}}, namespace)
        with pytest.raises(TransportError, match="before the fork"):
            next(watch)
        watch.close()
        client.close()

    version = client.list(CONFIG_MAP, namespace).resource_version
    with client.watch(
        CONFIG_MAP, namespace, resource_version=version, timeout_seconds=300, read_timeout=TIMEOUT
    ) as watch:
        run_in_child(use_and_close)
        client.create(CONFIG_MAP, {"metadata": {"name": "from-parent"}}, namespace)
        names = (name_of(event.decode()) for event in watch)
        assert "from-child" in names
        assert "from-parent" in names


@contextmanager
def held_by_another_thread(*locks: object) -> Iterator[None]:
    held, done = threading.Event(), threading.Event()

    def hold() -> None:
        with ExitStack() as stack:
            for lock in locks:
                stack.enter_context(lock)
            held.set()
            done.wait()

    with ThreadPoolExecutor() as pool:
        pool.submit(hold)
        try:
            assert held.wait(TIMEOUT)
            yield
        finally:
            done.set()


def test_child_waits_for_no_lock_that_another_thread_held(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret")
    credentials, metrics = TokenFile(tmp_path / "token"), Metrics()

    def work() -> None:
        read(client, "child")
        client.kind("v1", "Secret")
        client.close()

    with (
        ScriptedServer(echo_name) as server,
        Client(ClientConfig(server.url, credentials=credentials), observer=RequestMetrics(metrics)) as client,
    ):
        transport = client._transport
        owners = (client._pool, client._watch_pool, client._discovery, transport._all, transport.on_warning)
        owners += (credentials, log_output.sink, metrics.rest_requests)
        with held_by_another_thread(*(owner._lock for owner in owners), transport.stop._cond):
            run_in_child(work)


def test_child_of_a_parent_with_threads_counts_its_requests() -> None:
    metrics = Metrics()

    def work() -> None:
        read(client, "child")
        [family] = metrics.rest_requests.collect()
        assert [sample.value for sample in family.samples if sample.name.endswith("_total")] == [1]

    with (
        ScriptedServer(echo_name) as server,
        Client(ClientConfig(server.url), observer=RequestMetrics(metrics)) as client,
        held_by_another_thread(),
    ):
        run_in_child(work)


def test_child_does_not_wait_for_the_credential_plugin_of_its_parent() -> None:
    started, may_return = threading.Event(), threading.Event()

    def fetch() -> dict[str, str]:
        if not started.is_set():
            started.set()
            may_return.wait(2 * TIMEOUT)
        return {"token": "secret"}

    credentials = PluginCredentials(fetch)
    with ThreadPoolExecutor() as pool:
        pool.submit(credentials.authorization)
        try:
            assert started.wait(TIMEOUT)
            run_in_child(credentials.authorization)
        finally:
            may_return.set()
