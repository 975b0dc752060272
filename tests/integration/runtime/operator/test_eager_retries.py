"""An unsaved result is stored if the thread that repeats failed writes starts before the handler has returned."""

import threading

import pytest
from tests.support.notes import NOTE, NoteStatus, StartOperator, create_note

from captf_runtime import Client, Operator
from captf_runtime.operator import unsaved
from captf_runtime.queue import WorkQueue
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, internal_error
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


def test_failed_write_is_repeated_if_its_worker_starts_at_once(
    monkeypatch: pytest.MonkeyPatch, api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, started = Operator("notes"), threading.Event()
    operator.reconcile(NOTE)(lambda note, run: NoteStatus(server="one"))

    class EagerQueue(WorkQueue):
        """Lets the worker start the item before `add` returns."""

        def add(self, *arguments: object, **options: object) -> None:
            super().add(*arguments, **options)
            started.wait(60)

        def get(self) -> object:
            item = super().get()
            started.set()
            return item

    monkeypatch.setattr(unsaved, "WorkQueue", EagerQueue)
    start_operator(operator)
    api_server.faults.add(Match(resource="notes", subresource="status"), internal_error(), times=1)
    create_note(client, "a")
    eventually(lambda: NOTE.get(client, "a", "default").status.server)
