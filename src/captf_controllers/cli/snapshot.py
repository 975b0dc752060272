"""Serves the reads about many objects from one list of each kind.

The API server scans a whole namespace for each list with a label selector. One such list per object is quadratic.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from typing import Any, TypeVar, Unpack

from captf_runtime.client import Client, NotFound
from captf_runtime.client.lists import ObjectList
from captf_runtime.client.verbs import PAGE_SIZE, ListOptions, Verbs
from captf_runtime.objects import SECRET, Kind, Object, labels_of, name_of, namespace_of, parse_label_selector

T = TypeVar("T")


class _LabelIndex:
    """The objects of one list. A selector with `key=value` checks only the objects that have that label."""

    def __init__(self, listed: ObjectList) -> None:
        self.resource_version = listed.resource_version
        self._objects = listed.items
        self._by_label: defaultdict[tuple[str, str], list[Object]] = defaultdict(list)
        for obj in listed:
            for label in labels_of(obj).items():
                self._by_label[label].append(obj)

    def select(self, label_selector: str) -> list[Object]:
        selector = parse_label_selector(label_selector)
        candidates = self._objects
        for wanted in selector.requirements:
            if wanted.operator == "in" and len(wanted.values) == 1:
                candidates = min(candidates, self._by_label.get((wanted.key, wanted.values[0]), []), key=len)
        return [obj for obj in candidates if selector.matches(labels_of(obj))]


class Snapshot(Verbs):
    """A read-only client that lists each kind of a namespace once, when it is first needed.

    It also gets each object only once. Later changes are not visible, so create a new snapshot after each wait or
    write. The data of a Secret is not kept, but read by name each time. Callers must not modify the objects.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._clock = client.clock
        self._indexes: dict[tuple[Kind, str], _LabelIndex] = {}
        self._found: dict[Hashable, Object] = {}

    def get(self, kind: Kind, name: str, namespace: str = "", **options: Any) -> Object:
        if kind == SECRET and not options.get("metadata_only"):
            return self._client.get(kind, name, namespace, **options)
        key = (kind, name, namespace, *options.items())
        if key not in self._found:
            self._found[key] = self._client.get(kind, name, namespace, **options)
        return self._found[key]

    def pages(self, kind: Kind, namespace: str = "", **options: Unpack[ListOptions]) -> Iterator[ObjectList]:
        if options.get("field_selector"):
            yield from self._client.pages(kind, namespace, **options)
            return
        index = self._index(kind, namespace)
        found = index.select(options.get("label_selector", ""))
        needs_data = kind == SECRET and not options.get("metadata_only")
        size = options.get("limit") or PAGE_SIZE
        for start in range(0, len(found), size):
            page = found[start : start + size]
            yield ObjectList(self._with_data(page) if needs_data else page, index.resource_version)

    def _index(self, kind: Kind, namespace: str) -> _LabelIndex:
        if (kind, namespace) not in self._indexes:
            listed = self._client.list(kind, namespace, metadata_only=kind == SECRET)
            self._indexes[kind, namespace] = _LabelIndex(listed)
        return self._indexes[kind, namespace]

    def _with_data(self, secrets: Sequence[Object]) -> list[Object]:
        found = []
        for secret in secrets:
            with suppress(NotFound):  # The Secret was deleted after the list.
                found.append(self._client.get(SECRET, name_of(secret), namespace_of(secret)))
        return found

    def _call(self, method: str, target: str, *, decode: Callable[[bytes], T], **options: Any) -> T:
        raise TypeError(f"a snapshot supports only get and list, but got the request {method} {target}")
