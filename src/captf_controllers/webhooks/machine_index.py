"""Checks in the cache that only one Machine names an infrastructure object, so that a deletion needs no list.

A watch delivers changes in order. Once the cache has the version of a Machine that the API server has just returned, it
also has every Machine that was written before that version. A cache that is behind therefore proves nothing, and the
caller lists the Machines instead.

A Machine that was created after the last write of the terminating owner is found only once the watch has delivered it.
That usually takes milliseconds. While the watch is failing, the caller lists the Machines too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from captf_controllers.api.kinds import MACHINE
from captf_runtime.cache import CacheError, FieldIndex, Header, Informer
from captf_runtime.objects import Kind, Object, ObjectKey, key_of, resource_version_of

_INDEX: Final = "infrastructure-name"
#: The indexes that the informer of Machines needs.
MACHINE_INDEXES: Final = {_INDEX: FieldIndex("spec.infrastructureRef.name")}
#: How long a request waits for the cache. It is a small part of the time for all lookups of an admission request.
CACHE_WAIT_SECONDS: Final = 2.0


class MachineCache(Protocol):
    """A cache whose informer of Machines has `MACHINE_INDEXES`."""

    @property
    def informers(self) -> Sequence[Informer]: ...

    def headers(self, kind: Kind, namespace: str, *, index: tuple[str, str]) -> Sequence[Header]: ...

    def wait_for(self, kind: Kind, key: ObjectKey, resource_version: str, timeout: float) -> bool: ...


def is_only_machine(cache: MachineCache, machine: Object, infrastructure_name: str) -> bool:
    """Return whether no other Machine had this name in its `infrastructureRef` when `machine` was last written.

    `machine` must come from the API server. The result is also False if the cache is behind, has not started, cannot
    watch the Machines, or does not cover the namespace.
    """
    if any(one.scope.kind == MACHINE and one.last_error is not None for one in cache.informers):
        return False
    key = key_of(machine)
    try:
        if not cache.wait_for(MACHINE, key, resource_version_of(machine), CACHE_WAIT_SECONDS):
            return False
        found = cache.headers(MACHINE, key.namespace, index=(_INDEX, infrastructure_name))
    except CacheError:
        return False
    return [one.name for one in found] == [key.name]
