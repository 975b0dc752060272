"""Functions that bring an object into a typical situation through real deletions, Job failures and lease conflicts.

Each function takes a ``Case`` in a fresh test environment. ``DELETIONS`` lists the situations in which the deletion
is waiting or is about to take its next step. ``LIVE`` lists those of an object that is not being deleted.
"""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Callable

from tests.support import state_secrets
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, TEAM, Harness

from captf_controllers.api import names
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.owner import Owner
from captf_runtime.objects import LEASE, NAMESPACE, SECRET, Kind, Object, format_time

Situation = Callable[[Case], None]

LOCK_HOLDER = "alice@laptop"
LOCK_ID = "0a1b2c3d-0000-4000-8000-000000000000"


def deleted(case: Case) -> None:
    """Delete a healthy object without reconciling it afterwards."""
    case.provision()
    case.delete()


def destroying(case: Case) -> None:
    case.destroying()


def never_applied(case: Case) -> None:
    case.add()
    case.reconcile()
    case.delete()


def destroyed(case: Case) -> None:
    """Let the destroy succeed without reconciling the object afterwards."""
    case.destroying()
    case.end()


def destroyed_then_state_rewritten(case: Case) -> None:
    """Let the destroy succeed, then write a state that has resources again."""
    destroyed(case)
    case.harness.write_state(case.kind, case.name, cluster=case.cluster)


def ineffective_destroy(case: Case) -> None:
    """Delete the state before the destroy reads it, so that the destroy leaves an empty state with a new lineage."""
    case.destroying()
    case.remove_secrets(case.states())
    case.end(state=None)
    empty = state_secrets.document(serial=1, resources=0, lineage="of-the-destroy")
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=state_secrets.payload(empty))


def failed_destroy(case: Case) -> None:
    case.destroying()
    case.fail()


def failed_destroy_due_again(case: Case) -> None:
    case.destroying()
    case.advance(case.fail()[0])


def state_lost(case: Case) -> None:
    case.provision()
    case.remove_secrets(case.states())
    case.delete()
    case.reconcile()


def state_replaced_by_refresh(case: Case) -> None:
    """Delete the state during a refresh, which then stores a new state with outputs but no resources."""
    case.provision()
    case.remove_secrets(case.states())
    outputs = {"health": {"state": "running", "healthy": True}}
    made = state_secrets.document(serial=2, resources=0, outputs=outputs, lineage="of-the-refresh")
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=state_secrets.payload(made))
    case.delete()
    case.reconcile()


def lost_without_backup(case: Case) -> None:
    case.provision()
    case.remove_secrets([*case.states(), *case.backups()])
    case.delete()
    case.reconcile()


def corrupt(case: Case) -> None:
    _delete_with_state_payload(case, b"noise")


def encrypted(case: Case) -> None:
    envelope = {"meta": {}, "encrypted_data": "AAAA", "encryption_version": "v0"}
    _delete_with_state_payload(case, gzip.compress(json.dumps(envelope).encode()))


def inconsistent(case: Case) -> None:
    """Add chunk 2 to a state that has no chunk 1, and delete the object."""
    case.provision()
    stray = state_secrets.secret(
        names.state_chunk(case.suffix, 2),
        b"rest",
        suffix=case.suffix,
        labels=names.state_labels(case.kind, case.name, case.cluster),
    )
    case.harness.client.create(SECRET, stray, TEAM)
    case.delete()
    case.reconcile()


def outcome_unknown(case: Case) -> None:
    """End the first apply without a result or a state, and delete the object."""
    case.add()
    case.settle()
    case.harness.start_pod(case.job("apply"))
    case.end("no-result")
    case.reconcile()
    case.delete()
    case.reconcile()


def wrong_abandon(case: Case) -> None:
    state_lost(case)
    case.abandon("yes")
    case.reconcile()


def abandoned(case: Case) -> None:
    """Set the abandon annotation on a held deletion without reconciling afterwards."""
    state_lost(case)
    case.abandon()


def abandoned_after_failure(case: Case) -> None:
    failed_destroy(case)
    case.abandon()


def abandoned_too_early(case: Case) -> None:
    """Set the abandon annotation on a deletion whose destroy can still start."""
    deleted(case)
    case.abandon()


