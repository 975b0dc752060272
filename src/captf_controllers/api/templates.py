"""Specs and statuses of the three template kinds."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

from captf_controllers.api.cluster import TerraformClusterSpec
from captf_controllers.api.generation import NOT_OBSERVED, ObservedGeneration
from captf_controllers.api.machine import TerraformMachineSpec
from captf_controllers.api.machinepool import TerraformMachinePoolSpec
from captf_controllers.api.workspace import Condition
from captf_runtime.objects import Object
from captf_runtime.resources.fields import Wire, core, doc, items, text

Architecture: TypeAlias = Literal["amd64", "arm64", "s390x", "ppc64le"]
CapacityOrigin: TypeAlias = Literal["Spec", "Image"]


class TemplateMetadata(Wire, frozen=True):
    """The labels and annotations for objects that are created from a template."""

    labels: Annotated[dict[str, str] | None, doc("The labels to set on each created object.")] = None
    annotations: Annotated[dict[str, str] | None, doc("The annotations to set on each created object.")] = (
        None
    )


class ClusterTemplateResource(Wire, frozen=True):
    """The spec and metadata from which TerraformClusters are created."""

    spec: Annotated[TerraformClusterSpec, doc("The spec of each created TerraformCluster. Immutable.")]
    metadata: Annotated[
        TemplateMetadata | None, doc("The labels and annotations of each created TerraformCluster.")
    ] = None


class TerraformClusterTemplateSpec(Wire, frozen=True):
    """A template for TerraformClusters."""

    template: Annotated[
        ClusterTemplateResource, doc("The spec and metadata from which TerraformClusters are created.")
    ]


class MachineTemplateResource(Wire, frozen=True):
    """The spec and metadata from which TerraformMachines are created."""

    spec: Annotated[TerraformMachineSpec, doc("The spec of each created TerraformMachine. Immutable.")]
    metadata: Annotated[
        TemplateMetadata | None, doc("The labels and annotations of each created TerraformMachine.")
    ] = None


class NodeInfo(Wire, frozen=True):
    """The platform of the nodes that are created from the template."""

    architecture: Annotated[Architecture | None, doc("The CPU architecture of the node.")] = None
    operating_system: Annotated[
        str | None, text("The operating system of the node. The default is linux.", 1, 64)
    ] = None


class TerraformMachineTemplateSpec(Wire, frozen=True):
    """A template for TerraformMachines."""

    template: Annotated[
        MachineTemplateResource, doc("The spec and metadata from which TerraformMachines are created.")
    ]
    capacity: Annotated[
        Object | None,
        core(
            "The resource capacity of one machine, which the cluster autoscaler needs to scale from zero. It"
            " is not passed to the machines. It takes precedence over the image label io.captf.capacity.",
            "ResourceList",
        ),
    ] = None
    node_info: Annotated[
        NodeInfo | None,
        doc(
            "The platform of the nodes, which the cluster autoscaler needs to scale from zero. It is not passed to "
            "the machines. It takes precedence over the image label io.captf.node-info."
        ),
    ] = None


class MachinePoolTemplateResource(Wire, frozen=True):
    """The spec and metadata from which TerraformMachinePools are created."""

    spec: Annotated[
        TerraformMachinePoolSpec, doc("The spec of each created TerraformMachinePool. Immutable.")
    ]
    metadata: Annotated[
        TemplateMetadata | None, doc("The labels and annotations of each created TerraformMachinePool.")
    ] = None


class TerraformMachinePoolTemplateSpec(Wire, frozen=True):
    """A template for TerraformMachinePools."""

    template: Annotated[
        MachinePoolTemplateResource,
        doc("The spec and metadata from which TerraformMachinePools are created."),
    ]


class CapacitySource(Wire, frozen=True):
    """The origin of the published capacity."""

    source: Annotated[
        CapacityOrigin,
        doc(
            "Spec if the capacity comes from spec.capacity, or Image if it comes from a label of the module "
            "image."
        ),
    ]
    image: Annotated[str | None, text("The module image whose labels were read.", 1, 512)] = None


class TerraformMachineTemplateStatus(Wire, frozen=True):
    """The observed properties of the machines that are created from the template."""

    conditions: Annotated[
        tuple[Condition, ...] | None,
        items("The latest observations of the template's state.", 32, keys=("type",)),
    ] = None
    capacity: Annotated[
        Object | None,
        core(
            "The resource capacity of one machine, which the cluster autoscaler reads to scale from zero.",
            "ResourceList",
        ),
    ] = None
    node_info: Annotated[
        NodeInfo | None, doc("The platform of the nodes that are created from the template.")
    ] = None
    capacity_source: Annotated[CapacitySource | None, doc("The origin of status.capacity.")] = None
    image_labels_valid: Annotated[
        bool | None,
        doc("Whether the image's labels and their overrides are valid. Absent if the labels were not read."),
    ] = None
    observed_generation: ObservedGeneration = NOT_OBSERVED
