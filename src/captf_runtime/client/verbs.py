"""The Kubernetes API verbs, implemented once on top of an abstract request method."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from typing import Any, TypedDict, TypeVar, Unpack, cast
from urllib.parse import quote, urlencode

import msgspec

from captf_runtime.client.errors import Conflict, Gone, Invalid
from captf_runtime.client.lists import (
    ObjectList,
    RawPage,
    TakeItems,
    decode_page,
    fill_kind,
    split_page,
    stream_items,
)
from captf_runtime.client.owner_changes import owner_changes
from captf_runtime.client.protocols import JsonPatch, PatchType, PropagationPolicy
from captf_runtime.client.transport import LIST_TIMEOUT, READ_TIMEOUT, Cancellation
from captf_runtime.clock import Clock
from captf_runtime.objects import (
    POD,
    Kind,
    Object,
    check_kind,
    metadata,
    name_of,
    namespace_of,
    resource_version_of,
)

PAGE_SIZE = 500

METADATA_ONLY = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_METADATA_ONLY_LIST = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
#: A table with `includeObject=None` is the smallest response that has the object's resourceVersion.
_TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"

_PATCH_TYPES: dict[str, str] = {
    "merge": "application/merge-patch+json",
    "json": "application/json-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    # Server-side apply expects YAML, and JSON is valid YAML.
    "apply": "application/apply-patch+yaml",
}

_JSON = "application/json"
_PLAIN_NAME = re.compile(r"[a-z0-9][-a-z0-9.]*")
# The HTTP method of every other verb is the verb in upper case.
_METHODS = {"create": "POST", "update": "PUT", "deletecollection": "DELETE"}

_decode = cast("Callable[[bytes], Object]", msgspec.json.Decoder(dict).decode)

Query = list[tuple[str, str]]


T = TypeVar("T")
P = TypeVar("P", ObjectList, RawPage)


class ListOptions(TypedDict, total=False):
    """The keyword arguments of `Verbs.list`."""

    label_selector: str
    field_selector: str
    limit: int
    metadata_only: bool
    resource_version: str | None
    timeout: float | None


def object_path(kind: Kind, namespace: str, name: str, subresource: str = "") -> str:
    """Return the URL-quoted path of one object.

    Raises:
        ValueError: The name or a required namespace is empty, or is not a valid path segment. An empty name would
            address the whole collection.
    """
    check_kind(kind)
    if not name:
        raise ValueError(f"{kind.resource}: the name of the object is empty")
    if kind.namespaced and not namespace:
        raise ValueError(f"{kind.resource} {name!r}: the namespace is empty, but the kind is namespaced")
    return kind.path(_segment(kind, namespace), _segment(kind, name), subresource)


def collection_path(kind: Kind, namespace: str = "") -> str:
    """Return the URL-quoted path of a collection. Raises ValueError if the namespace is not a valid path segment."""
    check_kind(kind)
    return kind.path(_segment(kind, namespace))


def _segment(kind: Kind, text: str) -> str:
    """Return a name or a namespace as a URL-quoted path segment."""
    if _PLAIN_NAME.fullmatch(text):
        return text
    if text in (".", "..") or "/" in text:
        raise ValueError(f"{kind.resource}: {text!r} is not a valid name")
    return quote(text, safe="")


class Verbs(ABC):
    """The API operations that `Client` and `ContextClient` share.

    Reads always go to the API server. Writes return the server's response. Arguments are never modified.

    `timeout` is in seconds and limits the whole call, including retries. Without it, each attempt fails after 30
    seconds without data, or 60 seconds for a list.

    Raises:
        ApiError: The request failed. See `captf_runtime.client.errors` for the subclasses.
        ValueError: An argument is invalid. No request was sent.
    """

    _clock: Clock

    @abstractmethod
    def _call(self, method: str, target: str, *, decode: Callable[[bytes], T], **options: Any) -> T:
        """Send a request, retry it where that is safe, and return the decoded response body.

        `options` are `timeout`, `repeat` (False disables retries) and the fields of `transport.Request`.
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
        """Return one object or one of its subresources. With `metadata_only`, return only its metadata."""
        if subresource == "log" and kind == POD:
            raise ValueError(f"pods {name!r}: a log is text, not an object: use client.logs(name, namespace)")
        found = self._call(
            "GET",
            _target(
                object_path(kind, namespace, name, subresource), _non_empty(resourceVersion=resource_version)
            ),
            verb="get",
            headers={"Accept": METADATA_ONLY} if metadata_only else {},
            timeout=timeout,
            decode=_decode,
        )
        return fill_kind(found, kind, metadata_only=metadata_only)

    def logs(
        self,
        name: str,
        namespace: str,
        *,
        container: str = "",
        previous: bool = False,
        tail_lines: int | None = None,
        since_seconds: int | None = None,
        limit_bytes: int | None = None,
        timestamps: bool = False,
        timeout: float | None = None,
    ) -> str:
        """Return the log of a pod's container, like `kubectl logs`. Requires `get` on `pods/log`.

        The whole log is read into memory, so set `tail_lines` or `limit_bytes` if it may be large. Bytes that are
        not valid UTF-8 become U+FFFD.

        Args:
            name: The name of the pod.
            namespace: The namespace of the pod.
            container: The name of the container. Required if the pod has more than one.
            previous: Return the log of the container's previous instance, from before its last restart.
            tail_lines: Return at most this many lines from the end.
            since_seconds: Return only lines that are at most this old.
            limit_bytes: Return at most this many bytes. The last line may be incomplete.
            timestamps: Prefix each line with an RFC 3339 timestamp.
            timeout: The limit for the whole call, in seconds.

        Raises:
            NotFound: The pod does not exist.
            BadRequest: The container does not exist or has not started.
        """
        query = _non_empty(
            container=container, previous="true" if previous else "", timestamps="true" if timestamps else ""
        )
        limits = {"tailLines": tail_lines, "sinceSeconds": since_seconds, "limitBytes": limit_bytes}
        query += [(key, str(value)) for key, value in limits.items() if value is not None]
        return self._call(
            "GET",
            _target(object_path(POD, namespace, name, "log"), query),
            verb="get",
            timeout=timeout,
            decode=lambda data: data.decode("utf-8", "replace"),
        )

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
        """Return all objects that match both selectors, in one namespace or in all namespaces ("").

        The result is a consistent snapshot. It is fetched in pages of `limit` objects, or in one request if `limit`
        is 0. If the continue token expires, the whole list is fetched again in one request.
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
        """Iterate over the pages of a list. Each page is fetched on demand.

        If a page has `restarted` set, discard all earlier pages.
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
        """Iterate over the pages of a list without decoding the items.

        Args:
            repeat: False disables retries.
            cancellation: Lets another thread abort the requests.
            early: Receives batches of items while a large page is still arriving. The page then omits those items.
                Setting this disables retries.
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
                gather=partial(stream_items, take=early) if early else None,
                decode=lambda data: decode(data, restarted),
            )

        # The server serves resourceVersion "0" from its watch cache, where `limit` behaves differently between
        # Kubernetes versions.
        size: Query = [("limit", str(limit))] if limit > 0 and resource_version != "0" else []
        version: Query = [] if resource_version is None else [("resourceVersion", resource_version)]
        if size and resource_version:
            # With a limit, a resourceVersion alone means an exact match, which returns stale data or a 410.
            version.append(("resourceVersionMatch", "NotOlderThan"))
        page = fetch(size + version)
        while True:
            token = page.continue_token
            yield page
            if not token:
                return
            del page  # Free the page before the next one arrives.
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
        metadata_only: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Create an object and return the stored object. A `metadata.resourceVersion` in `obj` is not sent.

        With `metadata_only`, the response has only the object's metadata.
        """
        obj = _with_plain_metadata(obj)
        namespace = namespace or namespace_of(obj)
        if kind.namespaced and not namespace:
            raise ValueError(
                f"{kind.resource} {name_of(obj)!r}: the namespace is empty, but the kind is namespaced"
            )
        body = _with_type_meta(kind, obj)
        if "resourceVersion" in metadata(body):
            body["metadata"] = dict(body["metadata"])
            del body["metadata"]["resourceVersion"]
        path = collection_path(kind, namespace if kind.namespaced else "")
        target = _target(path, _write_options(dry_run, field_manager, field_validation))
        return self._write_object("create", kind, target, body, timeout, metadata_only=metadata_only)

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
        """POST to a subresource, such as the `token` of a ServiceAccount, and return the response."""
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
        """Replace an object, or its `status` or `finalize` subresource, and return the stored object.

        Raises:
            Conflict: `obj` has a `metadata.resourceVersion`, and the object has been modified since that version.
        """
        obj = _with_plain_metadata(obj)
        path = object_path(kind, namespace_of(obj), name_of(obj), subresource)
        target = _target(path, _write_options(dry_run, field_manager, field_validation))
        return self._write_object("update", kind, target, _with_type_meta(kind, obj), timeout)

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
        metadata_only: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Patch an object and return the stored object.

        Args:
            patch: For `merge` (RFC 7386) and `strategic`, the fields to change. For `json` (RFC 6902), the list of
                operations. For `apply` (server-side apply), all fields that `field_manager` owns.
            force: With `apply`, take ownership of fields that conflict with other field managers.
            metadata_only: Return only the object's metadata.
        """
        if (patch_type == "json") != isinstance(patch, list):
            raise ValueError(
                f"{kind.resource} {name!r}: a json patch must be a list of operations, and any other patch a dict"
            )
        if patch_type == "apply" and not field_manager:
            raise ValueError(f"{kind.resource} {name!r}: server-side apply requires a field_manager")
        if force and patch_type != "apply":
            raise ValueError(f'{kind.resource} {name!r}: force requires patch_type="apply"')
        patch = patch if isinstance(patch, list) else _with_plain_metadata(patch)
        body: Object | JsonPatch = patch
        if patch_type == "apply" and isinstance(patch, dict):
            body = {**_with_type_meta(kind, patch), "metadata": {"name": name, **metadata(patch)}}
        query = _write_options(dry_run, field_manager, field_validation)
        if force:
            query.append(("force", "true"))
        target = _target(object_path(kind, namespace, name, subresource), query)
        media = _PATCH_TYPES[patch_type]
        return self._write_object("patch", kind, target, body, timeout, media, metadata_only=metadata_only)

    def set_owner_references(self, kind: Kind, obj: Object, references: Sequence[Object]) -> Object:
        """Replace the owner references of an object that has many. Only the changed entries are transferred.

        References are compared by UID, and new ones are appended. The request also clears `metadata.managedFields`,
        which repeats every UID, so do not use it for an object that a client manages with server-side apply.

        Returns:
            A copy of `obj` with its new references and resourceVersion. Changes by mutating webhooks are not shown.

        Raises:
            Conflict: The object has been modified since `obj` was read.
        """
        version = resource_version_of(obj)
        changes, result = owner_changes(metadata(obj).get("ownerReferences") or (), references)
        patch = [
            {"op": "test", "path": "/metadata/resourceVersion", "value": version},
            {"op": "add", "path": "/metadata/managedFields", "value": [{}]},
            *changes,
        ]
        path = object_path(kind, namespace_of(obj), name_of(obj))
        target = _target(path, [("includeObject", "None")])
        try:
            table = self._write("patch", target, patch, None, _PATCH_TYPES["json"], accept=_TABLE)
        except Invalid as error:
            # The server reports a failed test and an invalid object with the same status code.
            live = self._call("GET", path, verb="get", headers={"Accept": METADATA_ONLY}, decode=_decode)
            if resource_version_of(live) == version:
                raise
            raise Conflict(f"{kind.resource} {name_of(obj)!r} was modified after it was read") from error
        stored = {**metadata(obj), "ownerReferences": result, "resourceVersion": resource_version_of(table)}
        stored.pop("managedFields", None)
        return {**obj, "metadata": stored}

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
        metadata_only: bool = False,
        timeout: float | None = None,
    ) -> Object:
        """Delete an object. Return a `Status`, or the object if its deletion is still pending, as with finalizers.

        Args:
            propagation_policy: How dependents are deleted. It is required because the server's default differs by kind.
            uid, resource_version: Preconditions. If the object does not match them, the call raises `Conflict`.
            metadata_only: Return only the metadata of an object whose deletion is pending.
        """
        options = _delete_options(propagation_policy, dry_run)
        if preconditions := _non_empty(uid=uid, resourceVersion=resource_version):
            options["preconditions"] = dict(preconditions)
        if grace_period_seconds is not None:
            options["gracePeriodSeconds"] = grace_period_seconds
        accept = METADATA_ONLY if metadata_only else ""
        return self._write("delete", object_path(kind, namespace, name), options, timeout, accept=accept)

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
        """Delete all objects in one namespace that match both selectors, and return the server's response."""
        if kind.namespaced and not namespace:
            raise ValueError(
                f"{kind.resource}: the namespace is empty, but delete_collection needs one namespace"
            )
        target = _target(collection_path(kind, namespace), selector_query(label_selector, field_selector))
        return self._write("deletecollection", target, _delete_options(propagation_policy, dry_run), timeout)

    def _write_object(
        self,
        verb: str,
        kind: Kind,
        target: str,
        body: object,
        timeout: float | None,
        media: str = _JSON,
        *,
        metadata_only: bool = False,
    ) -> Object:
        stored = self._write(
            verb, target, body, timeout, media, accept=METADATA_ONLY if metadata_only else ""
        )
        return fill_kind(stored, kind, metadata_only=metadata_only)

    def _write(
        self,
        verb: str,
        target: str,
        body: object,
        timeout: float | None,
        media: str = _JSON,
        accept: str = "",
    ) -> Object:
        return self._call(
            _METHODS.get(verb) or verb.upper(),
            target,
            verb=verb,
            body=_encode(body),
            headers={"Content-Type": media} | ({"Accept": accept} if accept else {}),
            timeout=timeout,
            read_timeout=LIST_TIMEOUT if verb == "deletecollection" else READ_TIMEOUT,
            decode=_decode,
        )


