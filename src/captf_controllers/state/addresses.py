"""Lists the addresses of the resources in a state, in the format of `terraform state list`. The module does no I/O.

Only addresses are decoded, never attributes. Each resource instance has one address, in the order of the state.
Control characters are replaced, so an address is safe to print to a terminal.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import ClassVar

import msgspec

from captf_controllers.runner.plan.resource_types import block_of
from captf_controllers.state.parsing import (
    MAX_STATE_BYTES,
    Entry,
    StateProblem,
    StateUnreadable,
    assemble,
    decode_limited,
    decompress,
)
from captf_controllers.text import printable
from captf_runtime.objects import Object, name_of


class _Instance(Entry):
    plural: ClassVar[str] = "resource instances"

    index_key: int | float | str | None = None
    deposed: str = ""


class _Resource(Entry):
    mode: str = ""
    type: str = ""
    name: str = ""
    module: str = ""
    instances: tuple[_Instance, ...] = ()


class _Resources(msgspec.Struct):
    resources: list[_Resource] | None = None


_decode = msgspec.json.Decoder(_Resources).decode


def managed_addresses(base: str, secrets: Sequence[Object]) -> tuple[str, ...]:
    """Return the address of every managed resource instance. Data sources are excluded.

    An instance that was replaced but is not destroyed yet is marked as deposed.

    Args:
        base: The name of the first Secret of the state or backup.
        secrets: All Secrets of the state or backup, with their data.

    Raises:
        StateUnreadable: The Secrets do not contain a valid state.
    """
    if not secrets:
        return ()
    payload = assemble(base, secrets)
    try:
        document = decode_limited(_decode, decompress(payload))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        # The decoder's own message may quote a value.
        raise StateUnreadable(
            StateProblem.CORRUPT,
            f"the resources of the state in Secret {name_of(payload.secrets[0])} are malformed",
        ) from None
    managed = [resource for resource in document.resources or () if resource.mode == "managed"]
    # Each instance repeats the name of its resource, so the addresses can be far larger than the state.
    if sum(len(one.module + one.type + one.name) * len(one.instances) for one in managed) > MAX_STATE_BYTES:
        message = (
            f"the addresses of the state's resources have more than {MAX_STATE_BYTES} characters in total"
        )
        raise StateUnreadable(StateProblem.CORRUPT, message, too_large=True)
    return tuple(address for resource in managed for address in _addresses(resource))


def _addresses(resource: _Resource) -> list[str]:
    return [
        instance_address(resource.module, resource.type, resource.name, instance.index_key)
        + deposed_suffix(instance.deposed)
        for instance in resource.instances
    ]


def instance_address(module: str, type_: str, name: str, key: float | str | None) -> str:
    """Return the printable address of a resource instance."""
    return _printable(f"{module}.{type_}.{name}" if module else f"{type_}.{name}") + _key(key)


def type_in_address(address: str) -> str:
    """Return the resource type of an address, for example `aws_instance` for `module.role.aws_instance.web["a.b"]`."""
    return "".join(block_of(address)[-2:-1])


def _key(key: float | str | None) -> str:
    if key is None:
        return ""
    if isinstance(key, str):
        return f"[{_printable(json.dumps(key, ensure_ascii=False))}]"
    return f"[{key:g}]" if isinstance(key, float) else f"[{key}]"


def deposed_suffix(key: str) -> str:
    """Return the text that follows the address of a deposed instance, or "" if the key is empty."""
    return f" (deposed {_printable(key)})" if key else ""


def _printable(text: str) -> str:
    return printable(text, keep="")
