"""Conformance tests. Every case runs against the fake and a real API server, so their behaviour must match."""

from __future__ import annotations

import base64
import itertools
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest
from tests.support.fake_server import documents

from captf_controllers.api.kinds import MACHINE
from captf_runtime.client import ApiError, Client, Conflict, NotFound
from captf_runtime.objects import (
    CLUSTER_ROLE,
    CONFIG_MAP,
    JOB,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    finalizers_of,
    generation_of,
    is_deleting,
    name_of,
    resource_version_of,
    uid_of,
)
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.front.server import Front
from captf_runtime.testing.waiting import eventually

KEEP = ["example.com/keep"]
POD_SPEC = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "example.com/x"}]}
JOB_BODY = {"spec": {"suspend": True, "template": {"spec": POD_SPEC}}}
UNKNOWN_OWNER = {"apiVersion": "example.com/v1", "kind": "Unknown", "name": "x", "uid": "1"}
BOTH_KINDS = pytest.mark.parametrize("kind", [SECRET, MACHINE], ids=str)

_numbers = itertools.count()


@dataclass
class Api:
    """A client for the test's own namespace. The default kind is Secret."""

    client: Client
    namespace: str

    def create(self, name: str, kind: Kind = SECRET, body: Object | None = None, **metadata: Any) -> Object:
        return self.client.create(
            kind, {"metadata": {"name": name, **metadata}, **(body or {})}, self.namespace
        )

    def find(self, name: str, kind: Kind = SECRET) -> Any:
        try:
            return self.client.get(kind, name, self.namespace if kind.namespaced else "")
        except NotFound:
            return None

    def names(self, **selectors: Any) -> str:
        return " ".join(map(name_of, self.client.list(SECRET, self.namespace, **selectors).items))

    def patch(self, name: str, patch: Object, kind: Kind = SECRET, **options: Any) -> Object:
        return self.client.patch(kind, name, patch, self.namespace, **options)

    def mark(self, name: str, kind: Kind = SECRET, **metadata: Any) -> Object:
        return self.patch(name, {"metadata": metadata}, kind)

    def delete(self, name: str, kind: Kind = SECRET, policy: Any = "Background", **options: Any) -> None:
        self.client.delete(kind, name, self.namespace, propagation_policy=policy, **options)

    def events(self, count: int, since: str | None, **options: Any) -> list[tuple[str, Object]]:
        options |= {"resource_version": since, "timeout_seconds": 60, "read_timeout": 90}
        with closing(self.client.watch(SECRET, self.namespace, **options)) as stream:
            return [(event.type, event.decode()) for event in itertools.islice(stream, count)]


def owner(obj: Object, **flags: bool) -> Object:
    return {
        "apiVersion": obj["apiVersion"],
        "kind": obj["kind"],
        "name": name_of(obj),
        "uid": uid_of(obj),
        **flags,
    }


def data(size: int) -> Object:
    return {"data": {"k": base64.b64encode(bytes(size)).decode()}}


def rejection(act: Callable[[], object]) -> str:
    """Return the code, the reason and the invalid fields of the error that `act` raises."""
    with pytest.raises(ApiError) as caught:
        act()
    error = caught.value
    return " ".join([str(error.code), error.reason, *sorted({str(cause.field) for cause in error.causes})])


@pytest.fixture(
    scope="module", params=[FakeApiServer, pytest.param(ApiServer, marks=pytest.mark.real_apiserver)]
)
def server(request: pytest.FixtureRequest) -> Iterator[Front]:
    with request.param(crds=documents("src/captf_controllers/localenv/cluster-api.yaml")) as made:
        yield made


@pytest.fixture
def api(server: Front) -> Iterator[Api]:
    with Client.from_config(kubeconfig=server.kubeconfig()) as client:
        yield Api(client, name_of(client.create(NAMESPACE, {"metadata": {"name": f"case-{next(_numbers)}"}})))


# Writes


