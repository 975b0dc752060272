"""Retain keeps the state and never destroys. A new object uses that state only after an adoption."""

from __future__ import annotations

from tests.chaos.cloud_environment import CloudEnvironment
from tests.chaos.deletion_rules import facts
from tests.chaos.invariants import Reconcile

from captf_controllers.api.labels import MOVE, RETAINED_FROM_UID
from captf_runtime.objects import SECRET, is_deleting, labels_of, name_of, owner_references, uid_of

RETAINING_EVENTS = {"InfrastructureRetained", "ExternallyManagedReleased"}


def check_retain_never_destroys(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A deletion with the policy Retain starts no Job. An externally managed object never starts one."""
    obj = reconcile.before
    for run in reconcile.new_runs:
        assert not facts.is_external(obj), f"an externally managed object started {run.name}"
        is_retaining = is_deleting(obj) and facts.deletion_policy(env, obj) == "Retain"
        assert not is_retaining, f"{run.name} starts although the deletion policy is Retain"


def check_retain_releases_every_deletion(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """Retain waits for no state, failed destroy or credentials, unless the namespace would delete what it keeps."""
    obj = facts.waiting_deletion(env, reconcile)
    if obj and not env.namespace_is_terminating():
        assert facts.deletion_policy(env, obj) != "Retain", f"{reconcile.ref} is not retained"


def check_retain_keeps_the_secrets(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """Retain keeps the state, the backups and the inputs, with their labels and its UID, and without an owner."""
    obj, events = reconcile.released, reconcile.terminal_events
    if obj is None or not events or reconcile.retained:
        return
    if RETAINING_EVENTS.isdisjoint(events):
        # An earlier destroy takes precedence, and an object without an owner has nothing to keep.
        is_exempt = "Destroyed" in events or not owner_references(obj)
        assert is_exempt or facts.deletion_policy(env, obj) != "Retain", f"Retain has ended with {events}"
        return
    for before in reconcile.secrets:
        name = name_of(before)
        after = env.peek(SECRET, name)
        if after is None and is_deleting(before):
            continue
        assert after is not None, f"Retain has deleted Secret {name}"
        if name in reconcile.state.secrets:  # The same reconcile may record a finished apply in the inputs.
            assert after.get("data") == before.get("data"), f"Retain has modified the state in {name}"
        expected = {*labels_of(before), MOVE}
        assert expected <= labels_of(after).keys(), f"the retained Secret {name} lacks one of {expected}"
        assert labels_of(after).get(RETAINED_FROM_UID) == uid_of(obj), (
            f"Secret {name} lacks the retaining UID"
        )
        assert not facts.is_owned_by(after, obj), f"the retained Secret {name} is deleted with its owner"


def check_retained_state_is_not_used(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """While an earlier object's Secrets are retained, no Job runs, and the state is not backed up or reported."""
    if not reconcile.retained:
        return
    assert not reconcile.new_runs, f"{reconcile.new_runs[0].name} starts on a retained state"
    created = {*map(name_of, env.secrets_of(reconcile.ref))} - {*map(name_of, reconcile.secrets)}
    assert not created, f"{created} were created next to a retained state"
    before, after = (
        (obj or {}).get("status", {}).get("observedStateSerial")
        for obj in (reconcile.before, reconcile.after)
    )
    assert after in (before, None), "a retained state was read into the status"


def check_retained_state_holds_until_adoption(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An object reports the retaining UID. It waits neither with `adoptRetainedState` nor with its deletion."""
    if not reconcile.retained or (obj := facts.waiting_object(env, reconcile)) is None:
        return
    if is_deleting(obj):
        assert facts.dependents(env, reconcile.ref), "a deletion waits for the state of an earlier object"
    elif env.has_owner(obj) and any(name_of(one) in reconcile.state.secrets for one in reconcile.retained):
        labelled = [one for one in env.secrets_of(reconcile.ref) if RETAINED_FROM_UID in labels_of(one)]
        if obj["spec"].get("adoptRetainedState"):
            assert not labelled, f"the adoption has left {[*map(name_of, labelled)]}"
            return
        readable = facts.condition(obj, "StateReadable")
        assert readable["reason"] == "RetainedStateFound", f"a retained state is reported as {readable}"
        uids = {labels_of(one)[RETAINED_FROM_UID] for one in labelled}
        assert any(uid in readable["message"] for uid in uids), f"{readable} does not name {uids}"


def check_retained_state_has_events(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A warning reports that a retained state begins to hold an object, and a normal event reports its adoption."""
    if not reconcile.retained or reconcile.error or reconcile.disturbed or reconcile.stale:
        return
    if (obj := reconcile.after) is None or is_deleting(obj):
        return
    events = {(event["type"], event["reason"]) for event in reconcile.events}
    before, after = (facts.condition(one, "StateReadable")["reason"] for one in (reconcile.before, obj))
    if after == "RetainedStateFound" and before != after:
        assert ("Warning", "RetainedStateFound") in events, f"the hold begins with the events {events}"
    left = [env.peek(SECRET, name_of(one)) for one in reconcile.retained]
    if all(one and RETAINED_FROM_UID not in labels_of(one) for one in left):
        assert ("Normal", "RetainedStateAdopted") in events, f"the adoption has the events {events}"


RULES = [
    check_retain_never_destroys,
    check_retain_releases_every_deletion,
    check_retain_keeps_the_secrets,
    check_retained_state_is_not_used,
    check_retained_state_holds_until_adoption,
    check_retained_state_has_events,
]
