"""The stored form of a cached object: the server's JSON bytes and a small decoded header.

A decoded object takes about ten times the memory of its JSON, and one caller could corrupt it for all others. The
cache therefore decodes only the metadata that selectors, indexes and predicates need.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import cast

import msgspec

from captf_runtime.cache.shorthand import Shorthand
from captf_runtime.client.lists import fill_kind
from captf_runtime.client.nesting import TooDeep, cut, is_deep
from captf_runtime.objects import Kind, Object, ObjectKey, OwnerReference

# Intern the namespaces, labels and owners that many objects share. Python 3.12 never frees interned strings, so a
# bounded cache replaces sys.intern on that version.
_shared: Callable[[str], str] = lru_cache(4096)(str) if sys.version_info[:2] == (3, 12) else sys.intern


class Header(msgspec.Struct, frozen=True, gc=False, eq=False):
    """The metadata of a cached object that is available without decoding the object. Immutable.

    Attributes:
        namespace: "" for cluster-scoped objects.
        generation: 0 for kinds that have no generation.
        labels: A read-only mapping, which objects with equal labels may share.
        deletion_timestamp: An RFC 3339 timestamp, or "" if the object is not being deleted.
    """

    namespace: str
    name: str
    uid: str
    resource_version: str
    generation: int
    labels: Mapping[str, str]
    owner_references: tuple[OwnerReference, ...]
    deletion_timestamp: str

    @property
    def key(self) -> ObjectKey:
        """The namespace and name of the object."""
        return ObjectKey(self.namespace, self.name)

    @property
    def is_deleting(self) -> bool:
        """Whether the object has a `deletionTimestamp`."""
        return self.deletion_timestamp != ""

    @property
    def controller(self) -> OwnerReference | None:
        """The owner reference that has `controller: true`, or None."""
        return next((reference for reference in self.owner_references if reference.controller), None)


@dataclass(frozen=True, slots=True)
class Form:
    """The kind of an informer's objects and whether they are metadata-only. The objects share one instance."""

    kind: Kind
    metadata_only: bool = False


class StoredObject(msgspec.Struct, frozen=True, gc=False, eq=False):
    """An immutable cached object. Each change of the object creates a new instance.

    Attributes:
        header: The decoded metadata.
        data: The object's JSON without `managedFields`. It may lack `kind` and `apiVersion`.
        form: The kind of the object and whether it is metadata-only.
        shorthand: The dictionary that `data` is compressed with, if the informer is `compact`.
    """

    header: Header
    data: bytes
    form: Form
    shorthand: Shorthand | None = None

    def __repr__(self) -> str:
        # Omit the content, because the object may be a Secret.
        header = self.header
        return f"<{self.form.kind} {header.key} version {header.resource_version} uid {header.uid}>"

    @property
    def kind(self) -> Kind:
        """The kind of the object."""
        return self.form.kind

    @property
    def key(self) -> ObjectKey:
        """The namespace and name of the object."""
        return self.header.key

    def decode(self) -> Object:
        """Decode the object into a new dictionary, which the caller may modify."""
        data = self.shorthand.expand(self.data) if self.shorthand else self.data
        return fill_kind(_decode_object(data), self.form.kind, metadata_only=self.form.metadata_only)


class _Owner(msgspec.Struct, frozen=True, rename="camel"):
    api_version: str = ""
    kind: str = ""
    name: str = ""
    uid: str = ""
    controller: bool | None = None
    block_owner_deletion: bool | None = None


class _Metadata(msgspec.Struct, rename="camel"):
    name: str
    namespace: str | None = None
    uid: str | None = None
    resource_version: str | None = None
    generation: int | None = None
    labels: dict[str, str] | None = None
    owner_references: tuple[_Owner, ...] | None = None
    deletion_timestamp: str | None = None
    managed_fields: msgspec.Raw = msgspec.Raw()


class _Item(msgspec.Struct):
    metadata: _Metadata


_LEVELS = 800
"""The maximum nesting depth of a stored object. Every supported Python can decode it, even from a deep stack."""
_HEADER_LEVELS = 4
"""The number of nesting levels from an object down to the fields of its owner references."""

_decode_item = msgspec.json.Decoder(_Item).decode
_decode_object = cast("Callable[[bytes], Object]", msgspec.json.Decoder(dict).decode)
_encode = msgspec.json.Encoder().encode


def store_raw(raw: msgspec.Raw | bytes, form: Form) -> StoredObject:
    """Build a `StoredObject` from JSON, removing `managedFields`.

    The bytes are copied, so the result does not keep the list page that `raw` belongs to in memory.

    Raises:
        TooDeep: The object is nested too deeply to be decoded safely.
        msgspec.DecodeError: The JSON is not an object with a name, or a metadata field has the wrong type.
    """
    data = bytes(raw)
    if is_deep(data, _LEVELS):
        raise TooDeep("the object is nested too deeply")
    metadata = _decode_item(data).metadata
    if metadata.managed_fields:
        data = _without_managed_fields(data, len(metadata.managed_fields))
    return StoredObject(_header(metadata), data, form)


def store_object(obj: Object, form: Form) -> StoredObject:
    """Build a `StoredObject` from a decoded object. Raises the same errors as `store_raw`."""
    return store_raw(_encode(obj), form)


def store_header(raw: bytes, form: Form) -> StoredObject:
    """Build a cache entry for an object whose JSON is nested too deeply to decode. Only its metadata is valid.

    Raises:
        msgspec.DecodeError: The JSON is not an object with a name, or a metadata field has the wrong type.
    """
    data, _ = cut(raw, _HEADER_LEVELS)
    return StoredObject(_header(_decode_item(data).metadata), data, form)


def _header(metadata: _Metadata) -> Header:
    return Header(
        _shared(metadata.namespace or ""),
        metadata.name,
        metadata.uid or "",
        metadata.resource_version or "",
        metadata.generation or 0,
        _labels(*(metadata.labels or {}).items()),
        tuple(map(_owner, metadata.owner_references)) if metadata.owner_references else (),
        metadata.deletion_timestamp or "",
    )


@lru_cache(256)
def _labels(*pairs: tuple[str, str]) -> Mapping[str, str]:
    return MappingProxyType({_shared(key): _shared(value) for key, value in pairs})


# If one object has more owners than this, each of its events evicts and rebuilds all of them.
@lru_cache(2048)
def _owner(owner: _Owner) -> OwnerReference:
    version, kind, name, uid = map(_shared, (owner.api_version, owner.kind, owner.name, owner.uid))
    return OwnerReference(version, kind, name, uid, bool(owner.controller), bool(owner.block_owner_deletion))


def _without_managed_fields(data: bytes, length: int) -> bytes:
    """Remove `managedFields`, whose value is `length` bytes long, from the JSON.

    Slicing is ten times as fast as decoding and re-encoding. The slow path handles JSON that contains the key more than
    once or is not compact.
    """
    parts = data.split(b'"managedFields"')
    if len(parts) == 2 and parts[0][-1:] == b"," and parts[1][:2] == b":[":
        return parts[0][:-1] + parts[1][length + 1 :]
    obj = _decode_object(data)
    del obj["metadata"]["managedFields"]
    return _encode(obj)
