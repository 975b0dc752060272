"""The verbs of the API, written once over an abstract request."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypedDict, TypeVar, Unpack, cast
from urllib.parse import quote, urlencode

import msgspec

from captf_runtime.client.errors import Gone
from captf_runtime.client.lists import (
    ObjectList,
    RawPage,
    TakeItems,
    decode_page,
    fill_kind,
    sift,
    split_page,
)
from captf_runtime.client.protocols import JsonPatch, PatchType, PropagationPolicy
from captf_runtime.client.transport import LIST_TIMEOUT, READ_TIMEOUT, Cancellation
from captf_runtime.clock import Clock
from captf_runtime.objects import Kind, Object, check_kind, metadata, name_of, namespace_of

PAGE_SIZE = 500

METADATA_ONLY = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_METADATA_ONLY_LIST = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

_PATCH_TYPES: dict[str, str] = {
    "merge": "application/merge-patch+json",
    "json": "application/json-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    # Apply takes YAML, of which JSON is a part.
    "apply": "application/apply-patch+yaml",
}

_JSON = "application/json"
_METHODS = {"create": "POST", "update": "PUT", "deletecollection": "DELETE"}  # others: their own name

_encode = msgspec.json.Encoder().encode
_decode = cast("Callable[[bytes], Object]", msgspec.json.Decoder(dict).decode)

Query = list[tuple[str, str]]


T = TypeVar("T")
P = TypeVar("P", ObjectList, RawPage)


class ListOptions(TypedDict, total=False):
    """The options of `Verbs.list`."""

    label_selector: str
    field_selector: str
    limit: int
    metadata_only: bool
    resource_version: str | None
    timeout: float | None


def object_path(kind: Kind, namespace: str, name: str, subresource: str = "") -> str:
    """Return the path of one object, quoted.

    Raises:
        ValueError: name or namespace is missing or cannot be part of a path. Without this check an empty
            name would address the whole collection.
    """
    check_kind(kind)
    if not name:
        raise ValueError(f"{kind.resource}: the name of the object is empty")
    if kind.namespaced and not namespace:
        raise ValueError(f"{kind.resource} {name!r}: the namespace is empty, and the kind is namespaced")
    return kind.path(_segment(kind, namespace), _segment(kind, name), subresource)


def collection_path(kind: Kind, namespace: str = "") -> str:
    """Return the path of a collection, quoted. Raises ValueError for a namespace that is no path segment."""
    check_kind(kind)
    return kind.path(_segment(kind, namespace))


def _segment(kind: Kind, text: str) -> str:
    if text in (".", "..") or "/" in text:
        raise ValueError(f"{kind.resource}: {text!r} is not a valid name")
    return quote(text, safe="")


class Verbs(ABC):
    """Everything that can be asked of the API server.

    Flow: `get` and `list` read from the server, `create`, `update`, `patch` and `delete` change it and
    return its answer. Objects passed in are never changed.

    Timeouts: `timeout` is in seconds and bounds the whole call with its repetitions; without it each
    attempt may take 30 s (lists 60 s).

    Raises:
        ApiError: by class, see `captf_runtime.client.errors`.
        ValueError: an argument cannot be right; nothing was sent.
    """

    _clock: Clock

    @abstractmethod
    def _call(self, method: str, target: str, *, decode: Callable[[bytes], T], **options: Any) -> T:
        """Send a request, repeated where that is safe, and return its decoded answer; raise otherwise.

        The options are `timeout`, `repeat` and the fields of a `Request`.
        """

    # Reads ------------------------------------------------------------------------------------------

    def get(
        self,
        kind: Kind,
        name: str,
        namespace: str = "",
        *,
        subresource: str = "",
        metadata_only: bool = False,
        resource_version: str | None = None,
        timeout: float | None = None,
    ) -> Object:
        """Read one object. With `metadata_only` the server sends nothing but its metadata."""
        found = self._call(
            "GET",
            _target(
                object_path(kind, namespace, name, subresource), _given(resourceVersion=resource_version)
            ),
            verb="get",
            headers={"Accept": METADATA_ONLY} if metadata_only else {},
            timeout=timeout,
            decode=_decode,
        )
        return fill_kind(found, kind, metadata_only=metadata_only)

    def list(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        label_selector: str = "",
        field_selector: str = "",
        limit: int = PAGE_SIZE,
        metadata_only: bool = False,
        resource_version: str | None = None,
        timeout: float | None = None,
    ) -> ObjectList:
        """Read all objects of a namespace ("" for all namespaces) that both selectors match.

        The list is consistent: all of it is of one version. It is fetched in pages of `limit` (0 for one
        request); when a page has expired meanwhile, everything is read again in one request.
        """
        found: JsonPatch = []
        version = ""
        for page in self.pages(
            kind,
            namespace,
            label_selector=label_selector,
            field_selector=field_selector,
            limit=limit,
            metadata_only=metadata_only,
            resource_version=resource_version,
            timeout=timeout,
        ):
            if page.restarted or not version:
                found, version = page.items, page.resource_version
            else:
                found.extend(page.items)
        return ObjectList(found, version)

    def pages(self, kind: Kind, namespace: str = "", **options: Unpack[ListOptions]) -> Iterator[ObjectList]:
        """Read a list page by page, each decoded when it is asked for.

        A page with `restarted` set replaces all pages before it.
        """
        metadata_only = options.get("metadata_only", False)

        def decode(data: bytes, restarted: bool) -> ObjectList:
            return decode_page(data, kind, metadata_only=metadata_only, restarted=restarted)

        return self._pages(kind, namespace, decode, **options)

    def raw_pages(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        repeat: bool = True,
        cancellation: Cancellation | None = None,
        early: TakeItems | None = None,
        **options: Unpack[ListOptions],
    ) -> Iterator[RawPage]:
        """Read a list page by page without decoding the items.

        Args:
            repeat: False when no request should be repeated.
            cancellation: lets another thread end the requests.
            early: is handed items while a long page arrives, which then comes without them. Nothing is repeated.
        """
        return self._pages(
            kind,
            namespace,
            split_page,
            early,
            repeat=repeat and not early,
            cancellation=cancellation,
            **options,
        )

    def _pages(
        self,
        kind: Kind,
        namespace: str,
        decode: Callable[[bytes, bool], P],
        early: TakeItems | None = None,
        *,
        label_selector: str = "",
        field_selector: str = "",
        limit: int = PAGE_SIZE,
        metadata_only: bool = False,
        resource_version: str | None = None,
        timeout: float | None = None,
        repeat: bool = True,
        cancellation: Cancellation | None = None,
    ) -> Iterator[P]:
        path = collection_path(kind, namespace)
        selectors = selector_query(label_selector, field_selector)
        deadline = None if timeout is None else self._clock.monotonic() + timeout

        def fetch(query: Query, *, restarted: bool = False) -> P:
            return self._call(
                "GET",
                _target(path, selectors + query),
                verb="list",
                headers={"Accept": _METADATA_ONLY_LIST} if metadata_only else {},
                timeout=None if deadline is None else max(deadline - self._clock.monotonic(), 0.0),
                read_timeout=LIST_TIMEOUT,
                repeat=repeat,
                cancellation=cancellation,
                gather=partial(sift, take=early) if early else None,
                decode=lambda data: decode(data, restarted),
            )

        # Version "0" is answered from the server's cache, which knows no pages and ignores the limit in
        # ways that differ between versions.
        size: Query = [("limit", str(limit))] if limit > 0 and resource_version != "0" else []
        version: Query = [] if resource_version is None else [("resourceVersion", resource_version)]
        if size and resource_version:
            # Beside a limit, a version alone means exactly that one: old content, or a 410.
            version.append(("resourceVersionMatch", "NotOlderThan"))
        page = fetch(size + version)
        while True:
            token = page.continue_token
            yield page
            if not token:
                return
            del page  # its memory must be free before the next one arrives
            try:
                page = fetch([("continue", token), *size])
            except Gone:
                yield fetch([], restarted=True)
                return

    # Writes -----------------------------------------------------------------------------------------

    def create(
        self,
        kind: Kind,
        obj: Object,
        namespace: str = "",
        *,
        dry_run: bool = False,
        field_manager: str | None = None,
        field_validation: str | None = None,
        timeout: float | None = None,
    ) -> Object:
        """Create an object and return what the server stored. `metadata.resourceVersion` is left out."""
        namespace = namespace or namespace_of(obj)
        if kind.namespaced and not namespace:
            raise ValueError(
                f"{kind.resource} {name_of(obj)!r}: the namespace is empty, and the kind is namespaced"
            )
        body = _typed(kind, obj)
        if "resourceVersion" in metadata(body):
            body["metadata"] = dict(body["metadata"])
            del body["metadata"]["resourceVersion"]
        path = collection_path(kind, namespace if kind.namespaced else "")
        target = _target(path, _write_options(dry_run, field_manager, field_validation))
        return fill_kind(self._write("create", target, body, timeout), kind)

    def create_subresource(
        self,
        kind: Kind,
        name: str,
        subresource: str,
        body: Object,
        namespace: str = "",
        *,
        dry_run: bool = False,
        field_manager: str | None = None,
        timeout: float | None = None,
    ) -> Object:
        """POST to a subresource, such as `token` of a ServiceAccount, and return the answer."""
        if not subresource:
            raise ValueError(f"{kind.resource} {name!r}: the subresource is empty")
        path = object_path(kind, namespace, name, subresource)
        return self._write(
            "create", _target(path, _write_options(dry_run, field_manager, None)), body, timeout
        )

    def update(
        self,
        kind: Kind,
        obj: Object,
        *,
        subresource: str = "",
        dry_run: bool = False,
        field_manager: str | None = None,
        field_validation: str | None = None,
        timeout: float | None = None,
    ) -> Object:
        """Replace an object (or its subresource `status` or `finalize`) and return what the server stored.

        With a `metadata.resourceVersion` the server refuses (`Conflict`) when the object has changed since.
        """
        path = object_path(kind, namespace_of(obj), name_of(obj), subresource)
        target = _target(path, _write_options(dry_run, field_manager, field_validation))
        return fill_kind(self._write("update", target, _typed(kind, obj), timeout), kind)

    def patch(
        self,
        kind: Kind,
        name: str,
        patch: Object | JsonPatch,
        namespace: str = "",
        *,
        patch_type: PatchType = "merge",
        subresource: str = "",
        field_manager: str | None = None,
        force: bool = False,
        field_validation: str | None = None,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Change parts of an object and return what the server stored.

        Args:
            patch: for `merge` (RFC 7386) and `strategic` the changed part of the object; for `json` (RFC
                6902) the list of operations; for `apply` the fields that `field_manager` wants to own.
            force: for `apply` only: take fields from other managers.
        """
        if (patch_type == "json") != isinstance(patch, list):
            raise ValueError(
                f"{kind.resource} {name!r}: a json patch is a list of operations, others are objects"
            )
        if patch_type == "apply" and not field_manager:
            raise ValueError(f"{kind.resource} {name!r}: an apply needs a field_manager")
        if force and patch_type != "apply":
            raise ValueError(f"{kind.resource} {name!r}: force belongs to apply only")
        body: Object | JsonPatch = patch
        if patch_type == "apply" and isinstance(patch, dict):
            body = {**_typed(kind, patch), "metadata": {"name": name, **metadata(patch)}}
        query = _write_options(dry_run, field_manager, field_validation)
        if force:
            query.append(("force", "true"))
        target = _target(object_path(kind, namespace, name, subresource), query)
        return fill_kind(self._write("patch", target, body, timeout, _PATCH_TYPES[patch_type]), kind)

    def delete(
        self,
        kind: Kind,
        name: str,
        namespace: str = "",
        *,
        propagation_policy: PropagationPolicy,
        uid: str | None = None,
        resource_version: str | None = None,
        grace_period_seconds: int | None = None,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Delete an object; returns the answer: a `Status`, or the object when it waits for finalizers.

        Args:
            propagation_policy: what happens to dependents; always explicit, because the server's default
                differs between kinds.
            uid, resource_version: refuse (`Conflict`) to delete anything else.
        """
        options = _delete_options(propagation_policy, dry_run)
        if preconditions := _given(uid=uid, resourceVersion=resource_version):
            options["preconditions"] = dict(preconditions)
        if grace_period_seconds is not None:
            options["gracePeriodSeconds"] = grace_period_seconds
        return self._write("delete", object_path(kind, namespace, name), options, timeout)

    def delete_collection(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        propagation_policy: PropagationPolicy,
        label_selector: str = "",
        field_selector: str = "",
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Delete all objects of a namespace that both selectors match; returns the server's answer."""
        if kind.namespaced and not namespace:
            raise ValueError(f"{kind.resource}: a collection is deleted in one namespace, and none is given")
        target = _target(collection_path(kind, namespace), selector_query(label_selector, field_selector))
        return self._write("deletecollection", target, _delete_options(propagation_policy, dry_run), timeout)

    def _write(
        self, verb: str, target: str, body: object, timeout: float | None, media: str = _JSON
    ) -> Object:
        return self._call(
            _METHODS.get(verb) or verb.upper(),
            target,
            verb=verb,
            body=_encode(body),
            headers={"Content-Type": media},
            timeout=timeout,
            read_timeout=LIST_TIMEOUT if verb == "deletecollection" else READ_TIMEOUT,
            decode=_decode,
        )


def _typed(kind: Kind, obj: Object) -> Object:
    """Return a shallow copy that bears the kind."""
    return {
        **obj,
        "apiVersion": obj.get("apiVersion") or kind.api_version,
        "kind": obj.get("kind") or kind.kind,
    }


def _target(path: str, query: Query) -> str:
    return f"{path}?{urlencode(query)}" if query else path


def _given(**values: str | None) -> Query:
    return [(name, value) for name, value in values.items() if value]


def selector_query(label_selector: str, field_selector: str) -> Query:
    """Return the part of a query that selects."""
    return _given(labelSelector=label_selector, fieldSelector=field_selector)


def _write_options(dry_run: bool, field_manager: str | None, field_validation: str | None) -> Query:
    return _given(
        dryRun="All" if dry_run else "", fieldManager=field_manager, fieldValidation=field_validation
    )


def _delete_options(propagation_policy: PropagationPolicy, dry_run: bool) -> Object:
    options = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": propagation_policy}
    return {**options, "dryRun": ["All"]} if dry_run else options
