"""Reads the name and the ID of each resource in a state, so that a user can find it at the provider. No I/O.

No other attribute is returned. A name or an ID is hidden in each of these cases:

- The state marks it as sensitive.
- It contains a value that the state marks as sensitive in any resource. Providers build IDs from arguments, and the
  result does not have the mark.
- Its resource exists only in the state. The ID of a `random_string` or a `random_id` is the generated secret.
- It is the ID of a local file with sensitive content. That is an unsalted checksum, which confirms a guessed password.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple

import msgspec

from captf_controllers.json_paths import at
from captf_controllers.runner.plan.provider_table import STATE_ONLY_PROVIDERS
from captf_controllers.runner.redaction import MIN_BULK_LINE_BYTES, REPLACEMENT, Redactor
from captf_controllers.runner.state.sensitive_attributes import marked_texts
from captf_controllers.state.addresses import deposed_suffix, instance_address, managed_addresses
from captf_controllers.state.leftovers import keeping_argument
from captf_controllers.state.parsing import Entry, StateUnreadable, assemble, decode_limited, decompress
from captf_controllers.text import elide_middle, printable
from captf_runtime.objects import Object

#: The attributes that may have the name, most common first. An AWS instance has only the tag.
_NAME_PATHS: Final = (("name",), ("tags", "Name"), ("display_name",))
#: `uuid` comes first, because the `id` of a domain in libvirt's provider 0.9 changes with each boot.
_ID_PATHS: Final = (("uuid",), ("id",))
_MAX_SHOWN_BYTES: Final = 256


class Description(NamedTuple):
    """The printable name and ID of a resource instance. Each is "" if there is none, or `(sensitive)`.

    `left_by` is the argument with which a destroy leaves the resource or its disk behind, or "". See `leftovers`.
    """

    name: str = ""
    id: str = ""
    left_by: str = ""

    def has_other_id_than(self, other: Description) -> bool:
        """Return whether both IDs are visible and differ."""
        return self.id != other.id and {self.id, other.id}.isdisjoint(("", REPLACEMENT))

    def __str__(self) -> str:
        return ", ".join(
            f"{label} {value}" for label, value in (("name", self.name), ("ID", self.id)) if value
        )


#: The descriptions of resource instances by their addresses, in the order of the state.
Resources = Mapping[str, Description]


class _Instance(Entry):
    plural: ClassVar[str] = "resource instances"

    index_key: int | float | str | None = None
    deposed: str = ""
    attributes: msgspec.Raw = msgspec.Raw(b"null")
    #: Each path is a list of steps such as `{"type": "get_attr", "value": "password"}`.
    sensitive_attributes: list[list[dict[str, Any]]] | None = None


class _Resource(Entry):
    mode: str = ""
    type: str = ""
    name: str = ""
    module: str = ""
    instances: tuple[_Instance, ...] = ()


class _Document(msgspec.Struct):
    resources: list[_Resource] | None = None


_decode = msgspec.json.Decoder(_Document).decode


def managed_resources(base: str, secrets: Sequence[Object]) -> Resources:
    """Return the addresses of `managed_addresses` with their descriptions. It has the same arguments and errors."""
    addresses = managed_addresses(base, secrets)
    described = describe_resources(decompress(assemble(base, secrets))) if addresses else {}
    return {address: described.get(address, Description()) for address in addresses}


def left_behind(resources: Resources) -> Resources:
    """Return the resources that a successful destroy leaves on the platform, as a whole or in part."""
    return {address: one for address, one in resources.items() if one.left_by}


def describe_resources(content: bytes) -> Resources:
    """Return the descriptions of the managed resources in a state document.

    The result is empty if the document is too large or has an unknown layout, which may hide a sensitive mark.
    """
    try:
        return _describe(decode_limited(_decode, content).resources or ())
    except (msgspec.DecodeError, UnicodeError, RecursionError, StateUnreadable):
        return {}


def _describe(resources: Sequence[_Resource]) -> Resources:
    redactor = Redactor()
    found: dict[str, tuple[Description, set[str]]] = {}
    for resource in resources:
        is_shown = resource.mode == "managed" and resource.type.partition("_")[0] not in STATE_ONLY_PROVIDERS
        for instance in resource.instances:
            attributes = msgspec.json.decode(instance.attributes)
            marked = set(marked_texts(attributes, instance.sensitive_attributes or ()))
            for text in marked:
                redactor.add(text, line_minimum=MIN_BULK_LINE_BYTES)
            if not is_shown:
                continue
            name = _first_text(attributes, _NAME_PATHS)
            id_ = _first_text(attributes, _ID_PATHS)
            address = instance_address(resource.module, resource.type, resource.name, instance.index_key)
            # The redactor ignores a secret of fewer than four bytes.
            own_secrets = marked & {name, id_} - {""}
            if resource.type == "local_sensitive_file" or (resource.type == "local_file" and marked):
                own_secrets |= {id_} - {""}
            description = Description(name, id_, keeping_argument(resource.type, attributes))
            found[address + deposed_suffix(instance.deposed)] = (description, own_secrets)
    return {
        address: one._replace(
            name=_shown(one.name, own_secrets, redactor), id=_shown(one.id, own_secrets, redactor)
        )
        for address, (one, own_secrets) in found.items()
    }


def _shown(text: str, own_secrets: set[str], redactor: Redactor) -> str:
    if any(secret in text for secret in own_secrets) or redactor.redact(text) != text:
        return REPLACEMENT
    return elide_middle(printable(text, keep=""), _MAX_SHOWN_BYTES)


def _first_text(attributes: object, paths: Sequence[Sequence[str]]) -> str:
    texts = (_text(at(attributes, *path)) for path in paths)
    return next(filter(None, texts), "")


def _text(value: object) -> str:
    """Return a string or an integer as text, and "" for any other value."""
    return str(value) if type(value) in (str, int) else ""
