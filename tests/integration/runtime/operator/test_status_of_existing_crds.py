"""The status is written although the installed CRD differs from the generated one."""

import pytest
from msgspec.structs import replace
from tests.support.notes import NoteSpec, StartOperator

from captf_runtime import Client, Operator
from captf_runtime.objects import EVENTS_V1, Object
from captf_runtime.resources import Resource, Wire
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


class Node(Wire, frozen=True):
    name: str
    ready: bool = False


class Status(Wire, frozen=True):
    replicas: int = 0
    nodes: tuple[Node, ...] = ()
    phase: str = ""


POOL = Resource("example.com", "v1", "Pool", "pools", spec=NoteSpec, status=Status)


def stored(client: Client) -> Status:
    return POOL.get(client, "a", "default").status


def crd_without_subresource() -> Object:
    crd = POOL.crd()
    del crd["spec"]["versions"][0]["subresources"]
    return crd


def test_required_field_is_sent_although_it_has_its_default(
    client: Client, start_operator: StartOperator
) -> None:
    operator, crd = Operator("pools"), POOL.crd()
    node = {"name": {"type": "string"}, "ready": {"type": "boolean"}}
    schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]
    del schema["default"]
    schema["required"] = ["replicas"]
    schema["properties"] |= {
        "replicas": {"type": "integer"},
        "nodes": {"type": "array", "items": {"type": "object", "properties": node, "required": ["ready"]}},
        "phase": {"type": "string", "enum": ["Running"]},  # It would reject the default of the type.
    }
    results = {"": None, "up": Status(1, (Node("a", ready=True),)), "down": Status(0, (Node("a"), Node("b")))}
    operator.reconcile(POOL)(lambda pool, run: results[pool.spec.text])
    start_operator(operator, crds=[crd])
    POOL.create(client, "a", "default", spec=NoteSpec())
    eventually(lambda: POOL.get(client, "a", "default").conditions.is_true("Ready"))
    for text in ("up", "down"):
        client.patch(POOL, "a", {"spec": {"text": text}}, "default")
        eventually(lambda text=text: stored(client) == results[text])
    assert not client.list(EVENTS_V1, "default")


def test_status_without_a_subresource_triggers_no_reconcile_and_restarts_no_daemon(
    client: Client, start_operator: StartOperator
) -> None:
    operator, calls = Operator("pools"), []
    operator.finalize(POOL, "example.com/pools")(lambda pool, run: None)

    @operator.reconcile(POOL, concurrency=1)
    def count(pool, run):
        calls.append(f"reconcile {pool.name} {pool.spec.text}")
        return replace(pool.status, replicas=pool.status.replicas + 1)

    @operator.daemon(POOL)
    def monitor(pool, run):
        calls.append(f"daemon {pool.name} {pool.spec.text}")
        run.update_status(replace(pool.status, phase=pool.spec.text))
        run.context.sleep(3600)

    def calls_after(marker: str) -> list[str]:
        """Return the calls for the object. The only worker reaches a new object after all earlier events."""
        POOL.create(client, marker, "default", spec=NoteSpec("marker"))
        eventually(lambda: f"daemon {marker} marker" in calls)
        return [each for each in calls if "marker" not in each]

    start_operator(operator, crds=[crd_without_subresource()])
    POOL.create(client, "a", "default", spec=NoteSpec("one"))
    eventually(lambda: stored(client).phase == "one")
    assert calls_after("b") == ["reconcile a one", "daemon a one"]
    client.patch(POOL, "a", {"metadata": {"labels": {"a": "b"}}}, "default")
    eventually(lambda: stored(client).replicas == 2)
    client.patch(POOL, "a", {"spec": {"text": "two"}}, "default")
    eventually(lambda: stored(client).phase == "two")
    assert [each for each in calls_after("c") if "daemon" in each] == ["daemon a one", "daemon a two"]
    # `kubectl wait` ignores a condition whose observedGeneration is behind, which it would always be.
    ready = POOL.get(client, "a", "default").conditions.get("Ready")
    assert (ready.status, ready.observed_generation) == ("True", None)
    POOL.delete(client, "a", "default")
    eventually(lambda: len(POOL.list(client)) == 2)


def test_first_write_without_a_subresource_stores_no_observed_generation(
    client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("pools")
    operator.reconcile(POOL, writes=[POOL])(lambda pool, run: None)
    start_operator(operator, crds=[crd_without_subresource()])
    POOL.create(client, "a", "default", spec=NoteSpec())
    ready = eventually(lambda: POOL.get(client, "a", "default").conditions.get("Ready"))
    assert (ready.status, ready.observed_generation) == ("True", None)


def test_event_names_the_permission_that_a_status_without_a_subresource_needs(
    client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("pools")
    operator.reconcile(POOL)(lambda pool, run: None)
    start_operator(operator, crds=[crd_without_subresource()])
    POOL.create(client, "a", "default", spec=NoteSpec())
    note = eventually(lambda: [*client.list(EVENTS_V1, "default")])[0]["note"]
    assert "the CRD has no status subresource" in note
    assert "writes=[...]" in note
