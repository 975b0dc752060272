"""The facts that decide a deletion, read from the API server's store and from the simulated runs."""

from __future__ import annotations

from tests.chaos.cloud import CLUSTER_REF, ObjectRef, Run
from tests.chaos.cloud_environment import CloudEnvironment, ref_of
from tests.chaos.invariants import Reconcile, conditions_of
from tests.support.environment import IDENTITY, OPERATOR

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, ledger_keys, names
from captf_controllers.api.kinds import (
    CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_runtime.objects import (
    LEASE,
    SECRET,
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

#: The requeue delays, in seconds, of a held deletion and of a Job that cannot start yet.
HOLD_SECONDS = 60
GATE_SECONDS = 30


def condition(obj: Object, type_: str) -> Object:
    """Return a condition, or an empty status, reason and message if the object lacks it."""
    return {"status": "", "reason": "", "message": ""} | conditions_of(obj).get(type_, {})


def is_external(obj: Object) -> bool:
    return keys.MANAGED_BY in annotations_of(obj)


def requests_abandon(obj: Object) -> bool:
    return annotations_of(obj).get(keys.ABANDON_INFRASTRUCTURE) == uid_of(obj)


def is_owned_by(dependent: Object, owner: Object) -> bool:
    return uid_of(owner) in {reference.uid for reference in owner_references(dependent)}


def is_backup(secret: Object) -> bool:
    return labels.STATE_BACKUP_SUFFIX in labels_of(secret)


def deletion_policy(env: CloudEnvironment, obj: Object) -> str:
    """Return the object's own policy, or else the one that it inherits or has last inherited."""
    sources = [obj["spec"].get("deletionPolicy")]
    if obj["kind"] != CLUSTER_REF.kind:
        recorded = obj.get("status", {}).get("effectiveDeletionPolicy")
        if cluster := env.object_of(CLUSTER_REF):
            is_in_doubt = not env.stored(CLUSTER) and not owner_references(cluster)
            if is_in_doubt and recorded == "Retain":
                sources.append(recorded)
            sources.append(cluster["spec"].get("defaults", {}).get("deletionPolicy"))
            sources.append(cluster["spec"].get("deletionPolicy"))
        else:
            sources.append(recorded)
    return next(filter(None, sources), "Destroy")


def dependents(env: CloudEnvironment, ref: ObjectRef) -> list[Object]:
    """Return the machines and pools that the object waits for."""
    return [*env.stored(TERRAFORM_MACHINE), *env.stored(TERRAFORM_MACHINE_POOL)] if ref == CLUSTER_REF else []


def is_busy(env: CloudEnvironment, ref: ObjectRef) -> bool:
    """Return whether the object has an unfinished Job, a running pod or a run lease."""
    has_pod = any(ref_of(pod) == ref for pod in env.running_pods())
    return bool(has_pod or env.unfinished_jobs(ref) or env.peek(LEASE, names.run_lease(ref.suffix)))


def waiting_object(env: CloudEnvironment, reconcile: Reconcile) -> Object | None:
    """Return the object if its status is current, and no pause, other controller or Job explains that it waits."""
    obj = reconcile.settled
    if obj is None or env.is_paused(obj) or is_external(obj) or is_busy(env, reconcile.ref):
        return None
    return obj


def waiting_deletion(env: CloudEnvironment, reconcile: Reconcile) -> Object | None:
    """Return the `waiting_object` if it is terminating and has no dependents."""
    obj = waiting_object(env, reconcile)
    return obj if obj and is_deleting(obj) and not dependents(env, reconcile.ref) else None


def is_side_effect(obj: Object) -> bool:
    """Return whether an unpaused object reports that a move, a restore or an uninstall may have deleted it."""
    return condition(obj, "Paused")["status"] == "True"


def is_held(obj: Object) -> bool:
    """Return whether the object reports a state that no Job may use. A lock is no hold."""
    readable = condition(obj, "StateReadable")
    return readable["status"] == "False" and readable["reason"] != "StateLocked"


def signs_of_apply(obj: Object, secrets: list[Object]) -> list[str]:
    """Return the signals of "ever applied" that the object and its Secrets show."""
    marks = {key for secret in secrets for key in annotations_of(secret)}
    signs = {
        "provisioned": obj.get("status", {}).get("initialization", {}).get("provisioned"),
        "the applied marker": ledger_keys.APPLIED in marks,
        "a pinned digest": ledger_keys.IMAGE_DIGEST in marks,
        "a state backup": any(map(is_backup, secrets)),
    }
    return [sign for sign, is_shown in signs.items() if is_shown]


def runs_of(env: CloudEnvironment, ref: ObjectRef, *operations: str) -> list[Run]:
    """Return the runs of these operations of all objects with this kind and name, oldest first."""
    return [run for run in env.cloud.runs.values() if run.ref == ref and run.op in operations]


def destroys_of(env: CloudEnvironment, ref: ObjectRef, obj: Object) -> list[Run]:
    """Return the destroys of this object, or of the one that it was restored from, oldest first."""
    return [run for run in runs_of(env, ref, "destroy") if run.owner_uid == uid_of(obj)]


def is_identity_denied(identity: Object | None) -> bool:
    """Return whether an identity is deleted, or has the change of `actions.deny_namespace`."""
    return identity is None or "selector" not in identity["spec"]["allowedNamespaces"]


def may_lack_credentials(env: CloudEnvironment) -> bool:
    """Return whether the credentials of a Job may be impossible to prepare."""
    source = env.peek(SECRET, f"{IDENTITY}-credentials", OPERATOR)
    is_denied = is_identity_denied(env.peek(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, ""))
    return is_denied or source is None or is_deleting(source) or env.namespace_is_terminating()


def may_lack_inputs(env: CloudEnvironment, ref: ObjectRef, secrets: list[Object]) -> bool:
    """Return whether the inputs of the last apply were deleted, or are not among the object's `secrets`."""
    records = {names.durable_inputs_secret(*ref), names.applied_inputs_secret(*ref)}
    return ref in env.cloud.deleted_inputs or records.isdisjoint(map(name_of, secrets))
