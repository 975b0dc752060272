"""Loads and stores the ledger. These are the only functions that read or write its copies."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar

from captf_controllers.api import labels, names
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.owner import Owner
from captf_controllers.ledger import transitions
from captf_controllers.ledger.encoding import (
    Annotations,
    decode_durable,
    decode_inputs,
    decode_marks,
    encode_annotations,
    encode_data,
    encode_marks,
)
from captf_controllers.ledger.marks import generated_spec_fields
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs, StoredInputs, VerifiedValues
from captf_runtime.client import Reader
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, is_deleting, name_of, namespace_of, resource_version_of

T = TypeVar("T")


def from_object(owner: Owner, obj: Mapping[str, Any], *, state_checked: bool) -> Ledger:
    """Return the part of the ledger that is stored on the object, as if its Secrets were missing. This is pure.

    Args:
        state_checked: whether an earlier reconcile of this object has read its state.
    """
    initialization = (obj.get("status") or {}).get("initialization") or {}
    return Ledger(
        owner,
        marks=decode_marks(obj),
        provisioned=bool(initialization.get("provisioned")),
        spec_has_outputs=not state_checked and bool(generated_spec_fields(obj)),
        terminating=is_deleting(obj),
    )


def load(client: Reader, on_object: Ledger, *, job_running: bool = False) -> Ledger:
    """Complete the result of `from_object` with the current durable and applied inputs Secrets.

    Raises:
        ApiError: a read failed with an error other than NotFound.
    """
    owner, durable, applied = on_object.owner, None, None
    with suppress(NotFound):
        durable = decode_durable(client.get(SECRET, _durable_name(owner), owner.namespace))
    with suppress(NotFound):
        applied = decode_inputs(client.get(SECRET, _applied_name(owner), owner.namespace))
    return replace(on_object, durable=durable, applied=applied, job_running=job_running)


def applied_settings(reader: Reader, owner: Owner) -> StoredInputs | None:
    """Return the applied inputs of an object, or None if it has none. From a cache, they have no files."""
    try:
        return decode_inputs(reader.get(SECRET, _applied_name(owner), owner.namespace))
    except NotFound:
        return None


def verified_values(reader: Reader, owner: Owner) -> VerifiedValues | None:
    """Return the verified values of another object, or None if it has none."""
    try:
        return decode_durable(reader.get(SECRET, _durable_name(owner), owner.namespace)).verified
    except NotFound:
        return None


def inputs_in_secret(reader: Reader, secret: Mapping[str, Any]) -> list[RunInputs]:
    """Return the inputs in a durable or applied inputs Secret whose identity and Job environment a destroy may need.

    `secret` may be metadata only. Its data is read only after a failed apply, when it may also hold the inputs of an
    earlier apply.
    """
    found = decode_durable(secret)
    if found.may_have_applied:
        with suppress(NotFound):
            if earlier := decode_durable(reader.get(SECRET, name_of(secret), namespace_of(secret))).earlier:
                return [found, earlier]
    return [found]


def store(client: Verbs, old: Ledger, new: Ledger, annotate: Callable[[Annotations], None]) -> Ledger:
    """Write the difference between two ledgers, and return the ledger as it is stored now.

    The order is: the applied inputs, the durable inputs, the annotations of the object. A crash between two writes
    is safe, because an earlier copy never depends on a later one. For example, the durable inputs stop showing an
    unfinished apply only after the applied inputs show its success. Equal ledgers cause no request.

    Args:
        annotate: is called once with the changed annotations of the object, which may be none. It may defer the write
            to the end of the reconcile.

    Raises:
        ApiError: a write failed, and the later writes were skipped. A conflict means that a Secret whose inputs are
            replaced has changed since `old` was loaded.
    """
    owner = new.owner
    if new.applied is not None and new.applied != old.applied:
        stored = _write(client, owner, _applied_name(owner), old.applied, new.applied)
        new = replace(new, applied=decode_inputs(stored) if stored else None)
    if new.durable is not None and new.durable != old.durable:
        stored = _write(client, owner, _durable_name(owner), old.durable, new.durable)
        new = replace(new, durable=decode_durable(stored)) if stored else transitions.durable_inputs_lost(new)
    annotate({} if new.marks == old.marks else _difference(encode_marks(old.marks), encode_marks(new.marks)))
    return new


def _write(
    client: Verbs, owner: Owner, name: str, old: StoredInputs | None, new: StoredInputs
) -> Object | None:
    """Create or patch a Secret, and return it.

    The Secret may have been deleted since it was read. A change of its inputs then raises `NotFound`. A change of only
    its other facts returns None.
    """
    annotations, data = encode_annotations(new), encode_data(new)
    if old is None:
        secret = owned_secret(owner, name, without_none(_base64(data)))
        secret["metadata"] |= {"annotations": without_none(annotations), "finalizers": [STATE_PROTECTION]}
        return client.create(SECRET, secret, owner.namespace)
    patch: Object = {"metadata": {"annotations": _difference(encode_annotations(old), annotations)}}
    if changed := _difference(encode_data(old), data):
        patch["data"] = _base64(changed)
    if old.run_fields() == new.run_fields():
        # The patch has no precondition, because it sets only the facts that changed.
        with suppress(NotFound):
            return client.patch(SECRET, name, patch, owner.namespace)
        return None
    patch["data"] = {key: None for key in old.data_keys if data.get(key) is None} | patch.get("data", {})
    patch["metadata"] |= {"resourceVersion": resource_version_of(old.secret), **_ownership(owner)}
    return client.patch(SECRET, name, patch, owner.namespace)


def owned_secret(owner: Owner, name: str, data: Mapping[str, str]) -> Object:
    """Build a Secret that the object owns and that is garbage collected with it. `data` is base64-encoded."""
    metadata = {"name": name, "namespace": owner.namespace, **_ownership(owner)}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": dict(data)}


def without_none(items: Mapping[str, str | None]) -> dict[str, str]:
    """Return the items that are present, for an object that is created and not patched."""
    return {key: value for key, value in items.items() if value is not None}


def _ownership(owner: Owner) -> Object:
    return {
        "labels": {labels.MANAGED: labels.TRUE, **names.owner_labels(owner.kind, owner.name)},
        "ownerReferences": [owner.reference().to_dict()],
    }


def _difference(old: Mapping[str, T], new: Mapping[str, T]) -> dict[str, T]:
    return {key: value for key, value in new.items() if old.get(key) != value}


def _base64(data: Mapping[str, bytes | None]) -> dict[str, str | None]:
    return {key: None if value is None else base64.b64encode(value).decode() for key, value in data.items()}


def _durable_name(owner: Owner) -> str:
    return names.durable_inputs_secret(owner.kind, owner.name)


def _applied_name(owner: Owner) -> str:
    return names.applied_inputs_secret(owner.kind, owner.name)
