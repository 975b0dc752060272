"""Prepares the credentials, the ServiceAccount and the copies of Secrets that an object's Jobs need."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from shlex import quote

from captf_controllers.api.annotations import (
    USE_CURRENT,
)
from captf_controllers.cache.revalidation import CachedClient, RevalidatingClient, WriteNeededError
from captf_controllers.identity.copies import keep_copies
from captf_controllers.identity.credentials import Credentials, CredentialsRequest, prepare_credentials
from captf_controllers.identity.pod_references import Reference, references_of
from captf_controllers.ledger.access import Access
from captf_controllers.ledger.corrections import requested_paths
from captf_controllers.ledger.values import choose_access
from captf_controllers.observe import job_values
from captf_controllers.observe.config import EffectiveConfig, job_access, situation_of
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.launch import job_inputs
from captf_controllers.reconcile.scope import Scope
from captf_controllers.status.events import Events
from captf_runtime.client.verbs import Verbs

_MAX_SHOWN_FIELDS = 8


def ensure_credentials(scope: Scope) -> Credentials:
    """Check the cloud identity, and create or update the Secret, ServiceAccount and RoleBinding that Jobs need.

    The Secret is the credential mirror: a copy of the identity's credentials in the object's namespace.

    This runs in every reconcile of a non-terminating object, and for a terminating object only when a Job is about to
    start. Failures are returned, not raised: they block new Jobs and nothing else.
    """
    access, running = job_access(scope, scope.config), scope.active.running is not None
    prepare = partial(
        prepare_access,
        env=scope.env,
        evidence=scope,
        access=access,
        config=scope.config,
        keep_mirrors=running,
    )
    try:
        found = prepare(scope.client.cached)
    except WriteNeededError:
        found = None
        scope.client.revalidate()
    scope.start.credentials_are_current = found is None
    scope.start.credentials = found if found and (found.ready or found.error) else prepare(scope.client)
    if not scope.start.credentials.ready and scope.start.credentials.error is None:
        scope.record(job_inputs.with_baseline(scope.client, scope))
    return scope.start.credentials


def prepare_access(
    client: RevalidatingClient | CachedClient,
    env: Environment,
    evidence: Evidence,
    access: Access,
    config: EffectiveConfig,
    *,
    keep_mirrors: bool,
) -> Credentials:
    """Prepare the credentials of `access`. A failure also names the fields in which the spec differs."""
    prepared = prepare_credentials(
        client,
        CredentialsRequest(
            owner=evidence.owner,
            reference=access.identity,
            service_account=access.environment.service_account_name,
            job_running=keep_mirrors,
            references=_pod_references(evidence, config),
            deleting=evidence.deleting,
            allowed_while_deleting=evidence.deleting
            and evidence.previous.deleting_since is not None
            and not evidence.previous.identity_denied,
            mirrors=job_inputs.other_mirrors(env.cache, evidence.namespace, access.identity),
        ),
        Events(env.recorder, evidence.obj),
        cache=client.cached,
        clock=env.clock,
    )
    failed = prepared.first_not_true
    ignored = job_values.ignored_access_fields(access, config.access)
    if failed is not None and ignored and (evidence.deleting or not evidence.mutable):
        explained = failed._replace(
            message=f"{failed.message}; the Job {explain_ignored_fields(evidence, ignored)}"
        )
        observations = tuple(explained if item is failed else item for item in prepared.observations)
        return replace(prepared, observations=observations)
    return prepared


def _pod_references(evidence: Evidence, config: EffectiveConfig) -> frozenset[Reference]:
    """Return the Secrets and ConfigMaps that the object's next Job references, or that were applied."""
    applied = choose_access("refresh", evidence.ledger, config.access, situation_of(evidence))
    next_job = references_of(job_access(evidence, config), config.jobs.image_pull_secrets)
    return frozenset(next_job | references_of(applied))


def update_copies(client: Verbs, evidence: Evidence, config: EffectiveConfig) -> None:
    """Pass changes of the originals on to the copies that the running Job of a terminating object references."""
    keep_copies(client, evidence.namespace, _pod_references(evidence, config))


def explain_ignored_fields(evidence: Evidence, paths: Sequence[str]) -> str:
    """Explain that a Job does not use these fields of the spec, and how to change that."""
    shown = ",".join(paths[:_MAX_SHOWN_FIELDS])
    requested = ",".join([*requested_paths(evidence.annotation(USE_CURRENT) or ""), shown])
    command = evidence.owner.command("annotate", f"--overwrite {quote(f'{USE_CURRENT}={requested}')}")
    return (
        f"uses the applied values of {shown}, not the current ones. To use a current value, first check that it "
        f"selects the same cloud account and region, then run {command}"
    )