def retained(case: Case) -> None:
    """Set the Retain policy on a held deletion without reconciling afterwards."""
    state_lost(case)
    case.spec(deletionPolicy="Retain")


def restore_requested(case: Case) -> None:
    state_lost(case)
    case.restore(1)


def restore_not_found(case: Case) -> None:
    state_lost(case)
    case.restore("seven")
    case.reconcile()


def restore_failed(case: Case) -> None:
    restore_requested(case)
    case.reconcile()
    case.end("failed")
    case.reconcile()


def identity_not_allowed(case: Case) -> None:
    case.provision()
    disallow_namespace(case.harness)
    case.delete()
    case.reconcile()


def credentials_missing(case: Case) -> None:
    case.provision()
    case.harness.lose_credentials()
    case.delete()
    case.reconcile()


def inputs_lost(case: Case) -> None:
    """Delete the inputs Secrets and the object. A cluster or pool can still render its spec, but a machine cannot."""
    case.provision()
    case.remove_inputs()
    case.delete()
    case.reconcile()


def run_lease_held(case: Case) -> None:
    case.provision()
    case.harness.hold_run_lease(case.kind, case.name, "captf-of-another")
    case.delete()
    case.reconcile()


def slots_taken(case: Case) -> None:
    case.provision()
    case.harness.restart(max_active_jobs=1)
    case.harness.env.slots.reserve(Owner("TerraformMachine", "elsewhere", "other", "uid"), "captf-other", "")
    case.delete()
    case.reconcile()


def locked(case: Case) -> None:
    """Delete an object whose state lock another user holds. The lock does not prevent the destroy from starting."""
    case.provision()
    lock(case)
    case.delete()


def namespace_terminating(case: Case) -> None:
    """Delete the credential mirror, the object and the namespace, so that the mirror cannot be created again."""
    case.provision()
    _delete(case.harness, SECRET, names.credential_mirror(IDENTITY), TEAM)
    case.delete()
    _delete(case.harness, NAMESPACE, TEAM, "")
    case.reconcile()


def foreign_state(case: Case) -> None:
    """Delete an object that has found the retained state of an earlier object with the same name."""
    found_retained(case)
    case.delete()


def foreign_state_adopted(case: Case) -> None:
    found_retained(case)
    case.spec(adoptRetainedState=True)
    case.delete()


def dependents(case: Case) -> None:
    """Delete a TerraformCluster that still has two machines."""
    case.provision()
    for name in ("a", "b"):
        case.harness.add("TerraformMachine", name, cluster=case.cluster)
    case.delete()
    case.reconcile()


