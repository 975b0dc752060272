"""Apply and delete the objects that a reconciled object owns."""

from __future__ import annotations

from base64 import b64encode
from contextlib import suppress
from hashlib import blake2b
from typing import Final

import msgspec

from captf_runtime.client import Conflict, NotFound, retry_on_conflict
from captf_runtime.client.protocols import PropagationPolicy, ReadWriter
from captf_runtime.controller import TerminalError
from captf_runtime.objects import (
    SECRET,
    Kind,
    Object,
    controller_of,
    has_finalizer,
    is_controlled_by,
    is_deleting,
    metadata,
    name_of,
    namespace_of,
    owner_reference_to,
    resource_version_of,
    uid_of,
)
from captf_runtime.operator.object_state import Address, Applied
from captf_runtime.resources import AlreadyOwned, references_with
from captf_runtime.resources.encoding import unstructured

_NO_SUCH_VERSION: Final = str(2**63 - 1)
"""A resourceVersion that no object has.

The API server ignores the resourceVersion of an apply that creates an object, and rejects an apply to an existing
object of another version. An apply with this version can therefore only create.
"""


class Children:
    """Applies and deletes the objects that a reconciled object owns, during one call of an operator's handler.

    Args:
        field_manager: The field manager for server-side apply.
        previous: What the previous run of the handler applied.

    Attributes:
        applied: What this run has applied so far.
    """

    def __init__(
        self, client: ReadWriter, field_manager: str, owner_kind: Kind, owner: Object, previous: Applied
    ) -> None:
        self.applied: Applied = {}
        self._client, self._field_manager, self._previous = client, field_manager, previous
        self._owner_kind, self._owner = owner_kind, owner

    def apply(self, address: Address, cached: Object, content: object, *, adopt: bool) -> Object:
        """Create or update an owned object with server-side apply.

        `cached` is its version in the cache, or empty. See `Run.apply`.
        """
        kind, namespace, name = address
        desired = _desired_object(address, content)
        owner = owner_reference_to(self._owner, controller=True, block_owner_deletion=True)
        desired["metadata"] = metadata(desired) | {"ownerReferences": references_with(desired, owner)}
        digest = blake2b(msgspec.json.encode(desired), digest_size=32).digest()
        # An apply takes over whatever exists, so it is conditional on the version whose owner was checked. The first
        # attempt assumes that the cache is right, unless the cached child is orphaned. Later attempts read it live.
        candidates = [cached] if not cached or controller_of(cached) else []

        def attempt() -> Object:
            from_cache = bool(candidates)
            current = candidates.pop() if from_cache else self._read_live(kind, name, namespace)
            references_with(current, owner)  # Raises if the child has another controller.
            if current and controller_of(current) is None:
                if not (adopt or self._was_applied_by_us(current)):
                    raise AlreadyOwned(
                        f"{kind.kind} {name} already exists and has no controller: delete it, use another name, or "
                        "take it over with run.apply(..., adopt=True)"
                    )
                if not self._owner_is_live():
                    # The owner was deleted with the Orphan policy, so the child must outlive it.
                    return current
            version = resource_version_of(current) or (_NO_SUCH_VERSION if from_cache else "")
            body = desired | {
                "metadata": desired["metadata"] | ({"resourceVersion": version} if version else {})
            }
            return self._client.patch(
                kind, name, body, namespace, patch_type="apply", field_manager=self._field_manager, force=True
            )

        last = self.applied.get(address) or self._previous.get(address)
        stored = cached if last == (digest, resource_version_of(cached)) else retry_on_conflict(attempt)
        self.applied[address] = (digest, resource_version_of(stored))
        return stored

    def delete(self, address: Address, cached: Object, propagation_policy: PropagationPolicy) -> None:
        """Delete an object that the reconciled object owns.

        `cached` is its version in the cache, or empty. See `Run.delete`.
        """
        kind, namespace, name = address
        if is_deleting(self._owner) and has_finalizer(self._owner, "orphan"):
            return
        # The cache does not have a child yet that this run has just applied.
        current = self._read_live(kind, name, namespace) if self.applied.pop(address, None) else cached
        if is_controlled_by(current, self._owner) and not is_deleting(current):
            with suppress(NotFound, Conflict):  # A conflict means that another object has the name now.
                self._client.delete(
                    kind, name, namespace, propagation_policy=propagation_policy, uid=uid_of(current)
                )

    def _read_live(self, kind: Kind, name: str, namespace: str) -> Object:
        try:
            return self._client.get(kind, name, namespace)
        except NotFound:
            return {}

    def _was_applied_by_us(self, child: Object) -> bool:
        entries = metadata(child).get("managedFields", ())
        return any(
            (each.get("manager"), each.get("operation")) == (self._field_manager, "Apply") for each in entries
        )

    def _owner_is_live(self) -> bool:
        current = self._read_live(self._owner_kind, name_of(self._owner), namespace_of(self._owner))
        return uid_of(current) == uid_of(self._owner) and not is_deleting(current)


def _desired_object(address: Address, content: object) -> Object:
    """Encode the content of a child, and reject the parts that the API server would ignore or misplace."""
    kind, namespace, name = address
    subject = f"cannot apply {kind.kind} {name}"
    try:
        desired = unstructured(content)
    except TypeError as error:
        raise TerminalError(f"{subject}: {error}") from None
    if not isinstance(desired, dict):
        raise TerminalError(
            f"{subject}: the content must be a dict or a model, got a {type(content).__name__}"
        )
    expected = {"apiVersion": kind.api_version, "kind": kind.kind, "name": name, "namespace": namespace}
    for field, value in expected.items():
        given = (desired if field in ("apiVersion", "kind") else metadata(desired)).get(field)
        if given and given != value:
            raise TerminalError(
                f"{subject}: the content has the {field} {given!r}, but the arguments say {value!r}"
            )
    if desired.pop("status", None):
        raise TerminalError(f"{subject}: remove status from the content, because an apply does not write it")
    if kind == SECRET and "stringData" in desired:
        # Server-side apply does not track the keys of the write-only stringData, so it would never remove one.
        texts = desired.pop("stringData")
        if not isinstance(texts, dict) or not all(isinstance(text, str) for text in texts.values()):
            raise TerminalError(f"{subject}: every value of stringData must be a string")
        encoded = {key: b64encode(text.encode()).decode() for key, text in texts.items()}
        desired["data"] = desired.get("data", {}) | encoded
    return desired
