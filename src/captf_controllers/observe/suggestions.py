"""Build the recovery options that ``captf why`` prints for a finding, with commands that a user can paste.

They extend the options in `recovery`, which the conditions name. Some need additional objects, which are read here.
If the user may not read them, the option is omitted or replaced by a more general one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.kinds import OWNER_KINDS, TERRAFORM_CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.approvals.plans import approve_command, live_plan
from captf_controllers.approvals.store import list_plans
from captf_controllers.identity.sources import Source, source_of
from captf_controllers.inputs.variables import source_refs
from captf_controllers.jobs.attachments import read_saved_log
from captf_controllers.jobs.views import list_pods
from captf_controllers.observe import recovery
from captf_controllers.observe.config import job_access
from captf_controllers.observe.details import Details
from captf_controllers.observe.evidence import NO_CREDENTIALS
from captf_controllers.observe.recovery import RecoveryOption
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import CONFIG_MAP, SECRET, labels_of, name_of


def _option(purpose: str, *commands: str) -> RecoveryOption:
    return RecoveryOption(purpose, commands)


def with_details(details: Details, options: tuple[RecoveryOption, ...]) -> tuple[RecoveryOption, ...]:
    """Return the recovery options of a wait, with details that only `captf why` reads, such as the backups."""

    def add_details(option: RecoveryOption) -> RecoveryOption:
        if option.name == "restore":
            return restore(details)
        if option.name == "abandon":
            return replace(option, purpose=f"{option.purpose} (captf abandon lists the resources first)")
        if option.name == "retain" and details.namespace_terminating:
            purpose = (
                "skip the destroy and leave the Secrets in the terminating namespace, which deletes them"
            )
            return replace(option, purpose=purpose)
        return option

    return tuple(map(add_details, options))


def restore(details: Details) -> RecoveryOption:
    """Return the recovery option, shown by `captf why`, that restores the newest complete state backup.

    Its description lists the serials (state version numbers) of the other backups.
    """
    serials = details.complete_serials
    if details.backups is not None and not serials:
        damaged = ", and the existing backups are damaged" if details.damaged else ""
        return RecoveryOption(
            f"restore the state only from your own copy, because no complete backup exists{damaged}"
        )
    listed = (
        f"available serials: {', '.join(map(str, serials))}"
        if serials
        else "captf state backups lists the serials"
    )
    serial = str(serials[0]) if serials else recovery.SERIAL
    return replace(
        recovery.restore(details.subject, serial), purpose=f"restore a backup of the state ({listed})"
    )


def for_unreadable_state(details: Details) -> Iterator[RecoveryOption]:
    """Offer the recovery options of a live object whose state is lost, outdated or unreadable."""
    hold = details.hold
    yield from with_details(
        details,
        recovery.for_live_hold(details, hold) if hold else (recovery.restore(details.owner),),
    )
    if details.backups is not None and not details.complete_serials and not (hold and hold.too_large):
        yield RecoveryOption(
            "delete the object; the deletion is then held until you run captf retain or captf abandon"
        )


def retry_or_cancel_restore(details: Details) -> Iterator[RecoveryOption]:
    yield restore(details)
    yield _option("cancel the restore request", details.subject.command("annotate", f"{keys.RESTORE_STATE}-"))


def confirm(details: Details) -> Iterator[RecoveryOption]:
    if job := details.unconfirmed_job:
        yield recovery.confirm(details.subject, job)


def adopt_or_discard(details: Details) -> tuple[RecoveryOption, ...]:
    return recovery.for_retained_state(details.owner, details.retained_by)


def unlock(details: Details) -> Iterator[RecoveryOption]:
    if lock := details.foreign_lock:
        purpose = f"release the lock, once you are sure that {lock.holder} is no longer running"
        yield _option(purpose, lock.unlock_command)


def refresh(details: Details) -> Iterator[RecoveryOption]:
    yield from _check_now(details, "refresh", "read the health again now")


def _check_now(details: Details, command: str, purpose: str) -> Iterator[RecoveryOption]:
    if not (details.deleting or details.paused or details.hold):
        target = f"{details.subject.kind.lower()} {details.name} -n {details.namespace}"
        yield _option(purpose, f"captf {command} {target} --wait")


def unpause(details: Details) -> Iterator[RecoveryOption]:
    if cluster := details.owners.pausing_cluster:
        change = """--type merge -p '{"spec":{"paused":false}}'"""
        command = kubectl("patch", "clusters.cluster.x-k8s.io", details.namespace, name_of(cluster), change)
        yield _option(
            "unpause the whole Cluster, unless it was moved or restored to another management cluster",
            command,
        )
    if details.annotation(keys.PAUSED) is not None:
        yield _option("unpause this object", details.subject.command("annotate", f"{keys.PAUSED}-"))


def manage_again(details: Details) -> Iterator[RecoveryOption]:
    purpose = "let CAPTF apply the module, which creates every resource that is not in the state"
    yield _option(purpose, details.subject.command("annotate", f"{keys.MANAGED_BY}-"))


def why_cluster(details: Details) -> Iterator[RecoveryOption]:
    if (cluster := details.owners.terraform_cluster) and details.kind != TERRAFORM_CLUSTER:
        command = f"captf why terraformcluster {name_of(cluster)} -n {details.namespace}"
        yield _option(f"see what TerraformCluster {name_of(cluster)} waits for", command)


def show_owner(details: Details) -> Iterator[RecoveryOption]:
    owner = OWNER_KINDS[details.subject.kind]
    command = f"kubectl get {owner.resource} -n {details.namespace}"
    yield _option(f"list the {owner.kind} objects that may own it", command)


def show_identity(details: Details) -> Iterator[RecoveryOption]:
    identity = job_access(details, details.config).identity
    if identity is not None and identity.kind == "Secret":
        command = f"kubectl get secret -n {details.namespace} {identity.name}"
        yield _option("check the Secret in spec.identityRef", command)
    elif identity is None or details.conditions.reason(types.IDENTITY_ALLOWED) == reasons.IDENTITY_NOT_FOUND:
        yield _option("list the existing identities", "kubectl get terraformclusteridentities")
    else:
        command = f"kubectl get terraformclusteridentity {identity.name} -o yaml"
        yield _option("inspect the identity that the object uses", command)


def copy_secret(details: Details) -> Iterator[RecoveryOption]:
    """Offer to copy the credentials Secret, which `clusterctl move` does not move."""
    yield from show_identity(details)
    identity = job_access(details, details.config).identity
    if identity is None or not names.is_valid_object_name(identity.name):
        return
    source: Source | None = Source(details.namespace, identity.name)
    with suppress(Forbidden, NotFound):
        if identity.kind != "Secret":
            source = source_of(details.client.get(TERRAFORM_CLUSTER_IDENTITY, identity.name))
        if source is not None:
            yield RecoveryOption(
                "copy the Secret if the object was moved here, because clusterctl move does not move it (run "
                f"kubectl get secret -n {source.namespace} {source.name} -o yaml on the source cluster, and "
                "kubectl create -f - on this one)"
            )


def variables_source(details: Details) -> Iterator[RecoveryOption]:
    """Offer an option for each required `spec.variablesFrom` source that is missing or lacks its label."""
    label, where = f"{labels.VARIABLES}={labels.TRUE}", f"-n {details.namespace}"
    for ref in source_refs(details.spec.variables_from):
        if ref.optional or not names.is_valid_object_name(ref.name):
            continue
        kind = SECRET if ref.kind == "Secret" else CONFIG_MAP
        try:
            source = details.client.get(kind, ref.name, details.namespace, metadata_only=True)
        except (Forbidden, NotFound):
            show = f"kubectl get {kind.plural} {where} -l {label}"
            yield _option(f"list the {ref.kind}s that modules may read", show)
            continue
        if labels_of(source).get(labels.VARIABLES) != labels.TRUE:
            command = kubectl("label", ref.kind.lower(), details.namespace, ref.name, f"{label} --overwrite")
            yield _option(f"allow the modules of this namespace to read that {ref.kind}", command)


def drift(details: Details) -> Iterator[RecoveryOption]:
    yield from _logs(("refresh", "drift"), details)
    yield from _check_now(details, "drift", "check again now, after you have repaired the drift")
    if details.mutable and details.config.drift_action != "Remediate":
        change = """--type merge -p '{"spec":{"drift":{"action":"Remediate"}}}'"""
        yield _option(
            "correct this drift and all future drift with an apply",
            details.subject.command("patch", change),
        )


def opt_in_service_account(details: Details) -> Iterator[RecoveryOption]:
    account = details.config.jobs.service_account
    command = kubectl(
        "label", "serviceaccount", details.namespace, account, f"{labels.RUNNER}=true --overwrite"
    )
    yield _option(f"allow Jobs to run as ServiceAccount {account}", command)


def follow_job(details: Details, job: str) -> Iterator[RecoveryOption]:
    where = f"-n {details.namespace}"
    if details.pod is not None and details.pod.source_ever_started:
        yield _option("follow the Job's logs", f"kubectl logs {where} job/{job} -c source --follow")
    if details.pod is None or details.pod.phase == "Pending":
        yield _option(
            "see why the Job's pod is not running", f"kubectl describe pods {where} -l job-name={job}"
        )
    else:
        purpose = "stop the Job, although an interrupted apply or state upload can leave resources untracked"
        yield _option(purpose, f"kubectl delete job {where} {job}")
    if details.deleting:
        yield from unlock(details)


def logs_of(*ops: str) -> Callable[[Details], Iterator[RecoveryOption]]:
    """Return a function that builds the `captf why` suggestion to read the logs of the newest finished Job.

    Only Jobs of these operations count, and the Job must still have its pod or a saved log.
    """
    return partial(_logs, ops)


def _logs(ops: tuple[str, ...], details: Details) -> Iterator[RecoveryOption]:
    job = details.jobs.newest(*ops)
    with suppress(Forbidden):
        if job and any(
            pod.source_ever_started for pod in list_pods(details.client, details.namespace, job.name)
        ):
            command = f"kubectl logs -n {details.namespace} job/{job.name} -c source"
            yield _option(f"read the logs of {job.op} Job {job.name}", command)
        elif (
            (saved := read_saved_log(details.client, details.owner))
            and names.job_op(details.kind.kind, details.name, saved.job) in ops
            and (job is None or job.job.uid == saved.job_uid)
        ):
            command = f"captf logs {details.short} -n {details.namespace} --failed"
            yield _option(f"read the end of the log of failed Job {saved.job}", command)


def failed_destroy(details: Details) -> Iterator[RecoveryOption]:
    last, job = details.status.last_run, details.jobs.newest("destroy")
    blocked = last and last.operation == "destroy" and last.error and last.error.kind == "blocked"
    # The runner also blocks a destroy that cannot find its resources. The wait has the option for that case.
    if blocked and job is not None and not job.unverified:
        command = details.subject.command("annotate", f"{keys.ALLOW_FORGET}=true --overwrite")
        yield _option(
            "continue the destroy and leave the resources that the module forgets running and untracked",
            command,
        )
    else:
        yield from _logs(("destroy",), details)


def other_image(details: Details) -> Iterator[RecoveryOption]:
    if details.deleting:
        command = details.subject.command("annotate", f"{keys.DESTROY_IMAGE}=IMAGE --overwrite")
        yield RecoveryOption(f"destroy with another module image ({command})")


def approve(details: Details) -> Iterator[RecoveryOption]:
    plan = None
    with suppress(Forbidden, NotFound):
        plan = live_plan(list_plans(details.client, details.owner))
    if plan is None or plan.approved:
        yield _option("list the plans in the namespace", f"kubectl get terraformplans -n {details.namespace}")
    else:
        yield _option("read the plan", f"captf plan show {plan.name} -n {details.namespace}")
        yield _option("review and approve the plan", approve_command(details.namespace, plan.name))


def show_lease(details: Details) -> Iterator[RecoveryOption]:
    if details.lease is not None:
        yield _option(
            "check whether the Job that holds the lease is still running",
            f"kubectl get lease -n {details.namespace} {names.run_lease(details.suffix)} -o yaml",
            f"kubectl get pods -n {details.namespace} -l job-name={details.lease.holder}",
        )


def remaining_finalizers(details: Details) -> Iterator[RecoveryOption]:
    command = details.subject.command("get", "-o jsonpath='{.metadata.finalizers}'")
    yield _option("list the remaining finalizers", command)


def list_dependents(details: Details) -> Iterator[RecoveryOption]:
    where = f"-n {details.namespace} -l {labels.CLUSTER_NAME}={names.label_value(details.cluster_name)}"
    yield _option(
        "list the remaining machines and pools",
        f"kubectl get terraformmachines,terraformmachinepools {where}",
    )
    owners = f"kubectl get machines.cluster.x-k8s.io,machinepools.cluster.x-k8s.io {where}"
    yield _option("list the Machines and MachinePools that own them", owners)


FIND_MANAGER = _option(
    "check whether a manager is running",
    "kubectl get pods -A -l app.kubernetes.io/name=cluster-api-provider-terraform",
    f"kubectl get leases -A --field-selector metadata.name={names.ELECTION_LEASE}",
)


#: The recovery options that `captf why` suggests for a reason.
_OPTIONS: Final[Mapping[str, Callable[[Details], Iterable[RecoveryOption]]]] = {
    reasons.WAITING_FOR_OWNER: show_owner,
    reasons.WAITING_FOR_OWNER_MACHINE: show_owner,
    reasons.WAITING_FOR_OWNER_MACHINE_POOL: show_owner,
    reasons.OWNER_NOT_FOUND: show_owner,
    reasons.OWNER_MISMATCH: show_owner,
    reasons.WAITING_FOR_CLUSTER_INFRASTRUCTURE: why_cluster,
    reasons.WAITING_FOR_CLUSTER_EXPORTS: why_cluster,
    reasons.WAITING_FOR_BOOTSTRAP_DATA: show_owner,
    reasons.VARIABLES_SOURCE_NOT_FOUND: variables_source,
    reasons.IDENTITY_NOT_FOUND: show_identity,
    reasons.NAMESPACE_NOT_ALLOWED: show_identity,
    reasons.SECRET_NOT_FOUND: copy_secret,
    reasons.CREDENTIALS_INCOMPLETE: show_identity,
    reasons.IDENTITY_CHECK_FAILED: show_identity,
    reasons.SERVICE_ACCOUNT_NOT_OPTED_IN: opt_in_service_account,
    reasons.APPLY_FAILED: logs_of("apply", "plan"),
    reasons.DESTROY_FAILED: failed_destroy,
    reasons.JOB_DEADLINE_EXCEEDED: logs_of("apply", "plan", "destroy"),
    reasons.IMAGE_PULL_FAILED: other_image,
    reasons.IMAGE_INVALID: other_image,
    reasons.IDENTITY_NOT_ALLOWED: show_identity,
    NO_CREDENTIALS: show_identity,
    reasons.PLAN_AWAITING_APPROVAL: approve,
    reasons.DESTRUCTIVE_PLAN_BLOCKED: approve,
    reasons.PLAN_CHANGED: approve,
    reasons.WAITING_FOR_RUN_LEASE: show_lease,
    reasons.WAITING_FOR_CLUSTER_OPERATION: why_cluster,
    reasons.STATE_LOST: for_unreadable_state,
    reasons.STATE_CORRUPT: for_unreadable_state,
    reasons.STATE_ENCRYPTED: for_unreadable_state,
    reasons.STATE_INCONSISTENT: for_unreadable_state,
    reasons.APPLY_OUTCOME_UNKNOWN: confirm,
    reasons.STATE_LOCKED: unlock,
    reasons.RETAINED_STATE_FOUND: adopt_or_discard,
    reasons.RESTORE_FAILED: retry_or_cancel_restore,
    reasons.RESTORE_BACKUP_NOT_FOUND: retry_or_cancel_restore,
    reasons.DRIFT_JOB_FAILED: logs_of("refresh", "drift"),
    reasons.DRIFT_JOB_DEADLINE_EXCEEDED: logs_of("refresh", "drift"),
    reasons.INSTANCE_UNHEALTHY: refresh,
    reasons.INSTANCE_DEGRADED: refresh,
    reasons.INSTANCE_STOPPED: refresh,
    reasons.DRIFT_REPORTED: drift,
    reasons.DEPENDENTS_EXIST: list_dependents,
}


def options_for(details: Details, reason: str) -> tuple[RecoveryOption, ...]:
    """Return the recovery options that `captf why` suggests for the reason of a condition or a wait."""
    return tuple(_OPTIONS[reason](details)) if reason in _OPTIONS else ()