@pytest.mark.parametrize(("before", "after"), [("", "ab"), ("abcd", "bde"), ("ab", "c"), ("ab", "")])
def test_set_owner_references_returns_the_stored_object(api: Api, before: str, after: str) -> None:
    def references(uids: str) -> list[Object]:
        return [UNKNOWN_OWNER | {"name": uid, "uid": uid} for uid in uids]

    created = api.create("a", body=data(3), ownerReferences=references(before))
    result = api.client.set_owner_references(SECRET, created, references(after))
    stored = api.find("a")
    stored["metadata"].setdefault("ownerReferences", [])
    assert result == stored
    assert stored["metadata"]["ownerReferences"] == references(after)
    with pytest.raises(Conflict):
        api.client.set_owner_references(SECRET, created, references("z"))


def test_writes_can_return_only_metadata(api: Api) -> None:
    secret = {"metadata": {"name": "a", "finalizers": KEEP}, **data(3)}
    created = api.client.create(SECRET, secret, api.namespace, metadata_only=True)
    patched = api.patch("a", data(4), metadata_only=True)
    pending = api.client.delete(
        SECRET, "a", api.namespace, propagation_policy="Background", metadata_only=True
    )
    for response in (created, patched, pending):
        assert (set(response), finalizers_of(response)) == ({"apiVersion", "kind", "metadata"}, KEEP)
    assert (created["kind"], patched["kind"], api.find("a")["data"]) == ("Secret", "Secret", data(4)["data"])


REJECTIONS: list[tuple[str, Callable[[Api], object]]] = [
    ("409 AlreadyExists", lambda api: api.create("a")),
    ("404 NotFound", lambda api: api.mark("b", labels={})),
    ("404 NotFound", lambda api: api.delete("b")),
    ("404 NotFound", lambda api: Api(api.client, "nowhere").create("a")),
    ("404 NotFound", lambda api: api.patch("a", {"status": {}}, subresource="status")),
    ("409 Conflict", lambda api: api.mark("a", resourceVersion="1")),
    ("422 Invalid", lambda api: api.patch("a", [{"op": "remove", "path": "/data/x"}], patch_type="json")),
    ("409 Conflict", lambda api: api.delete("a", uid="another")),
    ("409 Conflict", lambda api: api.delete("a", resource_version="1")),
    ("400 BadRequest", lambda api: api.patch("a", {"metadata": {"name": "b"}})),
    ("400 BadRequest", lambda api: api.names(field_selector="nonsense")),
    ("422 Invalid metadata.uid", lambda api: api.mark("a", uid="another")),
    ("422 Invalid metadata.name", lambda api: api.create("Not_A_Name")),
    ("422 Invalid metadata.name", lambda api: api.create("x" * 254)),
    ("422 Invalid metadata.labels", lambda api: api.mark("a", labels={"k": "x" * 64})),
    ("422 Invalid metadata.labels", lambda api: api.create("b", labels={"a b": "x"})),
    ("422 Invalid metadata.annotations", lambda api: api.mark("a", annotations={"a b": ""})),
    ("422 Invalid metadata.annotations", lambda api: api.mark("a", annotations={"k": "x" * 2**18})),
    (
        "422 Invalid metadata.deletionTimestamp",
        lambda api: api.mark("a", deletionTimestamp="2030-01-01T00:00:00Z"),
    ),
    (
        "422 Invalid metadata.ownerReferences",
        lambda api: api.mark(
            "a", ownerReferences=[UNKNOWN_OWNER | {"uid": uid, "controller": True} for uid in "12"]
        ),
    ),
    (
        "422 Invalid metadata.ownerReferences",
        lambda api: api.mark("a", ownerReferences=[UNKNOWN_OWNER | {"uid": ""}]),
    ),
    ("422 Invalid data", lambda api: api.patch("a", data(2**20 + 1))),
    ("422 Invalid data[a/b]", lambda api: api.patch("a", {"data": {"a/b": ""}})),
    ("422 Invalid type", lambda api: api.patch("a", {"type": "example.com/other"})),
    ("422 Invalid", lambda api: api.create("x" * 64, JOB, JOB_BODY)),
]


