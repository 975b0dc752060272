"""A destroy waits only for its dependents, its leases and its credentials, and is retried with backoff."""

from __future__ import annotations

from datetime import timedelta
from itertools import takewhile

from tests.chaos.cloud import CLUSTER_REF, MACHINE_REF, Run
from tests.chaos.cloud_environment import CloudEnvironment, infrastructure_of
from tests.chaos.deletion_rules import facts
from tests.chaos.invariants import Reconcile
from tests.support.deletion_case import credentials_of

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys, names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import (
    CUSTOM_RESOURCE_DEFINITION,
    JOB,
    LEASE,
    SECRET,
    Object,
    annotations_of,
    is_deleting,
    name_of,
    uid_of,
)

#: The reason of `ApplyJobSucceeded` after each outcome that counts as a failure.
FAILURE_REASONS = {
    "failed": "DestroyFailed",
    "deadline": "JobDeadlineExceeded",
    "pull-failed": "ImagePullFailed",
    "image-layout": "ImageInvalid",
}
#: The backoff after one, two, and at least `failedJobsHistoryLimit` failures.
BACKOFFS = timedelta(minutes=1), timedelta(minutes=2), timedelta(minutes=10)
#: Objects that fail in the same second wait up to this factor longer.
JITTER = 1.1
#: Kubernetes stores times in whole seconds.
ROUNDING = timedelta(seconds=1)


def _new_jobs(env: CloudEnvironment, reconcile: Reconcile, *operations: str) -> list[Object]:
    new = [run.name for run in reconcile.new_runs if not operations or run.op in operations]
    return [job for name in new if (job := env.peek(JOB, name))]


