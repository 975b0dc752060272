"""The cleanup and the sweep delete CAPTF's objects as soon as they are unused, and no other objects."""

from __future__ import annotations

from collections.abc import Mapping

from tests.chaos.cloud import CLUSTER_REF
from tests.chaos.cloud_environment import CloudEnvironment
from tests.chaos.deletion_rules import facts
from tests.chaos.deletion_rules.retain import RETAINING_EVENTS
from tests.chaos.invariants import Reconcile
from tests.support.environment import TEAM

from captf_controllers.api import labels, names
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY, WORKLOAD_KINDS
from captf_controllers.api.references import pool_member_of
from captf_controllers.api.storage_keys import STATE_BACKUP_SET
from captf_runtime.objects import (
    LEASE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    annotations_of,
    has_finalizer,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

SWEPT_KINDS = SERVICE_ACCOUNT, ROLE_BINDING, LEASE
#: The name of the RoleBinding, and of the ServiceAccount that all Jobs of the simulation run as.
RUNNER = "captf-runner"
#: The default of `--state-backups`.
KEPT_BACKUPS = 5


def _is_managed(obj: Object) -> bool:
    return labels_of(obj).get(labels.MANAGED) == "true"


def check_cleanup_has_a_cause(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The state and the inputs are deleted only after a destroy, with nothing to destroy, or by an abandon."""
    obj, ref = reconcile.before, reconcile.ref
    if obj is None:
        return
    if "Destroyed" in reconcile.terminal_events:
        assert any(run.succeeded for run in facts.runs_of(env, ref, "destroy")), "no destroy has succeeded"
    deleted = {name_of(one) for one in reconcile.deleted(env, SECRET)}
    if names.state_secret(ref.suffix) in deleted:
        assert is_deleting(obj), "the state of an object that is not terminating was deleted"
    if deleted & {names.state_secret(ref.suffix), names.durable_inputs_secret(*ref)}:
        listed = set(reconcile.state.ids or ()).intersection(env.cloud.tracked(ref))
        assert not listed or facts.requests_abandon(obj), f"the cleanup runs while {listed} exist"


def check_release_waits_for_the_run_lease(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """No object is released while the pod of the Job that holds its run lease still runs."""
    if reconcile.released is None:
        return
    name = names.run_lease(reconcile.ref.suffix)
    holders = [one["spec"].get("holderIdentity") for one in reconcile.stored[LEASE] if name_of(one) == name]
    running = [name_of(pod) for pod in env.running_pods() if labels_of(pod)["job-name"] in holders]
    assert not running, f"the finalizer was removed while pod {running[0]} runs"


def check_cleanup_is_complete(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A released object leaves no state, inputs, plan key or Lease. The garbage collector gets its backups."""
    obj, ref, events = reconcile.released, reconcile.ref, reconcile.terminal_events
    if obj is None or not events:
        return
    assert env.peek(SECRET, names.plan_key_secret(*ref)) is None, f"the plan key is left after {events}"
    own = names.owner_labels(*ref).items()
    leases = [one for one in env.stored(LEASE) if labels.LEASE in labels_of(one)]
    left = [name_of(one) for one in leases if own <= labels_of(one).items()]
    assert not left, f"the Leases {left} are left after {events}"
    if reconcile.retained:
        return
    assert env.peek(LEASE, names.state_lock_lease(ref.suffix)) is None, f"the lock is left after {events}"
    if not RETAINING_EVENTS.isdisjoint(events):
        return
    for secret in env.secrets_of(ref):
        name = name_of(secret)
        assert facts.is_backup(secret), f"Secret {name} is left after {events}"
        assert not has_finalizer(secret, STATE_PROTECTION), f"the backup {name} is still protected"
        assert owner_references(secret), f"the backup {name} is never collected"


def check_deletion_keeps_the_backups(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """Neither a hold nor the cleanup deletes a state backup.

    Until its cache shows the deletion, the manager still prunes the backups that exceed `--state-backups`.
    """
    if not is_deleting(reconcile.before or {}):
        return
    lost = [name_of(one) for one in reconcile.deleted(env, SECRET) if facts.is_backup(one)]
    if reconcile.cached and not is_deleting(reconcile.cached):
        left = [one for one in env.secrets_of(reconcile.ref) if facts.is_backup(one) and not is_deleting(one)]
        if len({annotations_of(one)[STATE_BACKUP_SET] for one in left}) >= KEPT_BACKUPS:
            return
    assert not lost, f"the deletion has deleted the backups {lost}"


def check_released_object_leaves_the_mirror(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The mirror loses the object as an owner. It is deleted, with an event, only if that was its last owner."""
    obj = reconcile.released
    if obj is None or not reconcile.terminal_events or reconcile.disturbed:
        return
    # Only the inputs and the TerraformCluster name the identity that an object inherits.
    lacks_cluster = reconcile.ref != CLUSTER_REF and env.object_of(CLUSTER_REF) is None
    lacks_inputs = facts.may_lack_inputs(env, reconcile.ref, reconcile.secrets)
    is_unknown = lacks_inputs and (lacks_cluster or not env.has_owner(obj))
    if is_unknown or facts.is_external(obj):
        return  # The release does not know the identity, so the garbage collector removes the reference.
    mirrors = [one for one in reconcile.stored[SECRET] if labels.MIRRORED in labels_of(one)]
    # After a change of the identity, the garbage collector handles the mirrors of the other identities.
    if len(env.stored(TERRAFORM_CLUSTER_IDENTITY, "")) > 1 or facts.may_lack_credentials(env):
        return
    if not mirrors or not facts.is_owned_by(mirrors[0], obj):
        return
    (before,) = mirrors
    after = env.peek(SECRET, name_of(before))
    if len(owner_references(before)) > 1:
        assert after is not None, "the mirror was deleted although other objects use it"
        assert not facts.is_owned_by(after, obj), "the released object still owns the mirror"
    else:
        assert after is None, "the mirror is left without an owner"
        assert "MirrorRemoved" in [event["reason"] for event in reconcile.events], "MirrorRemoved is missing"


def check_sources_are_never_deleted(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """No reconcile deletes an identity, a Cluster, or a Secret, ServiceAccount, RoleBinding or Lease of a user.

    It deletes a Machine only if that belongs to a pool's member.
    """
    for kind in reconcile.stored:
        for obj in reconcile.deleted(env, kind):
            is_own = _is_managed(obj) or name_of(obj).startswith(("captf-", "tfstate-", "lock-tfstate-"))
            assert is_own or pool_member_of(obj), f"{kind.kind} {name_of(obj)} was deleted"


def check_release_sweeps_the_namespace(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The removal of a finalizer is followed by a sweep.

    The reconcile may skip the sweep while its cache shows another object. When the cache shows the last deletion, the
    `emptied-namespace` controller sweeps the namespace. The simulation does not run that controller.
    """
    if reconcile.released and reconcile.terminal_events and not reconcile.disturbed:
        cached = {uid_of(obj) for kind in WORKLOAD_KINDS for obj in env.cache.list(kind, TEAM)}
        check_sweep(env, reconcile.stored, may_be_delayed=bool(cached - {uid_of(reconcile.released)}))


def check_sweep(
    env: CloudEnvironment, before: Mapping[Kind, list[Object]], *, may_be_delayed: bool = False
) -> None:
    """A namespace without objects loses what is managed. Otherwise only unused ServiceAccounts lose their binding.

    Templates do not count as objects.
    """
    if not any(env.stored(kind) for kind in WORKLOAD_KINDS):
        left = [name_of(one) for kind in SWEPT_KINDS for one in env.stored(kind) if _is_managed(one)]
        assert may_be_delayed or not left, f"the sweep of an empty namespace has left {left}"
    else:
        expected = _subjects(before[ROLE_BINDING]) & {RUNNER}
        subjects = _subjects(env.stored(ROLE_BINDING))
        assert expected <= subjects <= {RUNNER}, f"the sweep has left the subjects {subjects}"
    for kind in SWEPT_KINDS:
        for obj in before[kind]:
            name = name_of(obj)
            is_in_use = name == RUNNER and kind == SERVICE_ACCOUNT and env.object_of(CLUSTER_REF)
            if is_in_use or not (_is_managed(obj) or name.startswith("lock-")):
                assert env.peek(kind, name), f"the sweep has deleted {kind.kind} {name}"


def _subjects(bindings: list[Object]) -> set[str]:
    return {one["name"] for obj in bindings if name_of(obj) == RUNNER for one in obj.get("subjects") or ()}


RULES = [
    check_cleanup_has_a_cause,
    check_release_waits_for_the_run_lease,
    check_cleanup_is_complete,
    check_deletion_keeps_the_backups,
    check_released_object_leaves_the_mirror,
    check_sources_are_never_deleted,
    check_release_sweeps_the_namespace,
]
