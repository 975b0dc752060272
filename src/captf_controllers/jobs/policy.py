"""Computes the effective Job policy of an object from its own settings, inherited settings and built-in defaults.

A changed default takes effect with an object's next Job. The exceptions are the ServiceAccount, environment variables
and volumes, which are recorded with each apply. All functions are pure.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict

from captf_controllers.api.workspace import (
    DEFAULT_ACTIVE_DEADLINE_SECONDS,
    DEFAULT_JOBS_HISTORY_LIMIT,
    DEFAULT_LOCK_TIMEOUT_SECONDS,
    DEFAULT_SERVICE_ACCOUNT_NAME,
    JobPolicy,
    JobVolume,
    Toleration,
)
from captf_controllers.jobs.security import unsafe_container_settings, unsafe_pod_settings, without_settings
from captf_controllers.ledger.access import JobEnvironment
from captf_controllers.runner.protocol.request import PLUGIN_TLS_VARIABLE
from captf_runtime.objects import Object

RESERVED_ENV: Final = frozenset({"HOME", "TMPDIR", "CHECKPOINT_DISABLE", "CAPTF_SIDECAR"})
_RESERVED_ENV_PREFIXES: Final = ("TF_", "KUBE_", "KUBERNETES_")
_TOKEN_FIELD: Final = "jobs.automountServiceAccountToken"


@dataclass(frozen=True, slots=True)
class EffectivePolicy:
    """The policy that a Job runs under. Durations are whole seconds.

    Attributes:
        deadline_configured: whether a user set the deadline, as opposed to the built-in default.
        lock_timeout_configured: the same for the lock timeout.
        env: the environment variables, without reserved names.
        dropped_env: the sorted reserved names that were removed from `env`.
        disallowed: paths of the keys that `restrict` removed because the manager's flags do not allow them.
        unsafe: paths of the forbidden security settings that `restrict` removed.
        log_level: the level of Terraform's debug log. An `UNSET` field is left out of the policy's fingerprint.
    """

    deadline_seconds: int
    deadline_configured: bool
    lock_timeout_seconds: int
    lock_timeout_configured: bool
    successful_limit: int
    failed_limit: int
    service_account: str
    image_pull_secrets: tuple[str, ...]
    resources: Object | None
    security_context: Object | None
    pod_security_context: Object | None
    env: tuple[Object, ...]
    dropped_env: tuple[str, ...]
    node_selector: Mapping[str, str]
    tolerations: tuple[Toleration, ...]
    pod_labels: Mapping[str, str]
    pod_annotations: Mapping[str, str]
    volumes: tuple[JobVolume, ...]
    disallowed: tuple[str, ...] = ()
    unsafe: tuple[str, ...] = ()
    log_level: str | UnsetType = UNSET
    parallelism: int | UnsetType = UNSET
    automount_token: bool | UnsetType = UNSET

    @property
    def module_has_token(self) -> bool:
        """Whether the module's container gets the ServiceAccount token."""
        return self.automount_token is True

    @property
    def token_setting(self) -> bool | None:
        """The value of `automountServiceAccountToken`, or None if it is unset. See `ledger.module_token`."""
        return None if self.automount_token is UNSET else self.automount_token


def is_reserved_env(name: str) -> bool:
    """Return whether CAPTF reserves this environment variable name, so that `spec.jobs.env` cannot set it."""
    return name in RESERVED_ENV or (name.startswith(_RESERVED_ENV_PREFIXES) and name != PLUGIN_TLS_VARIABLE)


def merge_policies(*levels: JobPolicy | None) -> EffectivePolicy:
    """Merge Job policies, given in descending precedence, and fill in the built-in defaults.

    A TerraformCluster has only its own `spec.jobs`. A machine or pool has its own `spec.jobs`, then the cluster's
    `spec.defaults.jobs`, then the cluster's `spec.jobs`.

    * `env` is merged by name, and `imagePullSecrets` is a union. Entries with higher precedence come first.
    * Every other field is taken whole from the first policy that sets it.
    * A deadline of 0 and an empty ServiceAccount name count as unset.
    * A lock timeout or history limit of 0 counts as set.
    """
    present = [level for level in levels if level is not None]
    fields_by_level = (asdict(level).items() for level in reversed(present))
    merged = JobPolicy(
        **{name: value for items in fields_by_level for name, value in items if value is not None}
    )
    deadline = next(filter(None, (level.active_deadline_seconds for level in present)), None)
    account = next(filter(None, (level.service_account_name for level in present)), None)
    pull_secrets = (secret.name for level in present for secret in level.image_pull_secrets or ())
    env: dict[str, Object] = {}
    for entry in (entry for level in present for entry in level.env or () if entry.get("name")):
        env.setdefault(str(entry["name"]), entry)
    return EffectivePolicy(
        deadline_seconds=deadline or DEFAULT_ACTIVE_DEADLINE_SECONDS,
        deadline_configured=deadline is not None,
        lock_timeout_seconds=_or(merged.lock_timeout_seconds, DEFAULT_LOCK_TIMEOUT_SECONDS),
        lock_timeout_configured=merged.lock_timeout_seconds is not None,
        successful_limit=_or(merged.successful_jobs_history_limit, DEFAULT_JOBS_HISTORY_LIMIT),
        failed_limit=_or(merged.failed_jobs_history_limit, DEFAULT_JOBS_HISTORY_LIMIT),
        service_account=account or DEFAULT_SERVICE_ACCOUNT_NAME,
        image_pull_secrets=tuple(dict.fromkeys(filter(None, pull_secrets))),
        resources=merged.resources,
        security_context=merged.security_context,
        pod_security_context=merged.pod_security_context,
        env=tuple(entry for name, entry in env.items() if not is_reserved_env(name)),
        dropped_env=tuple(sorted(filter(is_reserved_env, env))),
        node_selector=merged.node_selector or {},
        tolerations=merged.tolerations or (),
        pod_labels=merged.pod_labels or {},
        pod_annotations=merged.pod_annotations or {},
        volumes=merged.volumes or (),
        log_level=merged.log_level or UNSET,
        parallelism=merged.parallelism or UNSET,
        automount_token=UNSET if (token := merged.automount_service_account_token) is None else token,
    )


