"""Reading the labels of module images from their registry.

Invariants:

- A caller never waits for the network. Lookups run in threads, one at a time per registry.
- A caller is asked to retry only if the registry responded to the previous request, and for `MAX_WAIT` at most.
- A failed lookup yields no labels, so an unreachable registry blocks nothing.
- Labels that were read with a namespace's pull Secrets are returned only for that namespace. Credentials are not
  sent to the target of a redirect.
"""

from __future__ import annotations

import base64
import re
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPRedirectHandler, OpenerDirector, Request, build_opener

import msgspec
from cachetools import LRUCache

from captf_controllers import __version__
from captf_controllers.api.images import (
    CAPACITY_LABEL,
    CONTRACT_LABEL,
    NODE_INFO_LABEL,
    ROLE_LABEL,
    SCHEMA_LABEL,
    split_reference,
)
from captf_controllers.images import capacity
from captf_controllers.images.bearer import bearer_authorization, token_request
from captf_runtime.client import NotFound, Reader
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger
from captf_runtime.objects import SECRET

logger = get_logger(__name__)

#: How many seconds a caller waits for a lookup before it continues without labels.
MAX_WAIT: Final = 5.0
#: How many seconds labels are cached. A tag may be pushed again at any time.
CACHE_SECONDS: Final = 60.0

#: The firewalls of some registries reject the default User-Agent of urllib.
USER_AGENT: Final = f"captf/{__version__}"

_TIMEOUT: Final = 10.0
_MAX_BYTES: Final = 1 << 20
MANIFEST_TYPES: Final = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_MAX_LABEL_LENGTHS: Final = {
    CONTRACT_LABEL: 64,
    ROLE_LABEL: 64,
    SCHEMA_LABEL: 128 << 10,
    # One more character lets the parser detect a label that is too long.
    **dict.fromkeys((CAPACITY_LABEL, NODE_INFO_LABEL), capacity.MAX_LENGTH + 1),
}


class ImageQuery(NamedTuple):
    """An image reference, and the pull Secrets of a namespace that may be used to read it."""

    image: str
    namespace: str
    pull_secrets: tuple[str, ...] = ()


class ImageLabels(NamedTuple):
    """The result of a lookup. After a failure, `values` is empty. `failure` never quotes a response."""

    values: Mapping[str, str]
    failure: str = ""


@dataclass(slots=True)
class _Lookup:
    started_at: float
    running: bool = True
    labels: ImageLabels | None = None