def _dump_model(value: Any) -> Any:
    """Convert a pydantic model, such as a model of the official client, to JSON-compatible data."""
    if not hasattr(value, "model_dump"):
        raise TypeError(f"a value of type {type(value).__name__} cannot be encoded as JSON")
    return value.model_dump(mode="json", by_alias=True, exclude_none=True)


_encode = msgspec.json.Encoder(enc_hook=_dump_model).encode


def _with_plain_metadata(obj: Object) -> Object:
    """Convert an object or its metadata from a model to a dict. The encoder converts models that are deeper."""
    if hasattr(obj, "model_dump"):
        return cast(Object, _dump_model(obj))
    if hasattr(obj.get("metadata"), "model_dump"):
        return {**obj, "metadata": _dump_model(obj["metadata"])}
    return obj


def _with_type_meta(kind: Kind, obj: Object) -> Object:
    """Return a shallow copy of the object with `apiVersion` and `kind` set."""
    return {
        **obj,
        "apiVersion": obj.get("apiVersion") or kind.api_version,
        "kind": obj.get("kind") or kind.kind,
    }


def _target(path: str, query: Query) -> str:
    return f"{path}?{_encode_query(*query)}" if query else path


@lru_cache(64)  # Most writes of a program have the same query.
def _encode_query(*query: tuple[str, str]) -> str:
    return urlencode(query)


def _non_empty(**values: str | None) -> Query:
    return [(name, value) for name, value in values.items() if value]


def selector_query(label_selector: str, field_selector: str) -> Query:
    """Return the query parameters for the selectors that are not empty."""
    return _non_empty(labelSelector=label_selector, fieldSelector=field_selector)


def _write_options(dry_run: bool, field_manager: str | None, field_validation: str | None) -> Query:
    return _non_empty(
        dryRun="All" if dry_run else "", fieldManager=field_manager, fieldValidation=field_validation
    )


def _delete_options(propagation_policy: PropagationPolicy, dry_run: bool) -> Object:
    options = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": propagation_policy}
    return {**options, "dryRun": ["All"]} if dry_run else options
