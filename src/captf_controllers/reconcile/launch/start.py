"""Starts a Job: prepares the credentials, runs the checks, acquires the leases, and creates the Job and its Secrets.

A failed check leaves no Job and no other change behind, except that a waiting cluster keeps its leases. The caller
decides how to handle the blocker. For example, a terminating object may be abandoned at that point.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from shlex import quote

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.api.annotations import (
    ABANDON_INFRASTRUCTURE,
    DESTROY_IMAGE,
    DESTROY_INFRASTRUCTURE,
    MANAGED_BY,
    PAUSED,
    STATE_EDIT,
    USE_CURRENT,
)
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import DEFAULT_SERVICE_ACCOUNT_NAME, ActiveJob, Operation
from captf_controllers.cache.reads import CacheReader, Read
from captf_controllers.cache.revalidation import RevalidatingClient
from captf_controllers.identity.copies import keep_copies
from captf_controllers.identity.credentials import Credentials, CredentialsRequest, prepare_credentials
from captf_controllers.identity.pod_references import Reference, references_of, secret_or_copy, with_copies
from captf_controllers.inputs.build import InputsResult
from captf_controllers.inputs.plan_key import ensure_plan_key
from captf_controllers.inputs.rendering import MAX_INPUTS_BYTES, too_large
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.launch import Deferred, launch
from captf_controllers.jobs.leases import Claim
from captf_controllers.jobs.operations import BACKGROUND, tick_for
from captf_controllers.jobs.podspec import Approval, Guard, JobRequest, JobTarget, Restore, build_job
from captf_controllers.jobs.policy import with_environment
from captf_controllers.jobs.stuck import stop_if_blocking
from captf_controllers.jobs.views import view_job
from captf_controllers.ledger import transitions
from captf_controllers.ledger.access import Access
from captf_controllers.ledger.corrections import requested_paths
from captf_controllers.ledger.per_run import create_per_run
from captf_controllers.ledger.values import JobValues, choose_access
from captf_controllers.ledger.verified import VerificationRequest
from captf_controllers.observe.config import EffectiveConfig, job_access, situation_of
from captf_controllers.observe.evidence import TERMINATING, TOO_LARGE, Evidence, missing_inputs_blocker
from captf_controllers.observe.observer import is_namespace_terminating
from captf_controllers.observe.owners import is_cluster_paused
from captf_controllers.reconcile import run_requests, writes
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.launch import job_inputs
from captf_controllers.reconcile.launch.verification import prepare_verification
from captf_controllers.reconcile.next_job import PERIODIC, Decision
from captf_controllers.reconcile.report.emission import log_job
from captf_controllers.reconcile.results import StartRequest
from captf_controllers.reconcile.scope import Adapter, Outcome, Scope
from captf_controllers.state.lock import lock_version
from captf_controllers.status.events import Events
from captf_controllers.status.rejections import safe_message
from captf_runtime.client.errors import ApiError, Forbidden, NamespaceTerminating, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    generation_of,
    is_deleting,
    name_of,
    uid_of,
)

_MAX_SHOWN_FIELDS = 8


def ensure_credentials(scope: Scope) -> Credentials:
    """Check the cloud identity, and create or update the Secret, ServiceAccount and RoleBinding that Jobs need.

    The Secret is the credential mirror: a copy of the identity's credentials in the object's namespace.

    This runs in every reconcile of a non-terminating object, and for a terminating object only when a Job is about to
    start. Failures are returned, not raised: they block new Jobs and nothing else.
    """
    access, running = job_access(scope, scope.config), scope.active.running is not None
    prepare = partial(
        _prepare_credentials,
        scope.client,
        scope.env,
        scope,
        access,
        scope.config,
        keep_mirrors=running,
    )
    found = scope.client.read_cached(prepare)
    scope.start.credentials_are_current = found is None
    if found is None:
        scope.client.revalidate()
    scope.start.credentials = found if found and (found.ready or found.error) else prepare()
    if not scope.start.credentials.ready and scope.start.credentials.error is None:
        scope.record(job_inputs.with_baseline(scope.client, scope))
    return scope.start.credentials


def _prepare_credentials(
    client: Verbs,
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
        clock=env.clock,
    )
    failed = prepared.first_not_true
    ignored = job_inputs.ignored_access_fields(access, config.access)
    if failed is not None and ignored and (evidence.deleting or not evidence.mutable):
        explained = failed._replace(
            message=f"{failed.message}; the Job {_explain_ignored_fields(evidence, ignored)}"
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


def _explain_ignored_fields(evidence: Evidence, paths: Sequence[str]) -> str:
    """Explain that a Job does not use these fields of the spec, and how to change that."""
    shown = ",".join(paths[:_MAX_SHOWN_FIELDS])
    requested = ",".join([*requested_paths(evidence.annotation(USE_CURRENT) or ""), shown])
    command = evidence.owner.command("annotate", f"--overwrite {quote(f'{USE_CURRENT}={requested}')}")
    return (
        f"uses the applied values of {shown}, not the current ones. To use a current value, first check that it "
        f"selects the same cloud account and region, then run {command}"
    )


def start_job(scope: Scope, start_request: StartRequest) -> Outcome | Blocker:
    """Start a Job, or return the reason why it cannot start.

    The caller has already checked the credentials, the dependencies of the inputs and the Job policy. This function
    checks the limit on concurrent Jobs, the inputs and their size, acquires the leases, sets the block-move annotation,
    verifies that the request is still current, and creates the Job.

    Raises:
        ApiError: a request failed. The error is also recorded in `scope.start.error`. A rejection by a terminating
            namespace is returned as a blocker instead.
    """
    scope.start.request = start_request
    op = start_request.operation
    inputs = job_inputs.current(scope) if job_inputs.destroys_with_spec(scope, op) else scope.normal.inputs
    values = job_inputs.values_for(scope.client, scope, scope.config.access, op, inputs)
    try:
        no_slot = _request_slot(scope.env, scope, scope.config, op)
        result = no_slot or _claim_and_create(scope, start_request, values)
    except ApiError as error:
        scope.start.error = error
        raise
    if not isinstance(result, Outcome):
        scope.start.blocker = result
        if result.reason == TOO_LARGE:  # Only an edit ends this blocker, unlike a wait for a slot or a lease.
            scope.record(job_inputs.with_baseline(scope.client, scope))
    return result


def _claim_and_create(
    scope: Scope, start_request: StartRequest, values: JobValues | None
) -> Outcome | Blocker:
    """Check the inputs and credentials, acquire the leases, block a move, and create the Job."""
    if values is None:
        return missing_inputs_blocker(scope.owner)
    size = values.files.size
    scope.start.inputs_bytes = size
    if too_large(values.files):
        return Blocker(
            TOO_LARGE,
            f"The rendered inputs of the {start_request.operation} are {size} bytes, but a Secret can hold only "
            f"{MAX_INPUTS_BYTES}. Reduce the size of the bootstrap data, exports or variables",
            delays.RETRY.cap,
        )
    periodic = start_request.reason in PERIODIC
    if periodic:
        scope.client.accept_cached(_may_lag_for_check)
    scope.client.revalidate()
    # A check of a cluster or pool runs with the applied identity while a change of the identity waits.
    differs = values.access != job_access(scope, scope.config)
    if differs or scope.start.credentials is None or not scope.start.credentials_are_current:
        keep = differs or scope.active.running is not None
        scope.start.credentials = _prepare_credentials(
            scope.client, scope.env, scope, values.access, scope.config, keep_mirrors=keep
        )
    if not scope.start.credentials.ready:
        return Outcome(delays.GATE if differs else delays.LAG)
    verification = prepare_verification(
        scope.client,
        scope.env.cache,
        scope,
        start_request.operation,
        values,
        scope.start.credentials.secret_name,
    )
    if isinstance(verification, Blocker):
        return verification
    job_request = _prepare_job_request(scope, start_request, values)
    deadline, gate = scope.config.jobs.deadline_seconds, scope.env.options.cluster_operation_gate
    claim = Claim(scope.leases, start_request.operation, job_request.name, deadline, gate=gate)
    try:
        wait = claim.acquire()
    except Forbidden as error:
        blocker = _blocker_if_terminating(scope.client, scope, error)
        scope.start.error = error
        return blocker
    if wait:
        return replace(wait, requeue_after=_clear_gate(scope.client, scope.env.cache, scope, wait))
    before = announced = scope.ledger
    if start_request.operation == "apply":
        announced = transitions.apply_announced(before, job_request.name)
    stored = writes.block_move(scope, announced, blocked=True)
    if is_decision_stale(scope.client, scope, scope.before, stored if periodic else None):
        writes.block_move(scope, before, blocked=False)
        claim.withdraw()
        return Outcome(delays.LAG)
    return _create_job(scope, start_request, values, job_request, claim, verification)


def _may_lag_for_check(read: Read) -> bool:
    """Return whether a periodic check may rely on the cached version of a part of its credentials.

    An outdated key is the key of a check that started a moment earlier, and the runner verifies the key that it really
    gets. The permission to run is always read again: the identity, the namespace and a custom ServiceAccount.
    """
    is_default_account = (read.kind, read.name) == (SERVICE_ACCOUNT, DEFAULT_SERVICE_ACCOUNT_NAME)
    return is_default_account or read.kind in (SECRET, CONFIG_MAP, ROLE_BINDING)


def _clear_gate(client: Verbs, cache: CacheReader, evidence: Evidence, wait: Blocker) -> float:
    """Stop the Jobs of other objects that this object waits for, if their pods cannot start.

    A cluster's apply or destroy never overlaps with one of its machines or pools (the operation gate), so such a Job
    would block the others. Return the seconds until the next attempt.
    """
    soon = False
    for name in wait.blocking_jobs:
        with suppress(NotFound):
            soon |= stop_if_blocking(client, view_job(cache.get(JOB, name, evidence.namespace)), evidence.now)
    return delays.LAG if soon else delays.GATE


def _request_slot(
    env: Environment, evidence: Evidence, config: EffectiveConfig, op: Operation
) -> Blocker | None:
    options = env.options
    limits = options.max_active_jobs, config.max_active_jobs or options.cluster_max_active_jobs
    return env.slots.request(
        evidence.owner, op, evidence.cluster_name, *limits, provisioned=evidence.provisioned
    )


def _prepare_job_request(scope: Scope, start_request: StartRequest, values: JobValues) -> JobRequest:
    """Describe the Job to create. The plan key Secret is created if the Job needs it."""
    op, credentials = start_request.operation, scope.start.credentials
    assert credentials is not None
    remediation = start_request.reason == "DriftRemediation"
    inputs, decision, apply = scope.rendered, scope.normal.decision, op == "apply"
    backup = scope.restore.start.backup if op in ("restore", "destroy") and scope.restore.start else None
    policy = with_environment(scope.config.jobs, with_copies(values.access.environment, credentials.copies))
    pull_secrets = tuple(secret_or_copy(name, credentials.copies) for name in policy.image_pull_secrets)
    job_request = JobRequest(
        target=JobTarget(scope.kind.kind, scope.namespace, scope.name, scope.uid, scope.cluster_name),
        op=op,
        attempt=scope.jobs.next_attempt(op),
        inputs_hash=values.inputs_hash,
        tick=tick_for(
            op,
            last_refresh=scope.status.last_refresh,
            last_drift_check=scope.status.last_drift_check,
            backup=backup.name if backup is not None else "",
            remediation=remediation,
        ),
        policy=replace(policy, image_pull_secrets=pull_secrets),
        image=values.image,
        image_pull_policy=scope.spec.source.image_pull_policy,
        runner_image=scope.env.options.runner_image,
        runner_image_has_cp=scope.env.options.runner_image_has_cp,
        limit_ranges=scope.env.limit_ranges(scope.namespace),
        credentials_secret=credentials.secret_name,
        service_account=credentials.service_account,
        force_unlock=scope.lock.id if scope.lock is not None and scope.lock.kind == "stale" else "",
        guard=_guard(scope.adapter, scope, values, inputs, decision) if apply else None,
        approval=_approval(decision) if apply else None,
        has_resources=apply and scope.state is not None and scope.state.managed_resources > 0,
        restore=Restore(
            backup.serial,
            backup.chunks,
            backup.resources,
            scope.annotation(STATE_EDIT) if scope.state_edit else None,
        )
        if backup is not None
        else None,
        runner_events=scope.env.options.runner_events and op not in BACKGROUND,
        image_fallbacks=values.fallbacks,
        drift_remediation=apply and remediation,
        after_failed_apply=apply and scope.apply_stays_due,
        after_interrupted_apply=scope.ledger.unfinished.unconfirmed_job if apply else "",
        cluster_outputs_hash=inputs.exports_hash if apply and inputs is not None else "",
        uses=job_inputs.uses(
            scope.client,
            scope.env,
            scope,
            scope.config,
            scope.normal.inputs if op != "restore" else None,
            upgrade_image=values.upgrade_image,
        ),
        state_lineage=scope.state.lineage if scope.state is not None else "",
        serves_requests=run_requests.job_annotation(scope, op),
        allow_forget=job_inputs.may_forget(scope.obj),
        held_cluster_outputs=apply and inputs is not None and inputs.held_exports,
        state_lock_version=(lock_version(scope.client, scope.namespace, scope.owner.suffix) if apply else ""),
    )
    while _name_is_taken(scope.env.cache, scope.owner, job_request.name):
        job_request = replace(job_request, attempt=job_request.attempt + 1)
    if job_request.needs_plan_key:
        ensure_plan_key(scope.client, scope.owner)
    return job_request


def _name_is_taken(cache: CacheReader, owner: Owner, job: str) -> bool:
    """Return whether a Job with this name belongs to another object.

    Job names contain a hash of a long object name, and another object may use that hash as its name.
    """
    try:
        found = view_job(cache.get(JOB, job, owner.namespace))
    except NotFound:
        return False
    return found.of_workload and not found.is_of(owner.kind, owner.name)


def _guard(
    adapter: Adapter,
    evidence: Evidence,
    values: JobValues,
    inputs: InputsResult | None,
    decision: Decision | None,
) -> Guard | None:
    """Return the settings that make an apply Job stop before unapproved destructive changes.

    Return None if the apply may run any plan.
    """
    if values.files.takes_over or (evidence.state is not None and evidence.state.pushed):
        wanted = inputs.approval_hash if inputs is not None else values.inputs_hash
        return Guard(wanted, wanted)
    if adapter.guards_every_apply:
        free = evidence.ledger.never_worked  # The resources of a failed first apply are not in use.
        return Guard(values.inputs_hash, allow_deletes_hash=values.inputs_hash if free else "")
    if adapter.guards_exports and inputs is not None and inputs.guarded:
        if decision is None or not decision.allow_deletes:
            return Guard(inputs.approval_hash, inputs.approval_hash)
        plan = decision.plan or ""
        return Guard(inputs.approval_hash, inputs.approval_hash, inputs.approval_hash, plan)
    return None


def _approval(decision: Decision | None) -> Approval | None:
    if decision is None or decision.expect_plan is None:
        return None
    return Approval(decision.expect_plan, decision.plan or "")


def _create_job(
    scope: Scope,
    start_request: StartRequest,
    values: JobValues,
    job_request: JobRequest,
    claim: Claim,
    verification: VerificationRequest | None,
) -> Outcome | Blocker:
    """Create the Job, record its inputs in the durable inputs Secret, then create the Secret that its pod mounts.

    The pod cannot start without the last Secret, so an apply never runs before it is recorded. Each write is
    idempotent, so the next reconcile can continue after a crash.
    """
    job, name = build_job(job_request), job_request.name
    scope.env.slots.reserve(scope.owner, name, scope.cluster_name)
    try:
        launched = launch(claim, job)
        if isinstance(launched, Deferred):
            scope.start.deferred_reason = launched.reason
            return Outcome(delays.LAG)
        scope.start.created_job, job["metadata"]["uid"] = name, launched.job.uid
        inputs, first = values.run_inputs(name), start_request.reason == "NoState"
        if start_request.operation == "apply":  # Only an apply changes the applied values.
            scope.record(transitions.apply_started(scope.ledger, inputs, makes_state=first))
        create_per_run(scope.client, job, inputs, verification)
    except Forbidden as error:
        blocker = _blocker_if_terminating(scope.client, scope, error)
        scope.start.error = error
        return blocker
    finally:
        if not scope.start.created_job:
            scope.env.slots.cancel(scope.namespace, name)
    op, number, began = start_request.operation, job_request.attempt, launched.job.started or scope.now
    active = ActiveJob(name=name, operation=op, attempt=number, start_time=began.replace(microsecond=0))
    scope.update_status(active_job=active)
    if not launched.adopted:
        log_job(scope.ctx.logger, "Job created", op, job=name, attempt=number, reason=start_request.reason)
        if op not in BACKGROUND:
            note = f"Created {op} Job {name} (attempt {number}, image {values.image}): {start_request.reason}"
            scope.emitter.emit("Normal", reasons.EVENT_JOB_CREATED, note, job=launched.job.reference)
        for reason, detail in _warnings(scope.client, scope, scope.config, values, job_request):
            scope.emitter.emit("Warning", reason, f"Job {name} {detail}", job=launched.job.reference)
        if job_request.force_unlock:
            scope.env.metrics.force_unlock(scope.kind.kind)
            scope.ctx.logger.warning("the Job removes a stale state lock", job=name)
    return Outcome(delays.ACTIVE)


def _blocker_if_terminating(client: Verbs, evidence: Evidence, error: Forbidden) -> Blocker:
    """Return a blocker if a terminating namespace rejected a create. Raise any other rejection."""
    if isinstance(error, NamespaceTerminating) or (
        evidence.deleting and is_namespace_terminating(client, evidence.namespace)
    ):
        return Blocker(TERMINATING, safe_message(error))
    raise error


def _warnings(
    client: Verbs, evidence: Evidence, config: EffectiveConfig, values: JobValues, request: JobRequest
) -> Iterator[tuple[str, str]]:
    """Yield an event reason and the end of the sentence "Job <name> ..." for everything unusual about a new Job."""
    mismatch = reasons.EVENT_DESTROY_INPUTS_MISMATCH
    if values.warning:
        yield mismatch, values.warning
    accepts_current = request.op == "destroy" or (request.op in BACKGROUND and not evidence.mutable)
    retry = accepts_current and evidence.jobs.failures(request.op).n > 0
    if retry and (ignored := job_inputs.ignored_fields(client, evidence, values, config.access)):
        yield (
            mismatch if request.op == "destroy" else reasons.EVENT_CLOUD_ACCESS_CHANGED,
            _explain_ignored_fields(evidence, ignored),
        )
    if values.unpinned and request.op in {"destroy", "restore"}:
        detail = f"runs {values.image} unpinned, because no image digest of a successful apply is recorded"
        yield reasons.EVENT_DIGEST_UNKNOWN, detail
    if request.force_unlock and evidence.lock is not None:
        detail = f"removes the stale state lock held by {evidence.lock.info.who}, whose pod has terminated"
        yield reasons.EVENT_FORCE_UNLOCKED, detail
    if (dropped := config.jobs.dropped_env) and request.op not in BACKGROUND:
        detail = f"ignores the jobs.env entries {', '.join(dropped)}, whose names are reserved. Remove them"
        yield reasons.EVENT_RESERVED_ENV_DROPPED, detail


def is_decision_stale(
    client: RevalidatingClient, evidence: Evidence, before: Object, live: Object | None = None
) -> bool:
    """Return whether the object or its cluster changed on the API server after the reconcile made its decision.

    Decisions are made from caches, which lag behind the API server and each other. Call this immediately before an
    irreversible step: creating a Job or removing the finalizer. The next reconcile handles the change.

    This also prevents a race with `clusterctl move`. clusterctl sets the pause and then reads the block-move
    annotation. The controller sets that annotation and then reads the pause here. At least one of them sees the other's
    write.

    Args:
        before: the object as this reconcile knows it to be stored, without its changes in memory.
        live: the object as the previous request returned it. Without it, the object is read.
    """
    client.discard_reads()
    live = live or client.get(evidence.kind, evidence.name, evidence.namespace, metadata_only=True)
    if _user_intent(live) != _user_intent(before):
        return True
    if evidence.external:
        return False
    with suppress(NotFound):
        if evidence.cluster_name and is_cluster_paused(
            client.get(CLUSTER, evidence.cluster_name, evidence.namespace)
        ):
            return True
    # The cache may show a machine's deletion before it shows a change of the deletion policy that it inherits.
    inherited = evidence.owners.terraform_cluster if evidence.kind != TERRAFORM_CLUSTER else None
    if evidence.deleting and evidence.spec.deletion_policy is None and inherited is not None:
        with suppress(NotFound):
            live = client.get(TERRAFORM_CLUSTER, name_of(inherited), evidence.namespace, metadata_only=True)
            return generation_of(live) != generation_of(inherited)
    return False


def _user_intent(obj: Object) -> tuple[object, ...]:
    """Return the parts of an object through which a user controls which Job runs."""
    annotation_keys = (
        PAUSED,
        MANAGED_BY,
        ABANDON_INFRASTRUCTURE,
        DESTROY_INFRASTRUCTURE,
        DESTROY_IMAGE,
        STATE_EDIT,
        USE_CURRENT,
    )
    return uid_of(obj), generation_of(obj), is_deleting(obj), *map(annotations_of(obj).get, annotation_keys)
