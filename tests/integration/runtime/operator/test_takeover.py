"""What an operator needs to replace another one: its finalizer, fields of other writers, and optional CRDs."""

from contextlib import suppress

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, Run
from captf_runtime.client import NotFound
from captf_runtime.controller import TerminalError
from captf_runtime.objects import CONFIG_MAP, CUSTOM_RESOURCE_DEFINITION, DEPLOYMENT, SECRET, Object
from captf_runtime.operator.children import Children
from captf_runtime.resources import Resource
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)

MONITOR = Resource("monitoring.example.com", "v1", "Monitor", "monitors", spec=NoteSpec)


def test_finalizer_without_a_slash_is_added_and_removed(
    client: Client, start_operator: StartOperator
) -> None:
    operator, finalized = Operator("notes"), []
    operator.reconcile(NOTE)(lambda note, run: None)
    operator.finalize(NOTE, "finalizer.example.com")(lambda note, run: finalized.append(note.name))
    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    NOTE.delete(client, "a", "default")
    eventually(lambda: not client.list(NOTE).items)
    assert finalized == ["a"]


@pytest.fixture
def children(client: Client) -> Children:
    owner = client.create(CONFIG_MAP, {"metadata": {"name": "owner"}}, "default")
    return Children(client, "notes", CONFIG_MAP, owner, {})


def apply_deployment(children: Children, cached: Object, image: str) -> Object:
    labels = {"app": "a"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": image}]}}
    content = {"spec": {"selector": {"matchLabels": labels}, "template": pod}}
    initial = {"spec": {"replicas": 3}}
    stored = children.apply((DEPLOYMENT, "default", "a"), cached, content, adopt=False, initial=initial)
    assert stored["spec"]["template"]["spec"]["containers"][0]["image"] == image
    return stored


@pytest.mark.parametrize("replicas", [0, 7])
def test_initial_field_keeps_its_value_until_another_writer_changes_it(
    client: Client, children: Children, replicas: int
) -> None:
    created = apply_deployment(children, {}, "v1")
    updated = apply_deployment(children, created, "v2")
    assert created["spec"]["replicas"] == updated["spec"]["replicas"] == 3

    client.patch(DEPLOYMENT, "a", {"spec": {"replicas": replicas}}, "default", subresource="scale")
    for stale_cache, image in ((updated, "v3"), ({}, "v4")):
        assert apply_deployment(children, stale_cache, image)["spec"]["replicas"] == replicas

    client.delete(DEPLOYMENT, "a", "default", propagation_policy="Background")
    assert apply_deployment(children, {}, "v4")["spec"]["replicas"] == 3


def test_generated_initial_value_is_stored_once_and_not_restored(
    client: Client, children: Children, api_server: ApiServer
) -> None:
    def apply(cached: Object, password: str) -> Object:
        content, initial = {"stringData": {"user": "a"}}, {"stringData": {"password": password}}
        return children.apply((SECRET, "default", "a"), cached, content, adopt=False, initial=initial)

    created = apply({}, "1")
    assert apply(created, "2")["data"] == {"user": "YQ==", "password": "MQ=="}
    assert len(api_server.requests.select(resource="secrets", name="a")) == 1
    edited = client.patch(SECRET, "a", {"data": {"user": "", "password": None}}, "default")
    assert apply(edited, "3")["data"] == {"user": "YQ=="}


def test_field_in_both_the_content_and_initial_is_rejected(children: Children) -> None:
    content = {"data": {"a": "1"}}
    with pytest.raises(TerminalError, match=r"ConfigMap a: data\.a is in both the content and initial"):
        children.apply((CONFIG_MAP, "default", "a"), {}, content, adopt=False, initial=content)


@pytest.mark.parametrize("namespaces", [[], ["default", "other"]])
def test_optional_kind_is_used_while_its_crd_is_installed(
    client: Client, api_server: ApiServer, start_operator: StartOperator, namespaces: list[str]
) -> None:
    operator = Operator("notes", optional_kinds=[MONITOR], watch_namespaces=namespaces)

    @operator.reconcile(NOTE, owns=[MONITOR])
    def reconcile(note: Note, run: Run) -> NoteStatus:
        run.delete(MONITOR, "old")
        with suppress(NotFound):
            run.apply(MONITOR, note.name, {"spec": {}})
        return NoteStatus(note.spec.text, ticks=len(run.list(MONITOR)))

    def wait_for(status: NoteStatus) -> None:
        eventually(lambda: NOTE.get(client, "a", "default").status == status)

    start_operator(operator)
    create_note(client, "a", "absent")
    wait_for(NoteStatus("absent", ticks=0))
    assert {each.verb for each in api_server.requests.select(resource="monitors")} == {"list"}

    api_server.apply_definition(MONITOR.crd())
    wait_for(NoteStatus("absent", ticks=1))

    client.delete(CUSTOM_RESOURCE_DEFINITION, MONITOR.resource, propagation_policy="Background")
    eventually(lambda: client.raw("GET", MONITOR.path()).status == 404)
    client.patch(NOTE, "a", {"spec": {"text": "removed"}}, "default")
    wait_for(NoteStatus("removed", ticks=0))
    wait_for_ready(client, "a")