def _or(value: int | None, default: int) -> int:
    return default if value is None else value


def restrict(
    policy: EffectivePolicy, patterns: Sequence[str], *, allow_token: bool = True
) -> EffectivePolicy:
    """Remove the settings that would give a Job's pod more privileges than the manager allows.

    These are forbidden security settings, and tolerations, labels and annotations whose keys match none of the
    patterns. Such a key can grant access to a control plane node, a network or a cloud role. Admission alone is not
    enough: it admits updates of a terminating object while no webhook answers, and machines and pools inherit from a
    terminating TerraformCluster. Without `allow_token`, the module gets no ServiceAccount token.
    """
    container = list(unsafe_container_settings(policy.security_context or {}))
    pod = list(unsafe_pod_settings(policy.pod_security_context or {}))
    disallowed: list[str] = []

    def allowed(field: str, key: str) -> bool:
        if any(fnmatchcase(key, pattern) for pattern in patterns):
            return True
        disallowed.append(f"jobs.{field}[{key}]")
        return False

    if not allow_token and policy.automount_token is True:
        disallowed.append(_TOKEN_FIELD)
    return replace(
        policy,
        automount_token=policy.automount_token if allow_token else False,
        tolerations=tuple(item for item in policy.tolerations if allowed("tolerations", item.key)),
        pod_labels={key: text for key, text in policy.pod_labels.items() if allowed("podLabels", key)},
        pod_annotations={
            key: text for key, text in policy.pod_annotations.items() if allowed("podAnnotations", key)
        },
        disallowed=tuple(disallowed),
        security_context=without_settings(policy.security_context, container),
        pod_security_context=without_settings(policy.pod_security_context, pod),
        unsafe=(
            *(f"jobs.securityContext.{setting.path}" for setting in container),
            *(f"jobs.podSecurityContext.{setting.path}" for setting in pod),
        ),
    )


def policy_problem(policy: EffectivePolicy) -> str | None:
    """Return a condition message that explains why the merged policy is invalid, or None if it is valid.

    A destroy or restore skips this check and runs with the restricted policy.
    """
    if policy.unsafe:
        return (
            f"the Job's pod holds cloud credentials and must not set {', '.join(policy.unsafe)}. Remove these "
            "settings from this object, or from the TerraformCluster that it inherits them from"
        )
    if _TOKEN_FIELD in policy.disallowed:
        return (
            f"the manager runs with --allow-module-token=false, so {_TOKEN_FIELD} must not be true. Set it to false on "
            "this object, or on the TerraformCluster that it inherits it from"
        )
    if policy.disallowed:
        return (
            f"the manager does not allow {', '.join(policy.disallowed)}. Remove these keys from this object or from "
            "the TerraformCluster that it inherits them from, or add them to the manager's --job-pod-keys flag"
        )
    if policy.lock_timeout_seconds < policy.deadline_seconds:
        return None
    lock = "configured" if policy.lock_timeout_configured else "built-in default"
    deadline = "configured" if policy.deadline_configured else "built-in default"
    return (
        f"the effective jobs.lockTimeoutSeconds of {policy.lock_timeout_seconds} ({lock}) must be below the "
        f"effective jobs.activeDeadlineSeconds of {policy.deadline_seconds} ({deadline}): set a shorter lock "
        "timeout or a longer deadline, on the object or on the TerraformCluster that it inherits them from"
    )


def environment_of(policy: EffectivePolicy) -> JobEnvironment:
    """Return the part of the policy that can select a cloud account or region."""
    return JobEnvironment(policy.service_account, policy.env, policy.volumes)


def with_environment(policy: EffectivePolicy, environment: JobEnvironment) -> EffectivePolicy:
    """Return the policy with another ServiceAccount, environment variables and volumes.

    The environment may come from a Secret that the namespace's Jobs can write, so it gets the same check as a spec.
    """
    env = tuple(item for item in environment.env if not is_reserved_env(str(item["name"])))
    return replace(
        policy, service_account=environment.service_account_name, env=env, volumes=environment.volumes
    )
