"""A replacement for the manager's informer cache, with a configurable lag for each kind."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from tests.support.fake_server import ValidatingApiServer

from captf_controllers.api.kinds import MACHINE
from captf_controllers.cache.reads import Read, Versions, versions_of
from captf_controllers.capi.node_health import trim_machine
from captf_controllers.controllers.watches import DEPENDENCY_INDEX, DependencyIndex
from captf_controllers.ipam import sharing
from captf_controllers.webhooks.machine_index import MACHINE_INDEXES
from captf_runtime.cache.stored import Form, Header, store_object
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import JOB, Kind, Object, ObjectKey, key_of, name_of, parse_label_selector
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.fake.store import Change

_INDEXES = dict(sharing.INDEXES.values()) | {name: index.values for name, index in MACHINE_INDEXES.items()}


class LaggingCache:
    """A cache that reads the fake server's store without requests, and never returns to an older version.

    Jobs whose names are in ``hidden`` are missing from the cache. Machines are trimmed as in the manager's cache,
    unless ``trims`` is False.
    """

    #: The real cache's informers report the errors of their watches. This cache has none.
    informers = ()

    def __init__(self, server: ValidatingApiServer, clock: VirtualClock, *, trims: bool = True) -> None:
        self._server, self._clock = server, clock
        self._trims = trims
        self.hidden: set[str] = set()
        self.lags: Mapping[str, float] = {}

    def lag(self, seconds: Mapping[str, float]) -> None:
        """Bring the cache up to date, and delay later changes of each given kind by its number of seconds."""
        self.lags, self._listed = seconds, self._server.objects.version

    @property
    def behind(self) -> bool:
        return bool(self.hidden) or any(map(self._pending_changes, self.lags))

    def _pending_changes(self, kind: str) -> list[tuple[float, Change]]:
        """Return the changes that are not visible yet, newest first, each with the seconds until it becomes visible."""
        if kind not in self.lags:
            return []
        shown, found = self._clock.monotonic() - self.lags[kind], []
        for at, change in reversed(self._server.changes):
            if at <= shown or change.version <= self._listed:
                break
            if change.kind.kind == kind:
                found.append((at - shown, change))
        return found

    def _find(self, kind: Kind, namespace: str, name: str = "", selector: str = "") -> list[Object]:
        stored = self._server.objects
        found = [stored.get(kind, namespace, name)] if name else stored.items(kind, namespace)
        if pending := self._pending_changes(kind.kind):
            shown = {key_of(obj): obj for obj in found if obj}
            for _, change in pending:
                key = key_of(change.before or change.after)
                if namespace in ("", key.namespace) and name in ("", key.name):
                    shown[key] = change.before
            found = [shown[key] for key in sorted(shown)]
        found = [obj for obj in found if obj]
        if selector:
            matches = parse_label_selector(selector).matches
            found = [obj for obj in found if matches(obj["metadata"].get("labels", {}))]
        if self.hidden and kind == JOB:
            found = [obj for obj in found if name_of(obj) not in self.hidden]
        return found

    def _copies(self, kind: Kind, found: list[Object]) -> list[Object]:
        cached = [trim_machine(obj) for obj in found] if self._trims and kind == MACHINE else found
        return msgspec.json.decode(msgspec.json.encode(cached))

    def get(self, kind: Kind, name: str, namespace: str = "") -> Object:
        if not name or not (found := self._find(kind, namespace, name)):
            raise NotFound(f'{kind.resource} "{name}" not found', code=404, reason="NotFound")
        return self._copies(kind, found)[0]

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> list[Object]:
        return self._copies(kind, self._find(kind, namespace, "", label_selector))

    def headers(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        label_selector: str = "",
        index: tuple[str, str] | None = None,
    ) -> list[Header]:
        found = self._find(kind, namespace, "", label_selector)
        if index is not None:
            name, value = index
            values = DependencyIndex(self, kind).index_values if name == DEPENDENCY_INDEX else _INDEXES[name]
            found = [obj for obj in found if value in values(obj)]
        return [store_object(obj, Form(kind)).header for obj in found]

    def wait_for(self, kind: Kind, key: ObjectKey, resource_version: str, timeout: float) -> bool:
        for seconds, change in self._pending_changes(kind.kind):
            if str(change.version) == resource_version:
                self._clock.advance(min(seconds, timeout))
                return seconds <= timeout
        return True

    def wait_for_deleted(self, kind: Kind, key: ObjectKey, uid: str, timeout: float) -> bool:
        for seconds, change in self._pending_changes(kind.kind):
            if change.after is None and change.before and change.before["metadata"]["uid"] == uid:
                self._clock.advance(min(seconds, timeout))
                return seconds <= timeout
        return all(obj["metadata"]["uid"] != uid for obj in self._find(kind, key.namespace, key.name, ""))

    def lookup_versions(self, read: Read) -> Versions | None:
        return versions_of(self._find(read.kind, read.namespace, read.name, read.selector))
