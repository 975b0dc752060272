"""A deletion without a readable state is held until a restore, an abandon or Retain ends it."""

from __future__ import annotations

from tests.chaos.cloud import CLUSTER_REF
from tests.chaos.cloud_environment import CloudEnvironment
from tests.chaos.deletion_rules import facts
from tests.chaos.invariants import Reconcile
from tests.support.environment import KINDS

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys, names
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_runtime.objects import (
    CUSTOM_RESOURCE_DEFINITION,
    SECRET,
    Object,
    annotations_of,
    has_finalizer,
    is_deleting,
    name_of,
    uid_of,
)

UNREADABLE_REASONS = {"StateCorrupt", "StateEncrypted", "StateInconsistent"}
LOST_REASONS = {"StateLost", "ApplyOutcomeUnknown"}


def _reasons_to_hold(reconcile: Reconcile, obj: Object) -> set[str]:
    """Return the possible reasons of `StateReadable` if the state that the reconcile found requires a hold."""
    if reconcile.retained or reconcile.state.readable:
        return set()
    # A backend creates its Secret without data, so such a Secret counts as a missing state.
    chunks = [one for one in reconcile.secrets if name_of(one) in reconcile.state.secrets]
    if len(chunks) > 1 or any(one.get("data") or "-part-" in name_of(one) for one in chunks):
        return UNREADABLE_REASONS
    return LOST_REASONS if facts.signs_of_apply(obj, reconcile.secrets) else set()


