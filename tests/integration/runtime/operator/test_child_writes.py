"""The creation and takeover of children, on a real API server."""

from typing import Any

import pytest
from tests.support.notes import NOTE

from captf_runtime import Client
from captf_runtime.objects import (
    CONFIG_MAP,
    DEPLOYMENT,
    LEASE,
    ROLE,
    SECRET,
    SERVICE,
    Kind,
    Object,
    is_controlled_by,
    owner_reference_to,
)
from captf_runtime.operator.children import Children
from captf_runtime.resources import AlreadyOwned
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, conflict, error

pytestmark = pytest.mark.api_server(controllers=False)

CONTENTS: dict[Kind, Object] = {
    CONFIG_MAP: {"data": {"k": "v"}},
    LEASE: {},
    ROLE: {},
    SERVICE: {"spec": {"ports": [{"port": 80}]}},
    NOTE: {"spec": {"text": "x"}},
}


def test_uncached_child_is_created_in_one_request_and_never_takes_over_an_object(
    client: Client, api_server: ApiServer
) -> None:
    api_server.apply_definition(NOTE.crd())
    owner = client.create(CONFIG_MAP, {"metadata": {"name": "owner"}}, "default")
    children = Children(client, "notes", CONFIG_MAP, owner, {})
    for kind, content in CONTENTS.items():
        child = children.apply((kind, "default", "new"), {}, content, adopt=False)
        assert is_controlled_by(child, owner)
        assert [each.verb for each in api_server.requests.select(resource=kind.plural, name="new")] == [
            "patch"
        ]

        foreign = client.create(kind, {"metadata": {"name": "foreign"}, **content}, "default")
        with pytest.raises(AlreadyOwned, match="has no controller"):
            children.apply((kind, "default", "foreign"), {}, content, adopt=False)
        assert client.get(kind, "foreign", "default") == foreign

        adopted = children.apply((kind, "default", "foreign"), {}, content, adopt=True)
        assert is_controlled_by(adopted, owner)


@pytest.fixture
def owner(client: Client) -> Object:
    return client.create(CONFIG_MAP, {"metadata": {"name": "owner"}}, "default")


def apply(client: Client, owner: Object, kind: Kind, name: str, content: Object) -> Object:
    """Apply a child that the cache does not have."""
    return Children(client, "notes", CONFIG_MAP, owner, {}).apply(
        (kind, "default", name), {}, content, adopt=False
    )


def create_child(
    client: Client, owner: Object, name: str, manager: str = "kopf", *, block: bool = True, **content: Any
) -> Object:
    references = [owner_reference_to(owner, controller=True, block_owner_deletion=block).to_dict()]
    secret = {"metadata": {"name": name, "ownerReferences": references}, **content}
    return client.create(SECRET, secret, "default", field_manager=manager)


