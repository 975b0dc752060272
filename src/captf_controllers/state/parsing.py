"""Parses a set of state Secrets into a state, no state, or the reason why it is unreadable. The module does no I/O.

Guarantees:

- Memory and time are bounded for any input. At most `MAX_SECRETS` chunks are read, at most `MAX_STATE_BYTES` are
  decompressed, at most `MAX_RESOURCES` and `MAX_OUTPUTS` are decoded, and resource instances are not kept.
- A message names Secrets, chunks, limits and versions, but never quotes the state's content.
- The first failing check determines the error, so the same damage is always reported in the same way.
"""

from __future__ import annotations

import binascii
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha256
from types import MappingProxyType
from typing import Annotated, Any, ClassVar, Final, TypeVar

import msgspec

from captf_controllers.api import names, reasons, storage_keys
from captf_controllers.runner import keys
from captf_controllers.runner.state.chunks import CHUNK_BYTES, unpack
from captf_controllers.state.quoted_secrets import find_quoted_secrets
from captf_controllers.state.vm_hash import hash_vm
from captf_runtime.objects import Object, annotations_of, name_of

DATA_KEY: Final = keys.STATE_DATA
MAX_SECRETS: Final = 32
MAX_STATE_BYTES: Final = 16 * 1024 * 1024
MAX_RESOURCES: Final = 250_000
"""The maximum number of resources, and of instances. Terraform cannot fit as many into `MAX_STATE_BYTES`."""

MAX_OUTPUTS: Final = 10_000

LARGE_PAYLOAD_BYTES: Final = 900 * 1024
"""Compressed size from which the object warns that the state approaches the size of one Secret."""

LARGE_STATE_BYTES: Final = MAX_STATE_BYTES * 3 // 4
"""Decompressed size from which the object warns that the state approaches `MAX_STATE_BYTES`."""

STATE_VERSION: Final = b"4"

PUSHED: Final = "captf_pushed"
"""The name of the output that marks a pushed state. The root module does not declare it, so an apply removes it."""

T = TypeVar("T")

_JSON_OBJECT = re.compile(rb'\s*\{\s*"')


class StateProblem(StrEnum):
    """The reason why an existing state cannot be read."""

    INCONSISTENT = "inconsistent"
    CORRUPT = "corrupt"
    ENCRYPTED = "encrypted"
    UNSUPPORTED_VERSION = "unsupported-version"

    @property
    def reason(self) -> str:
        """The reason of `StateReadable`."""
        named = {"inconsistent": reasons.STATE_INCONSISTENT, "encrypted": reasons.STATE_ENCRYPTED}
        return named.get(self.value, reasons.STATE_CORRUPT)


class StateUnreadable(Exception):
    """A state exists and cannot be read. The message gives the cause and quotes none of the state.

    `too_large` means that the state exceeds a limit of the reader and shows no damage up to that limit.
    `too_many_outputs` means that this limit is `MAX_OUTPUTS`.
    """

    def __init__(
        self, problem: StateProblem, message: str, *, too_large: bool = False, too_many_outputs: bool = False
    ) -> None:
        super().__init__(message)
        self.problem = problem
        self.message = message
        self.too_large = too_large
        self.too_many_outputs = too_many_outputs


@dataclass(frozen=True, slots=True)
class Output:
    """A root module output. `value` and `type` are the raw JSON from the state."""

    value: bytes = field(repr=False)
    type: bytes = field(repr=False)
    sensitive: bool


