"""An operator in the manager and on the event loop of another program."""

import asyncio

import pytest
from tests.support.notes import NOTE, create_note, wait_for_ready
from tests.support.runnables import Running

from captf_runtime import Client, LeaderElectionConfig, Manager, Operator
from captf_runtime.objects import LEASE
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


def test_operator_joins_a_manager_and_uses_the_loop_of_its_host(
    api_server: ApiServer, client: Client
) -> None:
    operator, loops = Operator("notes"), {}
    manager = Manager(client=client, leader_election=LeaderElectionConfig("default", "host"))
    api_server.apply_definition(NOTE.crd())
    create_note(client, "a")

    async def record(handler: str) -> None:
        loops[handler] = asyncio.get_running_loop()

    operator.on_startup(lambda: record("startup"))
    operator.reconcile(NOTE)(lambda note, run: record("reconcile"))
    operator.daemon(NOTE)(lambda note, run: record("daemon"))
    operator.on_shutdown(lambda: record("shutdown"))

    async def host() -> None:
        operator.add_to(manager, event_loop=asyncio.get_running_loop())
        with pytest.raises(ValueError, match="call add_to once"):
            operator.add_to(manager)
        running = Running(manager)
        try:
            await asyncio.to_thread(eventually, lambda: "daemon" in loops)
        finally:
            assert await asyncio.to_thread(running.end) == 0
        assert [*loops] == ["startup", "reconcile", "daemon", "shutdown"]
        assert {*loops.values()} == {asyncio.get_running_loop()}

    asyncio.run(host())
    wait_for_ready(client, "a")
    assert [lease["metadata"]["name"] for lease in client.list(LEASE, "default")] == ["host"]


def test_two_operators_of_one_manager_reconcile_the_same_kind(api_server: ApiServer, client: Client) -> None:
    manager, calls = Manager(client=client), set()
    for name in ("dns", "certificates"):
        operator = Operator(name)
        operator.reconcile(NOTE)(lambda note, run, name=name: calls.add(name))
        operator.timer(NOTE, interval=0.01)(lambda note, run, name=name: calls.add(f"{name} timer"))
        operator.add_to(manager)
    api_server.apply_definition(NOTE.crd())
    create_note(client, "a")
    running = Running(manager)
    try:
        eventually(lambda: calls == {"dns", "dns timer", "certificates", "certificates timer"})
    finally:
        assert running.end() == 0
    metrics = manager.metrics.exposition().decode()
    assert 'controller="notes.example.com"' in metrics
    assert 'controller="certificates/notes.example.com"' in metrics


def test_closed_host_loop_stops_the_manager(client: Client) -> None:
    loop = asyncio.new_event_loop()
    manager = Operator("notes").manager(client, event_loop=loop)
    loop.close()
    assert Running(manager).wait() == 1
    assert "the event loop was closed" in str(manager.failures)


def test_operators_in_one_manager_have_their_own_webhook_servers(client: Client) -> None:
    manager, servers = Manager(client=client), []
    for operator in (Operator("first"), Operator("second")):
        operator.add_to(manager)
        servers.append(operator.serve(manager, "127.0.0.1:0", "default"))
    running = Running(manager)
    try:
        eventually(lambda: all(server.ready.is_set() for server in servers))
    finally:
        assert running.end() == 0
