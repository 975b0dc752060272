"""Spec and status of a TerraformMachine."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

from captf_controllers.api.workspace import (
    DriftReporting,
    ObjectName,
    RemediationPolicy,
    WorkspaceSpec,
    WorkspaceStatus,
)
from captf_runtime.resources.fields import Wire, doc, integer, items, text

AddressType: TypeAlias = Literal["Hostname", "ExternalIP", "InternalIP", "ExternalDNS", "InternalDNS"]

DEFAULT_UNHEALTHY_THRESHOLD = 3
MAX_ADDRESS_POOLS = 16

_SUBDOMAIN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"
_KIND = r"^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$"


class AddressPoolRef(Wire, frozen=True):
    """An address pool of a Cluster API IPAM provider."""

    api_group: Annotated[
        str, text("The API group of the pool, such as ipam.cluster.x-k8s.io.", 1, 253, pattern=_SUBDOMAIN)
    ]
    kind: Annotated[str, text("The kind of the pool, such as InClusterIPPool.", 1, 63, pattern=_KIND)]
    name: Annotated[str, text("The name of the pool.", 1, 253, pattern=_SUBDOMAIN)]


class TerraformMachineSpec(WorkspaceSpec, frozen=True):
    """The desired infrastructure of a machine."""

    provider_id: Annotated[
        str | None,
        text(
            "The provider ID of the instance. The controller sets it once from the module's output.", 1, 512
        ),
    ] = None
    addresses_from_pools: Annotated[
        tuple[AddressPoolRef, ...] | None,
        items(
            "The IPAM pools from which the machine claims one address each. The module must declare the input "
            "captf_addresses. Immutable.",
            MAX_ADDRESS_POOLS,
        ),
    ] = None
    drift: Annotated[
        DriftReporting | None,
        doc("The drift settings of the machine. Drift of a machine is reported but never remediated."),
    ] = None
    remediation: Annotated[
        RemediationPolicy | None,
        doc("Settings for asking Cluster API to replace the Machine when its instance is unhealthy."),
    ] = None


class MachineAddress(Wire, frozen=True):
    """An address of the instance."""

    type: Annotated[AddressType, doc("The type of the address.")]
    address: Annotated[str, text("The host name or IP address.", 1, 256)]


class TerraformMachineStatus(WorkspaceStatus, frozen=True):
    """The observed infrastructure of a machine."""

    addresses: Annotated[
        tuple[MachineAddress, ...] | None, items("The network addresses of the instance.", 256)
    ] = None
    failure_domain: Annotated[str | None, text("The failure domain in which the instance runs.", 1, 256)] = (
        None
    )
    interruptible: Annotated[
        bool | None, doc("True if the provider may stop the instance at any time, as with a spot instance.")
    ] = None
    instance_hash: Annotated[
        str | None,
        text("Identifies the VM in the state. Two machines with the same value have the same VM.", 1, 64),
    ] = None
    provisioned_resources: Annotated[
        int | None, integer("The number of resources in the state when the machine was provisioned.", 1)
    ] = None
    unhealthy_samples: Annotated[
        int | None,
        integer(
            "The number of consecutive unhealthy health checks. Absent while the instance is healthy.", 1
        ),
    ] = None
    pending_plan_ref: Annotated[ObjectName | None, doc("The TerraformPlan that is waiting for approval.")] = (
        None
    )
