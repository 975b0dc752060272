"""The option `--address` of `captf module try`, which takes the place of an IPAM provider."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_interface

from captf_controllers.api import names
from captf_controllers.api.kinds import IP_ADDRESS, IP_ADDRESS_CLAIM
from captf_controllers.api.machine import MAX_ADDRESS_POOLS
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.reading.source import Module
from captf_controllers.contract.inputs import ADDRESSES_INPUT
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object

_POOL = {"apiGroup": "captf.io", "kind": "CommandLine", "name": "address"}
_EXAMPLE = "--address 10.0.0.5/24,10.0.0.1"


def parse_addresses(options: Sequence[str], machine: Module | None) -> list[Object]:
    """Return the address, prefix and gateway of each option, as in the spec of an IPAddress.

    Raises:
        AuthoringError: An option is malformed, or the machine module takes no addresses or requires one.
    """
    variable = machine.variables.get(ADDRESSES_INPUT) if machine else None
    if options and variable is None:
        raise AuthoringError(
            f"--address needs a machine module that declares the variable {ADDRESSES_INPUT}."
        )
    if not options and variable is not None and not variable.get("default"):
        raise AuthoringError(
            f"The machine module requires {ADDRESSES_INPUT}. Specify a free address, such as {_EXAMPLE}."
        )
    if len(options) > MAX_ADDRESS_POOLS:
        raise AuthoringError(f"--address can be given at most {MAX_ADDRESS_POOLS} times.")
    return [_parse(option) for option in options]


def _parse(option: str) -> Object:
    malformed = AuthoringError(
        f"--address {option} must be IP/PREFIX or IP/PREFIX,GATEWAY, such as {_EXAMPLE}."
    )
    address, _, gateway = option.partition(",")
    if "/" not in address:
        raise malformed
    try:
        interface = ip_interface(address.strip())
        route = {"gateway": str(ip_address(gateway.strip()))} if gateway else {}
    except ValueError:
        raise malformed from None
    return {"address": str(interface.ip), "prefix": interface.network.prefixlen, **route}


def reserve_addresses(client: Verbs, name: str, addresses: Sequence[Object]) -> list[Object]:
    """Create fulfilled claims for a machine, and return its `spec.addressesFromPools`.

    `name` is the name of the machine and of its namespace.
    """
    for index, address in enumerate(addresses):
        claim = names.address_claim(name, index)
        metadata = {"name": claim, "namespace": name}
        spec = {"poolRef": _POOL, "claimRef": {"name": claim}, **address}
        client.create(IP_ADDRESS_CLAIM, {"metadata": metadata, "spec": {"poolRef": _POOL}})
        client.create(IP_ADDRESS, {"metadata": metadata, "spec": spec})
        status = {"status": {"addressRef": {"name": claim}}}
        client.patch(IP_ADDRESS_CLAIM, claim, status, name, subresource="status")
    return [_POOL] * len(addresses)
