"""The caches of an operator: one for the whole cluster, or one for each watched namespace."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from captf_runtime.cache import Cache, FieldIndex
from captf_runtime.client import Client
from captf_runtime.controller import TerminalError
from captf_runtime.metrics import Metrics
from captf_runtime.objects import Kind


class Caches:
    """Routes each read to the cache that watches its namespace. The first cache also holds cluster-scoped kinds.

    Args:
        namespaces: The namespaces to watch. Empty watches all namespaces.
        indexes: The kinds to watch, each with its indexes by name.
    """

    def __init__(
        self,
        client: Client,
        metrics: Metrics,
        namespaces: Sequence[str],
        indexes: Mapping[Kind, Mapping[str, FieldIndex]],
    ) -> None:
        self.indexes = indexes
        self._caches = {
            namespace: Cache(
                client,
                metrics=metrics,
                name=f"cache-{namespace}" if namespace else "cache",
                batch_events=True,
            )
            for namespace in sorted(namespaces) or [""]
        }
        self.all = [*self._caches.values()]
        for kind, of_kind in indexes.items():
            for namespace, cache in self._caches.items() if kind.namespaced else [("", self.all[0])]:
                cache.informer(kind, namespace=namespace, indexes=of_kind)

    def covering(self, kind: Kind, namespace: str = "") -> list[Cache]:
        """Return the caches that hold the objects of a kind in a namespace, or in all namespaces for "".

        Raises:
            TerminalError: The operator does not watch the namespace.
        """
        if not kind.namespaced or "" in self._caches:
            return self.all[:1]
        if not namespace:
            return self.all
        if namespace not in self._caches:
            raise TerminalError(
                f"cannot access {kind} in namespace {namespace}: the operator only watches {', '.join(self._caches)}"
            )
        return [self._caches[namespace]]

    def of(self, kind: Kind, namespace: str) -> Cache:
        """Return the cache that holds an object in this namespace. Raises `TerminalError` if it is not watched."""
        return self.covering(kind, namespace)[0]