@dataclass(frozen=True, slots=True)
class State:
    """A parsed state.

    Args:
        serial: The state's serial. It is not always increasing: a restore can repeat a serial.
        lineage: The state's lineage.
        terraform_version: The version of Terraform or OpenTofu that wrote it.
        outputs: The root module outputs by name. Their values may be secret.
        managed_resources: The number of managed resources. A resource with `count` or `for_each` counts once.
        secrets: The metadata of the state Secrets, in chunk order.
        bytes: The compressed size of all chunks, including surplus ones.
        inputs_hash: The hash of the inputs that produced the state, or "" if none is recorded.
        surplus: The number of trailing chunks that are left over from an older, larger state.
        decompressed_bytes: The size of the JSON document.
        quoted_secrets: The values of sensitive attributes that occur in the exports or in the text of the health.
        vm_hash: Identifies the first VM, or is "". See `hash_vm`.
    """

    serial: int
    lineage: str
    terraform_version: str
    outputs: Mapping[str, Output] = field(repr=False)
    managed_resources: int
    secrets: tuple[Object, ...] = field(repr=False)
    bytes: int
    inputs_hash: str
    surplus: int = 0
    decompressed_bytes: int = 0
    quoted_secrets: frozenset[str] = field(default=frozenset(), repr=False)
    vm_hash: str = ""

    @property
    def size_warning(self) -> str:
        """The warning for a state that approaches a size limit, or "" for a smaller state."""
        if self.bytes < LARGE_PAYLOAD_BYTES and self.decompressed_bytes < LARGE_STATE_BYTES:
            return ""
        return (
            f"The state is large: {self.bytes >> 10} KiB compressed and {self.decompressed_bytes / 2**20:.1f} MiB as "
            f"JSON. Above {CHUNK_BYTES >> 10} KiB it is split over several Secrets, which the tofu CLI cannot read. "
            f"Above {MAX_STATE_BYTES >> 20} MiB of JSON no Job runs, not even a destroy. Move large values or "
            "resources out of the module"
        )

    @property
    def pushed(self) -> bool:
        """Whether a user uploaded this state with `captf state push` and no apply has written to it.

        CAPTF must not destroy its resources yet.
        """
        return PUSHED in self.outputs

    @property
    def untouched(self) -> bool:
        """Whether this is the empty state that the backend writes during `init`, with no resources and no outputs."""
        return not self.outputs and self.is_empty

    @property
    def is_empty(self) -> bool:
        """Whether the state has no resources and no inputs hash of a successful apply.

        It may still have outputs: a refresh that finds no state writes such a state.
        """
        return not (self.managed_resources or self.inputs_hash)


@dataclass(frozen=True, slots=True)
class StateReading:
    """The result of reading an object's state: a state, no state, or a problem."""

    state: State | None = None
    problem: StateProblem | None = None
    message: str = ""
    #: The state is not damaged as far as it was read, but it exceeds the reader's limit.
    too_large: bool = False
    too_many_outputs: bool = False

    @property
    def readable(self) -> bool:
        """Whether a state exists and was parsed."""
        return self.state is not None

    @property
    def no_state(self) -> bool:
        """Whether there is no state Secret, or only an empty one."""
        return self.state is None and self.problem is None

    @property
    def reason(self) -> str:
        """The reason for `StateReadable=False`, or "" if the state is not unreadable."""
        return self.problem.reason if self.problem else ""


NO_STATE: Final = StateReading()


@dataclass(frozen=True, slots=True)
class Payload:
    """The Secrets of a state or backup and their compressed data, in chunk order."""

    secrets: tuple[Object, ...] = field(repr=False)
    chunks: tuple[bytes, ...] = field(repr=False)

    @property
    def size(self) -> int:
        """Compressed size over all chunks."""
        return sum(len(chunk) for chunk in self.chunks)

    @property
    def digest(self) -> str:
        """The SHA-256 of the concatenated chunks."""
        return sha256(b"".join(self.chunks)).hexdigest()


def classify(suffix: str, secrets: Sequence[Object]) -> StateReading:
    """Parse a state from its Secrets, which may be in any order.

    Args:
        secrets: Every Secret that matches the state's label selector, with its data.
    """
    # The backend creates its Secret empty and fills it with a second request.
    if all(name_of(secret) == names.state_secret(suffix) and not secret.get("data") for secret in secrets):
        return NO_STATE
    try:
        return StateReading(state=parse_payload(assemble(names.state_secret(suffix), secrets)))
    except StateUnreadable as error:
        return StateReading(
            problem=error.problem,
            message=error.message,
            too_large=error.too_large,
            too_many_outputs=error.too_many_outputs,
        )


def too_many(count: int) -> StateUnreadable:
    """Return the error for a state that has more than `MAX_SECRETS` Secrets."""
    return StateUnreadable(
        StateProblem.CORRUPT,
        f"the state consists of {count} Secrets, more than the {MAX_SECRETS} that CAPTF reads",
        too_large=True,
    )


