"""The finalizers of CAPTF's clusters, machines and pools, and of the Secrets that they need."""

from __future__ import annotations

from typing import Final

from captf_controllers.api.kinds import WORKLOAD_KINDS, workload_kind
from captf_controllers.runner import keys as runner_keys

CLUSTER: Final = "terraformcluster.infrastructure.cluster.x-k8s.io"
MACHINE: Final = "terraformmachine.infrastructure.cluster.x-k8s.io"
MACHINE_POOL: Final = "terraformmachinepool.infrastructure.cluster.x-k8s.io"

POOL_MACHINE: Final = "terraformmachinepoolmachine.infrastructure.cluster.x-k8s.io"
"""Keeps a member of a pool, and with it its Machine and its Node, until its instance is destroyed."""

STATE_PROTECTION: Final = runner_keys.STATE_PROTECTION
"""Protects the Secrets of state, backups and inputs while their object may still need them."""

FOREGROUND_DELETION: Final = "foregroundDeletion"
"""A Kubernetes finalizer. CAPTF removes it so that dependents are not garbage collected before the destroy."""


def finalizer_of(kind: str) -> str:
    """Return CAPTF's finalizer for TerraformCluster, TerraformMachine or TerraformMachinePool.

    Raises ValueError for any other kind.
    """
    return (CLUSTER, MACHINE, MACHINE_POOL)[WORKLOAD_KINDS.index(workload_kind(kind))]
