"""The cache of children, on a real API server."""

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, Run
from captf_runtime.client import NotFound
from captf_runtime.objects import (
    SECRET,
    name_of,
    owner_reference_to,
)
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


def test_cache_can_be_restricted_to_the_children(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, generated = Operator("notes", cache_only_children=[SECRET]), []

    @operator.reconcile(NOTE, owns=[SECRET])
    def keep_password(note: Note, run: Run) -> NoteStatus:
        try:
            data = run.get(SECRET, note.name)["data"]
        except NotFound:
            generated.append(note.name)
            data = {"password": "bmV3"}
        run.apply(SECRET, note.name, {"data": data})
        run.delete(SECRET, f"{note.name}-obsolete")
        return NoteStatus(f"{note.spec.text}: {' '.join(map(name_of, run.list(SECRET)))}")

    api_server.apply_definition(NOTE.crd())
    old = create_note(client, "old")
    # An earlier version of the operator created them, without the label.
    for name in ("old", "old-obsolete"):
        reference = owner_reference_to(old.object, controller=True, block_owner_deletion=True)
        metadata = {"name": name, "ownerReferences": [reference.to_dict()]}
        secret = {"metadata": metadata, "data": {"password": "b2xk"}}
        client.create(SECRET, secret, "default", field_manager="notes")
    client.create(SECRET, {"metadata": {"name": "unrelated"}}, "default")
    start_operator(operator)
    create_note(client, "new")
    for name in ("old", "new"):
        wait_for_ready(client, name)
    # The next reconcile finds that the obsolete child is gone, and remembers that.
    NOTE.patch(client, old, spec=NoteSpec("deleted"))
    eventually(lambda: NOTE.get(client, "old", "default").status.text.startswith("deleted"))
    reads = len(api_server.requests.select(verb="get", resource="secrets"))
    NOTE.patch(client, old, spec=NoteSpec("cached"))
    eventually(lambda: NOTE.get(client, "old", "default").status.text == "cached: new old")
    assert len(api_server.requests.select(verb="get", resource="secrets")) == reads
    assert [*map(name_of, client.list(SECRET, "default"))] == ["new", "old", "unrelated"]
    assert (generated, client.get(SECRET, "old", "default")["data"]) == (["new"], {"password": "b2xk"})
    client.delete(SECRET, "new", "default", propagation_policy="Background")
    eventually(lambda: client.get(SECRET, "new", "default"))
