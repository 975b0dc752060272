"""Resolves an `apiVersion` and a kind name to a `Kind`, from a registry or through API discovery."""

from __future__ import annotations

import threading
from collections.abc import Callable

import msgspec
from cachetools import TTLCache

from captf_runtime.client.errors import NotFound, TransportError, error_from_response
from captf_runtime.client.transport import RawResponse
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.forks import reset_in_child
from captf_runtime.objects import WELL_KNOWN_KINDS, Kind

LIFETIME = 600.0
_GROUP_VERSIONS = 256


class _Resource(msgspec.Struct):
    name: str
    kind: str
    namespaced: bool = False


class _ResourceList(msgspec.Struct):
    resources: list[_Resource] | None = None


_decode = msgspec.json.Decoder(_ResourceList).decode


class Discovery:
    """Maps kind names to resources and caches discovery results for ten minutes. Thread-safe.

    Args:
        get: Sends a request with the given method and path, and returns the response.
        clock: The source of time for the cache.
    """

    def __init__(self, get: Callable[[str, str], RawResponse], *, clock: Clock = SYSTEM_CLOCK) -> None:
        self._get = get
        self._clock = clock
        self._registered = {(kind.api_version, kind.kind): kind for kind in WELL_KNOWN_KINDS}
        self._start_empty()
        reset_in_child(self._start_empty)

    def _start_empty(self) -> None:
        self._lock = threading.Lock()
        self._served: TTLCache[str, dict[str, Kind]] = TTLCache(
            _GROUP_VERSIONS, LIFETIME, timer=self._clock.monotonic
        )

    def register(self, *kinds: Kind) -> None:
        """Register kinds, so that they are resolved without a request."""
        with self._lock:
            self._registered.update({(kind.api_version, kind.kind): kind for kind in kinds})

    def kind(self, api_version: str, kind: str) -> Kind:
        """Return the `Kind` for an `apiVersion` and a kind name.

        Raises:
            NotFound: The server does not serve the kind.
            ApiError: The discovery request failed.
        """
        with self._lock:
            known = self._registered.get((api_version, kind))
            served = self._served.get(api_version)
        if known is not None:
            return known
        if served is None:
            served = self._fetch(api_version)
            with self._lock:
                self._served[api_version] = served
        found = served.get(kind)
        if found is None:
            raise NotFound(f"the server does not serve the kind {kind} in {api_version}", code=404)
        return found

    def _fetch(self, api_version: str) -> dict[str, Kind]:
        group, slash, version = api_version.rpartition("/")
        path = f"/apis/{group}/{version}" if slash else f"/api/{version}"
        response = self._get("GET", path)
        if response.status != 200:
            raise error_from_response(response.status, response.data, method="GET", path=path)
        try:
            resources = _decode(response.data).resources or []
        except msgspec.DecodeError as error:
            raise TransportError(
                "the response is not an APIResourceList", ambiguous=True, method="GET", path=path
            ) from error
        # Skip subresources. They have kinds too ("pods/eviction" is an Eviction), but are not collections.
        return {
            resource.kind: Kind(group, version, resource.kind, resource.name, resource.namespaced)
            for resource in resources
            if "/" not in resource.name
        }
