"""Parses a watch response, which is a stream of newline-delimited JSON events."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import cast

import msgspec

from captf_runtime.client.errors import WatchDecodeError, error_from_response
from captf_runtime.client.lists import fill_kind
from captf_runtime.client.nesting import cut
from captf_runtime.client.transport import Stream
from captf_runtime.objects import Kind, Object


class _Envelope(msgspec.Struct):
    type: str = ""
    object: msgspec.Raw = msgspec.field(default_factory=msgspec.Raw)


class _Skeleton(msgspec.Struct):
    type: str = ""
    object: int = 0


_decode_envelope = msgspec.json.Decoder(_Envelope).decode
_decode_skeleton = msgspec.json.Decoder(_Skeleton).decode
_decode_object = msgspec.json.Decoder(dict).decode


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One event of a watch.

    Attributes:
        type: ADDED, MODIFIED, DELETED or BOOKMARK.
        raw: The JSON of the object, as the server sent it.
        kind: The watched kind.
        metadata_only: Whether the object was requested as `PartialObjectMetadata`.
    """

    type: str
    raw: bytes = field(repr=False)
    kind: Kind
    metadata_only: bool = False

    def decode(self) -> Object:
        """Decode the object into a new dictionary, with the `kind` and `apiVersion` of the watched kind."""
        return fill_kind(cast(Object, _decode_object(self.raw)), self.kind, metadata_only=self.metadata_only)


class WatchStream:
    """An iterator over the events of one watch request, in the order in which the server sent them.

    Iterate in one thread. Any thread may call `close`. The iteration ends when the server ends the watch or the stream
    is closed.

    Raises:
        Gone: The requested resourceVersion has expired.
        ApiError: The server sent another ERROR event.
        WatchDecodeError: A line is not a valid event. The stream is closed.
        RequestTimeout: No data arrived within the read timeout.
        TransportError: The connection broke.
    """

    def __init__(self, stream: Stream, kind: Kind, path: str, *, metadata_only: bool = False) -> None:
        self._stream = stream
        self._kind = kind
        self._path = path
        self._metadata_only = metadata_only
        self._lines: deque[bytes] = deque()
        # The chunks of an incomplete line. They are joined only once, because a line can be very long.
        self._partial: list[bytes] = []

    def __iter__(self) -> Iterator[WatchEvent]:
        return self

    def __next__(self) -> WatchEvent:
        while not self._stream.closed:
            if self._lines:
                return self._event(self._lines.popleft())
            data = self._stream.read_some()
            if not data and not any(self._partial):
                self.close()
            # The last event of a stream is valid without a trailing newline.
            self._split_lines(data or b"\n")
        raise StopIteration

    @property
    def buffered(self) -> int:
        """The number of events that the iteration can return without reading from the connection."""
        return len(self._lines)

    def read_ahead(self) -> None:
        """Buffer the events that have already arrived, without blocking. Only the iterating thread may call this."""
        self._split_lines(self._stream.read_some(block=False))

    def _split_lines(self, data: bytes) -> None:
        *lines, rest = data.split(b"\n")
        if lines:
            lines[0], self._partial = b"".join([*self._partial, lines[0]]), []
            self._lines.extend(filter(bytes.strip, lines))
        self._partial.append(rest)

    def set_read_timeout(self, seconds: float) -> None:
        """Set the seconds without data after which the iteration fails. Only the iterating thread may call this."""
        self._stream.set_read_timeout(seconds)

    def close(self) -> None:
        """Close the watch and unblock the iteration. Idempotent and thread-safe."""
        self._stream.close()

    def __enter__(self) -> WatchStream:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _event(self, line: bytes) -> WatchEvent:
        try:
            type_, raw = _open_envelope(line)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise self._undecodable("a watch event is not valid JSON") from error
        if not type_ or not raw.startswith(b"{"):
            raise self._undecodable("a watch event has no type or no object")
        if type_ == "ERROR":
            self.close()
            raise error_from_response(0, raw, method="GET", path=self._path)
        return WatchEvent(type_, raw, self._kind, self._metadata_only)

    def _undecodable(self, message: str) -> WatchDecodeError:
        self.close()
        return WatchDecodeError(message, method="GET", path=self._path)


def _open_envelope(line: bytes) -> tuple[str, bytes]:
    """Return the type of an event and the JSON of its object, at any nesting depth."""
    try:
        envelope = _decode_envelope(line)
    except RecursionError:
        text, parts = cut(line, 1)
        skeleton = _decode_skeleton(text)
        return skeleton.type, parts[skeleton.object] if parts else b""
    return envelope.type, bytes(envelope.object)
