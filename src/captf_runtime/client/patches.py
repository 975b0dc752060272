"""Computes JSON merge patches from two versions of an object, and adds and removes finalizers."""

from __future__ import annotations

from typing import Any

from captf_runtime.client.errors import NotFound
from captf_runtime.client.protocols import Writer
from captf_runtime.objects import (
    Kind,
    Object,
    finalizers_of,
    is_deleting,
    name_of,
    namespace_of,
    resource_version_of,
)


def merge_from(before: Object, after: Object, *, optimistic_lock: bool = False) -> Object:
    """Return the minimal JSON merge patch (RFC 7386) that turns `before` into `after`.

    A removed key and a value of None both become `null`, which deletes the key. Lists are replaced entirely.

    Args:
        optimistic_lock: Include the resourceVersion of `before`, so that the server rejects the patch with a
            conflict if the object has been modified.

    Returns:
        The patch. It is `{}` if the objects are equal, even with `optimistic_lock`.

    Raises:
        ValueError: `optimistic_lock` is set and `before` has no resourceVersion.
    """
    patch = _difference(before, after)
    patch_metadata = patch.get("metadata")
    if isinstance(patch_metadata, dict):
        # A resourceVersion in the patch would act as an unintended optimistic lock.
        patch_metadata.pop("resourceVersion", None)
        if not patch_metadata:
            del patch["metadata"]
    if patch and optimistic_lock:
        _lock(patch, resource_version_of(before))
    return patch


def _difference(before: Object, after: Object) -> Object:
    """Return the merge patch between two dictionaries. Values that both share are not traversed."""
    patch: Object = {}
    for key in before.keys() - after.keys():
        if before[key] is not None:
            patch[key] = None
    for key, new in after.items():
        old = before.get(key)
        if old is new:
            continue
        if isinstance(old, dict) and isinstance(new, dict):
            if inner := _difference(old, new):
                patch[key] = inner
        elif not _same(old, new):
            patch[key] = _difference({}, new) if isinstance(new, dict) else new
    return patch


def _same(old: Any, new: Any) -> bool:
    """Compare two values as JSON: True differs from 1, and 1 equals 1.0."""
    if old is new:
        return True
    if old != new:
        return False
    # Python considers the values equal. They differ as JSON only if a boolean stands in place of a number.
    if isinstance(old, dict):
        return all(_same(value, new[key]) for key, value in old.items())
    if isinstance(old, list):
        return all(map(_same, old, new))
    return isinstance(old, bool) == isinstance(new, bool)


def _lock(patch: Object, resource_version: str) -> None:
    if not resource_version:
        raise ValueError("an optimistic lock needs metadata.resourceVersion: read the object from the server")
    patch.setdefault("metadata", {})["resourceVersion"] = resource_version


def patch_object(
    client: Writer,
    kind: Kind,
    before: Object,
    after: Object,
    *,
    optimistic_lock: bool | None = None,
    field_manager: str | None = None,
) -> Object:
    """Write the differences between two versions of an object in at most two requests.

    The first request patches everything outside `status`, and the second patches the status subresource. Keep the
    object as it was read (`before`), modify a deep copy (`after`), and call this once at the end of the reconcile.

    Args:
        optimistic_lock: If True, each request fails with `Conflict` if another client has modified the object. A
            change to the finalizers is always locked, because the patch replaces the whole list and could otherwise
            drop a finalizer that was added concurrently.

    Returns:
        The object from the last response, or `before` if there was no difference.

    Raises:
        ApiError: A request failed. A `NotFound` for the status is ignored if the first request completed the
            object's deletion by removing its last finalizer.
        ValueError: A lock is required and `before` has no resourceVersion.
    """
    name, namespace = name_of(before), namespace_of(before)
    main_before, main_after = _outside_status(before), _outside_status(after)
    finalizers_changed = finalizers_of(before) != finalizers_of(after)
    main = merge_from(main_before, main_after, optimistic_lock=bool(optimistic_lock) or finalizers_changed)
    status = merge_from({"status": before.get("status") or {}}, {"status": after.get("status") or {}})
    stored = before
    if main:
        stored = client.patch(kind, name, main, namespace, field_manager=field_manager)
    if not status:
        return stored
    if optimistic_lock:
        _lock(status, resource_version_of(stored))
    try:
        return client.patch(kind, name, status, namespace, subresource="status", field_manager=field_manager)
    except NotFound:
        deleted = is_deleting(before) and bool(finalizers_of(before)) and not finalizers_of(after)
        if main and deleted:
            return stored
        raise


def _outside_status(obj: Object) -> Object:
    return {key: value for key, value in obj.items() if key != "status"}


def add_finalizer(client: Writer, kind: Kind, obj: Object, finalizer: str) -> Object:
    """Add a finalizer and return the updated object. No request is sent if `obj` already has the finalizer.

    Raises:
        Conflict: The object was modified after it was read.
        ApiError: The request failed for another reason.
    """
    present = finalizers_of(obj)
    if finalizer in present:
        return obj
    return _set_finalizers(client, kind, obj, [*present, finalizer])


def remove_finalizer(client: Writer, kind: Kind, obj: Object, finalizer: str) -> Object:
    """Remove a finalizer and return the updated object. No request is sent if `obj` does not have the finalizer.

    If the write deletes the object, the result has its previous resourceVersion. To wait for the cache in that case,
    use `Cache.wait_for_deleted`.

    Raises:
        Conflict: The object was modified after it was read.
        ApiError: The request failed for another reason.
    """
    present = finalizers_of(obj)
    if finalizer not in present:
        return obj
    return _set_finalizers(client, kind, obj, [item for item in present if item != finalizer])


def _set_finalizers(client: Writer, kind: Kind, obj: Object, finalizers: list[str]) -> Object:
    patch: Object = {"metadata": {"finalizers": finalizers or None}}
    _lock(patch, resource_version_of(obj))
    return client.patch(kind, name_of(obj), patch, namespace_of(obj))
