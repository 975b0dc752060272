"""Resolves the effective configuration of an object from its spec, its TerraformCluster and the defaults.

For each field, the first value that is set wins:

1. The object's own spec.
2. `spec.defaults` of its TerraformCluster. These defaults do not apply to the TerraformCluster itself.
3. The same field in the spec of the TerraformCluster, if it has that field.
4. The built-in default.

Only the resolved deletion policy is stored, because it is needed after the TerraformCluster has been deleted.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import TypeVar

from captf_controllers.api.cluster import DEFAULT_APPLY_POLICY, ApplyPolicy, TerraformClusterSpec
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.machine import TerraformMachineSpec
from captf_controllers.api.machinepool import TerraformMachinePoolSpec
from captf_controllers.api.workspace import (
    DEFAULT_DRIFT_ACTION,
    DeletionPolicy,
    DriftAction,
    IdentityKind,
    IdentityRef,
    RemediationPolicy,
    WorkspaceSpec,
    WorkspaceStatus,
)
from captf_controllers.identity.reference import effective_reference
from captf_controllers.jobs.policy import (
    EffectivePolicy,
    encode_environment,
    merge_policies,
    with_environment,
)
from captf_controllers.ledger import corrections
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.marks import AccessFingerprints
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.observe.evidence import Evidence
from captf_runtime.objects import Object
from captf_runtime.resources import spec_of

DEFAULT_UNHEALTHY_THRESHOLD = 3
DEFAULT_HEALTH_CHECK_SECONDS = 300
DEFAULT_MEMBERSHIP_REFRESH_SECONDS = 60

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Remediation:
    """The merged remediation policy of a machine."""

    annotate_machine: bool = False
    unhealthy_threshold: int = DEFAULT_UNHEALTHY_THRESHOLD
    health_check_seconds: int = DEFAULT_HEALTH_CHECK_SECONDS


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


def resolve_config(
    spec: WorkspaceSpec, status: WorkspaceStatus, terraform_cluster: Object | None, drift_default: float
) -> EffectiveConfig:
    """Return the effective configuration of an object. `terraform_cluster` is None if the object has none."""
    assert isinstance(spec, TerraformClusterSpec | TerraformMachineSpec | TerraformMachinePoolSpec)
    member = not isinstance(spec, TerraformClusterSpec)
    cluster = spec_of(terraform_cluster, TerraformClusterSpec) if terraform_cluster and member else None
    defaults = cluster.defaults if cluster else None
    parents = [level for level in (defaults, cluster) if level is not None]
    drifts = [level.drift for level in parents if level.drift]
    own_interval = spec.drift.interval_seconds if spec.drift else None
    interval = _first((drift.interval_seconds for drift in drifts), drift_default)
    # The policy in the status is used only if the TerraformCluster is missing. If it exists, unset means Destroy.
    policy = spec.deletion_policy or (inherited_policy(cluster) if cluster else None)
    if isinstance(spec, TerraformClusterSpec):
        policy = policy or "Destroy"
    config = EffectiveConfig(
        identity=effective_reference(spec.identity_ref, cluster),
        jobs=merge_policies(spec.jobs, *(level.jobs for level in parents)),
        deletion_policy=policy or status.effective_deletion_policy or "Destroy",
        remember_policy=policy is not None,
        drift_interval=interval if own_interval is None else own_interval,
        drift_action="Report",
        max_active_jobs=cluster.max_active_jobs or None if cluster else None,
    )
    if isinstance(spec, TerraformMachineSpec):
        merged = _remediation(spec.remediation, defaults.remediation if defaults else None)
        seconds = merged.health_check_seconds if merged.annotate_machine else 0
        return replace(config, remediation=merged, health_check_interval=seconds)
    actions = [spec.drift.action if spec.drift else None, *(drift.action for drift in drifts)]
    config = replace(config, drift_action=_first(actions, DEFAULT_DRIFT_ACTION))
    if isinstance(spec, TerraformClusterSpec):
        apply_policy = spec.apply_policy or DEFAULT_APPLY_POLICY
        return replace(config, apply_policy=apply_policy, max_active_jobs=spec.max_active_jobs or None)
    membership = (level.membership_refresh_interval_seconds or None for level in (spec, defaults) if level)
    return replace(
        config,
        drift_interval=own_interval or interval or drift_default,  # A pool cannot disable drift checks.
        remediation=_remediation(defaults.remediation if defaults else None),
        membership_refresh_interval=_first(membership, DEFAULT_MEMBERSHIP_REFRESH_SECONDS),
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
    )


def inherited_policy(cluster: TerraformClusterSpec) -> DeletionPolicy:
    """Return the deletion policy that a machine or pool inherits from a TerraformCluster with this spec."""
    default = cluster.defaults.deletion_policy if cluster.defaults else None
    return default or cluster.deletion_policy or "Destroy"


def recorded_identity(evidence: Evidence, identity: IdentityRef | None) -> IdentityRef | None:
    """Choose the cloud identity for the next Job: the one of the last apply, or `identity` from the spec.

    A machine and a terminating object use the identity that they were applied with, unless the user has corrected it,
    because another identity may belong to another cloud account. Any other cluster or pool uses `identity`, and
    applies a change of it before any other Job runs (see `access_changes`).
    """
    record = _access_record(evidence)
    if record is None or not record.identity:
        return identity
    if identity is not None and corrections.IDENTITY in corrections.find_corrections(
        evidence.obj, evidence.ledger
    ):
        return identity
    return _identity_of(record)


def access_changes(evidence: Evidence, config: EffectiveConfig) -> list[str]:
    """Return the spec fields that select a cloud account or region and have changed since the last apply.

    The result is empty for a machine and for a terminating object, which keep using the applied values.
    """
    applied = None if evidence.deleting else applied_access(evidence)
    return [f"spec.{name}" for name in applied.changed_fields(_access_in(config))] if applied else []


def unapplied_access(evidence: Evidence, config: EffectiveConfig) -> list[str]:
    """Return the fields in which the destroy would use unapplied access settings, because their record is lost.

    Fields that the user has corrected or accepted are not included.
    """
    applied = applied_access(evidence)
    if applied is None or _access_record(evidence) is not None:
        return []
    corrected = corrections.find_corrections(evidence.obj, evidence.ledger)
    return [name for name in applied.changed_fields(_access_in(config)) if name not in corrected]


def applied_access(evidence: Evidence) -> AccessFingerprints | None:
    """Return the access settings that a cluster or pool was applied with. Return None for a machine or if unknown.

    They come from the record of an apply that ran. If no such record is left, they come from the object's annotation.
    """
    if not evidence.mutable:
        return None
    choice = find_applied_values(evidence.ledger, "")
    if choice is not None and _has_run(evidence, choice.inputs):
        return _access_of(choice.inputs)
    return (
        AccessFingerprints.parse(evidence.ledger.marks.applied_access)
        if evidence.ledger.is_annotated
        else None
    )


def _has_run(evidence: Evidence, record: RunInputs) -> bool:
    wrote_state = bool(evidence.state_hash) and record.inputs_hash == evidence.state_hash
    return evidence.ledger.applied is not None or evidence.ledger.unfinished.changed_resources or wrote_state


def _access_record(evidence: Evidence) -> RunInputs | None:
    """Return the record whose access settings replace those of the spec, or None if the spec is used."""
    if evidence.mutable and not evidence.deleting:
        return None
    choice = find_applied_values(evidence.ledger, evidence.state_hash if evidence.deleting else "")
    if choice is None:
        return None
    applied = None if _has_run(evidence, choice.inputs) else applied_access(evidence)
    # The only record that is left may belong to a blocked attempt to change these settings.
    return None if applied and applied.changed_fields(_access_of(choice.inputs)) else choice.inputs


def _access_of(record: RunInputs) -> AccessFingerprints:
    return AccessFingerprints.of(record.identity and identity_key(_identity_of(record)), record.environment)


def _access_in(config: EffectiveConfig) -> AccessFingerprints:
    return AccessFingerprints.of(identity_key(config.identity), encode_environment(config.jobs))


def identity_key(identity: IdentityRef | None) -> str:
    """Format a reference to a cloud identity as `<kind>/<name>`, with the default kind filled in. None gives ""."""
    return f"{identity.kind or TERRAFORM_CLUSTER_IDENTITY.kind}/{identity.name}" if identity else ""


def _identity_of(record: RunInputs) -> IdentityRef:
    kind: IdentityKind | None = "Secret" if record.identity_kind == "Secret" else None
    return IdentityRef(name=record.identity, kind=kind)


def recorded_policy(evidence: Evidence, policy: EffectivePolicy) -> EffectivePolicy:
    """Choose the Job settings for the next Job: those of the last apply, or `policy` from the spec.

    The ServiceAccount, environment variables and volumes can select a cloud account or region. A terminating object
    and an applied machine therefore use those that they were applied with, unless the user has corrected them.
    """
    was_applied = evidence.ledger.applied is not None or bool(
        evidence.ledger.durable and evidence.ledger.durable.applied_marker
    )
    record = _access_record(evidence) if evidence.deleting or was_applied else None
    if record is None:
        return policy
    corrected = corrections.find_corrections(evidence.obj, evidence.ledger)
    return with_environment(policy, record.environment, lambda path: path in corrected)
