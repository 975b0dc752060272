"""Resolves the effective configuration of an object from its spec, its TerraformCluster and the defaults.

For each field, the first value that is set wins:

1. The object's own spec.
2. `spec.defaults` of its TerraformCluster. These defaults do not apply to the TerraformCluster itself.
3. The same field in the spec of the TerraformCluster, if it has that field.
4. The built-in default.

The TerraformCluster's own identity and Job environment are inherited as it last applied them. A change of these fields
may select another cloud account or region, and reaches machines and pools only after the cluster has accepted it.
The same fields of `spec.defaults` are inherited as they were when no change of the cluster was last waiting.

Only the resolved deletion policy is stored, because it is needed after the TerraformCluster has been deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from msgspec import structs

from captf_controllers.api.annotations import MANAGED_BY
from captf_controllers.api.cluster import (
    DEFAULT_APPLY_POLICY,
    ApplyPolicy,
    ClusterDefaults,
    TerraformClusterSpec,
)
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.api.machine import TerraformMachineSpec
from captf_controllers.api.machinepool import TerraformMachinePoolSpec
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import (
    DEFAULT_DRIFT_ACTION,
    MAX_HEALTH_CHECK_SECONDS,
    MAX_UNHEALTHY_THRESHOLD,
    DeletionPolicy,
    DriftAction,
    IdentityRef,
    JobPolicy,
    LastRun,
    RemediatedInstances,
    RemediationPolicy,
    WorkspaceSpec,
    WorkspaceStatus,
)
from captf_controllers.identity.reference import effective_reference
from captf_controllers.jobs.fallback import is_retry_due
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.jobs.policy import EffectivePolicy, environment_of, is_reserved_env, merge_policies
from captf_controllers.ledger.access import Access, JobEnvironment, identity_of, with_accepted_defaults
from captf_controllers.ledger.storage import applied_settings
from captf_controllers.ledger.stored_inputs import StoredInputs
from captf_controllers.ledger.values import Situation, choose_access
from captf_controllers.observe.evidence import Evidence
from captf_runtime.client import Reader
from captf_runtime.objects import (
    Object,
    annotations_of,
    is_deleting,
    kind_name_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources import spec_of

DEFAULT_UNHEALTHY_THRESHOLD = 3
DEFAULT_HEALTH_CHECK_SECONDS = 300
DEFAULT_MEMBERSHIP_REFRESH_SECONDS = 60

T = TypeVar("T")
_Parent = ClusterDefaults | TerraformClusterSpec


@dataclass(frozen=True, slots=True)
class Remediation:
    """The merged remediation policy of a machine."""

    annotate_machine: bool = False
    unhealthy_threshold: int = DEFAULT_UNHEALTHY_THRESHOLD
    health_check_seconds: int = DEFAULT_HEALTH_CHECK_SECONDS
    instances: RemediatedInstances | None = None

    @property
    def only_terminated(self) -> bool:
        """Whether an instance that still exists is never replaced. That is the default with both maxima."""
        if self.instances is not None:
            return self.instances == "Terminated"
        maxima = MAX_UNHEALTHY_THRESHOLD, MAX_HEALTH_CHECK_SECONDS
        return (self.unhealthy_threshold, self.health_check_seconds) == maxima


@dataclass(frozen=True, slots=True, kw_only=True)
class EffectiveConfig:
    """The resolved configuration of one object. Intervals are in seconds, and 0 disables the check.

    Attributes:
        remember_policy: whether to store `deletion_policy` in `status.effectiveDeletionPolicy`.
        max_active_jobs: the limit in the TerraformCluster's spec, or None to use the manager's flag.
    """

    identity: IdentityRef | None
    jobs: EffectivePolicy
    deletion_policy: DeletionPolicy
    remember_policy: bool
    drift_interval: float
    drift_action: DriftAction
    apply_policy: ApplyPolicy = DEFAULT_APPLY_POLICY
    remediation: Remediation = Remediation()
    membership_refresh_interval: float = 0.0
    health_check_interval: float = 0.0
    max_active_jobs: int | None = None

    @property
    def access(self) -> Access:
        """The current identity and Job environment. A Job may use the applied ones instead."""
        return Access(self.identity, environment_of(self.jobs))


def resolve_config(
    spec: WorkspaceSpec,
    status: WorkspaceStatus,
    terraform_cluster: Object | None,
    drift_default: float,
    accepted: StoredInputs | None = None,
    possible_clusters: Sequence[Object] = (),
) -> EffectiveConfig:
    """Return the effective configuration of an object. `terraform_cluster` is None if the object has none.

    A machine or pool that cannot identify its TerraformCluster, as after a partial restore, keeps the deletion policy
    that it last inherited. It is also retained if any TerraformCluster with its cluster name passes on Retain. Its own
    `spec.deletionPolicy` overrides both.

    Args:
        accepted: the result of `read_accepted`.
        possible_clusters: `Owners.possible_clusters`. A machine or pool inherits only Retain from them.
    """
    if isinstance(spec, TerraformClusterSpec):
        return _cluster_config(spec, drift_default)
    assert isinstance(spec, TerraformMachineSpec | TerraformMachinePoolSpec)
    cluster = spec_of(terraform_cluster, TerraformClusterSpec) if terraform_cluster else None
    if cluster is not None and accepted is not None:
        cluster = _as_accepted(cluster, accepted)
    shared = _shared_config(spec, status, cluster, possible_clusters, drift_default)
    if isinstance(spec, TerraformMachineSpec):
        return _machine_config(shared, spec, cluster)
    return _pool_config(shared, spec, cluster, drift_default)


def _cluster_config(spec: TerraformClusterSpec, drift_default: float) -> EffectiveConfig:
    """Return the configuration of a TerraformCluster, which inherits nothing."""
    return EffectiveConfig(
        identity=effective_reference(spec.identity_ref, None),
        jobs=merge_policies(spec.jobs),
        deletion_policy=spec.deletion_policy or "Destroy",
        remember_policy=True,
        drift_interval=_drift_interval([spec], drift_default),
        drift_action=_drift_action([spec]),
        apply_policy=spec.apply_policy or DEFAULT_APPLY_POLICY,
        max_active_jobs=spec.max_active_jobs or None,
    )


def _shared_config(
    spec: TerraformMachineSpec | TerraformMachinePoolSpec,
    status: WorkspaceStatus,
    cluster: TerraformClusterSpec | None,
    possible_clusters: Sequence[Object],
    drift_default: float,
) -> EffectiveConfig:
    """Return the settings that a machine and a pool inherit in the same way."""
    parents = _parents(cluster)
    # The policy in the status is used only if the TerraformCluster is missing. If it exists, unset means Destroy.
    policy = spec.deletion_policy or (inherited_policy(cluster) if cluster else None)
    possible_policies = [inherited_policy(spec_of(one, TerraformClusterSpec)) for one in possible_clusters]
    if spec.deletion_policy is None and "Retain" in possible_policies:
        policy = "Retain"
    return EffectiveConfig(
        identity=effective_reference(spec.identity_ref, cluster),
        jobs=merge_policies(spec.jobs, *(level.jobs for level in parents)),
        deletion_policy=policy or status.effective_deletion_policy or "Destroy",
        remember_policy=policy is not None,
        drift_interval=_drift_interval([spec, *parents], drift_default),
        drift_action="Report",
        max_active_jobs=(cluster.max_active_jobs or None) if cluster else None,
    )


def _machine_config(
    shared: EffectiveConfig, spec: TerraformMachineSpec, cluster: TerraformClusterSpec | None
) -> EffectiveConfig:
    defaults = cluster.defaults if cluster else None
    remediation = _remediation(spec.remediation, defaults.remediation if defaults else None)
    return replace(
        shared,
        remediation=remediation,
        health_check_interval=remediation.health_check_seconds if remediation.annotate_machine else 0,
    )


def _pool_config(
    shared: EffectiveConfig,
    spec: TerraformMachinePoolSpec,
    cluster: TerraformClusterSpec | None,
    drift_default: float,
) -> EffectiveConfig:
    parents = _parents(cluster)
    defaults = cluster.defaults if cluster else None
    membership = (level.membership_refresh_interval_seconds or None for level in (spec, defaults) if level)
    return replace(
        shared,
        # A pool cannot disable drift checks, so 0 selects the inherited interval, and then the default.
        drift_interval=shared.drift_interval or _drift_interval(parents, drift_default) or drift_default,
        drift_action=_drift_action([spec, *parents]),
        remediation=_remediation(defaults.remediation if defaults else None),
        membership_refresh_interval=_first(membership, DEFAULT_MEMBERSHIP_REFRESH_SECONDS),
    )


def _parents(cluster: TerraformClusterSpec | None) -> list[_Parent]:
    """Return the levels from which a machine or pool inherits, in the order of their precedence."""
    if cluster is None:
        return []
    return [cluster.defaults, cluster] if cluster.defaults else [cluster]


def _drift_interval(
    levels: Iterable[TerraformMachineSpec | TerraformMachinePoolSpec | _Parent], default: float
) -> float:
    return _first((level.drift.interval_seconds for level in levels if level.drift), default)


def _drift_action(levels: Iterable[TerraformMachinePoolSpec | _Parent]) -> DriftAction:
    return _first((level.drift.action for level in levels if level.drift), DEFAULT_DRIFT_ACTION)


def read_accepted(reader: Reader, obj: Object, terraform_cluster: Object | None) -> StoredInputs | None:
    """Return the applied inputs of a machine's or pool's TerraformCluster, or None if its spec is inherited as it is.

    A cluster that is externally managed or terminating runs no further apply, so no change waits for one. The spec of a
    terminating cluster is used only for a terminating object, on which a user must still ask for a current value.
    """
    if terraform_cluster is None or kind_name_of(obj) == TERRAFORM_CLUSTER.kind:
        return None
    if MANAGED_BY in annotations_of(terraform_cluster) or (
        is_deleting(terraform_cluster) and is_deleting(obj)
    ):
        return None
    key = namespace_of(terraform_cluster), name_of(terraform_cluster), uid_of(terraform_cluster)
    return applied_settings(reader, Owner(TERRAFORM_CLUSTER.kind, *key))


def _as_accepted(cluster: TerraformClusterSpec, accepted: StoredInputs) -> TerraformClusterSpec:
    """Return the spec of a TerraformCluster with the identity and Job environment of its last successful apply."""
    jobs = cluster.jobs
    if (environment := JobEnvironment.of(accepted)) is not None:
        jobs = jobs or JobPolicy()
        # The reserved variables stay in the policy, so that the warning about them is still reported.
        reserved = (item for item in jobs.env or () if is_reserved_env(str(item.get("name", ""))))
        jobs = structs.replace(
            jobs,
            service_account_name=environment.service_account_name,
            env=(*environment.env, *reserved),
            volumes=environment.volumes,
        )
    return structs.replace(
        cluster,
        identity_ref=identity_of(accepted) or cluster.identity_ref,
        jobs=jobs,
        defaults=with_accepted_defaults(cluster.defaults, accepted.accepted_defaults),
    )


def _first(values: Iterable[T | None], default: T) -> T:
    return next((value for value in values if value is not None), default)


def _remediation(*policies: RemediationPolicy | None) -> Remediation:
    levels = [level for level in policies if level is not None]
    return Remediation(
        _first((level.annotate_machine for level in levels), False),
        _first((level.unhealthy_threshold or None for level in levels), DEFAULT_UNHEALTHY_THRESHOLD),
        _first(
            (level.health_check_interval_seconds or None for level in levels), DEFAULT_HEALTH_CHECK_SECONDS
        ),
        _first((level.instances for level in levels), None),
    )


def inherited_policy(cluster: TerraformClusterSpec) -> DeletionPolicy:
    """Return the deletion policy that a machine or pool inherits from a TerraformCluster with this spec."""
    default = cluster.defaults.deletion_policy if cluster.defaults else None
    return default or cluster.deletion_policy or "Destroy"


def situation_of(evidence: Evidence) -> Situation:
    """Return the facts about the object, its state and its last Jobs on which the values of a Job depend."""
    return Situation(
        obj=evidence.obj,
        state_hash=evidence.state_hash,
        state_is_empty=evidence.state is not None and not evidence.state.managed_resources,
        tries_upgrade_image=_tries_upgrade_image(evidence.jobs.newest("destroy"), evidence.status.last_run),
        retries_images=not evidence.deleting and is_retry_due(evidence.jobs, evidence.status, evidence.now),
    )


def _tries_upgrade_image(last: FinishedJob | None, run: LastRun | None) -> bool:
    """Return whether the destroy after `last` runs the image of a partly applied upgrade, if there is one.

    Only one of the two images may fit the state. A destroy that fails before it changes anything is therefore followed
    by one with the other image. A destroy that waits for a user's confirmation keeps its image, because the
    confirmation is meant for the plan of that image.
    """
    if last is None:
        return False
    failed_early = (
        last.counts_as_failure
        and run is not None
        and run.job == last.name
        and not (run.error and run.error.kind == "blocked")
        and all(step.name != "destroy" for step in run.steps or ())
    )
    return last.job.uses.corrected != failed_early


def job_access(evidence: Evidence, config: EffectiveConfig) -> Access:
    """Return the identity and Job environment of the object's next apply, or of its destroy if it is terminating."""
    return choose_access(
        "destroy" if evidence.deleting else "apply", evidence.ledger, config.access, situation_of(evidence)
    )