def check_lost_state_holds_the_deletion(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An unreadable state, or a missing one of an object that ever applied, never means "nothing to destroy"."""
    if (obj := reconcile.released) is None or reconcile.terminal_events != ["FinalizerRemoved"]:
        return
    # A cleanup that was interrupted has already deleted the state of an object whose destroy succeeded.
    if not any(run.succeeded for run in facts.destroys_of(env, reconcile.ref, obj)):
        signs = facts.signs_of_apply(obj, reconcile.secrets)
        assert not _reasons_to_hold(reconcile, obj), f"released with {reconcile.state}, despite {signs}"


def check_hold_is_reported(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A held deletion names its reason and an ignored abandon annotation, and is checked every minute."""
    obj = facts.waiting_deletion(env, reconcile)
    if obj is None or reconcile.error or facts.deletion_policy(env, obj) == "Retain":
        return
    if not (reasons := _reasons_to_hold(reconcile, obj)):
        return
    readable = facts.condition(obj, "StateReadable")
    assert readable["status"] == "False", f"a deletion with {reconcile.state} is not held: {readable}"
    assert readable["reason"] in reasons, f"{reconcile.state} is reported as {readable}"
    assert 0 < reconcile.requeue <= facts.HOLD_SECONDS, f"a hold is requeued after {reconcile.requeue} s"
    if keys.ABANDON_INFRASTRUCTURE in annotations_of(obj) and not facts.requests_abandon(obj):
        assert "ignored" in readable["message"], f"the wrong abandon annotation is not reported: {readable}"


def check_unapplied_object_is_released(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An object that never applied and has no state does not wait, not even in a terminating namespace."""
    if facts.waiting_deletion(env, reconcile):
        assert facts.runs_of(env, reconcile.ref, "apply"), f"{reconcile.ref} waits with nothing to destroy"


def check_applied_marker_stays(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The durable inputs never lose the marker of a successful apply."""
    name = names.durable_inputs_secret(*reconcile.ref)
    before = next((one for one in reconcile.secrets if name_of(one) == name), {})
    if ledger_keys.APPLIED in annotations_of(before) and (after := env.peek(SECRET, name)):
        assert ledger_keys.APPLIED in annotations_of(after), f"Secret {name} has lost the applied marker"


def check_secrets_are_protected(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """The state, the backups and the inputs have the finalizer and their owner, whose deletion they do not delay."""
    obj = facts.waiting_object(env, reconcile)
    if obj is None or is_deleting(obj) or not env.has_owner(obj) or reconcile.error:
        return
    if facts.condition(obj, "StateReadable")["status"] != "True":
        return
    for secret in env.secrets_of(reconcile.ref):
        if is_deleting(secret):
            continue
        name = name_of(secret)
        references = secret["metadata"].get("ownerReferences", ())
        owners = [one for one in references if one["uid"] == uid_of(obj)]
        is_protected = has_finalizer(secret, STATE_PROTECTION)
        if facts.is_backup(secret) and references and not owners and not is_protected:
            continue  # The cleanup of an earlier object has left it to the garbage collector.
        assert is_protected, f"Secret {name} is not protected"
        assert owners, f"Secret {name} lacks its owner"
        assert not owners[0].get("blockOwnerDeletion"), f"Secret {name} delays the deletion of its owner"


def check_unreadable_state_is_not_backed_up(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """While the state is missing or unreadable, the backups stay as they are."""
    if reconcile.state.readable or not reconcile.has_finalizer or is_deleting(reconcile.after):
        return
    before, after = (
        {name_of(one) for one in secrets if facts.is_backup(one) and not is_deleting(one)}
        for secrets in (reconcile.secrets, env.secrets_of(reconcile.ref))
    )
    assert before == after, f"the backups {before ^ after} have changed with {reconcile.state}"


def check_restore_ends_only_a_hold(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A deletion starts a restore only on request, only while it is held, and not instead of an abandon."""
    obj = reconcile.before
    for run in reconcile.new_runs:
        if run.op != "restore" or not is_deleting(obj) or keys.STATE_EDIT in annotations_of(obj):
            continue
        assert not facts.requests_abandon(obj), f"{run.name} starts although the object is abandoned"
        assert reconcile.stale or keys.RESTORE_STATE in annotations_of(obj), f"no user requested {run.name}"
        assert reconcile.error or reconcile.stale or facts.is_held(reconcile.after), (
            f"{run.name} replaces the readable state of a terminating object"
        )


def check_abandon_has_a_cause(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An abandon needs the exact UID and a destroy that cannot do the work. Its warning names the true cause."""
    for event in reconcile.events:
        if event["reason"] != "InfrastructureAbandoned":
            continue
        obj = reconcile.before
        assert facts.requests_abandon(obj), "the object is abandoned without an annotation that has its UID"
        assert event["type"] == "Warning", f"the abandon is reported as {event['type']}"
        cause = event["note"].partition("without a destroy (")[2]
        true_causes = [prefix for prefix, is_true in _causes(env, reconcile, obj).items() if is_true]
        assert cause.startswith(tuple(true_causes)), f"abandoned for none of {true_causes}: {cause}"


def _causes(env: CloudEnvironment, reconcile: Reconcile, obj: Object) -> dict[str, bool]:
    """Return the beginning of each cause that an event may name, and whether the facts allow it."""
    ref = reconcile.ref
    applies = facts.runs_of(env, ref, "apply", "restore")
    # A state that can be read is still held if a run was interrupted, or if the state was emptied or replaced.
    is_in_doubt = (
        not reconcile.state.ids or env.cloud.was_restored or not all(run.succeeded for run in applies)
    )
    is_in_doubt |= any(run.op == "restore" for run in applies)
    lacks_credentials = facts.may_lack_credentials(env) or reconcile.stale or reconcile.disturbed
    lacks_inputs = facts.may_lack_inputs(env, ref, reconcile.secrets)
    # Only its Job and the inputs Secret show that an apply has succeeded, until the manager has recorded that.
    is_in_doubt |= lacks_inputs and any(run.is_unrecorded for run in applies)
    # Only the inputs and the TerraformCluster name the identity that an object inherits.
    cluster = env.object_of(CLUSTER_REF)
    lacks_credentials |= ref != CLUSTER_REF and lacks_inputs and not (cluster and env.has_owner(cluster))
    has_failed = any(run.outcome != "interrupted" for run in facts.destroys_of(env, ref, obj))
    was_not_requested = uid_of(obj) not in env.cloud.requested_deletions or facts.is_side_effect(obj)
    # A terminating CRD also holds a requested deletion. The first reconcile can abandon it before it reports the hold.
    crd = env.peek(CUSTOM_RESOURCE_DEFINITION, KINDS[ref.kind].resource, "")
    return {
        "StateReadable ": is_in_doubt,
        "the last destroy failed: ApplyJobSucceeded ": has_failed,
        "the destroy cannot start: it waits for its credentials": lacks_credentials,
        "the destroy cannot start: the durable inputs": lacks_inputs,
        "the destroy cannot start: the applied values": lacks_inputs or env.cloud.was_restored,
        "the destroy cannot start: the drain of its members": any(map(env.is_draining, env.cloud.nodes)),
        "clusterctl move may have left": was_not_requested or not env.has_owner(obj),
        "Paused CRDDeleted": is_deleting(crd or {}),
        "Paused ": was_not_requested or env.cloud.was_restored,
    }


def check_abandon_releases_a_stuck_deletion(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An abandon does not wait for a held state, a failed destroy, lost inputs or credentials."""
    obj = facts.waiting_deletion(env, reconcile)
    if obj is None or not facts.requests_abandon(obj) or facts.deletion_policy(env, obj) == "Retain":
        return
    assert not facts.is_held(obj), "an abandoned object is still held"
    if env.is_draining(reconcile.ref):
        return  # Whether the destroy can start is decided after the drain.
    job = facts.condition(obj, "ApplyJobSucceeded")
    assert job["reason"] not in ("DestroyFailed", "IdentityNotAllowed"), f"an abandoned object waits: {job}"
    deleting = facts.condition(obj, "Deleting")["message"]
    assert "waits for its credentials" not in deleting, f"an abandoned object waits: {deleting}"


RULES = [
    check_lost_state_holds_the_deletion,
    check_hold_is_reported,
    check_unapplied_object_is_released,
    check_applied_marker_stays,
    check_secrets_are_protected,
    check_unreadable_state_is_not_backed_up,
    check_restore_ends_only_a_hold,
    check_abandon_has_a_cause,
    check_abandon_releases_a_stuck_deletion,
]
