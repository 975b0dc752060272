"""How an object is kept: the bytes that the server sent, beside a small header.

Decoded, an object of two kilobytes takes ten times that much memory, and whoever gets the decoded object can
spoil it for everyone else. So the cache decodes the few metadata fields that selectors, indexes and
predicates need, and keeps the rest as it came.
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

# Thousands of objects share few namespaces, labels and owners. Python 3.12 alone never frees an interned text.
_shared: Callable[[str], str] = lru_cache(4096)(str) if sys.version_info[:2] == (3, 12) else sys.intern


class Header(msgspec.Struct, frozen=True, gc=False, eq=False):
    """The part of an object's metadata that is kept decoded.

    Args:
        namespace: "" for cluster-scoped kinds.
        generation: 0 for kinds without one.
        labels: cannot be changed; objects with equal labels share them.
        deletion_timestamp: RFC 3339 text, "" while the object is not being deleted.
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
        """Namespace and name."""
        return ObjectKey(self.namespace, self.name)

    @property
    def is_deleting(self) -> bool:
        """True once the object bears a deletionTimestamp."""
        return self.deletion_timestamp != ""

    @property
    def controller(self) -> OwnerReference | None:
        """The owner reference whose `controller` is true, if there is one."""
        return next((reference for reference in self.owner_references if reference.controller), None)


@dataclass(frozen=True, slots=True)
class Form:
    """In which form the objects of an informer are kept; one instance is shared by all of them."""

    kind: Kind
    metadata_only: bool = False


class StoredObject(msgspec.Struct, frozen=True, gc=False, eq=False):
    """One object of the cache. Immutable; a change of the object makes a new one.

    Args:
        header: the decoded metadata.
        data: the object's JSON without `managedFields`; may lack `kind` and `apiVersion`.
        form: the real kind.
        shorthand: in which `data` is written, if its informer is `compact`.
    """

    header: Header
    data: bytes
    form: Form
    shorthand: Shorthand | None = None

    def __repr__(self) -> str:
        # Without the content, which may be a Secret's.
        header = self.header
        return f"<{self.form.kind} {header.key} version {header.resource_version} uid {header.uid}>"

    @property
    def kind(self) -> Kind:
        """The real kind."""
        return self.form.kind

    @property
    def key(self) -> ObjectKey:
        """Namespace and name."""
        return self.header.key

    def decode(self) -> Object:
        """Return a fresh copy, which the caller may change."""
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
"""Levels of a stored object: what every Python decodes, also for a reader far down its stack."""
_HEADER_LEVELS = 4
"""Levels of an object down to the fields of its owner references."""

_decode_item = msgspec.json.Decoder(_Item).decode
_decode_object = cast("Callable[[bytes], Object]", msgspec.json.Decoder(dict).decode)
_encode = msgspec.json.Encoder().encode


def store_raw(raw: msgspec.Raw | bytes, form: Form) -> StoredObject:
    """Make the stored form of an object from its JSON: header, and bytes less `managedFields`.

    The result keeps nothing of what `raw` is a part of.

    Raises:
        TooDeep: the object is nested so deeply that not every reader could decode it.
        msgspec.DecodeError: not an object with a name, or a metadata field of a wrong type.
    """
    data = bytes(raw)
    if is_deep(data, _LEVELS):
        raise TooDeep("the object is nested too deeply")
    metadata = _decode_item(data).metadata
    if metadata.managed_fields:
        data = _without_managed_fields(data, len(metadata.managed_fields))
    return StoredObject(_header(metadata), data, form)


def store_object(obj: Object, form: Form) -> StoredObject:
    """Make the stored form of a decoded object. Raises like `store_raw`."""
    return store_raw(_encode(obj), form)


def store_header(raw: bytes, form: Form) -> StoredObject:
    """Make a stored form that is good for its header alone, of an object that is nested too deeply.

    Raises:
        msgspec.DecodeError: not an object with a name, or a metadata field of a wrong type.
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


@lru_cache(256)
def _owner(owner: _Owner) -> OwnerReference:
    version, kind, name, uid = map(_shared, (owner.api_version, owner.kind, owner.name, owner.uid))
    return OwnerReference(version, kind, name, uid, bool(owner.controller), bool(owner.block_owner_deletion))


def _without_managed_fields(data: bytes, length: int) -> bytes:
    """Cut the entry, whose value has this length, out of the text.

    Decoding and encoding takes ten times as long. It is left for a text that has the key twice or is not compact.
    """
    parts = data.split(b'"managedFields"')
    if len(parts) == 2 and parts[0][-1:] == b"," and parts[1][:2] == b":[":
        return parts[0][:-1] + parts[1][length + 1 :]
    obj = _decode_object(data)
    del obj["metadata"]["managedFields"]
    return _encode(obj)