def paused_deletion(case: Case) -> None:
    case.provision()
    case.patch({"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
    case.reconcile()
    case.delete()
    case.reconcile()


def left_behind(case: Case) -> None:
    """Delete the paused Cluster and the owner as a move does. The garbage collector then deletes the object."""
    case.provision()
    case.harness.keep(case.kind, case.name)
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    case.settle()
    delete_owners(case)
    case.settle()


def delete_owners(case: Case) -> None:
    if case.kind != "TerraformCluster":
        case.remove_owner()
    case.harness.client.delete(CLUSTER, case.cluster, TEAM, propagation_policy="Background")
    case.harness.step()


DELETIONS: dict[str, Situation] = {
    "deleted": deleted,
    "never applied": never_applied,
    "destroyed": destroyed,
    "destroyed, state brought back": destroyed_then_state_rewritten,
    "destroyed nothing": ineffective_destroy,
    "destroy failed": failed_destroy,
    "destroy failed, due again": failed_destroy_due_again,
    "state lost": state_lost,
    "state lost, another in its place": state_replaced_by_refresh,
    "state lost, no backup": lost_without_backup,
    "state corrupt": corrupt,
    "state encrypted": encrypted,
    "state inconsistent": inconsistent,
    "outcome unknown": outcome_unknown,
    "wrong abandon": wrong_abandon,
    "abandoned": abandoned,
    "abandoned after a failure": abandoned_after_failure,
    "abandoned too early": abandoned_too_early,
    "retained": retained,
    "restore asked": restore_requested,
    "restore not found": restore_not_found,
    "restore failed": restore_failed,
    "identity refused": identity_not_allowed,
    "credentials missing": credentials_missing,
    "inputs gone": inputs_lost,
    "left behind": left_behind,
    "run lease held": run_lease_held,
    "slots taken": slots_taken,
    "state locked": locked,
    "namespace terminating": namespace_terminating,
    "foreign state": foreign_state,
    "foreign state adopted": foreign_state_adopted,
}


# Live objects


def healthy(case: Case) -> None:
    case.provision()


def found_retained(case: Case) -> None:
    """Retain an object's state, then create a new object with the same name."""
    case.provision()
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    case.reconcile()
    case.harness.add(case.kind, case.name, cluster=case.cluster)
    case.settle()


def held(case: Case) -> None:
    case.provision()
    case.remove_secrets(case.states())
    case.settle()


def unconfirmed(case: Case) -> None:
    case.add()
    case.settle()
    case.harness.start_pod(case.job("apply"))
    case.end("no-result")
    case.settle()


def first_apply_failed(case: Case) -> None:
    case.add()
    case.settle()
    case.end("failed")
    case.settle()


def paused_by_annotation(case: Case) -> None:
    case.provision()
    case.patch({"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
    case.settle()


def paused_by_cluster(case: Case) -> None:
    case.provision()
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    case.settle()


def locked_alive(case: Case) -> None:
    case.provision()
    lock(case)
    case.settle()


def identity_not_allowed_alive(case: Case) -> None:
    case.provision()
    disallow_namespace(case.harness)
    case.settle()


def restore_failed_alive(case: Case) -> None:
    case.provision()
    case.restore(1)
    case.settle()
    case.end("failed")
    case.settle()


def restore_not_found_alive(case: Case) -> None:
    case.provision()
    case.restore(99)
    case.settle()


def variables_unlabelled(case: Case) -> None:
    """Reference a Secret in ``variablesFrom`` that lacks the label which allows modules to read it."""
    data = {"size": base64.b64encode(b"large").decode()}
    # Create the object first, because `add` may restore a snapshot and discard anything created before it.
    case.add(variablesFrom=[{"secretRef": {"name": "sizes"}}])
    case.harness.create(SECRET, {"metadata": {"name": "sizes"}, "data": data}, TEAM)
    case.settle()


def variables_missing(case: Case) -> None:
    case.add(variablesFrom=[{"configMapRef": {"name": "sizes"}}])
    case.settle()


LIVE: dict[str, Situation] = {
    "healthy": healthy,
    "variables unlabelled": variables_unlabelled,
    "variables missing": variables_missing,
    "found retained": found_retained,
    "held": held,
    "unconfirmed": unconfirmed,
    "first apply failed": first_apply_failed,
    "paused by annotation": paused_by_annotation,
    "paused by cluster": paused_by_cluster,
    "locked": locked_alive,
    "identity refused": identity_not_allowed_alive,
    "restore failed": restore_failed_alive,
    "restore not found": restore_not_found_alive,
}


# User actions


def disallow_namespace(harness: Harness) -> None:
    """Change the identity so that it no longer allows the test namespace."""
    patch: Object = {"spec": {"allowedNamespaces": {"list": ["elsewhere"], "selector": None}}}
    harness.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, patch)


def lock(case: Case, who: str = LOCK_HOLDER) -> None:
    """Take the state lock, as a user who runs Terraform manually does."""
    info = {
        "ID": LOCK_ID,
        "Operation": "OperationTypeApply",
        "Who": who,
        "Version": "1.11.4",
        "Created": format_time(case.harness.clock.now()),
    }
    case.harness.create(
        LEASE,
        {
            "metadata": {
                "name": names.state_lock_lease(case.suffix),
                "annotations": {"app.terraform.io/lock-info": json.dumps(info)},
            },
            "spec": {"holderIdentity": LOCK_ID},
        },
        TEAM,
    )


def _delete_with_state_payload(case: Case, payload: bytes) -> None:
    case.provision()
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=payload)
    case.delete()
    case.reconcile()


def _delete(harness: Harness, kind: Kind, name: str, namespace: str) -> None:
    harness.client.delete(kind, name, namespace, propagation_policy="Background")
