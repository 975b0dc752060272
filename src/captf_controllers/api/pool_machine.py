"""Spec and status of a TerraformMachinePoolMachine, which represents one member of a pool."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from captf_controllers.api.generation import NOT_OBSERVED, ObservedGeneration
from captf_controllers.api.machine import MachineAddress
from captf_controllers.api.workspace import Condition, Initialization
from captf_runtime.resources.fields import Wire, doc, integer, items, text


class MemberOrigin(Wire, frozen=True):
    """The settings of the pool with which a member was created."""

    bootstrap_secret: Annotated[
        str | None, text("The name of the MachinePool's bootstrap data Secret.", 1, 253)
    ] = None
    failure_domains: Annotated[
        tuple[Annotated[str, text("The name of a failure domain.", 1, 256)], ...] | None,
        items("The failure domains that the MachinePool requested.", 100),
    ] = None
    module_hash: Annotated[
        str | None,
        text("A hash of the module's image and of the variables that are not from a Secret.", 1, 64),
    ] = None


class MemberFailure(Wire, frozen=True):
    """The failed attempts to create or destroy a member's instance."""

    count: Annotated[int, integer("The number of consecutive failures.", 1)]
    message: Annotated[str, text("The error of the latest attempt, with secrets redacted.", 1, 1024)]
    retry_time: Annotated[
        datetime | None,
        doc("The earliest time of the next attempt. Until then, applies do not repeat the failed change."),
    ] = None
    attempt_hash: Annotated[
        str | None,
        text(
            "A keyed hash of the image and the variables of the latest attempt. A change ends the backoff.",
            1,
            64,
        ),
    ] = None


class TerraformMachinePoolMachineSpec(Wire, frozen=True):
    """A member of a pool. The controller sets all fields."""

    pool_name: Annotated[str, text("The name of the TerraformMachinePool. Immutable.", 1, 253)]
    version: Annotated[
        str | None, text("The Kubernetes version with which the member was created. Immutable.", 1, 256)
    ] = None
    failure_domain: Annotated[
        str | None, text("The failure domain that was chosen for the member. Immutable.", 1, 256)
    ] = None
    provider_id: Annotated[str | None, text("The provider ID of the member's instance.", 1, 512)] = None
    origin: Annotated[
        MemberOrigin | None, doc("The settings of the pool with which the member was created.")
    ] = None


class TerraformMachinePoolMachineStatus(Wire, frozen=True):
    """The observed state of a member of a pool."""

    conditions: Annotated[
        tuple[Condition, ...] | None,
        items("The latest observations of the member's state.", 32, keys=("type",)),
    ] = None
    initialization: Annotated[Initialization | None, doc("The progress of the initial provisioning.")] = None
    addresses: Annotated[
        tuple[MachineAddress, ...] | None, items("The network addresses of the instance.", 256)
    ] = None
    failure_domain: Annotated[str | None, text("The failure domain in which the instance runs.", 1, 256)] = (
        None
    )
    observed_generation: ObservedGeneration = NOT_OBSERVED
    observed_owner: Annotated[
        str | None,
        text(
            "The UID of the MachinePool with which the controller has seen this member. Without it, the deletion "
            "of the member's Machine may be a side effect of a restore, and is held.",
            1,
            128,
        ),
    ] = None
    failure: Annotated[
        MemberFailure | None,
        doc("Set while the creation or the destroy of the member's instance is retried."),
    ] = None
    drained: Annotated[
        bool | None,
        doc("True once Cluster API has drained the member's Node. The next apply destroys the instance."),
    ] = None
    drained_resources: Annotated[
        int | None,
        integer(
            "The number of the member's resources at the end of its drain. With fewer, it is partly destroyed.",
            1,
        ),
    ] = None
