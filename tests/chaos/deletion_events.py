"""Further events for the rules in `deletion_rules`. Like those of `actions.py`, they can run at any time."""

from __future__ import annotations

import json
from contextlib import suppress

from tests.chaos import actions
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import kind_of
from tests.chaos.deletion_rules.cleanup import RUNNER, check_sweep
from tests.chaos.invariants import REJECTING_WEBHOOK
from tests.support.environment import IMAGE, TEAM

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import ALLOW_DELETION, DELETION_PROTECTION
from captf_controllers.api.kinds import CLUSTER, MACHINE_POOL, TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.rbac.sweep import sweep_all
from captf_runtime.client.errors import AlreadyExists, Forbidden, Invalid, NotFound
from captf_runtime.objects import (
    LEASE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    annotations_of,
    format_time,
    is_deleting,
)
from captf_runtime.testing import faults

_ignore_rejection = suppress(AlreadyExists, Forbidden, NotFound)


# Events that must not delay a destroy


def require_approvals(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.patch(env, CLUSTER_REF, {"spec": {"applyPolicy": "Manual"}})


def break_job_policy(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Let the object inherit a lock timeout that is not below its own deadline. No webhook sees both values."""
    actions.patch(env, CLUSTER_REF, {"spec": {"defaults": {"jobs": {"lockTimeoutSeconds": 3000}}}})
    actions.patch(env, ref, {"spec": {"jobs": {"activeDeadlineSeconds": 3000}}})


def delete_bootstrap_data(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.remove(SECRET, f"{ref.name}-bootstrap")


def lock_state(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Take the state lock, as a user who runs Terraform does. Jobs then fail until `unlock_state`."""
    if not env.state_of(ref).readable or env.unfinished_jobs(ref):
        return
    info = {"ID": "by-hand", "Who": "admin@laptop", "Created": format_time(env.clock.now())}
    metadata = {
        "name": names.state_lock_lease(ref.suffix),
        "annotations": {"app.terraform.io/lock-info": json.dumps(info)},
    }
    env.remove(LEASE, metadata["name"])
    with _ignore_rejection:
        env.create(LEASE, {"metadata": metadata, "spec": {"holderIdentity": info["ID"]}}, TEAM)


def unlock_state(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Release the state lock. Terraform leaves its Lease without a holder."""
    change = {"metadata": {"annotations": None}, "spec": {"holderIdentity": None}}
    with _ignore_rejection:
        env.client.patch(LEASE, names.state_lock_lease(ref.suffix), change, TEAM)


# Events that stop a Job


def reject_next_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Reconcile while the API server rejects Jobs, as in a namespace that has begun to terminate since the lease."""
    denial = faults.forbidden(f'admission webhook "{REJECTING_WEBHOOK}" denied the request')
    env.checked_reconcile(ref, fault=ApiFault(denial, "create", "jobs", times=None))


def delete_runner_access(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.remove(SERVICE_ACCOUNT, RUNNER)
    env.remove(ROLE_BINDING, RUNNER)


# Deletion protection


def prune_protected_cluster(env: CheckedEnvironment, propagation: actions.Propagation) -> None:
    """Protect the Cluster, check that no part of its manifest can be deleted, and end the protection."""

    def is_guarded(kind: Kind, name: str) -> bool:
        obj = env.peek(kind, name)
        return obj is not None and not is_deleting(obj) and ALLOW_DELETION not in annotations_of(obj)

    def protect(value: str | None) -> None:
        env.client.patch(
            CLUSTER, CLUSTER_REF.name, {"metadata": {"annotations": {DELETION_PROTECTION: value}}}, TEAM
        )

    if env.namespace_is_terminating() or not is_guarded(CLUSTER, CLUSTER_REF.name):
        return
    protect("true")
    for owner, ref in ((CLUSTER, CLUSTER_REF), (MACHINE_POOL, POOL_REF)):
        for kind in (owner, kind_of(ref)):
            if is_guarded(owner, ref.name) and is_guarded(kind, ref.name):
                with suppress(Invalid):
                    env.client.delete(kind, ref.name, TEAM, propagation_policy=propagation)
                assert is_guarded(kind, ref.name), f"the {kind.kind} of a protected Cluster was deleted"
    protect(None)


# The sweep


def add_neighbours(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Add a template, a user's Lease, and a ServiceAccount that is still bound although no object runs as it."""
    template = {"template": {"spec": {"source": {"image": IMAGE}}}}
    with _ignore_rejection:
        env.create(TERRAFORM_MACHINE_TEMPLATE, {"metadata": {"name": "workers"}, "spec": template}, TEAM)
        env.create(LEASE, {"metadata": {"name": "another-controller"}, "spec": {}}, TEAM)
        env.create(SERVICE_ACCOUNT, {"metadata": {"name": "former", "labels": {labels.RUNNER: "true"}}}, TEAM)
        binding = env.client.get(ROLE_BINDING, RUNNER, TEAM)
        binding["subjects"].append({"kind": "ServiceAccount", "name": "former", "namespace": TEAM})
        env.client.update(ROLE_BINDING, binding)


def sweep(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Run the periodic sweep, and check its result."""
    before = env.observed_objects()
    sweep_all(env.manager_client)
    check_sweep(env, before)
