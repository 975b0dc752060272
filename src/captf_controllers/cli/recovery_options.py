"""Build the recovery options that ``captf why`` prints for a finding, with commands that a user can paste.

Some options need additional objects, which are read here. If the user may not read them, the option is omitted or
replaced by a more general one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.kinds import OWNER_KINDS, TERRAFORM_CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.approvals.plans import approve_command, live_plan
from captf_controllers.approvals.store import list_plans
from captf_controllers.cli.inspection import Inspection
from captf_controllers.identity.sources import Source, source_of
from captf_controllers.inputs.variables import source_refs
from captf_controllers.jobs.attachments import read_saved_log
from captf_controllers.jobs.views import list_pods
from captf_controllers.observe import recovery
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.reconcile.config import job_access
from captf_controllers.state.lock import LockKind
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import CONFIG_MAP, SECRET, labels_of, name_of


def _option(purpose: str, *commands: str) -> RecoveryOption:
    return RecoveryOption(purpose, commands)


def with_details(inspection: Inspection, options: tuple[RecoveryOption, ...]) -> tuple[RecoveryOption, ...]:
    """Return the recovery options of a wait, with details that only `captf why` reads, such as the backups."""

    def add_details(option: RecoveryOption) -> RecoveryOption:
        if option.name == "restore":
            return restore(inspection)
        if option.name == "abandon":
            return replace(option, purpose=f"{option.purpose} (captf abandon lists the resources first)")
        if option.name == "retain" and inspection.namespace_terminating:
            purpose = (
                "skip the destroy and leave the Secrets in the terminating namespace, which deletes them"
            )
            return replace(option, purpose=purpose)
        return option

    return tuple(map(add_details, options))


def restore(inspection: Inspection) -> RecoveryOption:
    """Return the recovery option, shown by `captf why`, that restores the newest complete state backup.

    Its description lists the serials (state version numbers) of the other backups.
    """
    serials = inspection.complete_serials
    if inspection.backups is not None and not serials:
        damaged = ", and the existing backups are damaged" if inspection.damaged else ""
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
        recovery.restore(inspection.subject, serial), purpose=f"restore a backup of the state ({listed})"
    )


def for_unreadable_state(inspection: Inspection) -> Iterator[RecoveryOption]:
    """Offer the recovery options of a live object whose state is lost, outdated or unreadable."""
    hold = inspection.hold
    yield from with_details(
        inspection,
        recovery.for_live_hold(inspection, hold) if hold else (recovery.restore(inspection.owner),),
    )
    if inspection.backups is not None and not inspection.complete_serials and not (hold and hold.too_large):
        yield RecoveryOption(
            "delete the object; the deletion is then held until you run captf retain or captf abandon"
        )


def retry_or_cancel_restore(inspection: Inspection) -> Iterator[RecoveryOption]:
    yield restore(inspection)
    yield _option(
        "cancel the restore request", inspection.subject.command("annotate", f"{keys.RESTORE_STATE}-")
    )


def confirm(inspection: Inspection) -> Iterator[RecoveryOption]:
    if job := inspection.unconfirmed_job:
        yield recovery.confirm(inspection.subject, job)


def adopt_or_discard(inspection: Inspection) -> tuple[RecoveryOption, ...]:
    return recovery.for_retained_state(inspection.owner, inspection.retained_by)


def unlock(inspection: Inspection) -> Iterator[RecoveryOption]:
    if (lock := inspection.lock) and lock.kind is LockKind.FOREIGN:
        purpose = f"release the lock, once you are sure that {lock.holder} is no longer running"
        yield _option(purpose, lock.unlock_command)


def refresh(inspection: Inspection) -> Iterator[RecoveryOption]:
    yield from _check_now(inspection, "refresh", "read the health again now")


def _check_now(inspection: Inspection, command: str, purpose: str) -> Iterator[RecoveryOption]:
    if not (inspection.deleting or inspection.paused or inspection.hold):
        target = f"{inspection.subject.kind.lower()} {inspection.name} -n {inspection.namespace}"
        yield _option(purpose, f"captf {command} {target} --wait")


def unpause(inspection: Inspection) -> Iterator[RecoveryOption]:
    if cluster := inspection.owners.pausing_cluster:
        change = """--type merge -p '{"spec":{"paused":false}}'"""
        command = kubectl(
            "patch", "clusters.cluster.x-k8s.io", inspection.namespace, name_of(cluster), change
        )
        yield _option(
            "unpause the whole Cluster, unless it was moved or restored to another management cluster",
            command,
        )
    if inspection.annotation(keys.PAUSED) is not None:
        yield _option("unpause this object", inspection.subject.command("annotate", f"{keys.PAUSED}-"))


def why_cluster(inspection: Inspection) -> Iterator[RecoveryOption]:
    if (cluster := inspection.owners.terraform_cluster) and inspection.kind != TERRAFORM_CLUSTER:
        command = f"captf why terraformcluster {name_of(cluster)} -n {inspection.namespace}"
        yield _option(f"see what TerraformCluster {name_of(cluster)} waits for", command)


def show_owner(inspection: Inspection) -> Iterator[RecoveryOption]:
    owner = OWNER_KINDS[inspection.subject.kind]
    command = f"kubectl get {owner.resource} -n {inspection.namespace}"
    yield _option(f"list the {owner.kind} objects that may own it", command)


def show_identity(inspection: Inspection) -> Iterator[RecoveryOption]:
    identity = job_access(inspection, inspection.config).identity
    if identity is not None and identity.kind == "Secret":
        command = f"kubectl get secret -n {inspection.namespace} {identity.name}"
        yield _option("check the Secret in spec.identityRef", command)
    elif (
        identity is None or inspection.conditions.reason(types.IDENTITY_ALLOWED) == reasons.IDENTITY_NOT_FOUND
    ):
        yield _option("list the existing identities", "kubectl get terraformclusteridentities")
    else:
        command = f"kubectl get terraformclusteridentity {identity.name} -o yaml"
        yield _option("inspect the identity that the object uses", command)


def copy_secret(inspection: Inspection) -> Iterator[RecoveryOption]:
    """Offer to copy the credentials Secret, which `clusterctl move` does not move."""
    yield from show_identity(inspection)
    identity = job_access(inspection, inspection.config).identity
    if identity is None or not names.is_valid_object_name(identity.name):
        return
    source: Source | None = Source(inspection.namespace, identity.name)
    with suppress(Forbidden, NotFound):
        if identity.kind != "Secret":
            source = source_of(inspection.client.get(TERRAFORM_CLUSTER_IDENTITY, identity.name))
        if source is not None:
            yield RecoveryOption(
                "copy the Secret if the object was moved here, because clusterctl move does not move it (run "
                f"kubectl get secret -n {source.namespace} {source.name} -o yaml on the source cluster, and "
                "kubectl create -f - on this one)"
            )


def variables_source(inspection: Inspection) -> Iterator[RecoveryOption]:
    """Offer an option for each required `spec.variablesFrom` source that is missing or lacks its label."""
    label, where = f"{labels.VARIABLES}={labels.TRUE}", f"-n {inspection.namespace}"
    for ref in source_refs(inspection.spec.variables_from):
        if ref.optional or not names.is_valid_object_name(ref.name):
            continue
        kind = SECRET if ref.kind == "Secret" else CONFIG_MAP
        try:
            source = inspection.client.get(kind, ref.name, inspection.namespace, metadata_only=True)
        except (Forbidden, NotFound):
            show = f"kubectl get {kind.plural} {where} -l {label}"
            yield _option(f"list the {ref.kind}s that modules may read", show)
            continue
        if labels_of(source).get(labels.VARIABLES) != labels.TRUE:
            command = kubectl(
                "label", ref.kind.lower(), inspection.namespace, ref.name, f"{label} --overwrite"
            )
            yield _option(f"allow the modules of this namespace to read that {ref.kind}", command)


def drift(inspection: Inspection) -> Iterator[RecoveryOption]:
    yield from _logs(("refresh", "drift"), inspection)
    yield from _check_now(inspection, "drift", "check again now, after you have repaired the drift")
    if inspection.mutable and inspection.config.drift_action != "Remediate":
        change = """--type merge -p '{"spec":{"drift":{"action":"Remediate"}}}'"""
        yield _option(
            "correct this drift and all future drift with an apply",
            inspection.subject.command("patch", change),
        )


def opt_in_service_account(inspection: Inspection) -> Iterator[RecoveryOption]:
    account = inspection.config.jobs.service_account
    command = kubectl(
        "label", "serviceaccount", inspection.namespace, account, f"{labels.RUNNER}=true --overwrite"
    )
    yield _option(f"allow Jobs to run as ServiceAccount {account}", command)


def follow_job(inspection: Inspection, job: str) -> Iterator[RecoveryOption]:
    where = f"-n {inspection.namespace}"
    if inspection.pod is not None and inspection.pod.source_ever_started:
        yield _option("follow the Job's logs", f"kubectl logs {where} job/{job} -c source --follow")
    if inspection.pod is None or inspection.pod.phase == "Pending":
        yield _option(
            "see why the Job's pod is not running", f"kubectl describe pods {where} -l job-name={job}"
        )
    else:
        purpose = "stop the Job, although an interrupted apply or state upload can leave resources untracked"
        yield _option(purpose, f"kubectl delete job {where} {job}")
    if inspection.deleting:
        yield from unlock(inspection)


def logs_of(*ops: str) -> Callable[[Inspection], Iterator[RecoveryOption]]:
    """Return a function that builds the `captf why` suggestion to read the logs of the newest finished Job.

    Only Jobs of these operations count, and the Job must still have its pod or a saved log.
    """
    return partial(_logs, ops)


def _logs(ops: tuple[str, ...], inspection: Inspection) -> Iterator[RecoveryOption]:
    job = inspection.jobs.newest(*ops)
    with suppress(Forbidden):
        if job and any(
            pod.source_ever_started for pod in list_pods(inspection.client, inspection.namespace, job.name)
        ):
            command = f"kubectl logs -n {inspection.namespace} job/{job.name} -c source"
            yield _option(f"read the logs of {job.op} Job {job.name}", command)
        elif (
            (saved := read_saved_log(inspection.client, inspection.owner))
            and names.job_op(inspection.kind.kind, inspection.name, saved.job) in ops
            and (job is None or job.job.uid == saved.job_uid)
        ):
            command = f"captf logs {inspection.short} -n {inspection.namespace} --failed"
            yield _option(f"read the end of the log of failed Job {saved.job}", command)


def failed_destroy(inspection: Inspection) -> Iterator[RecoveryOption]:
    last, job = inspection.status.last_run, inspection.jobs.newest("destroy")
    blocked = last and last.operation == "destroy" and last.error and last.error.kind == "blocked"
    # The runner also blocks a destroy that cannot find its resources. The wait has the option for that case.
    if blocked and job is not None and not job.unverified:
        command = inspection.subject.command("annotate", f"{keys.ALLOW_FORGET}=true --overwrite")
        yield _option(
            "continue the destroy and leave the resources that the module forgets running and untracked",
            command,
        )
    else:
        yield from _logs(("destroy",), inspection)


def other_image(inspection: Inspection) -> Iterator[RecoveryOption]:
    if inspection.deleting:
        command = inspection.subject.command("annotate", f"{keys.DESTROY_IMAGE}=IMAGE --overwrite")
        yield RecoveryOption(f"destroy with another module image ({command})")


def approve(inspection: Inspection) -> Iterator[RecoveryOption]:
    plan = None
    with suppress(Forbidden, NotFound):
        plan = live_plan(list_plans(inspection.client, inspection.owner))
    if plan is None or plan.approved:
        yield _option(
            "list the plans in the namespace", f"kubectl get terraformplans -n {inspection.namespace}"
        )
    else:
        yield _option("read the plan", f"captf plan show {plan.name} -n {inspection.namespace}")
        yield _option("review and approve the plan", approve_command(inspection.namespace, plan.name))


def show_lease(inspection: Inspection) -> Iterator[RecoveryOption]:
    if inspection.lease is not None:
        yield _option(
            "check whether the Job that holds the lease is still running",
            f"kubectl get lease -n {inspection.namespace} {names.run_lease(inspection.suffix)} -o yaml",
            f"kubectl get pods -n {inspection.namespace} -l job-name={inspection.lease.holder}",
        )


def remaining_finalizers(inspection: Inspection) -> Iterator[RecoveryOption]:
    command = inspection.subject.command("get", "-o jsonpath='{.metadata.finalizers}'")
    yield _option("list the remaining finalizers", command)


def list_dependents(inspection: Inspection) -> Iterator[RecoveryOption]:
    where = f"-n {inspection.namespace} -l {labels.CLUSTER_NAME}={names.label_value(inspection.cluster_name)}"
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
