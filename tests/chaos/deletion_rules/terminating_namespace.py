"""A deletion needs credentials only for a Job. It reports that it waits for them, and blocks nothing meanwhile.

`holds.py` checks that the deletions without a Job finish, and that a lost state is held.
"""

from __future__ import annotations

from tests.chaos.cloud_environment import CloudEnvironment
from tests.chaos.deletion_rules import facts
from tests.chaos.invariants import Reconcile, flatten

from captf_controllers.api.labels import MIRRORED
from captf_runtime.client.errors import Forbidden
from captf_runtime.objects import (
    JOB,
    LEASE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
)

CREDENTIAL_CONDITIONS = "IdentityAllowed", "CredentialsMirrored", "RunnerRBACReady"


def check_credentials_are_prepared_only_for_a_job(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A deletion that is held, retained or has nothing to destroy creates no mirror, ServiceAccount or RoleBinding."""
    obj = facts.waiting_deletion(env, reconcile)
    is_only_held = obj and facts.is_held(obj) and "captf.io/restore-state" not in annotations_of(obj)
    if not is_only_held and reconcile.terminal_events not in (
        ["FinalizerRemoved"],
        ["InfrastructureRetained"],
    ):
        return
    created = [
        name_of(one) for kind in (SERVICE_ACCOUNT, ROLE_BINDING) for one in reconcile.created(env, kind)
    ]
    created += [name_of(one) for one in reconcile.created(env, SECRET) if MIRRORED in labels_of(one)]
    assert not created, f"a deletion without a Job has created {created}"


def check_credential_failure_is_no_error(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """In a terminating namespace, only the rejection of the Job or its lease fails the reconcile of a deletion."""
    if reconcile.error is None or reconcile.disturbed or reconcile.stale or not is_deleting(reconcile.before):
        return
    for error in flatten(reconcile.error):
        if isinstance(error, Forbidden):
            assert error.path.endswith(("/jobs", "/leases")), f"a deletion fails instead of waiting: {error}"


def check_wait_for_credentials_is_reported(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A destroy that lacks its credentials names the first condition that is not True, and retries in 30 seconds."""
    obj = facts.waiting_deletion(env, reconcile)
    if obj is None or reconcile.error or facts.is_held(obj) or facts.is_side_effect(obj):
        return
    message, job = facts.condition(obj, "Deleting")["message"], facts.condition(obj, "ApplyJobSucceeded")
    waits = "The destroy Job waits for its credentials: " in message
    if env.namespace_is_terminating() and facts.deletion_policy(env, obj) != "Retain":
        assert waits or job["status"] != "True", f"a terminating namespace is not reported: {message}"
    if not waits:
        return
    assert 0 < reconcile.requeue <= facts.GATE_SECONDS, f"the wait is requeued after {reconcile.requeue} s"
    conditions = (facts.condition(obj, type_) for type_ in CREDENTIAL_CONDITIONS)
    if first := next((one for one in conditions if one["status"] not in ("True", "")), None):
        expected = f"{first['type']} is {first['status']} ({first['reason']})"
        assert expected in message, f"the message does not say that {expected}: {message}"


def check_rejected_job_returns_its_leases(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """After the API server has rejected a Job, no lease that was taken for it remains."""
    errors = flatten(reconcile.error) if reconcile.error else ()
    if not any(isinstance(error, Forbidden) and error.path.endswith("/jobs") for error in errors):
        return
    if reconcile.disturbed and not reconcile.only_jobs_rejected:
        return
    holders = {lease["spec"].get("holderIdentity") for lease in reconcile.created(env, LEASE)}
    missing = [holder for holder in holders if holder and env.peek(JOB, holder) is None]
    assert not missing, f"the rejected Job {missing[0]} still holds a lease"


RULES = [
    check_credentials_are_prepared_only_for_a_job,
    check_credential_failure_is_no_error,
    check_wait_for_credentials_is_reported,
    check_rejected_job_returns_its_leases,
]
