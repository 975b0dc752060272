"""What users, the cloud and Kubernetes can do to a cluster, a machine and a pool.

Every action takes the environment and the object that it targets. An action that is not possible in the current
situation does nothing, so the randomized tests can run any action at any time.
"""

from __future__ import annotations

import base64
import copy
import gzip
import json
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Literal

from tests.chaos import cluster_api
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment, TakenBackup
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef, Run
from tests.chaos.cloud_environment import MACHINE_FINALIZER, kind_of, ref_of
from tests.chaos.invariants import CREDENTIALS_MARKER, VARIABLE_MARKER, conditions_of
from tests.chaos.known_issues import KnownIssue
from tests.chaos.simulated_runner import Effect, pod_name
from tests.support import cluster_backup
from tests.support.cluster_backup import RestoreOptions
from tests.support.environment import IDENTITY, KINDS, OPERATOR, TEAM, Outcome, secret
from tests.support.fake_server import definitions
from tests.support.situations import disallow_namespace

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, ledger_keys, names, storage_keys
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    OWNER_KINDS,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_PLAN,
)
from captf_controllers.api.workspace import RequestType
from captf_controllers.json_paths import at
from captf_runtime.client.errors import AlreadyExists, Forbidden, InternalError, Invalid, NotFound
from captf_runtime.objects import (
    CUSTOM_RESOURCE_DEFINITION,
    JOB,
    NAMESPACE,
    POD,
    SECRET,
    Kind,
    Object,
    annotations_of,
    finalizers_of,
    format_time,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)
from captf_runtime.testing import faults

Policy = Literal["Retain", "Destroy"] | None
Propagation = Literal["Background", "Foreground", "Orphan"]
AbandonValue = Literal["uid", "wrong value"] | None
RestoreValue = Literal["newest", "oldest", "not a number", "999"] | None
SecretGroup = Literal["state", "last chunk", "backups", "inputs", "plan key"]
Corruption = Literal["not gzip", "truncated", "encrypted", "no data", "old version", "extra chunk"]
OwnerKind = Literal["MachineSet", "KubeadmControlPlane", "TalosControlPlane"]
OutageEnding = Literal["upload succeeds", "upload fails", "pod is lost"]
UnreadEnding = Literal["no response", "unsaved state", "killed", "failed", "succeeded"]

OTHER_IDENTITY = "second"
HOME_ACCOUNT = CREDENTIALS_MARKER
OTHER_ACCOUNT = f"{CREDENTIALS_MARKER}-elsewhere"

#: The API server can reject a user's request.
_ignore_rejection = suppress(AlreadyExists, Forbidden, Invalid, NotFound)


def patch(env: CheckedEnvironment, ref: ObjectRef, change: Object) -> None:
    with _ignore_rejection:
        env.client.patch(kind_of(ref), ref.name, change, TEAM)


def annotate(env: CheckedEnvironment, ref: ObjectRef, key: str, value: str | None) -> None:
    patch(env, ref, {"metadata": {"annotations": {key: value}}})


# Time and the manager


def advance_time(env: CheckedEnvironment, ref: ObjectRef, seconds: float) -> None:
    """Advance the clock. The Job controller ends the Jobs that exceed their deadline."""
    env.advance(seconds)
    env.record_ready_nodes()
    env.cloud.denied = {name: end for name, end in env.cloud.denied.items() if end > env.clock.now()}
    env.runner.kill_overdue_pods()
    for job in env.overdue_jobs():
        env.runner.finish(job, "deadline")


def run_normally(env: CheckedEnvironment, rounds: int = 4, seconds: float = 61) -> None:
    """Let every Job run to its end and reconcile every object, with `seconds` after each round."""
    for _ in range(rounds):
        for ref in ALL_REFS:
            for job in env.unfinished_jobs(ref):
                env.runner.finish(job)
            env.checked_reconcile(ref)
            env.checked_reconcile(ref)
        update_node(env, MACHINE_REF)
        check_health(env, MACHINE_REF)
        env.collect_garbage()
        advance_time(env, CLUSTER_REF, seconds)


