"""Decodes list responses, either into objects or into the raw JSON of each item."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, cast

import msgspec

from captf_runtime.client.limits import countdown
from captf_runtime.client.nesting import TooDeep, cut, is_deep
from captf_runtime.objects import Kind, Object

TakeItems = Callable[[list[msgspec.Raw]], None]


@dataclass(frozen=True, slots=True)
class ObjectList:
    """A complete list or one page of a list. It supports iteration, `len` and `in`.

    Attributes:
        items: The objects, each with `kind` and `apiVersion` set.
        resource_version: The resourceVersion of the list. It is the same on every page.
        continue_token: The token for the next page, or "" if there is none.
        remaining: The server's estimate of the number of items on later pages, or None.
        restarted: True if the continue token expired. This page then holds the whole list, and the caller must
            discard the earlier pages.
    """

    items: list[Object] = field(repr=False)
    resource_version: str
    continue_token: str = ""
    remaining: int | None = None
    restarted: bool = False

    def __iter__(self) -> Iterator[Object]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def __contains__(self, obj: object) -> bool:
        return obj in self.items


@dataclass(frozen=True, slots=True)
class RawPage:
    """One page of a list with undecoded items. The other attributes have the same meaning as in `ObjectList`.

    Attributes:
        items: The JSON of each item. Each is a view that keeps the whole page in memory, so copy the items you retain.
    """

    items: list[msgspec.Raw] = field(repr=False)
    resource_version: str
    continue_token: str = ""
    restarted: bool = False


class _ListMeta(msgspec.Struct, rename="camel"):
    resource_version: str | None = None
    continue_: str | None = msgspec.field(default=None, name="continue")
    remaining_item_count: int | None = None


class _DecodedList(msgspec.Struct):
    metadata: _ListMeta = msgspec.field(default_factory=_ListMeta)
    items: list[dict[str, Any]] | None = None


class _RawList(msgspec.Struct):
    metadata: _ListMeta = msgspec.field(default_factory=_ListMeta)
    items: list[msgspec.Raw] | None = None


class _Skeleton(msgspec.Struct):
    metadata: _ListMeta = msgspec.field(default_factory=_ListMeta)
    items: list[int] | None = None


_LIST_LEVELS = 2
"""The number of nesting levels above the items of a list."""
_METADATA_LEVELS = 4
"""The number of nesting levels from an object down to the fields of its owner references."""
_STREAM_BATCH_BYTES = 1 << 17
_COMPRESSED_BATCH_BYTES = 1 << 20
_STREAM_SECONDS = 20.0
"""After this time the rest of a list is only buffered, because the server aborts a response after a minute."""
_FIRST_ITEM = re.compile(rb'\{(?:[^\[{}]|\{[^{}]*\})*?(?<=[{,])"items":\[(\{[^{]*\{)')
"""Matches a compact JSON list and captures the prefix of its first item, such as `{"metadata":{`."""

_decode_items = msgspec.json.Decoder(list[msgspec.Raw]).decode
_decode_list = msgspec.json.Decoder(_DecodedList).decode
_decode_skeleton = msgspec.json.Decoder(_Skeleton).decode
_decode_item = cast("Callable[[bytes], Object]", msgspec.json.Decoder(dict).decode)
_decode_raw = msgspec.json.Decoder(_RawList).decode


def fill_kind(obj: Object, kind: Kind, *, metadata_only: bool = False) -> Object:
    """Set `kind` and `apiVersion` on an object in place, and return the object.

    The server omits both fields from list items of built-in kinds, and reports metadata-only objects as
    `PartialObjectMetadata`.
    """
    if metadata_only or not obj.get("kind"):
        obj["kind"] = kind.kind
    if metadata_only or not obj.get("apiVersion"):
        obj["apiVersion"] = kind.api_version
    return obj


def decode_page(data: bytes, kind: Kind, *, metadata_only: bool, restarted: bool) -> ObjectList:
    """Decode a list response.

    An object that is nested too deeply (see `nesting`) can be decoded only with `metadata_only`. Its deeply nested
    metadata, such as `managedFields`, is then replaced by meaningless placeholder numbers.

    Raises:
        msgspec.DecodeError: The body is not a list, or a full object in it is nested too deeply.
    """
    try:
        decoded = _decode_list(data)
        meta, items = decoded.metadata, decoded.items or []
    except RecursionError:
        meta, parts = _split_without_recursion(data)
        items = [_decode_item(_metadata_of(part) if metadata_only else _shallow(part)) for part in parts]
    for item in items:
        fill_kind(item, kind, metadata_only=metadata_only)
    return ObjectList(
        items, meta.resource_version or "", meta.continue_ or "", meta.remaining_item_count, restarted
    )


def split_page(data: bytes, restarted: bool) -> RawPage:
    """Split a list response into the raw JSON of its items, including items that are nested too deeply to decode.

    Raises:
        msgspec.DecodeError: The body is not a list.
    """
    try:
        decoded = _decode_raw(data)
        meta, items = decoded.metadata, decoded.items or []
    except RecursionError:
        meta, parts = _split_without_recursion(data)
        items = [msgspec.Raw(part) for part in parts]
    return RawPage(items, meta.resource_version or "", meta.continue_ or "", restarted)


def stream_items(pieces: Iterable[bytes], take: TakeItems) -> bytes:
    """Pass batches of items to the callback `take` while a list response is still arriving.

    Return the response body without those items.

    Item boundaries are guessed from the prefix of the first item, then verified by decoding the batch. After a wrong
    guess, or for an unexpected format, the items simply remain in the returned body.
    """
    text, enough = bytearray(), _STREAM_BATCH_BYTES
    for piece in _read_in_time(pieces):
        text += piece
        if len(text) < enough:
            continue
        enough = 2 * len(text)  # Doubling the threshold keeps the total cost of failed attempts linear.
        if first := _FIRST_ITEM.match(text[:4096]):
            start = first.start(1)
            end = text.rfind(b"," + first[1], start)
            try:
                items = _decode_items(b"".join((b"[", text[start:end], b"]"))) if end > 0 else []
            except (msgspec.DecodeError, RecursionError):
                continue
            if items:
                take(items)
                del text[start : end + 1]
                enough = len(text) + _STREAM_BATCH_BYTES
    return bytes(text)


def _read_in_time(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a response as it arrives. After `_STREAM_SECONDS`, read all of the rest before yielding more.

    That rest is compressed meanwhile, because the JSON of a large list needs more memory than its cache.
    """
    left = countdown(_STREAM_SECONDS)
    compressed: list[bytes] = []
    late = bytearray()
    for piece in pieces:
        if left() > 0:
            yield piece
            continue
        late += piece
        if len(late) >= _COMPRESSED_BATCH_BYTES:
            compressed.append(zlib.compress(late, zlib.Z_BEST_SPEED))
            late.clear()
    yield from map(zlib.decompress, compressed)
    yield bytes(late)


def _split_without_recursion(data: bytes) -> tuple[_ListMeta, list[bytes]]:
    text, parts = cut(data, _LIST_LEVELS)
    skeleton = _decode_skeleton(text)
    return skeleton.metadata, [parts[position] for position in skeleton.items or ()]


def _metadata_of(item: bytes) -> bytes:
    return cut(item, _METADATA_LEVELS)[0] if is_deep(item) else item


def _shallow(item: bytes) -> bytes:
    if is_deep(item):
        raise TooDeep("an object of the list is nested too deeply")
    return item
