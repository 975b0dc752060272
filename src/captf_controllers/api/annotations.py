"""The annotations that CAPTF sets or reads, each with its description."""

from __future__ import annotations

from typing import Final

from captf_controllers.api.catalog import Catalog

ANNOTATIONS: Final = Catalog()

_annotation = ANNOTATIONS.section("Set by users on clusters, machines and pools")
RESTORE_STATE: Final = _annotation("captf.io/restore-state", "Restores the state backup with this serial.")
PUSHED_STATE: Final = _annotation(
    "captf.io/pushed-state",
    "The serial that `captf state push` stored. No other Job runs until it is restored.",
)
ABANDON_INFRASTRUCTURE: Final = _annotation(
    "captf.io/abandon-infrastructure", "Set to the object's UID to finish a held deletion without a destroy."
)
CONFIRM_NO_RESOURCES: Final = _annotation(
    "captf.io/confirm-no-resources",
    "Set to the name of the Job with an unknown outcome to confirm that it left no untracked resources.",
)
DESTROY_INFRASTRUCTURE: Final = _annotation(
    "captf.io/destroy-infrastructure",
    "Set to the object's UID to run the destroy despite a move, a restore, an uninstall or missing resources.",
)
ALLOW_FORGET: Final = _annotation(
    "captf.io/allow-forget",
    "If `true`, a destroy or a replacement may leave resources with `destroy = false` running.",
)
DESTROY_IMAGE: Final = _annotation(
    "captf.io/destroy-image", "A module image that the deletion runs instead of the applied image."
)
USE_CURRENT: Final = _annotation(
    "captf.io/use-current",
    "Comma-separated spec fields for which Jobs, such as a destroy, use the current value instead of the applied one.",
)
REFRESH_REQUESTED_AT: Final = _annotation(
    "captf.io/refresh-requested-at", "Each new value, such as the current time, starts one refresh."
)
DRIFT_REQUESTED_AT: Final = _annotation(
    "captf.io/drift-requested-at", "Each new value, such as the current time, starts one drift check."
)
RETRY_REQUESTED_AT: Final = _annotation(
    "captf.io/retry-requested-at",
    "Each new value, such as the current time, retries a failed Job once without waiting for its backoff.",
)
PAUSED: Final = _annotation(
    "cluster.x-k8s.io/paused", "If present, the controller does not act on the object."
)
MANAGED_BY: Final = _annotation(
    "cluster.x-k8s.io/managed-by", "If present, the infrastructure is managed externally."
)

_annotation = ANNOTATIONS.section("Set by users on a MachinePool")
AUTOSCALER_MIN_SIZE: Final = _annotation(
    "cluster.x-k8s.io/cluster-api-autoscaler-node-group-min-size",
    "The minimum size of the pool, passed to the module.",
)
AUTOSCALER_MAX_SIZE: Final = _annotation(
    "cluster.x-k8s.io/cluster-api-autoscaler-node-group-max-size",
    "The maximum size of the pool, passed to the module.",
)

_annotation = ANNOTATIONS.section("Set by CAPTF on API objects")
HANDLED_REQUESTS: Final = _annotation(
    "captf.io/handled-requests",
    "Hashes of the recent refresh, drift and retry requests that were handled, so that none runs twice.",
)
RESCUED_FROM: Final = _annotation(
    "captf.io/rescued-from", "The namespace from which `captf rescue` copied the object or Secret."
)
ENDPOINT_SOURCE: Final = _annotation(
    "captf.io/endpoint-source", "The origin of the control plane endpoint: `user` or `module`."
)
BLOCK_MOVE: Final = _annotation(
    "clusterctl.cluster.x-k8s.io/block-move", "Present while a Job runs, so that `clusterctl move` waits."
)
REMEDIATE_MACHINE: Final = _annotation(
    "cluster.x-k8s.io/remediate-machine", "On a Machine: asks Cluster API to replace the Machine."
)
DELETE_MACHINE: Final = _annotation(
    "cluster.x-k8s.io/delete-machine", "On a Machine of a pool: a scale-in removes this member first."
)
REMEDIATION_REQUESTED: Final = _annotation(
    "captf.io/remediation-requested", "On a Machine: records that CAPTF requested the remediation."
)
REPLICAS_MANAGED_BY: Final = _annotation(
    "cluster.x-k8s.io/replicas-managed-by", "On a MachinePool: the module determines the number of replicas."
)

_annotation = ANNOTATIONS.section("On Secrets")
INPUTS_HASH: Final = _annotation("captf.io/inputs-hash", "The hash of the module's inputs.")
PROTECTED_UID: Final = _annotation(
    "captf.io/protected-uid",
    "The UID of the state Secret itself. A different value marks a copy restored from a backup.",
)
STATE_BACKUP_SERIAL: Final = _annotation(
    "captf.io/state-backup-serial", "The serial of the state in the backup."
)
STATE_BACKUP_LINEAGE: Final = _annotation(
    "captf.io/state-backup-lineage", "The lineage of the state in the backup."
)
STATE_BACKUP_TAKEN_AT: Final = _annotation(
    "captf.io/state-backup-taken-at", "The time when the backup was taken."
)
STATE_BACKUP_SOURCE_JOB: Final = _annotation(
    "captf.io/state-backup-source-job", "The Job that wrote the state in the backup."
)
STATE_BACKUP_DIGEST: Final = _annotation("captf.io/state-backup-digest", "The hash of the complete backup.")
STATE_BACKUP_RESOURCES: Final = _annotation(
    "captf.io/state-backup-resources", "The number of resources in the backup."
)
STATE_BACKUP_SET: Final = _annotation(
    "captf.io/state-backup-set", "An identifier that all chunks of one backup share."
)
STATE_BACKUP_CHUNK: Final = _annotation(
    "captf.io/state-backup-chunk", "The index of this chunk in the backup."
)
STATE_BACKUP_CHUNKS: Final = _annotation(
    "captf.io/state-backup-chunks", "The number of chunks in the backup."
)
IDENTITY: Final = _annotation(
    "captf.io/identity", "The identity that a mirror was copied from, or that the recorded inputs ran with."
)
SOURCE_HASH: Final = _annotation(
    "captf.io/source-hash", "The hash of the credentials that were copied into the mirror."
)