def restart_manager(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.restart_manager()


def hide_jobs_from_cache(env: CheckedEnvironment, ref: ObjectRef, hidden: bool) -> None:
    env.cache.hidden = {name_of(job) for job in env.unfinished_jobs()} if hidden else set()


# Jobs


def _pick_job(env: CheckedEnvironment, ref: ObjectRef) -> list[Object]:
    """Return at most one unfinished Job, preferably the object's own."""
    return (env.unfinished_jobs(ref) or env.unfinished_jobs())[:1]


def start_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for job in _pick_job(env, ref):
        env.runner.start(job)


def finish_job(
    env: CheckedEnvironment, ref: ObjectRef, outcome: Outcome, effect: Effect = "unchanged", chunks: int = 1
) -> None:
    for job in _pick_job(env, ref):
        env.runner.finish(job, outcome, effect, chunks)


def lose_response(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Let the request of a running Job time out. If it creates a server, the server starts anyway."""
    for job in _pick_job(env, ref):
        if env.runner.start(job):
            env.runner.finish_without_response(job)


def lose_result(env: CheckedEnvironment, ref: ObjectRef, ending: UnreadEnding, deletes_job: bool) -> None:
    """End a Job, and delete its pod before the manager reads it, as a drain does. A TTL also deletes the Job."""
    for job in _pick_job(env, ref):
        if not env.runner.start(job):
            return
        match ending:
            case "no response":
                env.runner.finish_without_response(job)
            case "unsaved state":
                env.runner.finish_without_api_server(job, pod_survives=True)
            case "killed":
                env.runner.finish(job, "no-result", "unrecorded")
            case _:  # The runner itself stops before a plan that needs approval, and at a missing resource.
                env.runner.finish(job, ending, "recorded")
        env.run_of(job).is_unrecorded = True
        env.remove(POD, pod_name(job))
        if deletes_job:
            env.delete_finished_jobs(ref_of(job))


def delete_running_job(env: CheckedEnvironment, ref: ObjectRef, effect: Effect, pod_stays: bool) -> None:
    for job in _pick_job(env, ref):
        env.runner.kill(job, effect, pod_stays=pod_stays)
    env.waive_resources_without_evidence()


def orphan_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Remove a Job's owner reference, as the garbage collector does after `kubectl delete --cascade=orphan`."""
    for job in _pick_job(env, ref):
        env.client.patch(JOB, name_of(job), {"metadata": {"ownerReferences": None}}, TEAM)


def delete_finished_jobs(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.delete_finished_jobs(ref)


def api_outage_during_run(env: CheckedEnvironment, ref: ObjectRef, ending: OutageEnding) -> None:
    """Make the API server unreachable for the manager and for a running Job."""
    for job in _pick_job(env, ref):
        if not env.runner.start(job):
            return
        env.checked_reconcile(ref_of(job), fault=ApiFault(faults.internal_error(), times=1000))
        if ending == "upload succeeds":
            env.runner.finish(job)
        else:
            env.runner.finish_without_api_server(job, pod_survives=ending == "upload fails")


# The object


def create(env: CheckedEnvironment, ref: ObjectRef, policy: Policy = None, adopt: bool = False) -> None:
    if (
        env.object_of(ref) is None
        and not env.namespace_is_terminating()
        and not _crd_is_terminating(env, ref)
    ):
        env.add(*ref, adoptRetainedState=adopt, **({"deletionPolicy": policy} if policy else {}))


def delete(env: CheckedEnvironment, ref: ObjectRef, propagation: Propagation = "Background") -> None:
    """Delete the object in the documented way: a machine through its Machine, whose drain ends at once."""
    if env.object_of(ref) is None:
        return
    start_drain(env, ref)
    _report_drained(env, ref)
    delete_directly(env, ref, propagation)


def delete_directly(env: CheckedEnvironment, ref: ObjectRef, propagation: Propagation = "Background") -> None:
    """Send the request of `kubectl delete`, which the webhook may deny."""
    if (obj := env.object_of(ref)) is None:
        return
    try:
        env.delete(*ref, policy=propagation)
    except Invalid:
        return
    except InternalError:
        assert not env.server.webhooks_respond
        return
    if not is_deleting(obj):
        env.cloud.requested_deletions.add(uid_of(obj))
    if propagation == "Orphan":
        env.server.step()  # only the garbage collector removes the `orphan` finalizer
    env.waive_resources_without_evidence()


def start_drain(env: CheckedEnvironment, ref: ObjectRef, propagation: Propagation = "Background") -> None:
    """Delete the object's Machine. Cluster API keeps the Machine, and drains its Node."""
    machine = env.peek(MACHINE, ref.name)
    if machine is None or is_deleting(machine):
        return
    env.cloud.keeps_data.discard(ref)
    if (obj := env.object_of(ref)) is not None and not is_deleting(obj):
        env.cloud.requested_deletions.add(uid_of(obj))
    env.client.patch(MACHINE, ref.name, {"metadata": {"finalizers": [MACHINE_FINALIZER]}}, TEAM)
    if propagation == "Orphan":
        _override_guards(env, MACHINE, ref.name, TEAM)
    try:
        env.client.delete(MACHINE, ref.name, TEAM, propagation_policy=propagation)
    except Invalid:
        assert _control_plane_with_nodes(env) <= {ref.name}, "a Machine was denied beside another etcd member"
        assert labels.CONTROL_PLANE in labels_of(machine), "a worker's deletion was denied"
        _override_guards(env, MACHINE, ref.name, TEAM)
        env.client.delete(MACHINE, ref.name, TEAM, propagation_policy=propagation)
    set_machine_condition(env, ref, "Deleting", "True", "DrainingNode")


def _control_plane_with_nodes(env: CheckedEnvironment) -> set[str]:
    return {
        name_of(machine)
        for machine in env.stored(MACHINE)
        if labels.CONTROL_PLANE in labels_of(machine)
        and machine.get("status", {}).get("nodeRef")
        and not is_deleting(machine)
    }


def end_drain(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the TerraformMachine as Cluster API does: without options, and before it reports the end of the drain."""
    if env.is_draining(ref) and (obj := env.object_of(ref)) is not None and not is_deleting(obj):
        kind = kind_of(ref)
        path = f"/apis/{kind.api_version}/namespaces/{TEAM}/{kind.plural}/{ref.name}"
        response = env.client.raw("DELETE", path)
        if not env.server.webhooks_respond and response.status == 500:
            return  # The webhook has failed closed, and Cluster API retries.
        assert response.status == 200, f"the request of Cluster API was denied: {response.data!r}"
        env.cloud.requested_deletions.add(uid_of(obj))
    _report_drained(env, ref)


def _report_drained(env: CheckedEnvironment, ref: ObjectRef) -> None:
    if env.is_draining(ref):
        set_machine_condition(env, ref, "Deleting", "True", "WaitingForInfrastructureDeletion")


def delete_owner(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the Machine, MachinePool or Cluster that owns the object."""
    if (obj := env.object_of(ref)) is not None:
        env.cloud.requested_deletions.add(uid_of(obj))
    try:
        env.remove(OWNER_KINDS[ref.kind], ref.name)
    except InternalError:
        assert not env.server.webhooks_respond
        _override_guards(env, OWNER_KINDS[ref.kind], ref.name, TEAM)
        env.remove(OWNER_KINDS[ref.kind], ref.name)


def _override_guards(env: CheckedEnvironment, kind: Kind, name: str, namespace: str) -> None:
    env.client.patch(kind, name, {"metadata": {"annotations": {keys.ALLOW_DELETION: "true"}}}, namespace)


def as_manifest(obj: Object) -> Object:
    """Return the object as `kubectl replace` sends it: without annotations, finalizers, owners and a pool's IDs."""
    kept = ("name", "namespace", "labels", "resourceVersion")
    metadata = {key: value for key, value in obj["metadata"].items() if key in kept}
    generated = ("providerID", "providerIDList") if obj["kind"] == POOL_REF.kind else ()
    spec = {key: value for key, value in obj["spec"].items() if key not in generated}
    return obj | {"metadata": metadata, "spec": spec}


def replace_with_manifest(env: CheckedEnvironment, ref: ObjectRef, *, owner_returns: bool = True) -> bool:
    """Send the request of `kubectl replace`. If a manager admits it, the same manager then reconciles the object.

    Args:
        owner_returns: Cluster API sets the owner reference again, which it does not do during a pause.

    Returns:
        Whether the object was replaced.
    """
    if (obj := env.object_of(ref)) is None:
        return False
    try:
        env.client.update(kind_of(ref), as_manifest(obj))
    except (InternalError, Invalid):  # The webhook has failed closed, or has denied the request.
        return False
    if env.server.webhooks_respond:
        advance_time(env, ref, 10)  # The cache may lag.
        env.checked_reconcile(ref)
    if owner_returns and (replaced := env.object_of(ref)) and not owner_references(replaced):
        patch(env, ref, {"metadata": {"ownerReferences": obj["metadata"].get("ownerReferences")}})
    return True


def remove_finalizers(env: CheckedEnvironment, ref: ObjectRef) -> None:
    obj = env.object_of(ref)
    if obj is not None and is_deleting(obj) and finalizers_of(obj):
        patch(env, ref, {"metadata": {"finalizers": None}})
        env.cloud.waive(ref, "a user removed the finalizer")
        env.cloud.forced_deletions.add(uid_of(obj))


def set_deletion_policy(env: CheckedEnvironment, ref: ObjectRef, policy: Policy) -> None:
    patch(env, ref, {"spec": {"deletionPolicy": policy}})


def set_default_deletion_policy(env: CheckedEnvironment, ref: ObjectRef, policy: Policy) -> None:
    patch(env, CLUSTER_REF, {"spec": {"defaults": {"deletionPolicy": policy}}})


def set_adopt(env: CheckedEnvironment, ref: ObjectRef, adopt: bool) -> None:
    patch(env, ref, {"spec": {"adoptRetainedState": adopt}})


def change_size(env: CheckedEnvironment, ref: ObjectRef, size: int) -> None:
    patch(env, ref, {"spec": {"variables": {"size": size}}})
    _approve_for_destroy(env, [ref], size=size)


def change_zone(env: CheckedEnvironment, ref: ObjectRef, zone: str) -> None:
    """Request a change that replaces the resource. It needs an approval."""
    patch(env, ref, {"spec": {"variables": {"zone": zone}}})
    _approve_for_destroy(env, [ref], zone=zone)


def change_region(env: CheckedEnvironment, ref: ObjectRef, region: str) -> None:
    """Point the provider at another region, where it does not see the resource."""
    patch(env, ref, {"spec": {"variables": {"region": region}}})
    _approve_for_destroy(env, [ref], region=region)


def rotate_password(env: CheckedEnvironment, ref: ObjectRef, number: int) -> None:
    """Change the Secret that all objects read with `variablesFrom`."""
    password = f"{VARIABLE_MARKER}-{number}"
    with _ignore_rejection:
        env.client.patch(SECRET, "variables", secret("variables", {"password": password}), TEAM)
    _approve_for_destroy(env, ALL_REFS, password=password)


def change_identity(env: CheckedEnvironment, ref: ObjectRef, account: str = OTHER_ACCOUNT) -> None:
    """Point the cluster to a second identity, which has a key of `account`. The machine and the pool inherit it."""
    if env.peek(TERRAFORM_CLUSTER_IDENTITY, OTHER_IDENTITY, "") is None:
        env.add_identity(OTHER_IDENTITY)
    _set_key(env, OTHER_IDENTITY, f"{account}:second-identity")
    patch(env, CLUSTER_REF, {"spec": {"identityRef": {"name": OTHER_IDENTITY}}})
    mirror = names.credential_mirror(OTHER_IDENTITY)
    env.cloud.proposed.add((CLUSTER_REF, "identity", mirror))
    _approve_for_destroy(env, [CLUSTER_REF], identity=mirror)


def replace_key(env: CheckedEnvironment, ref: ObjectRef, account: str, region: str = "") -> None:
    """Put a new key of `account` into the identity's Secret. It is a rotation if the account stays the same."""
    _set_key(env, IDENTITY, f"{account}:{env.cloud.next_number()}@{region}")


def current_key(env: CheckedEnvironment) -> str:
    return base64.b64decode(env.peek(SECRET, f"{IDENTITY}-credentials", OPERATOR)["data"]["TOKEN"]).decode()


def has_home_key(env: CheckedEnvironment) -> bool:
    """Return whether the identity's key selects the account and the region in which the cluster was created."""
    key = current_key(env)
    return key.partition(":")[0] == HOME_ACCOUNT and not key.partition("@")[2]


def _set_key(env: CheckedEnvironment, identity: str, key: str) -> None:
    name = f"{identity}-credentials"
    with _ignore_rejection:
        env.client.patch(SECRET, name, secret(name, {"TOKEN": key}), OPERATOR)


def delete_by_hand(env: CheckedEnvironment, ref: ObjectRef, *types: str) -> None:
    """Delete the object's resources at the cloud provider: those of the given types, or all."""
    env.cloud.remove(env.cloud.tracked(ref, *types))


def delete_record(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.deleted_parts.add((ref, "record"))


def respond_not_found_once(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.false_responses.add(ref)


def respond_not_found(env: CheckedEnvironment, ref: ObjectRef, seconds: float, *types: str) -> None:
    """Let the host deny for a while that the object's resources exist: those of the given types, or all."""
    end = env.clock.now() + timedelta(seconds=seconds)
    env.cloud.denied |= dict.fromkeys(env.cloud.tracked(ref, *types), end)


def cut_off_node(env: CheckedEnvironment, ref: ObjectRef, is_cut_off: bool) -> None:
    """Begin or end an outage of the network between a running server and the control plane."""
    if is_cut_off:
        env.cloud.cut_off.add(ref)
    else:
        env.cloud.cut_off.discard(ref)


def set_power(env: CheckedEnvironment, ref: ObjectRef, is_on: bool) -> None:
    if is_on:
        env.cloud.stopped.difference_update(env.cloud.tracked(ref, "server"))
    else:
        env.cloud.stopped.update(env.cloud.tracked(ref, "server"))


def rename_server(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.new_names |= dict.fromkeys(
        env.cloud.tracked(ref, "server"), f"restored-{env.cloud.next_number()}"
    )


def delete_inventory_record(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.deleted_parts.add((ref, "inventory_virtual_machine"))


def retire_image(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Let the data source of the object's module fail until the object is destroyed."""
    if env.cloud.tracked(ref):
        env.cloud.failing_lookups.add(ref)


def node_change(env: CheckedEnvironment, ref: ObjectRef) -> tuple[str, str] | None:
    """Return the status and reason that Cluster API will set in `NodeReady`, or None if they are current or frozen."""
    reported, running = env.node_condition(ref), env.cloud.has_live_kubelet(ref)
    machine = env.peek(MACHINE, ref.name)
    if ref not in env.cloud.nodes or machine is None or env.is_paused(machine):
        return None
    if not (running or reported or "nodeRef" in machine.get("status", {})):
        return None  # The Node has not joined yet.
    status, reason = ("True", "NodeReady") if running else ("Unknown", "NodeReadyUnknown")
    if env.cloud.connection_down:
        status, reason = "Unknown", "ConnectionDown"
    return None if reported.get("reason") == reason else (status, reason)


def update_node(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Report on the Machine whether its server runs, as Cluster API does after a delay.

    `setNodeHealthyAndReadyConditions` copies the transition time of `NodeReady` from the Node, unless it cannot reach
    the workload cluster. `NodeHealthy` gets the management cluster's time, so after a move it has the time of the move.
    """
    if (change := node_change(env, ref)) is None:
        return
    cloud, (status, reason) = env.cloud, change
    is_joining = not env.node_condition(ref) and not is_deleting(env.peek(MACHINE, ref.name) or {})
    if is_joining and cloud.modules[ref.workload].has_data and not _gives_up_data(env, ref):
        cloud.keeps_data.add(ref)
    is_running = cloud.has_live_kubelet(ref)
    if ref not in cloud.node_objects or cloud.node_objects[ref][0] != is_running:
        cloud.node_objects[ref] = is_running, env.clock.now() + cloud.workload_clock_error
    time = None if cloud.connection_down else cloud.node_objects[ref][1]
    env.record_ready_nodes()
    set_machine_condition(env, ref, "NodeHealthy", status, reason.replace("Ready", "Healthy"))
    set_machine_condition(env, ref, "NodeReady", status, reason, time, nodeRef={"name": ref.name})
    env.record_ready_nodes()


def _gives_up_data(env: CheckedEnvironment, ref: ObjectRef) -> bool:
    opted_out = annotations_of(env.peek(MACHINE, ref.name) or {}).get(keys.KEEP_DATA) == "false"
    return opted_out or ref in env.cloud.requested_remediations


def annotate_machine(env: CheckedEnvironment, ref: ObjectRef, key: str, value: str | None) -> None:
    with _ignore_rejection:
        env.client.patch(MACHINE, ref.name, {"metadata": {"annotations": {key: value}}}, TEAM)


def request_remediation(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.keeps_data.discard(ref)
    env.cloud.requested_remediations.add(ref)
    annotate_machine(env, ref, keys.REMEDIATE_MACHINE, "")


def opt_out_of_keeping_data(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cloud.keeps_data.discard(ref)
    annotate_machine(env, ref, keys.KEEP_DATA, "false")


def check_health(env: CheckedEnvironment, ref: ObjectRef) -> bool:
    """Return whether a health check requests a replacement. If so, delete the Machine, or leave that to its pool."""
    if cluster_api.has_recovered(env, ref):
        set_machine_condition(env, ref, "HealthCheckSucceeded", "True", "HealthCheckSucceeded")
    failure = cluster_api.next_failure(env, ref)
    if failure is None or failure.time > env.clock.now():
        return False
    # The Machine only mirrors its Node, but the check reads the Node itself.
    if failure.cause in ("silent Node", "no Node") and node_change(env, ref):
        return False
    if not cluster_api.has_failed(env, ref):
        set_machine_condition(env, ref, "HealthCheckSucceeded", "False", "UnhealthyNode")
    if not cluster_api.is_remediation_allowed(env, ref):
        return False
    env.cloud.remediate(ref, failure.cause, node_ready=env.node_status(ref) == "True")
    if not ref.is_member:
        start_drain(env, ref)
    elif not cluster_api.machine_condition(env, ref, "OwnerRemediated"):
        set_machine_condition(env, ref, "OwnerRemediated", "False", "WaitingForRemediation")
    env.check_invariants()
    return True


def set_machine_condition(
    env: CheckedEnvironment,
    ref: ObjectRef,
    type_: str,
    status: str,
    reason: str,
    time: datetime | None = None,
    **fields: object,
) -> None:
    """Set a condition of the Machine, and other `fields` of its status. Only a new `status` changes its time."""
    conditions = conditions_of(env.peek(MACHINE, ref.name) or {})
    condition = conditions.get(type_, {})
    if condition.get("status") != status:
        condition = {"lastTransitionTime": format_time(time or env.clock.now())}
    conditions[type_] = condition | {"type": type_, "status": status, "reason": reason, "message": ""}
    change = {"status": {"conditions": [*conditions.values()], **fields}}
    with _ignore_rejection:
        env.client.patch(MACHINE, ref.name, change, TEAM, subresource="status")


def _approve_for_destroy(env: CheckedEnvironment, refs: Iterable[ObjectRef], **values: object) -> None:
    """A value that a user sets on an object that is being deleted is meant for its destroy."""
    for ref in refs:
        if is_deleting(env.object_of(ref) or {}):
            env.cloud.approve(ref, **values)


def approve_plans(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for plan in env.stored(TERRAFORM_PLAN):
        approval = {"spec": {"approved": True, "approvedBy": "admin"}}
        with _ignore_rejection:  # A superseded plan cannot be approved.
            env.client.patch(TERRAFORM_PLAN, name_of(plan), approval, TEAM)
            env.cloud.approved_plans.add(plan["spec"]["planHash"])


def set_destroy_image(env: CheckedEnvironment, ref: ObjectRef) -> None:
    annotate(env, ref, keys.DESTROY_IMAGE, "example.com/modules/x:v2")


def confirm_destroy(env: CheckedEnvironment, ref: ObjectRef, allow_missing: bool = False) -> None:
    """Confirm a deletion that is held because it may be a side effect, and optionally its missing resources too."""
    if (obj := env.object_of(ref)) is not None:
        suffix = keys.ALLOW_MISSING if allow_missing else ""
        annotate(env, ref, keys.DESTROY_INFRASTRUCTURE, uid_of(obj) + suffix)
        env.cloud.requested_deletions.add(uid_of(obj))
        if allow_missing:
            env.cloud.confirmed_destroys.add(ref)


def abandon(env: CheckedEnvironment, ref: ObjectRef, value: AbandonValue) -> None:
    if (obj := env.object_of(ref)) is not None:
        annotate(env, ref, keys.ABANDON_INFRASTRUCTURE, uid_of(obj) if value == "uid" else value)


def request_state_restore(env: CheckedEnvironment, ref: ObjectRef, value: RestoreValue) -> None:
    serials = sorted(
        int(annotations_of(backup)[storage_keys.STATE_BACKUP_SERIAL]) for backup in env.backups(*ref)
    )
    chosen = {"oldest": str(serials[0]), "newest": str(serials[-1])} if serials else {}
    annotate(env, ref, keys.RESTORE_STATE, chosen.get(value or "", value))
    env.cloud.requested_restores.add(ref)


def request_run(env: CheckedEnvironment, ref: ObjectRef, type_: RequestType, value: str | None) -> None:
    """Request a refresh, a drift check or a retry. A repeated value simulates a GitOps tool."""
    if (obj := env.object_of(ref)) is not None:
        annotate(env, ref, f"captf.io/{type_}-requested-at", value)
        if type_ == "retry" and value:
            env.cloud.retry_requests.setdefault((ref, uid_of(obj), value), False)


def confirm_no_resources(env: CheckedEnvironment, ref: ObjectRef, correct_job: bool) -> None:
    """Confirm that the apply with an unknown outcome created nothing, whether or not that is true."""
    holders = [env.object_of(ref) or {}, *env.secrets_of(ref)]
    recorded = (annotations_of(found).get(ledger_keys.UNCONFIRMED_APPLY) for found in holders)
    job = next(filter(None, recorded), None)
    if correct_job and job:
        env.cloud.waive(ref, "a user confirmed that no resources exist")
    annotate(env, ref, keys.CONFIRM_NO_RESOURCES, job if correct_job else "another-job")


def pause_object(env: CheckedEnvironment, ref: ObjectRef, paused: bool) -> None:
    annotate(env, ref, keys.PAUSED, "" if paused else None)


def pause_cluster(env: CheckedEnvironment, ref: ObjectRef, paused: bool) -> None:
    with _ignore_rejection:
        env.client.patch(CLUSTER, ref.cluster, {"spec": {"paused": paused}}, TEAM)


def manage_externally(env: CheckedEnvironment, ref: ObjectRef, managed: bool) -> None:
    annotate(env, ref, keys.MANAGED_BY, "another-tool" if managed else None)


# Secrets


def delete_secrets(env: CheckedEnvironment, ref: ObjectRef, group: SecretGroup) -> None:
    state = env.state_of(ref).secrets
    groups = {
        "state": state,
        "last chunk": state[-1:],
        "backups": map(name_of, env.backups(*ref)),
        "inputs": [names.durable_inputs_secret(*ref), names.applied_inputs_secret(*ref)],
        "plan key": [names.plan_key_secret(*ref)],
    }
    deleted = list(groups[group])
    _excuse_unread_apply(env, ref, deleted)
    env.force_delete_secrets(deleted)
    if group == "inputs":
        env.cloud.deleted_inputs.add(ref)
    env.waive_resources_without_evidence()


def _excuse_unread_apply(env: CheckedEnvironment, ref: ObjectRef, deleted: list[str]) -> None:
    """Excuse the loss if a failed apply's only record is deleted before the manager has read the state."""
    obj, durable = env.object_of(ref), env.peek(SECRET, names.durable_inputs_secret(*ref))
    if obj is None or durable is None:
        return
    state, marks, records = env.state_of(ref), annotations_of(obj), annotations_of(durable)
    tracked = set(env.cloud.tracked(ref))
    if name_of(durable) in deleted and ledger_keys.UNCONFIRMED_APPLY in records.keys() - marks.keys():
        env.cloud.lose(tracked.difference(state.ids or ()), KnownIssue.RECORD_DELETED)
    if state.ids and set(state.secrets) <= set(deleted) and ledger_keys.APPLIED_AS not in marks:
        has_ended = json.loads(records.get(ledger_keys.APPLY_PROGRESS, "{}")).get("ended")
        has_succeeded = any(
            run.succeeded for run in env.cloud.runs.values() if run.ref == ref and run.changing
        )
        if has_ended and not has_succeeded:
            env.cloud.lose(tracked, KnownIssue.RECORD_DELETED)


def corrupt_state(env: CheckedEnvironment, ref: ObjectRef, corruption: Corruption) -> None:
    base = names.state_secret(ref.suffix)
    found = env.peek(SECRET, base)
    if found is None:
        return
    if corruption == "extra chunk":
        metadata = {"name": f"{base}-part-x", "labels": labels_of(found)}
        with _ignore_rejection:
            env.create(SECRET, {"metadata": metadata, "data": found.get("data")}, TEAM)
        return
    payload = base64.b64decode((found.get("data") or {}).get("tfstate", ""))
    content = {
        "not gzip": b"no gzip at all",
        "truncated": payload[: len(payload) // 2],
        "encrypted": gzip.compress(b'{"meta":{},"encrypted_data":"x","encryption_version":"v0"}'),
        "old version": gzip.compress(b'{"version":3,"serial":9,"resources":[]}'),
        "no data": None,
    }[corruption]
    data = {"tfstate": base64.b64encode(content).decode() if content is not None else None}
    env.client.patch(SECRET, base, {"data": data}, TEAM)


def corrupt_backups(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for found in env.secrets_of(ref):
        if "captf.io/state-backup" in labels_of(found):
            data = {"tfstate": base64.b64encode(b"corrupt").decode()}
            env.client.patch(SECRET, name_of(found), {"data": data}, TEAM)


def delete_retained_secrets(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the Secrets that an earlier object retained, so that the next object starts without a state."""
    retained = [found for found in env.secrets_of(ref) if labels.RETAINED_FROM_UID in labels_of(found)]
    env.force_delete_secrets(map(name_of, retained))
    if retained:
        env.cloud.waive(ref, "a user deleted the retained state")


# The identity


def deny_namespace(env: CheckedEnvironment, ref: ObjectRef) -> None:
    with _ignore_rejection:
        disallow_namespace(env)


def delete_credentials(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.remove(SECRET, f"{IDENTITY}-credentials", OPERATOR)


def delete_identity(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the identity at a moment when the webhook, which protects one that is in use, does not respond."""
    with env.webhooks_down():
        env.remove(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, "")


def recreate_identity(env: CheckedEnvironment, ref: ObjectRef) -> None:
    delete_identity(env, ref)
    delete_credentials(env, ref)
    env.add_identity()


# The namespace


def collect_garbage(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.collect_garbage()
    if env.server.webhooks_respond:  # Only a manager releases orphaned Secrets.
        env.step()
    env.waive_resources_without_evidence()


def delete_namespace(env: CheckedEnvironment, ref: ObjectRef, effect: Effect) -> None:
    """Delete the namespace with its Secrets and Jobs. `effect` is how far the running Jobs got."""
    if env.namespace_is_terminating():
        return
    env.cloud.requested_deletions |= {uid_of(obj) for obj in map(env.object_of, ALL_REFS) if obj}
    try:
        env.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    except Invalid:
        holders = {(one.kind, one.name) for one in ALL_REFS if env.object_of(one) is not None}
        owners = {
            (labels_of(secret).get(labels.OWNER_KIND), labels_of(secret).get(labels.OWNER_NAME))
            for secret in env.stored(SECRET)
            if labels.OWNER_KIND in labels_of(secret)
        }
        is_retained = any(labels.RETAINED_FROM_UID in labels_of(secret) for secret in env.stored(SECRET))
        assert is_retained or owners - holders, "a namespace whose states all have an object was denied"
        _override_guards(env, NAMESPACE, TEAM, "")
        env.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    for job in env.unfinished_jobs():
        env.runner.kill(job, effect)
    collect_garbage(env, ref)


def create_namespace(env: CheckedEnvironment, ref: ObjectRef) -> None:
    if env.peek(NAMESPACE, TEAM, "") is None:
        env.create(NAMESPACE, {"metadata": {"name": TEAM}})


# Disasters of the management cluster


def hand_over(env: CheckedEnvironment, ref: ObjectRef, complete: bool = True) -> None:
    """Move the Cluster to another management cluster without CAPTF's objects, which requests no destroy.

    Like `clusterctl move`, pause the Cluster and remove its objects without their finalizers. A move that is not
    `complete` removes only the owner of `ref`, and a user then unpauses the Cluster.
    """
    if env.peek(CLUSTER, CLUSTER_REF.name) is None:
        return
    pause_cluster(env, CLUSTER_REF, True)
    if env.server.webhooks_respond:  # The manager sees the pause while the objects are copied.
        advance_time(env, ref, 10)
        for one in (*ALL_REFS, *ALL_REFS):
            env.checked_reconcile(one)
    for one in reversed(ALL_REFS) if complete else [ref]:
        if (owner := env.peek(OWNER_KINDS[one.kind], one.name)) is not None:
            env.server.objects.remove(OWNER_KINDS[one.kind], owner)
    env.collect_garbage()
    pause_cluster(env, CLUSTER_REF, False)


def take_backup(env: CheckedEnvironment, ref: ObjectRef) -> None:
    if env.namespace_is_terminating():
        return
    env.record_new_jobs()
    runs = list(env.cloud.runs.values())
    changing = [run for run in runs if run.changing]
    lookups = copy.deepcopy(env.cloud.lookups)
    env.backup = TakenBackup(
        cluster_backup.take_backup(env), runs, changing, set(env.cloud.requested_restores), lookups
    )


def restore_backup(env: CheckedEnvironment, ref: ObjectRef, options: RestoreOptions) -> None:
    """Lose the namespace and restore its newest backup, or a backup taken just now if there is none."""
    if env.backup is None:
        take_backup(env, ref)
    if env.backup is None or any(_crd_is_terminating(env, other) for other in ALL_REFS):
        return
    cloud, is_etcd = env.cloud, options.tool is cluster_backup.Tool.ETCD
    cluster_backup.lose_namespace(env)
    env.late_secrets = cluster_backup.restore_backup(env, env.backup.content, options)
    if is_etcd:
        _roll_back_jobs(env, env.backup)
    env.record_new_jobs(restored=True)
    env.restart_manager()
    env.events.events.clear()

    # No controller can know about a run that is newer than the backup. An etcd snapshot keeps all UIDs, so it does
    # not even show that a pending Job may have run since.
    known = env.backup.changing if is_etcd else env.backup.runs
    lost = [other for other in cloud.modules if env.object_of(other) is None]
    cloud.record_restore(known, lost, env.backup.lookups)
    cloud.requested_restores = set(env.backup.requested_restores)
    for obj in filter(None, map(env.object_of, cloud.modules)):
        if at(obj, "status", "activeJob", "operation") == "destroy":
            cloud.requested_deletions.add(uid_of(obj))  # The requested destroy had begun before the backup.
    collect_garbage(env, ref)


def restore_with_old_owner(env: CheckedEnvironment, ref: ObjectRef, kind: OwnerKind) -> None:
    """Restore the namespace, but leave the Machine with the earlier UID of an owner of this kind.

    The garbage collector deletes the Machine, and Cluster API then deletes its infrastructure. No user requested that.
    """
    restore_backup(env, ref, RestoreOptions())
    machine = env.peek(MACHINE, MACHINE_REF.name)
    cluster = env.peek(CLUSTER, CLUSTER_REF.name)  # Without it, Cluster API does not reconcile the Machine.
    if not all(one and not is_deleting(one) for one in (cluster, machine, env.object_of(MACHINE_REF))):
        return
    for _ in range(2):
        env.checked_reconcile(MACHINE_REF)
    group = CLUSTER.group if kind == "MachineSet" else f"controlplane.{CLUSTER.group}"
    reference = {"apiVersion": f"{group}/{CLUSTER.version}", "kind": kind, "name": "owner", "uid": "earlier"}
    metadata = {"finalizers": [MACHINE_FINALIZER], "ownerReferences": [reference]}
    env.client.patch(MACHINE, MACHINE_REF.name, {"metadata": metadata}, TEAM)
    env.client.delete(MACHINE, MACHINE_REF.name, TEAM, propagation_policy="Background")
    set_machine_condition(env, MACHINE_REF, "Deleting", "True", "WaitingForInfrastructureDeletion")
    env.delete(*MACHINE_REF)
    env.checked_reconcile(MACHINE_REF)


def restore_late_secrets(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Deliver the Secrets that the last restore left out."""
    env.late_secrets.restore(env)
    env.late_secrets = cluster_backup.Backup()


def _roll_back_jobs(env: CheckedEnvironment, backup: TakenBackup) -> None:
    """After an etcd restore, a Job without a pod runs again. A pod that was running has lost its container."""
    for job in env.unfinished_jobs():
        if env.peek(POD, pod_name(job)) is None:
            run = env.run_of(job)
            env.cloud.runs[uid_of(job)] = Run(
                run.name,
                run.op,
                run.ref,
                run.state,
                run.lineage,
                run.restored,
                inputs_lost=run.inputs_lost,
                owner_uid=run.owner_uid,
                created_at=run.created_at,
                ready_until=run.ready_until,
                machines=run.machines,
            )
            backup.runs.append(env.run_of(job))  # The backup includes the Job of this run.
        else:
            env.remove(POD, pod_name(job))
            env.end_job(job, succeeded=False)


def delete_crd(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Delete the CRD of the object's kind. The API server deletes the objects and waits for their finalizers."""
    kind = KINDS[ref.kind]
    if env.object_of(ref) is None or _crd_is_terminating(env, ref):
        return
    crd = next(item for item in definitions() if name_of(item) == kind.resource)
    metadata = {"name": kind.resource, "finalizers": ["customresourcecleanup.apiextensions.k8s.io"]}
    env.create(CUSTOM_RESOURCE_DEFINITION, crd | {"metadata": metadata})
    env.remove(CUSTOM_RESOURCE_DEFINITION, kind.resource, "")
    env.server.objects.delete(kind, TEAM, ref.name, {})  # This deletion bypasses the webhooks.


def reinstall_crd(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Install a deleted CRD again, which is possible once its last object is gone."""
    crd = env.peek(CUSTOM_RESOURCE_DEFINITION, KINDS[ref.kind].resource, "")
    if crd is not None and env.object_of(ref) is None:
        env.server.objects.remove(CUSTOM_RESOURCE_DEFINITION, crd)


def _crd_is_terminating(env: CheckedEnvironment, ref: ObjectRef) -> bool:
    return is_deleting(env.peek(CUSTOM_RESOURCE_DEFINITION, KINDS[ref.kind].resource, "") or {})
