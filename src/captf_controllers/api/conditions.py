"""The condition types that CAPTF sets, each with its description. Their reasons are in `api.reasons`."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from captf_controllers.api.catalog import Catalog

Status: TypeAlias = Literal["True", "False", "Unknown"]

TRUE: Final[Status] = "True"
FALSE: Final[Status] = "False"
UNKNOWN: Final[Status] = "Unknown"

TYPES: Final = Catalog()
"""The condition types. Each description states what the status True means."""

_type = TYPES.section("Condition types")
READY: Final = _type(
    "Ready",
    "The infrastructure is usable. Otherwise the message lists the conditions that prevent it.",
    on="cluster, machine, pool, pool machine, identity, plan",
)
RECONCILING: Final = _type(
    "Reconciling",
    "A change is in progress or waiting. Absent otherwise. GitOps tools read this condition.",
    on="cluster, machine, pool, plan",
)
STALLED: Final = _type(
    "Stalled",
    "A change has failed, or the state cannot be used. Absent otherwise. GitOps tools read this condition.",
    on="cluster, machine, pool, plan",
)
REQUEST_REJECTED: Final = _type(
    "RequestRejected",
    "The API server rejected a request of the last reconcile, so the rest of the status may be outdated. "
    "Absent otherwise.",
)
DEPENDENCIES_READY: Final = _type(
    "DependenciesReady", "The owner, the Cluster, the bootstrap data and the variables are available."
)
IDENTITY_ALLOWED: Final = _type(
    "IdentityAllowed", "The identity exists, has all required keys, and allows the object's namespace."
)
CREDENTIALS_MIRRORED: Final = _type(
    "CredentialsMirrored", "The namespace has an up-to-date copy of the credentials."
)
RUNNER_RBAC_READY: Final = _type(
    "RunnerRBACReady", "The ServiceAccount for the Jobs exists and has the required permissions."
)
APPLY_JOB_SUCCEEDED: Final = _type("ApplyJobSucceeded", "The most recent apply or destroy succeeded.")
STATE_READABLE: Final = _type("StateReadable", "The Terraform state can be read.")
RESTORE_JOB_SUCCEEDED: Final = _type(
    "RestoreJobSucceeded", "The requested restore of a state backup succeeded."
)
OUTPUTS_VALID: Final = _type("OutputsValid", "The module's outputs follow the module contract.")
OUTPUTS_PUBLISHED: Final = _type(
    "OutputsPublished",
    "The outputs in spec.outputs are published in the Secret or ConfigMap that the message names.",
)
INFRASTRUCTURE_HEALTHY: Final = _type("InfrastructureHealthy", "The module reports healthy infrastructure.")
INPUTS_APPLIED: Final = _type("InputsApplied", "The current spec and variables have been applied.")
VARIABLES_VALID: Final = _type(
    "VariablesValid", "The variables match the schema in the module image. Absent if the image has no schema."
)
DRIFT_JOB_SUCCEEDED: Final = _type("DriftJobSucceeded", "The most recent refresh or drift check succeeded.")
DRIFT_DETECTED: Final = _type("DriftDetected", "The infrastructure differs from its configuration.")
PAUSED: Final = _type(
    "Paused", "The object or its Cluster is paused, and the controller does not act on the object."
)
DELETING: Final = _type(
    "Deleting", "The object is being deleted. The message states what the deletion is waiting for."
)
DELETION_BLOCKED: Final = _type(
    "DeletionBlocked", "The cluster's machines and pools must be deleted first.", on="cluster"
)
ENDPOINT_AVAILABLE: Final = _type("EndpointAvailable", "The control plane endpoint is known.", on="cluster")
AUTOSCALING_ACTIVE: Final = _type(
    "AutoscalingActive", "The module's autoscaling determines the number of replicas.", on="pool"
)
MEMBERS_READY: Final = _type(
    "MembersReady",
    "The pool has the desired members, and their Nodes are Ready. Absent without spec.machinePoolMachines.",
    on="pool",
)
CAPACITY_RESOLVED: Final = _type(
    "CapacityResolved", "The capacity for scaling from zero is known.", on="machine template"
)
APPROVED: Final = _type("Approved", "The plan was approved.", on="plan")

NEGATIVE_POLARITY: Final = frozenset(
    {RECONCILING, STALLED, REQUEST_REJECTED, DELETING, DRIFT_DETECTED, DELETION_BLOCKED}
)
"""The types for which True, rather than False, is the abnormal status."""

OWNED_TYPES: Final = frozenset(TYPES)
"""The types that CAPTF writes. Conditions of other types are preserved unchanged."""