@pytest.mark.parametrize(("response", "act"), REJECTIONS, ids=[response for response, _ in REJECTIONS])
def test_rejected_request_changes_nothing(api: Api, response: str, act: Callable[[Api], object]) -> None:
    before = api.create("a")
    assert rejection(lambda: act(api)).startswith(response)
    assert (api.names(), api.find("a")) == ("a", before)


@pytest.mark.parametrize(
    ("kind", "body", "patch", "field"),
    [
        (CONFIG_MAP, {"immutable": True}, {"data": {"k": "v"}}, "data"),
        (ROLE_BINDING, {"roleRef": {"kind": "Role", "name": "a"}}, {"roleRef": {"name": "b"}}, "roleRef"),
        (JOB, JOB_BODY, {"spec": {"template": {"spec": {"hostname": "b"}}}}, "spec.template"),
    ],
)
def test_immutable_field_cannot_be_changed(
    api: Api, kind: Kind, body: Object, patch: Object, field: str
) -> None:
    api.create("a", kind, body)
    assert rejection(lambda: api.patch("a", patch, kind)) == f"422 Invalid {field}"


def test_create_sets_metadata_and_defaults(api: Api) -> None:
    made = api.create("", body={"stringData": {"k": "v"}}, generateName="a-", uid="mine", labels={})
    given = {"name", "generateName", "namespace", "uid", "resourceVersion", "creationTimestamp"}
    assert made["metadata"].keys() - {"managedFields"} == given
    assert (len(name_of(made)), len(uid_of(made))) == (7, 36)
    del made["metadata"]
    assert made == {"kind": "Secret", "apiVersion": "v1", "type": "Opaque", "data": {"k": "dg=="}}
    assert api.create("full", body=data(2**20))


def test_job_gets_pod_labels_and_its_deadline_is_mutable(api: Api) -> None:
    job = api.create("a", JOB, JOB_BODY)
    labels = job["spec"]["template"]["metadata"]["labels"]
    assert (labels["job-name"], labels["batch.kubernetes.io/controller-uid"]) == ("a", uid_of(job))
    assert generation_of(api.patch("a", {"spec": {"activeDeadlineSeconds": 1}}, JOB)) == 2


@BOTH_KINDS
def test_resource_version_changes_only_when_the_object_changes(api: Api, kind: Kind) -> None:
    first = api.create("a", kind, labels={"k": "v"})
    assert api.mark("a", kind, labels={"k": "v"}, annotations={}) == api.client.update(kind, first) == first
    second = api.mark("a", kind, labels={"k": None})
    assert "labels" not in second["metadata"]
    assert int(resource_version_of(second)) > int(resource_version_of(first))
    assert rejection(lambda: api.client.update(kind, first)) == "409 Conflict"
    second["metadata"]["uid"] = "another"
    assert rejection(lambda: api.client.update(kind, second)) == "409 Conflict"


def test_merge_patch_merges_maps_and_replaces_lists(api: Api) -> None:
    api.create("a", MACHINE, {"spec": {"map": {"a": 1, "b": 2}, "list": [1, 2], "gone": 1}})
    patch = {"spec": {"map": {"b": None, "c": {"d": None}}, "list": [3], "gone": None}}
    assert api.patch("a", patch, MACHINE)["spec"] == {"map": {"a": 1, "c": {}}, "list": [3]}


def test_status_is_a_subresource_and_does_not_increment_generation(api: Api) -> None:
    def both(number: int) -> Object:
        return {"spec": {"n": number}, "status": {"n": number}}

    def seen(obj: Object) -> tuple[int, int, int]:
        return obj["spec"]["n"], obj.get("status", {}).get("n"), generation_of(obj)

    assert seen(api.create("a", MACHINE, both(1))) == (1, None, 1)
    assert seen(api.patch("a", both(2), MACHINE, subresource="status")) == (1, 2, 1)
    assert seen(api.patch("a", both(3), MACHINE)) == (3, 2, 2)
    assert seen(api.mark("a", MACHINE, finalizers=KEEP)) == (3, 2, 2)
    api.patch("a", {"metadata": {"finalizers": None}}, MACHINE, subresource="status")
    api.delete("a", MACHINE)
    assert seen(api.find("a", MACHINE)) == (3, 2, 3)