def order_chunks(base: str, secrets: Sequence[Object]) -> tuple[Object, ...]:
    """Return the Secrets of a state or backup in chunk order.

    Raises:
        StateUnreadable: There are too many Secrets, one is not a chunk, or a chunk is missing or duplicated.
    """
    if len(secrets) > MAX_SECRETS:
        raise too_many(len(secrets))
    indexed: list[tuple[int, Object]] = []
    for secret in secrets:
        index = chunk_index(base, name_of(secret))
        if index is None:
            raise StateUnreadable(
                StateProblem.INCONSISTENT,
                f"Secret {name_of(secret)} carries the labels of the state but is not one of its chunks "
                f"({base}, {base}-part-1, …)",
            )
        indexed.append((index, secret))
    indexed.sort(key=lambda pair: pair[0])
    for position, (index, secret) in enumerate(indexed):
        if index == position:
            continue
        if index < position:
            message = f"chunk {index} of the state exists twice (Secret {name_of(secret)})"
        else:
            message = f"chunk {position} of the state is missing: Secret {names.chunk_name(base, position)}"
        raise StateUnreadable(StateProblem.INCONSISTENT, message)
    return tuple(secret for _, secret in indexed)


def chunk_index(base: str, name: str) -> int | None:
    """Return the chunk index in a Secret's name, or None if the name does not belong to the set `base`."""
    if name == base:
        return 0
    found = re.fullmatch(rf"{re.escape(base)}-part-([1-9][0-9]{{0,8}})", name)
    return int(found[1]) if found else None


def assemble(base: str, secrets: Sequence[Object]) -> Payload:
    """Sort the Secrets of a state or backup, and decode their data.

    Raises:
        StateUnreadable: The Secrets do not form a complete set, or one has no valid data.
    """
    ordered = order_chunks(base, secrets)
    return Payload(ordered, tuple(_payload_of(secret) for secret in ordered))


def _payload_of(secret: Object) -> bytes:
    data = secret.get("data")
    encoded = data.get(DATA_KEY) if isinstance(data, dict) else None
    if not isinstance(encoded, str):
        raise StateUnreadable(
            StateProblem.INCONSISTENT, f"Secret {name_of(secret)} has no data key {DATA_KEY}"
        )
    try:
        return binascii.a2b_base64(encoded, strict_mode=bool(encoded))
    except binascii.Error:
        raise StateUnreadable(
            StateProblem.CORRUPT, f"data key {DATA_KEY} of Secret {name_of(secret)} is not base64"
        ) from None


def decompress(payload: Payload, limit: int = MAX_STATE_BYTES) -> bytes:
    """Decompress the first gzip member. Any data after it is left over from an older, larger state.

    Raises:
        StateUnreadable: The stream is damaged, truncated or too large.
    """
    return _first_member(payload, limit)[0]


def _first_member(payload: Payload, limit: int) -> tuple[bytes, int]:
    """Return the content of the first gzip member, and the number of chunks after its end."""
    content, count, problem = unpack(payload.chunks, limit)
    if problem is None:
        return content, len(payload.chunks) - count
    if problem == "too large":
        raise _oversized(content, limit)
    last = name_of(payload.secrets[count - 1])
    if problem == "damaged":
        raise StateUnreadable(
            StateProblem.CORRUPT, f"the state cannot be decompressed: damaged gzip data up to Secret {last}"
        )
    if len(payload.chunks) > 1 or len(payload.chunks[0]) == CHUNK_BYTES:
        raise StateUnreadable(
            StateProblem.INCONSISTENT,
            f"the state ends within its gzip stream after Secret {last}: the last chunk is missing",
        )
    if not payload.chunks[0]:
        raise StateUnreadable(StateProblem.CORRUPT, f"data key {DATA_KEY} of Secret {last} is empty")
    raise StateUnreadable(
        StateProblem.CORRUPT, f"the state cannot be decompressed: gzip data of Secret {last} is truncated"
    )


def _oversized(beginning: bytes, size: int) -> StateUnreadable:
    """Return the error for a payload that exceeds `size` bytes, given its first decompressed bytes."""
    limit = f"the {size} bytes ({size >> 20} MiB) that CAPTF reads"
    if not _JSON_OBJECT.match(beginning):
        return StateUnreadable(StateProblem.CORRUPT, f"the data is not a state, and is larger than {limit}")
    message = f"the state is too large: it shows no damage, but decompresses to more than {limit}"
    return StateUnreadable(StateProblem.CORRUPT, message, too_large=True)


_INT64 = msgspec.Meta(ge=-(2**63), le=2**63 - 1)


_decoded: ContextVar[Counter[str]] = ContextVar("decoded")


