"""The informers that report the current resourceVersions of everything that a reconcile reads."""

from __future__ import annotations

import re
import threading
from collections.abc import Sequence
from functools import lru_cache, partial
from itertools import chain

from captf_controllers.api import labels
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE_POOL_MACHINE, WORKLOAD_KINDS
from captf_controllers.cache.reads import Read, Versions
from captf_controllers.identity.source_reference import Source
from captf_controllers.identity.sources import SourceWatches
from captf_controllers.ipam.watches import AddressWatches
from captf_controllers.rbac.runner_access import BINDING
from captf_runtime.cache import Cache, Informer, StoredObject
from captf_runtime.cache.store import Store
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    LEASE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    labels_of,
)

#: Label and field selectors of the objects that a reconcile reads and no controller watches. They exclude the Secrets
#: of other informers: when one of those enqueues an object, a slower duplicate must not report it as unchanged.
_UNWATCHED = {
    SECRET: (f"{labels.MANAGED}!=true,{labels.VARIABLES}!=true", ""),
    CONFIG_MAP: (f"{labels.VARIABLES}!=true", ""),
    LEASE: (f"{labels.TFSTATE}=true", ""),
    SERVICE_ACCOUNT: ("", ""),
    ROLE_BINDING: ("", f"metadata.name={BINDING}"),
}
#: The labels that reconciles select by. Without an index, each lookup would scan its namespace.
_INDEXED = {
    SECRET: (
        labels.TFSTATE_SECRET_SUFFIX,
        labels.STATE_BACKUP_SUFFIX,
        labels.MIRRORED,
        labels.NOT_FOUND,
        labels.NOT_FOUND_SUFFIX,
    ),
    JOB: (labels.OWNER_NAME,),
    MACHINE: (labels.POOL_NAME,),
    TERRAFORM_MACHINE_POOL_MACHINE: (labels.OWNER_NAME,),
    **dict.fromkeys(WORKLOAD_KINDS, (labels.CLUSTER_NAME,)),
}
#: A requirement of the form `key=value`, and a label selector that consists only of such requirements.
_EQUALITY = re.compile(r"([\w./-]+)=([\w.-]*)", re.ASCII)
_EQUALITIES = re.compile(f"{_EQUALITY.pattern}(?:,{_EQUALITY.pattern})*", re.ASCII)


def selected(store: Store, read: Read) -> Sequence[StoredObject]:
    """Return the objects of a store that a get or a list would return.

    The selectors of an object's Jobs, state and backups are only split. Each resync repeats them, and they differ for
    every object, so parsing them would be a large part of the CPU use of an idle fleet.
    """
    _, _, namespace, name, selector = read
    if name:
        obj = store.get(namespace, name)
        return () if obj is None else (obj,)
    if namespace and (wanted := _required_labels(selector)):
        return store.with_labels(namespace, wanted)
    return store.labelled(namespace, selector)


@lru_cache(64)  # Each selector is resolved in up to three informers.
def _required_labels(selector: str) -> frozenset[tuple[str, str]]:
    """Return the labels that a selector requires, or an empty set unless it only has the form `a=b,c=d`."""
    return frozenset(_EQUALITY.findall(selector) if _EQUALITIES.fullmatch(selector) else ())


def _strip(kind: Kind, obj: Object) -> Object:
    """Keep only an object's identity and version. The annotation of `kubectl apply` contains a Secret's data."""
    metadata = obj["metadata"]
    kept = {key: metadata[key] for key in ("namespace", "name", "uid", "resourceVersion")}
    indexed = kind == SECRET and labels_of(obj).keys() & _INDEXED[SECRET]
    return {"metadata": kept | {"labels": metadata["labels"]} if indexed else kept}


class VersionInformers:
    """Looks up versions in the controllers' informers, and runs metadata-only informers for the remaining kinds.

    It runs on the leader, and nothing waits for it to sync. If RBAC denies one of its watches, `lookup` returns None
    and reconciles read from the API server.

    Args:
        unwatched: an empty cache for the additional informers.
    """

    needs_leader = True

    def __init__(self, unwatched: Cache) -> None:
        self._unwatched = unwatched
        self._sources: SourceWatches | None = None
        self._addresses: AddressWatches | None = None
        self._informers: dict[tuple[bool, Kind], list[Informer]] = {}

    def register(
        self, main: Cache, variables: Cache, sources: SourceWatches, addresses: AddressWatches, namespace: str
    ) -> None:
        """Add the informers. Call this after the controllers have requested theirs and before any has started."""
        self._sources = sources
        self._addresses = addresses
        for kind, (by_label, by_field) in _UNWATCHED.items():
            self._unwatched.informer(
                kind,
                namespace=namespace,
                label_selector=by_label,
                field_selector=by_field,
                metadata_only=True,
                transform=partial(_strip, kind),
            )
        for cache in (main, variables, self._unwatched):
            for informer in cache.informers:
                kind = informer.scope.kind
                for label in _INDEXED.get(kind, ()):
                    informer.store.index_label(label)
                for live in (True, False) if cache is main else (True,):
                    self._informers.setdefault((live, kind), []).append(informer)

    def all_informers(self) -> list[Informer]:
        """Return every informer of the manager."""
        covering = (found for (live, _), found in self._informers.items() if live)
        on_demand = (watches.informers for watches in (self._sources, self._addresses) if watches)
        return list(chain(*covering, *on_demand))

    def lookup(self, read: Read) -> Versions | None:
        """Return the versions that a read would find, or None unless all informers that cover it are healthy."""
        informers = self._covering(read)
        versions = []
        for informer in informers:
            other_namespace = informer.scope.namespace not in ("", read.namespace)
            if other_namespace or not informer.has_listed or informer.last_error is not None:
                return None
            for obj in selected(informer.store, read):
                versions.append((obj.header.name, obj.header.resource_version))
        return frozenset(versions) if informers else None

    def _covering(self, read: Read) -> Sequence[Informer]:
        if read.live and read.kind == SECRET and self._sources is not None:
            source = self._sources.informer(Source(read.namespace, read.name))
            if source is not None:
                return (source,)
        if informers := self._informers.get((read.live, read.kind)):
            return informers
        ipam = self._addresses.informer(read.kind) if self._addresses else None
        return () if ipam is None else (ipam,)

    def run(self, stop: threading.Event) -> None:
        """Run the additional informers until `stop` is set."""
        self._unwatched.run(stop)