# Reads


@pytest.mark.parametrize(
    ("selector", "names"),
    [
        ({}, "a b c"),
        ({"label_selector": "k"}, "a b"),
        ({"label_selector": "k!=1"}, "a c"),
        ({"label_selector": "k in (1,3),!other", "limit": 1}, "b"),
        ({"field_selector": "metadata.name=c"}, "c"),
        ({"field_selector": "metadata.name!=c,type==Opaque"}, "a b"),
    ],
)
def test_list_applies_selectors_and_sorts_by_name(api: Api, selector: Object, names: str) -> None:
    for name, labels in (("c", {}), ("b", {"k": "1"}), ("a", {"k": "2"})):
        api.create(name, labels=labels)
    assert api.names(**selector) == names


def test_paginated_list_is_a_consistent_snapshot(api: Api) -> None:
    for name in "abc":
        api.create(name)
    pages = api.client.pages(SECRET, api.namespace, limit=2)
    assert list(map(name_of, next(pages).items)) == ["a", "b"]
    api.delete("c")
    api.create("d")
    assert [list(map(name_of, page.items)) for page in pages] == [["c"]]


def test_metadata_only_requests_omit_the_data(api: Api) -> None:
    since = resource_version_of(api.create("b"))
    made = api.create("a", body=data(1))
    for found in (
        api.client.get(SECRET, "a", api.namespace, metadata_only=True),
        api.client.list(SECRET, api.namespace, metadata_only=True).items[0],
        api.events(1, since, metadata_only=True)[0][1],
    ):
        assert (found["metadata"], found.get("data")) == (made["metadata"], None)


def test_watch_reports_objects_that_start_or_stop_matching_its_selector(api: Api) -> None:
    since = resource_version_of(api.create("a"))
    versions = [resource_version_of(api.mark("a", labels={"k": value})) for value in ("1", "2", None, "3")]
    api.create("unselected")
    api.create("a", CONFIG_MAP, labels={"k": "another-kind"})
    api.delete("a")
    events = api.events(5, since, label_selector="k")
    reported = [f"{type_} {obj['metadata']['labels']['k']}" for type_, obj in events]
    assert reported == ["ADDED 1", "MODIFIED 2", "DELETED 2", "ADDED 3", "DELETED 3"]
    assert [resource_version_of(obj) for _, obj in events[:4]] == versions


def test_watch_without_resource_version_starts_with_existing_objects(api: Api) -> None:
    api.create("a")
    stream = api.client.watch(
        SECRET, api.namespace, resource_version=None, timeout_seconds=60, read_timeout=90
    )
    with closing(stream):
        events = (event.type for event in stream if event.type != "BOOKMARK")
        assert next(events) == "ADDED"
        api.delete("a")
        assert next(events) == "DELETED"


def test_watch_from_a_compacted_version_gets_410(api: Api, server: Front) -> None:
    since = resource_version_of(api.create("a"))
    api.create("b")
    present = server.compact()
    made = api.create("c")
    assert rejection(lambda: api.events(1, since)) == "410 Expired"
    assert api.events(1, str(present)) == [("ADDED", made)]


# Deletion


@BOTH_KINDS
def test_object_is_deleted_when_its_last_finalizer_is_removed(api: Api, kind: Kind) -> None:
    api.create("a", kind, finalizers=KEEP)
    api.delete("a", kind)
    held = api.find("a", kind)
    assert is_deleting(held)
    api.delete("a", kind)
    assert api.mark("a", kind, deletionTimestamp=None) == held
    more = [*KEEP, "example.com/more"]
    assert rejection(lambda: api.mark("a", kind, finalizers=more)) == "422 Invalid metadata.finalizers"
    assert rejection(lambda: api.create("a", kind)) == "409 AlreadyExists"
    api.mark("a", kind, finalizers=[])
    assert api.find("a", kind) is None


def test_delete_collection_applies_the_selector(api: Api) -> None:
    api.create("a", labels={"k": "v"})
    api.create("b")
    api.client.delete_collection(SECRET, api.namespace, propagation_policy="Background", label_selector="k")
    assert api.names() == "b"


