"""A client that calls the fake server's object store directly, without sockets or retries.

The hook `before` runs before every request and may raise to inject a fault. `writes` lists the write requests in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import Any

from captf_runtime.client import Conflict, ObjectList
from captf_runtime.client.errors import error_from_response
from captf_runtime.clock import Clock
from captf_runtime.objects import (
    NAMESPACE,
    SECRET,
    Kind,
    Object,
    format_time,
    key_of,
    labels_of,
    name_of,
    parse_label_selector,
)
from captf_runtime.testing.fake.objects import Objects, merge
from captf_runtime.testing.front.status import ApiStatus


class MemoryApi:
    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.objects = Objects(clock, seed=0, history_limit=0)
        self.before: Callable[[str, Kind, str], None] = lambda verb, kind, name: None
        self.requests: list[tuple[str, str, str]] = []

    # Setup and inspection

    def put(self, kind: Kind, obj: Object) -> Object:
        """Store an object without validation and without recording a request."""
        defaults = {"uid": f"uid-{self.objects.version}", "creationTimestamp": format_time(self.clock.now())}
        whole = {"kind": kind.kind, "apiVersion": kind.api_version, "metadata": defaults | obj["metadata"]}
        if kind == SECRET:
            obj = {"type": "Opaque"} | obj
        return deepcopy(self.objects.put(kind, deepcopy(obj | whole)))

    def find(self, kind: Kind, name: str, namespace: str = "") -> Object | None:
        return deepcopy(self.objects.get(kind, namespace, name))

    def all(self, kind: Kind) -> list[Object]:
        return deepcopy(self.objects.items(kind))

    @property
    def writes(self) -> list[tuple[str, str, str]]:
        return [request for request in self.requests if request[0] not in ("get", "list")]

    # Client methods

    def get(self, kind: Kind, name: str, namespace: str = "", **_: object) -> Object:
        return self._request("get", kind, name, self.objects.require, namespace, name)

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "", **_: object) -> ObjectList:
        found = self._request("list", kind, "", self.objects.items, namespace)
        selector = parse_label_selector(label_selector)
        return ObjectList(
            [obj for obj in found if selector.matches(labels_of(obj))], str(self.objects.version)
        )

    def pages(self, kind: Kind, namespace: str = "", **options: Any) -> Iterator[ObjectList]:
        yield self.list(kind, namespace, **options)

    def create(self, kind: Kind, obj: Object, namespace: str = "", **_: object) -> Object:
        if self.find(NAMESPACE, namespace) is None:
            self.put(NAMESPACE, {"metadata": {"name": namespace}})
        return self._request("create", kind, name_of(obj), self.objects.create, namespace, obj)

    def update(self, kind: Kind, obj: Object, **_: object) -> Object:
        return self._request("update", kind, name_of(obj), self.objects.update, *key_of(obj), obj)

    def patch(self, kind: Kind, name: str, patch: Object, namespace: str = "", **options: Any) -> Object:
        part = options.get("subresource", "")
        return self._request("patch", kind, name, self.objects.patch, namespace, name, patch, part)

    def set_owner_references(self, kind: Kind, obj: Object, references: Sequence[Object]) -> Object:
        metadata = {"resourceVersion": obj["metadata"]["resourceVersion"], "ownerReferences": references}
        return self.patch(kind, name_of(obj), {"metadata": metadata}, key_of(obj).namespace)

    def delete(self, kind: Kind, name: str, namespace: str = "", **options: Any) -> Object:
        expected = merge({}, {"uid": options.get("uid"), "resourceVersion": options.get("resource_version")})
        return self._request(
            "delete", kind, name, self.objects.delete, namespace, name, {"preconditions": expected}
        )

    def _request(self, verb: str, kind: Kind, name: str, handler: Callable[..., Any], *args: object) -> Any:
        self.before(verb, kind, name)
        self.requests.append((verb, kind.plural, name))
        try:
            return deepcopy(handler(kind, *deepcopy(args)))
        except ApiStatus as failure:
            method = {"create": "POST", "update": "PUT"}.get(verb, verb.upper())
            raise error_from_response(failure.code, failure.response().body, method=method) from None


def stale_write_conflict(method: str = "PUT", message: str = "the object has been modified") -> Conflict:
    """Return the Conflict error for a write with an outdated resourceVersion."""
    return Conflict(message, code=409, reason="Conflict", method=method)
