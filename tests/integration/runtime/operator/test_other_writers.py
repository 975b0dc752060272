"""A handler and another writer change the same field of a status."""

from dataclasses import dataclass, replace
from typing import Annotated

import msgspec
import pytest
from tests.support.notes import NoteSpec, StartOperator

from captf_runtime import Client, Operator
from captf_runtime.objects import EVENTS_V1
from captf_runtime.resources import Resource, items
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@dataclass(frozen=True)
class Listener:
    port: int
    owner: str


@dataclass(frozen=True)
class Status:
    parents: tuple[str, ...] = ()
    owner: str = ""
    ports: Annotated[tuple[int, ...], msgspec.Meta(max_length=2)] = ()
    listeners: Annotated[tuple[Listener, ...], items("The listeners.", 2, keys=("port",))] = ()


ROUTE = Resource("example.com", "v1", "Route", "routes", spec=NoteSpec, status=Status)


def write_status(client: Client, **fields: object) -> None:
    client.patch(ROUTE, "a", {"status": fields}, "default", subresource="status")


def stored(client: Client) -> Status:
    return ROUTE.get(client, "a", "default").status


def test_both_entries_of_a_list_are_kept_and_the_handler_runs_again(
    client: Client, start_operator: StartOperator
) -> None:
    operator, seen = Operator("routes"), []

    @operator.reconcile(ROUTE)
    def attach(route, run):
        if not seen:
            write_status(client, parents=["east"])
        seen.append(route.status.parents)
        return replace(route.status, parents=tuple(sorted({*route.status.parents, "west"})))

    start_operator(operator)
    ROUTE.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: stored(client).parents == ("east", "west"))
    assert seen == [(), ("west", "east")]


def test_value_that_cannot_be_merged_is_overwritten_with_a_warning(
    client: Client, start_operator: StartOperator
) -> None:
    operator, seen = Operator("routes"), []

    @operator.reconcile(ROUTE)
    def claim(route, run):
        if not seen:
            write_status(client, owner="east", ports=[1, 2])
        seen.append(route.status)
        return Status(owner="west", ports=(3, 4))

    start_operator(operator)
    ROUTE.create(client, "a", "default", spec=NoteSpec())
    [event] = eventually(lambda: [*client.list(EVENTS_V1, "default")])
    assert (event["type"], event["reason"]) == ("Warning", "StatusOverwritten")
    assert "status.owner, status.ports" in event["note"]
    eventually(lambda: seen == [Status(), Status(owner="west", ports=(3, 4))])


@pytest.mark.parametrize("other_ports", [[80], [81, 82]], ids=["same key", "too many"])
def test_result_is_kept_if_the_api_server_rejects_the_combined_list(
    other_ports: list[int], client: Client, start_operator: StartOperator
) -> None:
    operator, seen = Operator("routes"), []
    result = Status(owner="west", listeners=(Listener(80, "west"),))

    @operator.reconcile(ROUTE)
    def listen(route, run):
        if not seen:
            listeners = [{"port": port, "owner": "east"} for port in other_ports]
            write_status(client, listeners=listeners, parents=["east"])
        seen.append(route.status)
        return replace(result, parents=tuple(sorted({*route.status.parents, "west"})))

    start_operator(operator)
    ROUTE.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: len(seen) > 1)
    assert seen[1] == replace(result, parents=("west", "east"))
    [event] = eventually(lambda: [*client.list(EVENTS_V1, "default")])
    assert (event["reason"], "status.listeners" in event["note"]) == ("StatusOverwritten", True)


def test_daemon_keeps_an_entry_that_was_added_to_its_list(
    client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("routes")
    operator.reconcile(ROUTE)(lambda route, run: None)

    @operator.daemon(ROUTE)
    def follow(route, run):
        run.update_status(Status(parents=("west",)))
        write_status(client, parents=["west", "east"])
        return Status(parents=("west",), owner="daemon")

    start_operator(operator)
    ROUTE.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: stored(client).owner)
    assert stored(client).parents == ("west", "east")