_annotation = ANNOTATIONS.section("On Leases")
LEASE_OP: Final = _annotation("captf.io/lease-op", "The operation of the Job that holds the Lease.")
LEASE_OWNER: Final = _annotation(
    "captf.io/lease-owner",
    "The full name of the object that the Lease belongs to. The label may contain only a hash.",
)
LEASE_ACQUIRED_AT: Final = _annotation(
    "captf.io/lease-acquired-at", "The time when the Job acquired the Lease."
)
LOCK_INFO: Final = _annotation("app.terraform.io/lock-info", "Terraform's description of the state lock.")

_annotation = ANNOTATIONS.section("On Jobs")
BOOKKEPT: Final = _annotation("captf.io/bookkept", "The controller has recorded the outcome of the Job.")
USES: Final = _annotation(
    "captf.io/uses",
    "Fingerprints of the Job's image, inputs, policy and credentials, used to detect a settings change.",
)
SERVES_REQUESTS: Final = _annotation(
    "captf.io/serves-requests",
    "Hashes of the refresh, drift or retry requests for which the Job was created.",
)
STOPPED: Final = _annotation(
    "captf.io/stopped", "The reason why the controller stopped the Job before its deadline."
)
SUCCEEDED_AT: Final = _annotation(
    "captf.io/succeeded-at",
    "The time at which the controller saw that the Job's containers had exited successfully. The controller uses the "
    "result from then on, without waiting for Kubernetes to complete the Job.",
)
INTERRUPTED: Final = _annotation(
    "captf.io/interrupted", "The Job was interrupted, for example by an eviction."
)
DRIFT_REMEDIATION: Final = _annotation("captf.io/drift-remediation", "The apply corrects drift.")
DESTRUCTIVE_PLAN_BLOCKED: Final = _annotation(
    "captf.io/destructive-plan-blocked", "The apply stopped before deleting or replacing resources."
)
PLAN_CHANGED: Final = _annotation("captf.io/plan-changed", "The Job's plan differs from the approved plan.")
PLAN_UNREADABLE: Final = _annotation("captf.io/plan-unreadable", "The Job's plan could not be read.")
PLAN: Final = _annotation("captf.io/plan", "The TerraformPlan that the Job applies.")
PLAN_HASH: Final = _annotation("captf.io/plan-hash", "The hash of the changes that the Job planned.")
ACCESS_CHANGE: Final = _annotation(
    "captf.io/access-change",
    "The settings, other than the credentials, in which the Job differs from the verified values.",
)
RESOURCES_MISSING: Final = _annotation(
    "captf.io/resources-missing", "The Job stopped because it could not find resources of the state."
)
APPROVED_PLAN: Final = _annotation(
    "captf.io/approved-plan", "The approved plan for which the Job was created."
)
AFTER_FAILED_APPLY: Final = _annotation("captf.io/after-failed-apply", "The previous apply failed.")
AFTER_INTERRUPTED_APPLY: Final = _annotation(
    "captf.io/after-interrupted-apply", "The name of the preceding apply Job, whose outcome is unknown."
)
RESTORE_SERIAL: Final = _annotation(
    "captf.io/restore-serial", "The serial of the backup that the Job restores."
)
IMAGE_FALLBACKS: Final = _annotation(
    "captf.io/image-fallbacks", "The images to try next if the Job's image cannot be pulled."
)
APPROVAL_HASH: Final = _annotation("captf.io/approval-hash", "The hash that an approval must match.")
CLUSTER_OUTPUTS_HASH: Final = _annotation(
    "captf.io/cluster-outputs-hash", "The hash of the cluster exports that the Job runs with."
)
HELD_CLUSTER_OUTPUTS: Final = _annotation(
    "captf.io/held-cluster-outputs", "For a pool: the Job runs with the previously applied cluster exports."
)
STATE_LOCK_VERSION: Final = _annotation(
    "captf.io/state-lock-version", "The version of the state lock when the Job was created."
)
STATE_LINEAGE: Final = _annotation(
    "captf.io/state-lineage",
    "The lineage of the state for which the Job was started. Not set on restore Jobs.",
)

_annotation = ANNOTATIONS.section("Set by Cluster API")
CLONED_FROM_NAME: Final = _annotation(
    "cluster.x-k8s.io/cloned-from-name", "The template from which the object was created."
)
DELETE_FOR_MOVE: Final = _annotation(
    "clusterctl.cluster.x-k8s.io/delete-for-move",
    "clusterctl is deleting the object because it moved it to another cluster.",
)
TOPOLOGY_DRY_RUN: Final = _annotation(
    "topology.cluster.x-k8s.io/dry-run", "The request is a dry run of the ClusterClass topology controller."
)

TRUE: Final = "true"
REPLICAS_MANAGED_BY_CAPTF: Final = "captf"
"""The value of `REPLICAS_MANAGED_BY` that CAPTF writes, and the only one it removes."""
