"""Detects an IP address that two objects of a namespace use. All functions are pure.

This is only a reason to warn, because two clusters may be on separate networks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_address
from typing import Final

from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.ipam.conflicts import ADDRESS_INDEX, addresses_of, in_namespace, index_values
from captf_controllers.json_paths import at, optional_text_at
from captf_runtime.objects import Kind, Object, name_of, namespace_of

#: The name of the index whose values come from `endpoint_values`.
ENDPOINT_INDEX: Final = "endpoints"


def endpoint_values(cluster: Object) -> Iterator[str]:
    """Yield the IP address of a TerraformCluster's control plane endpoint, without and with its port."""
    if address := _endpoint_address(cluster):
        yield in_namespace(namespace_of(cluster), address)
        yield _value_with_port(cluster, address)


#: The name and the function of the index of each kind.
INDEXES: Final[dict[Kind, tuple[str, Callable[[Object], Iterator[str]]]]] = {
    TERRAFORM_CLUSTER: (ENDPOINT_INDEX, endpoint_values),
    TERRAFORM_MACHINE: (ADDRESS_INDEX, index_values),
}


def shared_addresses(
    kind: Kind, obj: Object, names_with: Callable[[Kind, str], Iterable[str]]
) -> Iterator[str]:
    """Yield a warning for each address of a TerraformCluster or TerraformMachine that another object has too.

    Two endpoints with different ports may share a load balancer, so they cause no warning.

    Args:
        names_with: returns the names of the objects of a kind that have a value in that kind's index.
    """
    endpoint = _endpoint_address(obj) if kind == TERRAFORM_CLUSTER else ""
    for address in [endpoint] if endpoint else addresses_of(obj):
        value = in_namespace(namespace_of(obj), address)
        as_endpoint = _value_with_port(obj, address) if endpoint else value
        lookups = (
            (TERRAFORM_CLUSTER, as_endpoint, "is also the endpoint of"),
            (TERRAFORM_MACHINE, value, "also belongs to"),
        )
        for other_kind, wanted, relation in lookups:
            others = {*names_with(other_kind, wanted)} - ({name_of(obj)} if other_kind == kind else set())
            if others:
                yield (
                    f"The address {address} {relation} {other_kind.kind} {min(others)}. Unless the two are on "
                    "separate networks, give each cluster its own endpoint and an IP pool that overlaps no other"
                )


def _value_with_port(cluster: Object, address: str) -> str:
    port = at(cluster, "spec", "controlPlaneEndpoint", "port")
    return in_namespace(namespace_of(cluster), f"{address} {port}")


def _endpoint_address(cluster: Object) -> str:
    host = optional_text_at(cluster, "spec", "controlPlaneEndpoint", "host") or ""
    try:
        return str(ip_address(host.strip("[]")))
    except ValueError:
        return ""
