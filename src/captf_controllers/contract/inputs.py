"""Defines the inputs of the module contract for each role, and derives their values from Cluster API objects.

All functions are pure.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Final

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, reasons
from captf_controllers.api.canonical import Json
from captf_controllers.api.hashes import CONTRACT
from captf_controllers.api.kinds import Role
from captf_controllers.api.machinepool import MAX_PROVIDER_IDS
from captf_controllers.api.owner import Owner
from captf_controllers.json_paths import at, integer_at, optional_text_at, strings_at
from captf_controllers.state.parsing import data_of
from captf_controllers.status.observation import Observation
from captf_runtime.objects import Object, annotations_of, labels_of, name_of, namespace_of, uid_of


@dataclass(frozen=True, slots=True)
class InputVariable:
    """The declaration of a contract input in the root module."""

    type: str
    nullable: bool = False
    sensitive: bool = False
    #: The field of the spec that enables an optional input.
    spec_field: str = ""
    #: The default with which one module serves objects with and without that field, if there is such a value.
    default: str = ""


_COMMON: Final[Mapping[str, InputVariable]] = {
    "captf_contract": InputVariable("string"),
    "captf_cluster": InputVariable("any"),
    "captf_object": InputVariable("any"),
    "captf_tags": InputVariable("map(string)"),
}
_VERSION: Final = InputVariable("string", nullable=True)
_BOOTSTRAP: Final[Mapping[str, InputVariable]] = {
    "bootstrap_data": InputVariable("string", sensitive=True),
    "bootstrap_format": InputVariable("string"),
}

CONTRACT_INPUTS: Final[Mapping[Role, Mapping[str, InputVariable]]] = MappingProxyType(
    {
        "cluster": {
            **_COMMON,
            "control_plane_endpoint": InputVariable("object({host=string, port=number})", nullable=True),
            "kubernetes_version": _VERSION,
            "control_plane_initialized": InputVariable("bool"),
            "cluster_network": InputVariable(
                "object({pods=list(string), services=list(string), service_domain=string, "
                "api_server_port=number})",
                nullable=True,
            ),
        },
        "machine": {
            **_COMMON,
            "captf_cluster_outputs": InputVariable("any"),
            "machine_name": InputVariable("string"),
            **_BOOTSTRAP,
            "failure_domain": InputVariable("string", nullable=True),
            "kubernetes_version": _VERSION,
            "control_plane": InputVariable("bool"),
        },
        "machinepool": {
            **_COMMON,
            "captf_cluster_outputs": InputVariable("any"),
            "machinepool_name": InputVariable("string"),
            "replicas": InputVariable("number"),
            **_BOOTSTRAP,
            "failure_domains": InputVariable("list(string)"),
            "cluster_failure_domains": InputVariable("list(string)"),
            "kubernetes_version": _VERSION,
            "node_labels": InputVariable("map(string)"),
            "autoscaling": InputVariable("object({enabled=bool, min=number, max=number})"),
        },
    }
)
"""The contract inputs of each role, in declaration order."""

ADDRESSES_INPUT: Final = "captf_addresses"
MEMBERS_INPUT: Final = "captf_members"

OPTIONAL_INPUTS: Final[Mapping[Role, Mapping[str, InputVariable]]] = MappingProxyType(
    {
        "cluster": {},
        "machine": {
            ADDRESSES_INPUT: InputVariable(
                "list(object({address=string, prefix=number, gateway=string}))",
                spec_field="addressesFromPools",
                default="[]",
            )
        },
        "machinepool": {
            MEMBERS_INPUT: InputVariable(
                "map(object({kubernetes_version=string, failure_domain=string}))",
                spec_field="machinePoolMachines",
            )
        },
    }
)
"""The inputs that only an object with their `spec_field` passes. A module declares one to support that field."""


def contract_inputs(role: Role, present: Collection[str]) -> Mapping[str, InputVariable]:
    """Return the required inputs of a role, and its optional inputs that are among the names in `present`."""
    optional = {name: variable for name, variable in OPTIONAL_INPUTS[role].items() if name in present}
    return {**CONTRACT_INPUTS[role], **optional}


CONTRACT_OUTPUTS: Final[Mapping[Role, tuple[str, ...]]] = MappingProxyType(
    {
        "cluster": ("control_plane_endpoint", "failure_domains", "exports", "health"),
        "machine": ("provider_id", "addresses", "failure_domain", "interruptible", "health"),
        "machinepool": ("provider_id", "provider_id_list", "replicas", "instances", "health"),
    }
)
"""The outputs that a module of each role must declare."""

DESIRED_REPLICAS_OUTPUT: Final = "desired_replicas"
"""The optional output in which an autoscaled pool reports its desired capacity."""

DEFAULT_BOOTSTRAP_FORMAT: Final = "cloud-config"
MAX_INT32: Final = 2**31 - 1


def common_inputs(obj: Object, cluster: Object) -> dict[str, Json]:
    """Return the contract inputs that the modules of all roles receive."""
    owner = Owner.of(obj)
    return {
        "captf_contract": CONTRACT,
        "captf_cluster": {"name": name_of(cluster), "namespace": namespace_of(cluster)},
        "captf_object": {"kind": owner.kind, "name": owner.name, "namespace": owner.namespace},
        "captf_tags": {
            "captf.io/cluster": name_of(cluster),
            "captf.io/kind": owner.kind,
            "captf.io/managed-by": "captf",
            "captf.io/name": owner.name,
            "captf.io/namespace": owner.namespace,
            "captf.io/template": annotations_of(obj).get(keys.CLONED_FROM_NAME, ""),
        },
    }


# Reading objects -----------------------------------------------------------------------------------


# Cluster -------------------------------------------------------------------------------------------


def cluster_inputs(obj: Object, cluster: Object, *, endpoint: Json, was_initialized: bool) -> dict[str, Json]:
    """Return the inputs of a cluster module.

    Args:
        endpoint: the value of `control_plane_endpoint`, as decided by `endpoint_input`.
        was_initialized: whether an earlier apply set `control_plane_initialized` to true. The input then stays true.
            `clusterctl move` drops the Cluster's status, and a false value would destroy resources that depend on it.
    """
    initialized = at(cluster, "status", "initialization", "controlPlaneInitialized") is True
    return {
        **common_inputs(obj, cluster),
        "control_plane_endpoint": endpoint,
        "kubernetes_version": optional_text_at(cluster, "spec", "topology", "version"),
        "control_plane_initialized": initialized or was_initialized,
        "cluster_network": cluster_network(cluster),
    }


def cluster_network(cluster: Object) -> Json:
    """Return the input `cluster_network`, or None if the Cluster sets none of its four fields."""
    network = ("spec", "clusterNetwork")
    pods = strings_at(cluster, *network, "pods", "cidrBlocks")
    services = strings_at(cluster, *network, "services", "cidrBlocks")
    domain = optional_text_at(cluster, *network, "serviceDomain")
    port = integer_at(cluster, *network, "apiServerPort") or None
    if not pods and not services and domain is None and port is None:
        return None
    return {"pods": pods, "services": services, "service_domain": domain, "api_server_port": port}


@dataclass(frozen=True, slots=True)
class EndpointInput:
    """The input `control_plane_endpoint` of a cluster module, and how to record its source.

    Attributes:
        value: the value of the input. None is rendered as null.
        record: the change to the annotation `captf.io/endpoint-source`. "user" or "module" sets that value, "remove"
            removes the annotation, and "" leaves it unchanged.
    """

    value: Json
    record: str = ""


def valid_endpoint(found: Any) -> dict[str, Json] | None:
    """Return the host and port of an endpoint, or None if either is missing."""
    host, port = optional_text_at(found, "host"), integer_at(found, "port")
    return {"host": host, "port": port} if host and port else None


def may_be_copied(obj: Object, cluster: Object, *, recorded: bool) -> bool:
    """Return whether the Cluster's endpoint may have been created by the module of an earlier TerraformCluster.

    This is possible when a new TerraformCluster belongs to a Cluster that is already provisioned.
    """
    return (
        not recorded
        and not annotations_of(obj).get(keys.ENDPOINT_SOURCE)
        and valid_endpoint(at(obj, "spec", "controlPlaneEndpoint")) is None
        and valid_endpoint(at(cluster, "spec", "controlPlaneEndpoint")) is not None
        and at(cluster, "status", "initialization", "infrastructureProvisioned") is True
    )


def was_copied(cluster: Object) -> bool:
    """Return whether the managed fields of the Cluster show that Cluster API wrote its endpoint.

    The Cluster API controllers use the field manager "manager", which is the name of their binary. Users and their
    tools have other names.
    """
    return any(
        entry.get("manager") == "manager"
        and at(entry, "fieldsV1", "f:spec", "f:controlPlaneEndpoint") is not None
        for entry in at(cluster, "metadata", "managedFields") or ()
    )


def endpoint_input(
    obj: Object, cluster: Object, *, recorded: bool, copied: bool = False, may_own: bool = False
) -> EndpointInput:
    """Decide the endpoint input of a cluster module.

    An endpoint that the module created is never passed back to it, even after Cluster API has copied it to the
    Cluster. Otherwise the module would treat its own endpoint as externally managed.

    Args:
        recorded: whether the object has durable or applied inputs, which means that an apply was started before.
        copied: whether the Cluster's endpoint was created by the module of an earlier TerraformCluster.
        may_own: whether the module was applied without an endpoint, and its outputs do not show that it has none.
            `kubectl replace` may then have removed the annotation.
    """
    source = annotations_of(obj).get(keys.ENDPOINT_SOURCE, "")
    if source == "module" or (may_own and not source):
        return EndpointInput(None)
    if copied:
        return EndpointInput(None, "module")
    value = valid_endpoint(at(cluster, "spec", "controlPlaneEndpoint")) or valid_endpoint(
        at(obj, "spec", "controlPlaneEndpoint")
    )
    if not recorded and value is not None and not source:
        return EndpointInput(value, "user")
    if not recorded and value is None and source == "user":
        return EndpointInput(None, "remove")
    return EndpointInput(value)


# Machine and pool ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """The base64-encoded bootstrap data of a machine or pool, its format, and the UID of its Secret."""

    data: str = field(repr=False)
    format: str
    secret_uid: str = field(default="", repr=False, compare=False)


def bootstrap_of(secret: Object) -> Bootstrap | None:
    """Return the bootstrap data in a Secret, or None while the key `value` is empty.

    The module always receives the raw bytes as base64, regardless of the bootstrap provider.
    """
    raw, text = data_of(secret, "value"), data_of(secret, "format").decode("utf-8", "replace")
    if not raw:
        return None
    return Bootstrap(base64.b64encode(raw).decode(), text or DEFAULT_BOOTSTRAP_FORMAT, uid_of(secret))


def machine_inputs(
    obj: Object,
    cluster: Object,
    machine: Object,
    *,
    exports: Json,
    bootstrap: Bootstrap,
    addresses: Sequence[Json] = (),
) -> dict[str, Json]:
    """Return the inputs of a machine module. `captf_addresses` is omitted if there are no `addresses`."""
    return {
        **common_inputs(obj, cluster),
        "captf_cluster_outputs": exports,
        "machine_name": name_of(machine),
        "bootstrap_data": bootstrap.data,
        "bootstrap_format": bootstrap.format,
        "failure_domain": optional_text_at(machine, "spec", "failureDomain"),
        "kubernetes_version": optional_text_at(machine, "spec", "version"),
        "control_plane": labels.CONTROL_PLANE in labels_of(machine),
        **({ADDRESSES_INPUT: list(addresses)} if addresses else {}),
    }


@dataclass(frozen=True, slots=True)
class Autoscaling:
    """The autoscaling settings of a MachinePool, and the resulting `AutoscalingActive` condition."""

    enabled: bool
    min: int
    max: int
    observation: Observation


_INTEGER = re.compile(r"[+-]?[0-9]{1,40}", re.ASCII)


def autoscaling_of(pool: Object, *, has_members: bool = False) -> Autoscaling:
    """Read the autoscaler's minimum and maximum size annotations of a MachinePool.

    Invalid annotations disable autoscaling and are reported in the condition. They never block the pool.

    Args:
        has_members: whether the pool has `spec.machinePoolMachines`. Its module never autoscales, because it would
            remove members without a drain. The annotations are then meant for the cluster autoscaler.
    """
    if has_members:
        text = (
            "The module does not autoscale a pool with spec.machinePoolMachines. Use the cluster autoscaler"
        )
        return Autoscaling(False, 0, 0, _inactive(reasons.AUTOSCALING_DISABLED, text))
    annotations = annotations_of(pool)
    sizes = lowest, highest = keys.AUTOSCALER_MIN_SIZE, keys.AUTOSCALER_MAX_SIZE
    if not annotations.keys() & sizes:
        text = "Autoscaling is disabled because the MachinePool has no autoscaler size annotations"
        return Autoscaling(False, 0, 0, _inactive(reasons.AUTOSCALING_DISABLED, text))
    for name, other in (sizes, sizes[::-1]):
        if name not in annotations:
            return _invalid_annotation(name, f"is missing, while {other} is set")
    for name in sizes:
        if not _INTEGER.fullmatch(annotations[name]) or not 0 <= int(annotations[name]) <= MAX_INT32:
            return _invalid_annotation(name, f"is not a whole number from 0 to {MAX_INT32}")
    low, high = int(annotations[lowest]), int(annotations[highest])
    if low > high:
        return _invalid_annotation(lowest, f"({low}) is greater than {highest} ({high})")
    text = f"The module scales between {low} and {high} replicas"
    observation = Observation(types.AUTOSCALING_ACTIVE, types.TRUE, reasons.REPLICAS_MANAGED_BY_MODULE, text)
    manager = annotations.get(keys.REPLICAS_MANAGED_BY)
    if manager is not None and manager != keys.REPLICAS_MANAGED_BY_CAPTF:
        shown = f"{manager[:64]}…" if len(manager) > 64 else manager
        text = (
            f'Annotation {keys.REPLICAS_MANAGED_BY} of the MachinePool is "{shown}", so CAPTF does not update '
            "the MachinePool's spec.replicas"
        )
        observation = _inactive(reasons.REPLICAS_MANAGED_EXTERNALLY, text)
    return Autoscaling(True, low, high, observation)


def _invalid_annotation(annotation: str, problem: str) -> Autoscaling:
    text = (
        f"Annotation {annotation} of the MachinePool {problem}. Autoscaling is disabled until you correct it"
    )
    return Autoscaling(False, 0, 0, _inactive(reasons.AUTOSCALING_ANNOTATIONS_INVALID, text))


def _inactive(reason: str, message: str) -> Observation:
    return Observation(types.AUTOSCALING_ACTIVE, types.FALSE, reason, message)


def desired_replicas(pool: Object) -> int:
    """Return `spec.replicas` of a MachinePool, which defaults to 1."""
    desired = integer_at(pool, "spec", "replicas")
    return 1 if desired is None else desired


def replicas_problem(replicas: int) -> str:
    """Return why a pool cannot have this many replicas, or "" if it can."""
    if replicas <= MAX_PROVIDER_IDS:
        return ""
    return f"The MachinePool requests {replicas} replicas, but a pool can have {MAX_PROVIDER_IDS}. Use several pools"


def pool_replicas(obj: Object, pool: Object, autoscaling: Autoscaling) -> int:
    """Return the input `replicas` of a pool module.

    With autoscaling, this is the desired capacity that the module reports, clamped to the limits. An apply that runs
    for another reason then does not undo the cloud provider's scaling. Without a report it is the MachinePool's size.
    The number of existing members is only a lower bound, because members may be starting or may have failed.
    """
    if not autoscaling.enabled:
        return desired_replicas(pool)
    replicas = integer_at(obj, "status", "desiredReplicas")
    if replicas is None:
        replicas = max(desired_replicas(pool), integer_at(obj, "status", "replicas") or 0)
    return max(autoscaling.min, min(autoscaling.max, replicas))


def pool_inputs(
    obj: Object,
    cluster: Object,
    pool: Object,
    *,
    exports: Json,
    cluster_domains: Sequence[str],
    bootstrap: Bootstrap,
    members: Mapping[str, Json] | None = None,
) -> dict[str, Json]:
    """Return the inputs of a pool module.

    Args:
        members: the value of `captf_members`, or None for a pool without `spec.machinePoolMachines`. `replicas` is then
            their number, so that a scale-in reaches the module only after the drain.
    """
    node_labels = at(pool, "spec", "template", "metadata", "labels") or {}
    autoscaling = autoscaling_of(pool, has_members=members is not None)
    return {
        **common_inputs(obj, cluster),
        "captf_cluster_outputs": exports,
        "machinepool_name": name_of(pool),
        "replicas": pool_replicas(obj, pool, autoscaling) if members is None else len(members),
        "bootstrap_data": bootstrap.data,
        "bootstrap_format": bootstrap.format,
        "failure_domains": strings_at(pool, "spec", "failureDomains"),
        "cluster_failure_domains": sorted(cluster_domains),
        "kubernetes_version": optional_text_at(pool, "spec", "template", "spec", "version"),
        "node_labels": dict(sorted(node_labels.items())),
        "autoscaling": {"enabled": autoscaling.enabled, "min": autoscaling.min, "max": autoscaling.max},
        **({} if members is None else {MEMBERS_INPUT: members}),
    }
