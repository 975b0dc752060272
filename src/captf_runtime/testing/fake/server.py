"""Request handling and test operations of the fake API server."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass

import msgspec

from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import NAMESPACE, Kind, Object, key_of
from captf_runtime.testing.fake.collection import collect, may_leave_garbage
from captf_runtime.testing.fake.objects import Objects
from captf_runtime.testing.fake.reading import Pages, View, Watch
from captf_runtime.testing.fake.store import Change, Content
from captf_runtime.testing.front.http_server import HttpRequest, Response
from captf_runtime.testing.front.server import Call, Front
from captf_runtime.testing.front.status import ApiStatus

_COLLECTION_SECONDS = 0.05
_BODY = msgspec.json.Decoder(Object)
_DELETED = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}


@dataclass(frozen=True, slots=True)
class ServerSnapshot:
    """The stored objects at one point in time and, for a seeded server, the state of the UID generator."""

    content: Content
    random_state: tuple[object, ...] | None


class FakeApiServer(Front):
    """An in-memory API server that starts in about a millisecond.

    Example::

        with FakeApiServer(clock=VirtualClock(), controllers=False, crds=[manifest]) as server:
            client = Client.from_config(kubeconfig=server.kubeconfig())

    Every user has all permissions. Unsupported requests get a 400 response that names the feature: discovery, dry
    runs, server-side apply, strategic merge patches, and subresources other than `status`.

    Args:
        port: The port to listen on. 0 selects a free port.
        tls: Serve HTTPS. The generated kubeconfigs contain the CA certificate.
        controllers: Collect garbage and empty terminating namespaces in the background. Otherwise call `step`.
        clock: The clock for timestamps. Watch timeouts use real time.
        crds: The CRDs whose kinds are served.
        bookmark_interval: The seconds between watch bookmarks.
        history_limit: The number of changes that are kept for resuming watches.
        seed: The seed for UIDs, generated names and probabilistic faults.
    """

    def __init__(
        self,
        *,
        port: int = 0,
        host: str = "127.0.0.1",
        tls: bool = False,
        controllers: bool = True,
        clock: Clock = SYSTEM_CLOCK,
        crds: Iterable[Object] = (),
        bookmark_interval: float = 60.0,
        history_limit: int = 10_000,
        seed: int | None = None,
    ) -> None:
        super().__init__(port=port, host=host, tls=tls, clock=clock, seed=seed)
        #: Direct access to the store, which bypasses HTTP, faults and the request log.
        self.objects = Objects(clock, seed, history_limit)
        self.bookmark_interval = bookmark_interval
        self._pages = Pages(self.objects)
        self._background = controllers
        self._seeded = seed is not None
        self._due = False
        self.objects.listeners.append(self._on_change)
        for name in ("default", "kube-node-lease", "kube-public", "kube-system"):
            self.objects.create(NAMESPACE, "", {"metadata": {"name": name}})
        for definition in crds:
            self.apply_definition(definition)

    def apply_definition(self, definition: Object) -> None:
        """Serve the kind of a CRD in its storage version."""
        self.objects.define(definition)

    def step(self) -> bool:
        """Collect all garbage and empty terminating namespaces. Return whether anything changed."""
        with self.objects.lock:
            worked = self._due and collect(self.objects)
            self._due = False
            return worked

    def compact(self) -> int:
        """Discard the history and return the current resourceVersion. Watches from older versions get 410."""
        with self.objects.lock:
            self.objects.history.clear()
            self._pages.forget()
            return self.objects.version

    def snapshot(self) -> ServerSnapshot:
        """Return a snapshot of all stored objects."""
        return ServerSnapshot(
            self.objects.snapshot(), self.objects.random.getstate() if self._seeded else None
        )

    def restore(self, snapshot: ServerSnapshot) -> None:
        """Restore a snapshot. Watchers see the differences as ordinary events.

        A seeded server then generates the same UIDs and names as it did after the snapshot was taken.
        """
        self.objects.restore(snapshot.content)
        if snapshot.random_state is not None:
            self.objects.random.setstate(snapshot.random_state)

    def _on_change(self, change: Change) -> None:
        self._due = self._due or may_leave_garbage(change)

    def _open(self, opened: ExitStack) -> None:
        stop = threading.Event()

        def run() -> None:
            while not stop.wait(_COLLECTION_SECONDS):
                self.step()

        if self._background:
            thread = threading.Thread(target=run, name="garbage-collector", daemon=True)
            thread.start()
            opened.callback(thread.join)
            opened.callback(stop.set)

    def _respond(self, call: Call) -> Response | None:
        info = call.info
        if not info.is_resource:
            raise _unsupported(info.path)
        kind = self.objects.kinds.get((info.group, info.version, info.resource))
        if kind is None or (info.subresource == "status" and kind not in self.objects.with_status):
            raise ApiStatus(404, "the server could not find the requested resource", "NotFound")
        if info.subresource not in ("", "status"):
            raise _unsupported(f"{info.resource}/{info.subresource}")
        if info.verb == "watch":
            watch = Watch(self.objects, View(call, kind))
            with self._watch(call) as (stream, send):
                watch.serve(stream, send, self.bookmark_interval)
            return None
        with self.objects.lock:
            response = self._execute(call, kind)
        return Response(201 if info.verb == "create" else 200, msgspec.json.encode(response))

    def _execute(self, call: Call, kind: Kind) -> Object:
        info, objects = call.info, self.objects
        match info.verb:
            case "get":
                return View(call, kind).show(objects.require(kind, info.namespace, info.name))
            case "list":
                return self._pages.next(View(call, kind))
            case "create":
                return View(call, kind).show(objects.create(kind, info.namespace, _body(call.request)))
            case "update":
                return objects.update(kind, info.namespace, info.name, _body(call.request), info.subresource)
            case "patch":
                stored = objects.patch(
                    kind, info.namespace, info.name, _patch(call.request), info.subresource
                )
                return View(call, kind).show(stored)
            case "delete":
                pending = objects.delete(kind, info.namespace, info.name, _body(call.request))
                return View(call, kind).show(pending) if pending else _DELETED
            case "deletecollection":
                view = View(call, kind)
                listed = self._pages.next(view)
                for obj in listed["items"]:
                    objects.delete(kind, *key_of(obj), _body(call.request))
                return listed
        raise _unsupported(call.request.method)


def _patch(request: HttpRequest) -> Object | list[Object]:
    if request.headers.get("content-type") != "application/json-patch+json":
        return _body(request)
    if request.parameter("dryRun"):
        raise _unsupported("dry runs")
    try:
        return msgspec.json.decode(request.body, type=list[Object])
    except (ValueError, RecursionError) as problem:
        raise ApiStatus(400, f"the body is not a JSON patch: {problem}", "BadRequest") from problem


def _body(request: HttpRequest) -> Object:
    media = request.headers.get("content-type", "application/json").partition(";")[0]
    if media != ("application/merge-patch+json" if request.method == "PATCH" else "application/json"):
        raise _unsupported(media)
    try:
        body = _BODY.decode(request.body or b"{}")
    except (ValueError, RecursionError) as problem:
        raise ApiStatus(400, f"the body is not a JSON object: {problem}", "BadRequest") from problem
    if request.parameter("dryRun") or (request.method == "DELETE" and body.get("dryRun")):
        raise _unsupported("dry runs")
    return body


def _unsupported(what: str) -> ApiStatus:
    return ApiStatus(400, f"FakeApiServer does not serve {what}: test this with ApiServer", "BadRequest")