def test_only_scheduled_pods_get_a_grace_period(api: Api) -> None:
    api.create("account", SERVICE_ACCOUNT)
    for name, node in (("waits", ""), ("runs", "node")):
        pod = api.create(name, POD, {"spec": POD_SPEC | {"nodeName": node, "serviceAccountName": "account"}})
        assert pod["status"]["phase"] == "Pending"
        api.delete(name, POD)
    assert api.find("waits", POD) is None
    assert api.find("runs", POD)["metadata"]["deletionGracePeriodSeconds"] == 30
    api.delete("runs", POD, grace_period_seconds=0)
    assert api.find("runs", POD) is None


@BOTH_KINDS
def test_dependents_are_deleted_with_their_last_owner(api: Api, kind: Kind) -> None:
    first, second = owner(api.create("first", kind)), owner(api.create("second"))
    role = {"metadata": {"name": api.namespace, "ownerReferences": [first]}}
    api.client.create(CLUSTER_ROLE, role)
    api.create("unresolvable", ownerReferences=[first, UNKNOWN_OWNER])
    api.create("grandchild", ownerReferences=[owner(api.create("child", ownerReferences=[first]))])
    api.create("shared", ownerReferences=[first, second])
    api.create("wrong-uid", ownerReferences=[second | {"uid": f"not-{second['uid']}"}])
    api.delete("first", kind)
    eventually(lambda: api.names() == "second shared unresolvable")
    eventually(lambda: api.find("shared")["metadata"]["ownerReferences"] == [second])
    assert api.find(api.namespace, CLUSTER_ROLE)


def wait_for_garbage_collector(api: Api) -> None:
    """Wait until the garbage collector has observed all earlier writes, so that it knows every dependent."""
    gone = {"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": api.namespace}
    api.create("probe", ownerReferences=[gone])
    eventually(lambda: api.find("probe") is None)


def test_foreground_deletion_waits_for_blocking_dependents(api: Api) -> None:
    top = api.create("a")
    middle = api.create("b", ownerReferences=[owner(top, blockOwnerDeletion=True)])
    api.create("c", ownerReferences=[owner(middle, blockOwnerDeletion=True)], finalizers=KEEP)
    api.create("loose", ownerReferences=[owner(top)], finalizers=KEEP)
    wait_for_garbage_collector(api)
    api.delete("a", policy="Foreground")
    eventually(lambda: is_deleting(api.find("c")) and is_deleting(api.find("loose")))
    assert finalizers_of(api.find("a")) == finalizers_of(api.find("b")) == ["foregroundDeletion"]
    api.mark("c", finalizers=None)
    eventually(lambda: api.names() == "loose")


def test_orphan_deletion_keeps_dependents_and_removes_their_owner_reference(api: Api) -> None:
    api.create("b", ownerReferences=[owner(api.create("a"))])
    wait_for_garbage_collector(api)
    api.delete("a", policy="Orphan")
    eventually(lambda: api.names() == "b")
    assert "ownerReferences" not in api.find("b")["metadata"]


def test_terminating_namespace_is_emptied_rejects_creates_and_reports_finalizers(api: Api) -> None:
    api.create("free")
    api.create("held", finalizers=KEEP)
    api.client.delete(NAMESPACE, api.namespace, propagation_policy="Background")
    assert api.find(api.namespace, NAMESPACE)["status"]["phase"] == "Terminating"
    conditions = eventually(
        lambda: api.find(api.namespace, NAMESPACE)["status"].get("conditions"), timeout=120
    )
    (reported,) = [each["message"] for each in conditions if each["type"] == "NamespaceFinalizersRemaining"]
    assert reported.endswith("has finalizers remaining: example.com/keep in 1 resource instances")
    assert api.names() == "held"
    assert rejection(lambda: api.create("new")) == "403 Forbidden metadata.namespace"
    api.mark("held", finalizers=None)
    eventually(lambda: api.find(api.namespace, NAMESPACE) is None, timeout=120)
