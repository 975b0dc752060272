"""Finds the mistakes in a Cluster of the class `terraform-vms` that the schemas of its variables cannot see.

The results are warnings, because a new rule that denies would block every update of the running Clusters that violate
it. The API server shows only the first 256 characters of each. All functions are pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import product
from typing import Final

from captf_controllers.capi.health_checks import autoscaler_warning, has_data_disks, is_exposed_to_autoscaler
from captf_controllers.json_paths import at, integer_at, list_at, strings_at, text_at
from captf_runtime.objects import Object, labels_of, name_of

CLASS_NAME: Final = "terraform-vms"

_Network = IPv4Network | IPv6Network
#: The prefix length of a Node's part of the pod network, by IP version. These are kube-controller-manager's defaults.
_NODE_PREFIX: Final = {4: 24, 6: 64}
#: kubeadm rejects a service network with more host bits.
_MAX_SERVICE_BITS: Final = 20
_STATEFUL: Final = "stateful"
_CUT_AT_DOT: Final = "cloud-init cuts host names at the first dot, so Cluster API cannot find the Nodes"


def uses_class(cluster: Object) -> bool:
    """Return whether a Cluster has the class `terraform-vms`."""
    return text_at(cluster, "spec", "topology", "classRef", "name") == CLASS_NAME


def is_topology_owned(obj: Object) -> bool:
    """Return whether Cluster API has created the object from a ClusterClass."""
    return "topology.cluster.x-k8s.io/owned" in labels_of(obj)


def cluster_warnings(cluster: Object) -> list[str]:
    """Return the reasons why a Cluster cannot work. The result is empty for a Cluster of another class."""
    if not uses_class(cluster):
        return []
    topology = at(cluster, "spec", "topology")
    workers = list_at(topology, "workers", "machineDeployments")
    groups = [at(topology, "controlPlane"), *workers]
    shared = _values(list_at(topology, "variables"))
    values = [_values_of_group(topology, group) for group in groups]
    virtual_ip = text_at(shared, "virtualIP", "address")
    return [
        *_dotted_names(cluster, workers),
        *_network_problems(cluster, virtual_ip, sum(integer_at(group, "replicas") or 0 for group in groups)),
        *_variable_problems(virtual_ip, values),
        *_dual_stack_problems(cluster, values),
    ]


def autoscaler_warnings(cluster: Object) -> Iterator[str]:
    """Yield a warning for each group of a Cluster of the class whose data the cluster autoscaler could erase."""
    for group, has_disks in _worker_groups(cluster):
        is_stateful = has_disks or text_at(group, "class") == _STATEFUL
        if is_stateful and (warning := autoscaler_warning(group, text_at(group, "name"))):
            yield warning


def autoscaled_groups_with_disks(cluster: Object) -> Iterator[str]:
    """Yield the name of each group of a Cluster of the class whose data disks the cluster autoscaler could erase."""
    for group, has_disks in _worker_groups(cluster):
        if has_disks and is_exposed_to_autoscaler(group):
            yield text_at(group, "name")


def _worker_groups(cluster: Object) -> Iterator[tuple[Object, bool]]:
    """Yield each worker group of a Cluster of the class, and whether it has data disks."""
    if not uses_class(cluster):
        return
    topology = at(cluster, "spec", "topology")
    for group in list_at(topology, "workers", "machineDeployments"):
        yield group, has_data_disks(_values_of_group(topology, group).get("machineVariables"))


def _values_of_group(topology: Object, group: Object) -> Object:
    return _values(list_at(topology, "variables")) | _values(list_at(group, "variables", "overrides"))


def _values(variables: list[Object]) -> Object:
    return {text_at(variable, "name"): at(variable, "value") for variable in variables}


def _dotted_names(cluster: Object, workers: list[Object]) -> Iterator[str]:
    if "." in name_of(cluster):
        yield f"The Cluster's name has a dot. {_CUT_AT_DOT}. Use a name without dots."
    for group in workers:
        if "." in (name := text_at(group, "name")):
            yield f"The name of the worker group {name} has a dot. {_CUT_AT_DOT}. Use a name without dots."


def _networks(cluster: Object, field: str) -> Iterator[_Network]:
    for block in strings_at(cluster, "spec", "clusterNetwork", field, "cidrBlocks"):
        with suppress(ValueError):  # Cluster API rejects such a block.
            yield ip_network(block, strict=False)


def _network_problems(cluster: Object, virtual_ip: str, machines: int) -> Iterator[str]:
    pods = list(_networks(cluster, "pods"))
    services = list(_networks(cluster, "services"))
    for field, networks in (("pods", pods), ("services", services)):
        for network in networks:
            if _contains(network, virtual_ip):
                yield (
                    f"spec.clusterNetwork.{field} {network} contains the nodes' virtual IP {virtual_ip}, so pods "
                    "cannot reach the nodes reliably. Choose a network that does not overlap the nodes' subnet."
                )
    for pod_network, service_network in product(pods, services):
        if pod_network.overlaps(service_network):
            yield (
                f"spec.clusterNetwork.pods {pod_network} overlaps spec.clusterNetwork.services {service_network}. "
                "Choose separate networks."
            )
    for network in pods:
        node_prefix = _NODE_PREFIX[network.version]
        if 2 ** (node_prefix - network.prefixlen) <= machines:
            yield (
                f"spec.clusterNetwork.pods {network} is too small. Each node takes a /{node_prefix} from it, "
                f"and this cluster has at least {machines + 1} nodes during a rollout. Choose a larger network."
            )
    for network in services:
        if network.prefixlen < (shortest := network.max_prefixlen - _MAX_SERVICE_BITS):
            yield (
                f"spec.clusterNetwork.services {network} is too large, so kubeadm rejects it. "
                f"Choose a /{shortest} or a smaller network."
            )


def _dual_stack_problems(cluster: Object, values: list[Object]) -> Iterator[str]:
    """Check a Cluster that has networks of both IP families. `values` has the effective variables of each group."""
    services = list(_networks(cluster, "services"))
    if {network.version for network in (*_networks(cluster, "pods"), *services)} != {4, 6}:
        return
    if not all(group.get("dualStack") for group in values):
        yield (
            "spec.clusterNetwork has an IPv6 network, which needs IPv6 forwarding on every node. "
            "Set the variable dualStack to true, unless your image or your commands turn forwarding on."
        )
    elif services and services[0].version != 4:
        yield (
            "The first network in spec.clusterNetwork.services is IPv6, but the API server has an IPv4 address, "
            "so it cannot start. List the IPv4 network first."
        )


def _contains(network: _Network, address: str) -> bool:
    try:
        return ip_address(address) in network
    except ValueError:
        return False


def _variable_problems(virtual_ip: str, values: list[Object]) -> Iterator[str]:
    """Check the effective variables of each group. The first item belongs to the control plane."""
    if text_at(values[0], "virtualIP", "address") != virtual_ip:
        yield (
            "The control plane overrides the address of virtualIP, but the cluster's endpoint is the one in "
            "spec.topology.variables. Remove the override."
        )
    if any(map(_lacks_name_servers, values)):
        yield (
            "Machines with addressesFromPools get no DNS server, so they cannot download packages or images. "
            "Set the variable nameServers, unless your image or your module configures DNS."
        )


def _lacks_name_servers(values: Object) -> bool:
    # A proxy resolves names itself. The shipped modules have the variable name_servers.
    return bool(values.get("addressesFromPools")) and not (
        values.get("nameServers") or values.get("proxy") or at(values, "machineVariables", "name_servers")
    )