class Registry:
    """A registry that the manager is allowed to query. TLS is required unless the registry is on localhost."""

    def __init__(self, host: str, client: Reader, clock: Clock) -> None:
        self._client, self._clock = client, clock
        self._hosts = (host, "index.docker.io") if host == "docker.io" else (host,)
        self._scheme = "http" if host.partition(":")[0] in ("localhost", "127.0.0.1") else "https"
        self._base = f"{self._scheme}://{self._hosts[-1]}/v2/"
        self._lookups: LRUCache[ImageQuery, _Lookup] = LRUCache(4096)
        self._lock, self._request_lock = threading.Lock(), threading.Lock()
        #: Whether the registry responded to the last request, even if it denied it.
        self.reachable = False

    def probe(self) -> None:
        """Check in the background whether the image registry is reachable.

        Reconciles wait for an image's labels only if the registry is known to respond, so this makes them wait for the
        first lookup too.
        """
        self._start(None, _Lookup(self._clock.monotonic()))

    def labels(self, query: ImageQuery) -> Mapping[str, str] | None:
        """Return the labels as `read` does, for a caller that treats a failed lookup like an image without labels."""
        found = self.read(query)
        return None if found is None else found.values

    def read(self, query: ImageQuery) -> ImageLabels | None:
        """Return the cached labels of an image without blocking, or None if the caller should retry shortly."""
        now = self._clock.monotonic()
        with self._lock:
            lookup = self._lookups.get(query)
            if lookup is None or (not lookup.running and now - lookup.started_at >= CACHE_SECONDS):
                lookup = self._lookups[query] = _Lookup(now, labels=lookup.labels if lookup else None)
                self._start(query, lookup)
        if lookup.labels is None and self.reachable and now - lookup.started_at < MAX_WAIT:
            return None
        return lookup.labels or ImageLabels({}, "no response yet")

    def _start(self, query: ImageQuery | None, lookup: _Lookup) -> None:
        threading.Thread(target=self._look_up, args=(query, lookup), name="registry", daemon=True).start()

    def _look_up(self, query: ImageQuery | None, lookup: _Lookup) -> None:
        with self._request_lock:
            try:
                if query is None:
                    self._get(self._base)
                else:
                    lookup.labels = ImageLabels(self._read(query))
            except Exception as error:  # noqa: BLE001 - a response may have any shape, and may quote a Secret
                if query is not None:
                    why = f"status {error.code}" if isinstance(error, HTTPError) else type(error).__name__
                    lookup.labels = ImageLabels({}, why)
                    logger.warning(
                        "Cannot read the image labels; skipping their check", image=query.image, why=why
                    )
            lookup.running = False

    def _read(self, query: ImageQuery) -> dict[str, str]:
        _, repository, version = split_reference(query.image)
        url, authorization = self._base + repository, ""
        try:
            manifest = self._get(f"{url}/manifests/{version}")
        except HTTPError as error:
            if error.code != HTTPStatus.UNAUTHORIZED:
                raise
            authorization = self._log_in(error.headers.get("WWW-Authenticate", ""), repository, query)
            manifest = self._get(f"{url}/manifests/{version}", authorization)
        if "manifests" in manifest:
            linux = next(item for item in manifest["manifests"] if item["platform"]["os"] == "linux")
            manifest = self._get(f"{url}/manifests/{_digest(linux)}", authorization)
        labels = (
            self._get(f"{url}/blobs/{_digest(manifest['config'])}", authorization)["config"].get("Labels")
            or {}
        )
        # A truncated schema is not valid JSON, so it is ignored. Interning stores one copy for all namespaces.
        limits = _MAX_LABEL_LENGTHS.items()
        return {name: sys.intern(str(labels[name])[:limit]) for name, limit in limits if name in labels}

    def _log_in(self, challenge: str, repository: str, query: ImageQuery) -> str:
        basic = self._credentials(query)
        request = token_request(challenge, f"repository:{repository}:pull", self._scheme)
        if request is None:
            return basic
        return bearer_authorization(self._get(f"{request.realm}?{urlencode(request.parameters)}", basic))

    def _credentials(self, query: ImageQuery) -> str:
        for name in query.pull_secrets:
            try:
                config = self._client.get(SECRET, name, query.namespace)["data"][".dockerconfigjson"]
            except (NotFound, KeyError):
                continue
            for server, entry in msgspec.json.decode(base64.b64decode(config))["auths"].items():
                if server.rpartition("//")[2].partition("/")[0] in self._hosts:
                    pair = f"{entry.get('username')}:{entry.get('password')}"
                    return f"Basic {entry.get('auth') or base64.b64encode(pair.encode()).decode()}"
        return ""

    @cached_property
    def _opener(self) -> OpenerDirector:
        return build_opener(_RedirectHandler)

    def _get(self, url: str, authorization: str = "") -> Any:
        request = Request(url, headers={"Accept": ", ".join(MANIFEST_TYPES), "User-Agent": USER_AGENT})
        if authorization:
            request.add_unredirected_header("Authorization", authorization)
        try:
            with self._opener.open(request, timeout=_TIMEOUT) as response:
                body = response.read(_MAX_BYTES)
        except OSError as error:
            self.reachable = isinstance(error, HTTPError) and error.code < HTTPStatus.INTERNAL_SERVER_ERROR
            if isinstance(error, HTTPError):
                error.close()
            raise
        self.reachable = True
        return msgspec.json.decode(body)


class _RedirectHandler(HTTPRedirectHandler):
    """Keeps the proxy's password from the target of a redirect, which `NO_PROXY` may exempt from the proxy.

    urllib would copy the header to the new request. It adds the header again if that request uses the proxy.
    """

    def redirect_request(self, req: Request, *arguments: Any, **options: Any) -> Request | None:
        req.remove_header("Proxy-authorization")
        return super().redirect_request(req, *arguments, **options)


def _digest(descriptor: Mapping[str, str]) -> str:
    """Return a descriptor's digest. It is validated because it is untrusted and becomes part of a URL."""
    if not re.fullmatch(r"sha\d+:[0-9a-f]+", descriptor["digest"]):
        raise ValueError("invalid digest")
    return descriptor["digest"]