class Entry(msgspec.Struct, gc=False):
    """An entry of a state that counts toward a limit as soon as it is decoded. Decode it with `decode_limited`.

    An entry can be as short as `{}`, so the size of a state does not bound the memory for its entries.
    """

    plural: ClassVar[str] = "resources"
    limit: ClassVar[int] = MAX_RESOURCES

    def __post_init__(self) -> None:
        counts = _decoded.get()
        counts[self.plural] += 1
        if counts[self.plural] > self.limit:
            message = (
                f"the state is too large: it has more than the {self.limit} {self.plural} that CAPTF reads"
            )
            raise StateUnreadable(
                StateProblem.CORRUPT, message, too_large=True, too_many_outputs=isinstance(self, _Output)
            )


def decode_limited(decode: Callable[[bytes], T], content: bytes) -> T:
    """Decode a state, and raise `StateUnreadable` at the first `Entry` that exceeds its limit."""
    _decoded.set(Counter())
    return decode(content)


class _Output(Entry):
    plural: ClassVar[str] = "outputs"
    limit: ClassVar[int] = MAX_OUTPUTS

    value: msgspec.Raw = msgspec.Raw(b"null")
    type: msgspec.Raw = msgspec.Raw(b"null")
    sensitive: bool = False


class _Resource(Entry):
    mode: str = ""
    type: str = ""
    instances: msgspec.Raw = msgspec.Raw(b"[]")


class _Document(msgspec.Struct):
    version: msgspec.Raw = msgspec.Raw(b"")
    encryption_version: msgspec.Raw = msgspec.Raw(b"")
    serial: Annotated[int, _INT64] = 0
    lineage: str = ""
    terraform_version: str = ""
    outputs: dict[str, _Output] | None = None
    resources: list[_Resource] | None = None


_decode_document = msgspec.json.Decoder(_Document).decode


def parse_payload(payload: Payload) -> State:
    """Decompress and parse a state.

    Raises:
        StateUnreadable: The state is damaged or encrypted, or has an unsupported version.
    """
    base = payload.secrets[0]
    content, surplus = _first_member(payload, MAX_STATE_BYTES)
    try:
        document = decode_limited(_decode_document, content)
    except (msgspec.DecodeError, UnicodeDecodeError):
        # The decoder's own message may quote a value.
        raise StateUnreadable(
            StateProblem.CORRUPT,
            f"the state in Secret {name_of(base)} is not a valid Terraform state document",
        ) from None
    except RecursionError:
        raise StateUnreadable(
            StateProblem.CORRUPT, f"the state in Secret {name_of(base)} is nested too deeply"
        ) from None
    if bytes(document.encryption_version) not in (b"", b"null"):
        raise StateUnreadable(
            StateProblem.ENCRYPTED,
            f"the state in Secret {name_of(base)} is encrypted by OpenTofu, and CAPTF cannot read it. "
            "Disable state encryption in the module",
        )
    version = bytes(document.version)
    if version != STATE_VERSION:
        found = (
            f"version {version.decode()}" if version.isdigit() and len(version) < 10 else "no known version"
        )
        raise StateUnreadable(
            StateProblem.UNSUPPORTED_VERSION,
            f"the state in Secret {name_of(base)} has {found}, but CAPTF reads only version 4",
        )
    managed = [resource for resource in document.resources or () if resource.mode == "managed"]
    return State(
        serial=document.serial,
        lineage=document.lineage,
        terraform_version=document.terraform_version,
        outputs=MappingProxyType(
            {
                name: Output(bytes(output.value), bytes(output.type), output.sensitive)
                for name, output in (document.outputs or {}).items()
            }
        ),
        managed_resources=len(managed),
        secrets=tuple(metadata_of(secret) for secret in payload.secrets),
        bytes=payload.size,
        inputs_hash=annotations_of(base).get(storage_keys.INPUTS_HASH, ""),
        surplus=surplus,
        decompressed_bytes=len(content),
        quoted_secrets=_quoted_secrets(document),
        vm_hash=hash_vm((resource.type, resource.instances) for resource in managed),
    )


def _quoted_secrets(document: _Document) -> frozenset[str]:
    outputs = document.outputs or {}
    exports, health = (
        bytes(outputs[name].value) if name in outputs else b"" for name in ("exports", "health")
    )
    return find_quoted_secrets(exports, health, (resource.instances for resource in document.resources or ()))


def metadata_of(secret: Mapping[str, Any]) -> Object:
    """Return a Secret without its data and its managed fields."""
    kept = {key: value for key, value in secret["metadata"].items() if key != "managedFields"}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": kept}


def data_of(secret: Mapping[str, Any], key: str) -> bytes:
    """Return the decoded value of a Secret's data key, or b"" if the key is absent."""
    return binascii.a2b_base64((secret.get("data") or {}).get(key) or "")
