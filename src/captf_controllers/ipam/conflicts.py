"""Detects an address that a pool gave out although it is in use. All functions are pure.

A claim can disappear while its instance runs, for example with its namespace. Each machine therefore lists its
addresses in an annotation, by which the manager indexes the TerraformMachines of all namespaces.

A manager with `--namespace` or `--watch-filter` may not see the other machine.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from captf_controllers.api import annotations as keys
from captf_controllers.api import storage_keys
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.machine import MAX_ADDRESS_POOLS
from captf_controllers.ipam.needs import Need, unavailable
from captf_controllers.ipam.providers import is_cluster_scoped
from captf_controllers.status.gate import Gate
from captf_runtime.objects import Object, annotations_of, has_finalizer, namespace_of, uid_of

if TYPE_CHECKING:  # `captf why` imports this module, and needs no informer.
    from captf_runtime.cache import Header

#: The name of the index whose values come from `index_values`.
ADDRESS_INDEX: Final = "addresses"
#: The longest annotation that `record_of` can return.
_MAX_RECORD_LENGTH: Final = MAX_ADDRESS_POOLS * 640


def record_of(needs: Sequence[Need], addresses: Sequence[Object | None]) -> str:
    """Return the annotation that lists a machine's addresses, as `group/kind/name=address`, separated by commas."""
    pairs = zip(needs, addresses, strict=True)
    return ",".join(_entry(need.pool, one["address"]) for need, one in pairs if need.pool and one)


def index_values(machine: Object) -> Iterator[str]:
    """Yield two values for each address of a TerraformMachine: one with its pool, and one without."""
    for entry in _entries(machine):
        yield _index_value(namespace_of(machine), entry)
    for address in addresses_of(machine):
        yield in_namespace(namespace_of(machine), address)


def addresses_of(machine: Object) -> list[str]:
    """Return the addresses that a TerraformMachine has from pools. A machine whose deletion has finished has none."""
    return [entry.rpartition("=")[2] for entry in _entries(machine)]


def in_namespace(namespace: str, address: str) -> str:
    """Return the index value of an address, whichever pool it is from."""
    return f"@{namespace} {address}"


def _entries(machine: Object) -> list[str]:
    record = annotations_of(machine).get(storage_keys.ADDRESSES, "")
    if 0 < len(record) <= _MAX_RECORD_LENGTH and has_finalizer(machine, finalizer_of(TERRAFORM_MACHINE.kind)):
        return record.split(",")[:MAX_ADDRESS_POOLS]
    return []


def find_conflict(
    machine: Object,
    needs: Sequence[Need],
    addresses: Sequence[Object],
    endpoints: Collection[str],
    machines_with: Callable[[str], Sequence[Header]],
) -> Gate | None:
    """Return why a machine may not start its first apply with these addresses, or None if it may.

    Args:
        endpoints: the hosts of the cluster's control plane endpoint.
        machines_with: returns the TerraformMachines that have a value of `ADDRESS_INDEX`.
    """
    namespace = namespace_of(machine)
    for need, entry in zip(needs, addresses, strict=True):
        address = entry["address"]
        if _canonical(address) in map(_canonical, endpoints):
            return _conflict(need, address, "is the cluster's control plane endpoint")
        for other in machines_with(_index_value(namespace, _entry(need.pool, address))) if need.pool else ():
            if other.namespace != namespace:
                return _conflict(need, address, "belongs to a TerraformMachine in another namespace")
            if other.uid != uid_of(machine):
                return _conflict(need, address, f"belongs to TerraformMachine {other.name}")
    return None


def _conflict(need: Need, address: str, problem: str) -> Gate:
    # The in-cluster provider does not let a pool exclude an allocated address, and a new claim would get it again.
    return unavailable(
        f"{need} has the address {address}, which {problem}. Annotate this machine with {keys.PAUSED}, "
        "delete the claim, exclude the address from the pool, and remove the annotation"
    )


def _entry(pool: Object, address: str) -> str:
    return f"{pool['apiGroup']}/{pool['kind']}/{pool['name']}={_canonical(address)}"


def _index_value(namespace: str, entry: str) -> str:
    pool = dict(zip(("apiGroup", "kind"), entry.split("/"), strict=False))
    return entry if is_cluster_scoped(pool) else f"{namespace} {entry}"


def _canonical(host: str) -> str:
    """Return the shortest spelling of an IP address. A host name is returned unchanged."""
    try:
        return str(ip_address(host.strip("[]")))
    except ValueError:
        return host
