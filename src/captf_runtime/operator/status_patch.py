"""Send a status in the form that the installed CRD accepts, which may differ from the generated CRD."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from captf_runtime.client import Conflict, ContextClient, Forbidden, Invalid, NotFound, merge_from
from captf_runtime.objects import Object
from captf_runtime.operator.status_merge import instance_of
from captf_runtime.operator.target import Target
from captf_runtime.resources.encoding import all_fields


def patch_status(client: ContextClient, target: Target, obj: Object, status: Object) -> Object:
    """Change the status of this version of an object. Return the stored object, or `obj` if nothing differs.

    A `Wire` class omits default values. Those that the API server reports as required are added.

    Raises:
        Conflict: The object must be read and its status computed again. That includes the first 404: the read shows
            whether the object or only the subresource is missing, and the conditions lose `observedGeneration`.
    """
    try:
        return _send(client, target, obj, status)
    except Invalid as error:
        required = {cause.field for cause in error.causes if cause.reason == "FieldValueRequired"}
        full = all_fields(instance_of(target.registration.kind, status)) if required else {}
        completed = _with_required(status, full, required)
        if completed == status:
            raise
    return _send(client, target, obj, completed)


def _send(client: ContextClient, target: Target, obj: Object, status: Object) -> Object:
    """Patch the status subresource, or the object itself if the CRD has none."""
    is_equal = status == (obj.get("status") or {})
    if is_equal or not (patch := merge_from(obj, obj | {"status": status}, optimistic_lock=True)):
        return obj
    kind, state = target.registration.kind, target.state
    # The subresource comes first even if it was missing: once it exists, a patch of the object ignores the status.
    with suppress(NotFound):
        stored = client.patch(kind, target.name, patch, target.namespace, subresource="status")
        state.inline_status = None
        return stored
    is_known = state.inline_status is not None
    state.inline_status = (obj.get("spec"), state.spec_generation(obj))
    if not is_known:
        raise Conflict("the status subresource was not found", code=409, reason="Conflict", method="PATCH")
    try:
        return client.patch(kind, target.name, patch, target.namespace)
    except Forbidden as error:
        error.message += "; the CRD has no status subresource"
        raise


def _with_required(value: Any, full: Any, required: set[str], path: str = "status") -> Any:
    """Return `value` with the fields of `full` whose paths, such as `status.nodes[0].ready`, are in `required`."""
    if isinstance(value, dict) and isinstance(full, dict):
        added = {key: inner for key, inner in full.items() if f"{path}.{key}" in required}
        return added | {
            key: _with_required(inner, full.get(key), required, f"{path}.{key}")
            for key, inner in value.items()
        }
    if isinstance(value, list) and isinstance(full, list) and len(value) == len(full):
        return [_with_required(inner, full[at], required, f"{path}[{at}]") for at, inner in enumerate(value)]
    return value