def check_cluster_outlives_its_machines(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A cluster is destroyed, abandoned or retained only after its machines and pools are deleted."""
    gives_up = {"InfrastructureAbandoned", "InfrastructureRetained"}.intersection(reconcile.terminal_events)
    # The recovery from a side effect retains a cluster that is in use.
    is_recovery = "InfrastructureRetained" in gives_up and _may_be_side_effect(env, reconcile.before)
    if _new_jobs(env, reconcile, "destroy") or (gives_up and not is_recovery):
        left = [name_of(obj) for obj in facts.dependents(env, reconcile.ref)]
        assert not left, f"the deletion of the cluster proceeds while {left} exist"


def _may_be_side_effect(env: CloudEnvironment, obj: Object) -> bool:
    if is_deleting(env.peek(CUSTOM_RESOURCE_DEFINITION, TERRAFORM_CLUSTER.resource, "") or {}):
        return True  # During an uninstall, even a deletion that a user has requested earlier counts as one.
    is_requested = uid_of(obj) in env.cloud.requested_deletions
    return facts.is_side_effect(obj) or not is_requested or not env.has_owner(obj) or env.cloud.was_restored


def check_job_holds_its_leases(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A new Job holds the run lease. It belongs to its object, and its per-run Secret belongs to it."""
    for job in _new_jobs(env, reconcile):
        name = name_of(job)
        lease = env.peek(LEASE, names.run_lease(reconcile.ref.suffix)) or {"spec": {}}
        assert lease["spec"].get("holderIdentity") == name, f"{name} starts without the run lease"
        (owner,) = job["metadata"]["ownerReferences"]
        assert (owner["uid"], owner["controller"]) == (uid_of(reconcile.before), True), f"{name} has {owner}"
        files = env.peek(SECRET, names.per_run_secret(name))
        if files and not reconcile.error:
            assert facts.is_owned_by(files, job), f"the per-run Secret of {name} is not deleted with it"


def check_job_has_an_allowed_identity(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """No destroy or restore starts with an identity that does not allow the namespace, or that was deleted first.

    If the identity is deleted during the deletion, as by a GitOps prune, the Job may use the mirror.
    """
    if reconcile.stale:
        return
    for job in _new_jobs(env, reconcile, "destroy", "restore"):
        name = credentials_of(job).removeprefix(names.credential_mirror(""))
        identity = env.peek(TERRAFORM_CLUSTER_IDENTITY, name, "")
        if identity or facts.condition(reconcile.before, "Deleting")["status"] != "True":
            assert not facts.is_identity_denied(identity), f"identity {name} does not allow {name_of(job)}"


def check_machine_is_destroyed_with_its_pinned_image(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The first destroy of a machine runs the digest of its apply, unless a user has named another image."""
    if reconcile.ref.kind != MACHINE_REF.kind or keys.DESTROY_IMAGE in annotations_of(reconcile.before or {}):
        return
    for job in _new_jobs(env, reconcile, "destroy"):
        earlier = facts.runs_of(env, reconcile.ref, "destroy", "refresh", "drift")[:-1]
        if any(run.values is None or run.outcome == "pull-failed" for run in earlier):
            continue  # After a failed pull, Jobs fall back to the tag.
        pins = {annotations_of(one).get(ledger_keys.IMAGE_DIGEST) for one in reconcile.secrets} - {None}
        image = job["spec"]["template"]["spec"]["containers"][0]["image"]
        assert not pins or image in pins, f"{name_of(job)} runs {image} instead of {pins}"


def check_destroy_is_not_gated(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A destroy waits for no approval, Job policy, input or state lock, and its retries never end."""
    obj, ref = facts.waiting_deletion(env, reconcile), reconcile.ref
    if obj is None or facts.is_held(obj) or facts.is_side_effect(obj):
        return
    machines = map(infrastructure_of, env.stored(MACHINE))
    causes = (
        any(env.is_draining(machine) for machine in machines if machine.workload == ref),
        facts.may_lack_credentials(env),
        facts.may_lack_inputs(env, ref, reconcile.secrets),
        keys.STATE_EDIT in annotations_of(obj),
        # For up to a minute, Cluster API may update the Node's condition.
        "A pause has just ended" in facts.condition(obj, "ApplyJobSucceeded")["message"],
        _shares_a_resource(env, reconcile),
        _may_wait_at_the_gate(env, reconcile),
        _may_be_in_backoff(env, reconcile, obj),
    )
    assert any(causes), f"the destroy waits without a cause: {obj['status']['conditions']}"
    assert reconcile.error or reconcile.requeue, "a waiting destroy is not requeued"


def _shares_a_resource(env: CloudEnvironment, reconcile: Reconcile) -> bool:
    """Return whether the state of another object that is not terminating has one of this object's resources."""
    own = set(env.state_of(reconcile.ref).ids or ())
    live = (ref for ref in env.cloud.modules if (obj := env.object_of(ref)) and not is_deleting(obj))
    return any(own.intersection(env.state_of(ref).ids or ()) for ref in live)


def _may_wait_at_the_gate(env: CloudEnvironment, reconcile: Reconcile) -> bool:
    """Return whether a cluster may wait for a Job of its machines, or a machine for a Job of its cluster."""
    others = [ref for ref in env.cloud.modules if (ref == CLUSTER_REF) != (reconcile.ref == CLUSTER_REF)]
    has_write_lease = any(name_of(lease).startswith("captf-cluster-") for lease in env.stored(LEASE))
    return has_write_lease or any(facts.is_busy(env, ref) for ref in others)


def _may_be_in_backoff(env: CloudEnvironment, reconcile: Reconcile, obj: Object) -> bool:
    failed = [run for run in facts.destroys_of(env, reconcile.ref, obj) if run.outcome != "interrupted"]
    if not failed:
        return False
    # A Job that ended without a result has no recorded time.
    ended = failed[-1].ended_at
    return ended is None or env.clock.now() - ended <= BACKOFFS[-1] * JITTER + ROUNDING


def check_gate_is_reported(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A destroy that waits for the Job of another object reports Unknown, and is checked every 30 seconds."""
    if (obj := facts.waiting_deletion(env, reconcile)) is None or facts.is_held(obj) or reconcile.error:
        return
    job = facts.condition(obj, "ApplyJobSucceeded")
    if job["reason"] == "WaitingForClusterOperation" and not facts.is_side_effect(obj):
        assert job["status"] == "Unknown", f"a wait is reported as {job}"
        assert 0 < reconcile.requeue <= facts.GATE_SECONDS, f"a wait is requeued after {reconcile.requeue} s"


def check_failed_destroy_is_reported(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """During its backoff, a failed destroy has the reason of its outcome, and the object is not Ready."""
    obj = facts.waiting_deletion(env, reconcile)
    if obj is None or not (failures := _last_failures(env, reconcile, obj)):
        return
    job, last = facts.condition(obj, "ApplyJobSucceeded"), failures[0]
    # Jobs that start and end within the same second, as only simulated ones do, have no order.
    is_last_run = obj["status"].get("lastRun", {}).get("job") == last.name
    if is_last_run and last.name in job["message"] and env.clock.now() - last.ended_at < BACKOFFS[0]:
        expected = "False", FAILURE_REASONS[last.outcome]
        assert (job["status"], job["reason"]) == expected, f"the outcome {last.outcome} is reported as {job}"
        assert facts.condition(obj, "Ready")["status"] == "False", (
            "the object is Ready after a failed destroy"
        )


def check_destroy_backoff_is_respected(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """Unless something was corrected, a failed destroy is repeated after one, two, and then ten minutes."""
    for run in reconcile.new_runs:
        if run.op != "destroy" or not run.fingerprint or reconcile.stale:
            continue
        failures = _last_failures(env, reconcile, reconcile.before)
        if not failures or (failures[0].fingerprint, failures[0].corrections) != (
            run.fingerprint,
            run.corrections,
        ):
            continue
        kept = sum(_has_job(env, failure) for failure in failures)
        backoff = BACKOFFS[min(max(kept, 1), len(BACKOFFS)) - 1]
        waited = env.clock.now() - failures[0].ended_at
        assert waited >= backoff - ROUNDING, f"{run.name} starts {waited} after {len(failures)} failures"


def _last_failures(env: CloudEnvironment, reconcile: Reconcile, obj: Object) -> list[Run]:
    """Return the consecutive failed destroys, newest first, if the manager has been able to read the newest one.

    A destroy that stopped before its plan does not count, because a test of its key ends its backoff.
    """
    earlier = [run for run in facts.destroys_of(env, reconcile.ref, obj) if run not in reconcile.new_runs]
    failures = list(takewhile(lambda run: run.outcome in FAILURE_REASONS, reversed(earlier)))
    if not failures or failures[0].is_unrecorded or (failures[0].rejected_in and failures[0].judgement.stop):
        return []
    is_last_run = obj.get("status", {}).get("lastRun", {}).get("job") == failures[0].name
    return failures if is_last_run or _has_job(env, failures[0]) else []


def _has_job(env: CloudEnvironment, run: Run) -> bool:
    """Return whether the run's Job still exists. A later Job can have the same name."""
    job = env.peek(JOB, run.name)
    return job is not None and env.cloud.runs.get(uid_of(job)) is run


RULES = [
    check_cluster_outlives_its_machines,
    check_job_holds_its_leases,
    check_job_has_an_allowed_identity,
    check_machine_is_destroyed_with_its_pinned_image,
    check_destroy_is_not_gated,
    check_gate_is_reported,
    check_failed_destroy_is_reported,
    check_destroy_backoff_is_respected,
]
