"""Send a status in the form that the installed CRD accepts, which may differ from the generated CRD."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from captf_runtime.client import (
    Conflict,
    ContextClient,
    Forbidden,
    Invalid,
    NotFound,
    merge_from,
    patch_object,
)
from captf_runtime.objects import Object, name_of, namespace_of
from captf_runtime.operator.object_state import ObjectState
from captf_runtime.resources import Resource
from captf_runtime.resources.encoding import all_fields


def patch_status(
    client: ContextClient, kind: Resource[Any, Any], obj: Object, status: Object, state: ObjectState
) -> Object:
    """Change the status of this version of an object. Return the stored object, or `obj` if nothing differs.

    A `Wire` class omits default values. Those that the API server reports as required are added. Without a status
    subresource, the object itself is patched.

    Raises:
        Conflict: The object must be read and its status computed again. That includes the first 404, after which the
            read shows whether the object or only the subresource is missing.
    """

    def send(after: Object) -> Object:
        # The subresource comes first even if it was missing: once it exists, a patch of the object ignores the status.
        with suppress(NotFound):
            stored = patch_object(client, kind, obj, after, optimistic_lock=True)
            if stored is not obj:
                state.inline_status = None
            return stored
        is_known = state.inline_status is not None
        state.inline_status = (obj.get("spec"), state.spec_generation(obj))
        if not is_known:
            raise Conflict(
                "the status subresource was not found", code=409, reason="Conflict", method="PATCH"
            )
        patch = merge_from(obj, after, optimistic_lock=True)
        try:
            return client.patch(kind, name_of(obj), patch, namespace_of(obj))
        except Forbidden as error:
            error.message += "; the CRD has no status subresource"
            raise

    after = obj | {"status": status}
    try:
        return send(after)
    except Invalid as error:
        required = {cause.field for cause in error.causes if cause.reason == "FieldValueRequired"}
        completed = (
            _with_required(status, all_fields(kind.typed(after).status), required) if required else status
        )
        if completed == status:
            raise
    return send(obj | {"status": completed})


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
