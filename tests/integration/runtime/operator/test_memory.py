"""Reference counting frees what a reconcile has decoded, because the operator rarely collects garbage."""

import gc
import weakref
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from tests.support.notes import NoteSpec, StartOperator

from captf_runtime import Client, Operator
from captf_runtime.resources import Resource
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@dataclass(frozen=True)
class Status:
    owner: str = ""


ROUTE = Resource("example.com", "v1", "Route", "routes", spec=NoteSpec, status=Status)


@pytest.fixture
def no_garbage_collection() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_garbage_collection")
def test_reconcile_that_writes_a_status_leaves_no_reference_cycle(
    client: Client, start_operator: StartOperator
) -> None:
    operator, results = Operator("routes"), []

    @operator.reconcile(ROUTE)
    def claim(route, run):
        status = Status(owner="west")
        results.extend([weakref.ref(status), weakref.ref(run.client)])
        return status

    start_operator(operator)
    ROUTE.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: ROUTE.get(client, "a", "default").status.owner == "west")
    eventually(lambda: all(result() is None for result in results))
