"""An unsaved result survives while the thread that repeats failed writes is busy, as it is during a slow request."""

import threading

import pytest
from tests.support.notes import NoteSpec, StartOperator

from captf_runtime import Client, Operator
from captf_runtime.objects import EVENTS_V1
from captf_runtime.operator import unsaved
from captf_runtime.queue import WorkQueue
from captf_runtime.resources import Resource, Wire
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, internal_error
from captf_runtime.testing.running_operator import running_operator
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)

STATUS_WRITE = Match(resource="groups", subresource="status")


class Status(Wire, frozen=True):
    servers: tuple[str, ...] = ()
    key: str = ""


GROUP = Resource("example.com", "v1", "Group", "groups", spec=NoteSpec, status=Status)


class BusyQueue(WorkQueue):
    """A queue whose worker takes no key before the shutdown."""

    def __init__(self, **options) -> None:
        super().__init__(**options)
        self._closed = threading.Event()

    def get(self) -> object:
        self._closed.wait()
        return super().get()

    def shutdown(self) -> None:
        super().shutdown()
        self._closed.set()


@pytest.fixture(autouse=True)
def busy_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unsaved, "WorkQueue", BusyQueue)


def stored(client: Client) -> Status:
    return GROUP.get(client, "a", "default").status


def test_slow_retry_does_not_use_up_the_time_for_the_writes_of_a_shutdown(
    api_server: ApiServer, client: Client
) -> None:
    operator = Operator("groups")
    operator.reconcile(GROUP)(lambda group, run: Status(("a",)))
    with running_operator(api_server, operator):
        fault = api_server.faults.add(STATUS_WRITE, internal_error(), times=1)
        GROUP.create(client, "a", "default", spec=NoteSpec())
        eventually(lambda: fault.hits)
    assert stored(client) == Status(("a",))


def test_result_replaces_an_invalid_merged_list_after_a_write_with_the_client(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, crd = Operator("groups"), GROUP.crd()
    status = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]
    status["properties"]["servers"]["maxItems"] = 1
    operator.reconcile(GROUP)(lambda group, run: None if group.status.key else Status(("ours",)))

    @operator.timer(GROUP, interval=3600)
    def rotate(group, run):
        client.patch(GROUP, "a", {"status": {"servers": ["theirs"]}}, "default", subresource="status")
        run.client.patch(GROUP, "a", {"status": {"key": "new"}}, "default", subresource="status")

    start_operator(operator, crds=[crd])
    api_server.faults.add(STATUS_WRITE, internal_error(), times=1)
    GROUP.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: GROUP.get(client, "a", "default").conditions.get("Ready"))
    assert stored(client) == Status(("ours",), "new")
    eventually(lambda: "StatusOverwritten" in [each["reason"] for each in client.list(EVENTS_V1)])