def test_object_that_is_created_after_a_read_that_found_nothing_is_not_taken_over(
    client: Client, owner: Object, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = [client.create(CONFIG_MAP, {"metadata": {"name": "a"}}, "default")]
    get = client.get

    def get_during_replacement(*arguments: Any) -> Object:
        monkeypatch.undo()
        client.delete(CONFIG_MAP, "a", "default", propagation_policy="Background")
        try:
            return get(*arguments)
        finally:
            theirs.append(client.create(CONFIG_MAP, {"metadata": {"name": "a"}}, "default"))

    monkeypatch.setattr(client, "get", get_during_replacement)
    with pytest.raises(AlreadyOwned):
        apply(client, owner, CONFIG_MAP, "a", {"data": {"author": "operator"}})
    assert client.get(CONFIG_MAP, "a", "default") == theirs[1]


def test_child_is_created_on_a_server_that_rejects_the_impossible_resource_version(
    api_server: ApiServer, client: Client, owner: Object
) -> None:
    message = "resourceVersion should not be set on objects to be created"
    rejections = [
        error(500, "InternalError", message),
        error(400, "BadRequest"),
        error(422, "Invalid"),
        conflict(),
    ]
    for number, rejection in enumerate(rejections):
        name = f"child-{number}"
        api_server.faults.add(Match(verb="patch", name=name), rejection, times=1)
        assert is_controlled_by(apply(client, owner, CONFIG_MAP, name, {"data": {"a": "1", "b": "2"}}), owner)
        assert apply(client, owner, CONFIG_MAP, name, {"data": {"a": "1"}})["data"] == {"a": "1"}

        client.create(SECRET, {"metadata": {"name": name}}, "default")
        api_server.faults.add(Match(verb="patch", name=name), rejection, times=1)
        with pytest.raises(AlreadyOwned):
            apply(client, owner, SECRET, name, {})


@pytest.mark.parametrize("block", [True, False])
def test_child_from_a_plain_create_loses_only_the_keys_that_the_handler_stops_sending(
    block: bool, api_server: ApiServer, client: Client, owner: Object
) -> None:
    def keys_after(*users: str) -> set[str]:
        return {*apply(client, owner, SECRET, "a", {"stringData": dict.fromkeys(users, "x")})["data"]}

    created = dict.fromkeys(("alice", "bob", "carol", "password"), "x")
    create_child(client, owner, "a", block=block, type="example.com/login", stringData=created)
    client.patch(SECRET, "a", {"stringData": {"theirs": "x"}}, "default", field_manager="another")
    assert keys_after("alice", "bob", "theirs") == {*created, "theirs"}
    assert keys_after("alice", "carol") == {"alice", "carol", "password", "theirs"}
    before = len(api_server.requests.select(resource="secrets", verb="patch", code=200))
    assert keys_after() == {"password", "theirs"}
    assert len(api_server.requests.select(resource="secrets", verb="patch", code=200)) == before + 1


def test_restored_child_keeps_the_fields_of_users_and_other_controllers(
    client: Client, owner: Object
) -> None:
    def deployment(*containers: Object, **spec: object) -> Object:
        template = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": containers}}
        return {"spec": {"selector": {"matchLabels": {"app": "a"}}, "template": template, **spec}}

    app, sidecar = {"name": "app", "image": "app"}, {"name": "sidecar", "image": "sidecar"}
    extras = {"env": [{"name": "A", "value": "1"}], "livenessProbe": {"exec": {"command": ["true"]}}}
    references = [owner_reference_to(owner, controller=True, block_owner_deletion=True).to_dict()]
    theirs = {"annotations": {"example.com/team": "a"}, "finalizers": ["example.com/backup"]}
    backup = deployment(app | extras, sidecar, replicas=9, minReadySeconds=5)
    backup["metadata"] = {"name": "a", "ownerReferences": references, **theirs}
    restored = client.create(DEPLOYMENT, backup, "default", field_manager="kubectl-create")

    same = apply(client, owner, DEPLOYMENT, "a", deployment(app | extras, sidecar, minReadySeconds=5))
    assert (same["spec"], same["metadata"]["generation"]) == (restored["spec"], 1)

    reduced = apply(client, owner, DEPLOYMENT, "a", deployment(app))
    assert {key: reduced["metadata"][key] for key in theirs} == theirs
    assert (reduced["spec"]["replicas"], reduced["spec"].get("minReadySeconds")) == (9, None)
    (container,) = reduced["spec"]["template"]["spec"]["containers"]
    assert container.keys() & extras.keys() == {"livenessProbe"}  # Its defaults alone would be invalid.


def test_status_in_the_content_is_stored_unless_it_is_a_subresource(
    api_server: ApiServer, client: Client, owner: Object
) -> None:
    crd = NOTE.crd()
    del crd["spec"]["versions"][0]["subresources"]
    api_server.apply_definition(crd)
    assert apply(client, owner, NOTE, "a", {"spec": {}, "status": {"ticks": 3}})["status"] == {"ticks": 3}
    exported = CONTENTS[SERVICE] | {"status": {"loadBalancer": {}}}
    assert is_controlled_by(apply(client, owner, SERVICE, "a", exported), owner)
