"""Gather the facts that decide a deletion.

The controller and ``captf why`` both fill an `Evidence` from the API server and convert it with `gather_facts`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, partial
from typing import Final, cast

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import names, reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.definitions import RESOURCES
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import (
    MUTABLE_KINDS,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.api.labels import CLUSTER_NAME, RETAINED_FROM_UID
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import DeletionPolicy, WorkspaceSpec, WorkspaceStatus
from captf_controllers.identity.credentials import REFUSALS
from captf_controllers.jobs import summaries
from captf_controllers.jobs.history import History, backoff_remaining, retry_time
from captf_controllers.jobs.stuck import StopSignals
from captf_controllers.ledger import storage
from captf_controllers.ledger.encoding import annotations_to_remove
from captf_controllers.ledger.marks import StateVersion
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.status_copies import restore_has_run
from captf_controllers.observe.holds import (
    Hold,
    HoldReason,
    may_list_resources,
    missing_state,
    present_state,
)
from captf_controllers.observe.previous import FailedJob, read_previous
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.state.backups import list_backups
from captf_controllers.state.lock import Lock
from captf_controllers.state.parsing import State, StateReading
from captf_controllers.state.reader import read_addresses
from captf_controllers.state.restore import RestoreEvaluation, RestoreFacts, evaluate_restore
from captf_controllers.status.observation import Observation
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    Object,
    annotations_of,
    creation_timestamp_of,
    format_time,
    is_deleting,
    kind_name_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources import spec_of, status_of

_SHORT_NAMES: Final = {
    TERRAFORM_CLUSTER.kind: "tfc",
    TERRAFORM_MACHINE.kind: "tfm",
    TERRAFORM_MACHINE_POOL.kind: "tfmp",
}


class Subject(Owner):
    """The kind, namespace, name and UID of the object that messages and suggested commands refer to."""

    @property
    def finalizer(self) -> str:
        return finalizer_of(self.kind)

    @property
    def details(self) -> str:
        """The last sentence of a message about a wait: the command that prints all recovery options."""
        return f"Details: captf why {_SHORT_NAMES[self.kind]}/{self.name} -n {self.namespace}"

    def command(self, verb: str, change: str) -> str:
        """Return a kubectl command for this object that a user can paste into a shell."""
        return kubectl(verb, self.kind.lower(), self.namespace, self.name, change)


@dataclass(frozen=True, slots=True)
class Dependent:
    """A machine or pool that a TerraformCluster waits for."""

    kind: str
    name: str
    deleting: bool = True


@dataclass(frozen=True, slots=True)
class Blocker:
    """The reason why a Job could not start, such as missing credentials or a wait for a Job slot or a lease."""

    reason: str
    detail: str
    requeue_after: float = delays.GATE
    #: The message of `IdentityAllowed`, if the identity is missing or does not allow the namespace.
    refusal: str | None = None


NO_CREDENTIALS: Final = "WaitingForCredentials"
TERMINATING: Final = "NamespaceTerminating"
NO_INPUTS: Final = reasons.DURABLE_INPUTS_MISSING
TOO_LARGE: Final = reasons.INPUTS_TOO_LARGE


def credentials_blocker(condition: Observation) -> Blocker:
    """Return the blocker for a credential condition that is not True, such as `IdentityAllowed`."""
    detail = f"{condition.type} is {condition.status} ({condition.reason})"
    if condition.message:
        detail += f": {condition.message}"
    return Blocker(
        NO_CREDENTIALS, detail, refusal=condition.message if condition.reason in REFUSALS else None
    )


def missing_inputs_blocker(owner: Owner) -> Blocker:
    """Return the blocker for a Job that cannot be rendered because the durable and applied inputs are missing."""
    return Blocker(NO_INPUTS, ", ".join(record_names(owner)), delays.RETRY.cap)


def record_names(owner: Owner) -> tuple[str, str]:
    """Return the names of the object's durable inputs Secret and applied inputs Secret."""
    return names.durable_inputs_secret(owner.kind, owner.name), names.applied_inputs_secret(
        owner.kind, owner.name
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The immutable input of the deletion decision, for an object that is not paused and has no running Job."""

    subject: Subject
    destroy_succeeded: bool = False
    cluster_name: str = ""
    dependents: Sequence[Dependent] = ()
    policy: DeletionPolicy = "Destroy"
    adopt_retained: bool = False
    retained_by: str = ""
    #: A state exists that may list resources to destroy.
    has_state: bool = False
    hold: Hold | None = None
    abandon: str | None = None
    restore: RestoreEvaluation = field(default_factory=RestoreEvaluation)
    #: Set if a move, a restore or an uninstall may have caused the deletion.
    side_effect: SideEffect | None = None
    namespace_terminating: bool = False
    #: Retain would leave a state, a backup or the inputs of a held object in a terminating namespace.
    retain_loses_state: bool = False
    failed_destroy: FailedJob | None = None
    #: The last destroy could not find resources, which may exist in another cloud account or region.
    resources_missing: bool = False
    #: The seconds until the next destroy may start, and the same point in time in RFC 3339 format.
    destroy_backoff: float = 0.0
    next_attempt: str = ""

    @property
    def abandon_requested(self) -> bool:
        """True if the value of the abandon annotation is exactly the object's UID."""
        return self.abandon == self.subject.uid


@dataclass(kw_only=True)
class Evidence:
    """A cluster, machine or pool, together with the Jobs, Secrets and Leases that have been read for it so far."""

    obj: Object
    now: datetime
    cluster_name: str = ""
    #: Only the copies on the object itself until `storage.load` has read the Secrets.
    ledger: Ledger = field(init=False)
    jobs: History = field(default_factory=History)
    lock: Lock | None = None
    #: The machines and pools of a cluster, or None if they have not been listed yet.
    dependents: tuple[Dependent, ...] | None = None
    #: The name of a destroy Job that succeeded on a different state than the one it was started for.
    ineffective_destroy: str = ""
    #: None if the state is missing, unreadable or not read yet.
    state: State | None = None
    #: The UID of an earlier object with the same name, if the Secrets were retained by that object.
    retained_by: str = ""
    hold: Hold | None = None
    restore: RestoreEvaluation = field(default_factory=RestoreEvaluation)
    side_effect: SideEffect | None = None
    namespace_terminating: bool = False
    #: A state, a backup, or the durable or applied inputs exist.
    has_secrets: bool = False

    def __post_init__(self) -> None:
        obj, kind = self.obj, kind_name_of(self.obj)
        self.kind = workload_kind(kind)
        self.namespace, self.name, self.uid = namespace_of(obj), name_of(obj), uid_of(obj)
        #: The identity of the object as the owner of its Secrets, Jobs and plans.
        self.owner = Subject(kind, self.namespace, self.name, self.uid)
        self.created = creation_timestamp_of(obj) or self.now
        self.deleting = is_deleting(obj)
        #: True for clusters and pools, which apply a changed spec. A machine is immutable.
        self.mutable = kind in MUTABLE_KINDS
        self.spec = cast(WorkspaceSpec, spec_of(obj, RESOURCES[kind].spec))
        self.status = cast(WorkspaceStatus, status_of(obj, RESOURCES[kind].status or WorkspaceStatus))
        self.previous = read_previous(self.owner, self.status)
        self.ledger = storage.from_object(self.owner, obj, state_checked=self.previous.state_checked)

    def annotation(self, key: str) -> str | None:
        return annotations_of(self.obj).get(key)

    def stop_signals(self, policy: DeletionPolicy) -> StopSignals:
        """Return the facts about a deletion that can stop the object's active Job. The object is not paused."""
        if not self.deleting:
            return StopSignals()
        return StopSignals(
            deleting=True,
            retain=policy == "Retain",
            abandon=self.annotation(keys.ABANDON_INFRASTRUCTURE) == self.uid,
            destroy_failed=self.jobs.failures("destroy").n > 0,
        )

    @property
    def push_pending(self) -> bool:
        """True if the restore after a `captf state push` is pending or failed, so the stored state is outdated."""
        wanted = self.annotation(keys.RESTORE_STATE)
        return bool(wanted) and wanted == self.annotation(keys.PUSHED_STATE)

    @property
    def provisioned(self) -> bool:
        return bool(self.status.initialization and self.status.initialization.provisioned)

    @property
    def state_hash(self) -> str:
        """The hash of the inputs that produced the state, or "" if no apply has succeeded."""
        return self.state.inputs_hash if self.state is not None else ""

    def confirms(self, hold: Hold | None) -> bool:
        """Return True if a user has confirmed that an apply Job of unknown outcome left no untracked resources.

        `hold` names that Job.
        """
        return hold is not None and bool(hold.job) and self.annotation(keys.CONFIRM_NO_RESOURCES) == hold.job

    def override_command(self, hold: Hold) -> str:
        """Return the kubectl command that unblocks the object by removing the annotation `hold.annotation`.

        That annotation is the only evidence of an earlier apply. If it is `captf.io/applied-as`, the command also
        removes the annotations about an unfinished apply.
        """
        removed = annotations_to_remove(self.ledger.marks, hold.annotation)
        return self.owner.command("annotate", " ".join(f"{key}-" for key in removed))


def gather_facts(evidence: Evidence, policy: DeletionPolicy, failed_limit: int) -> Facts:
    """Build the facts of a deletion from the evidence. Pure."""
    failures, has_state = evidence.jobs.failures("destroy"), may_list_resources(evidence.state, evidence.lock)
    newest = evidence.jobs.newest("apply", "destroy")
    if newest is not None:
        succeeded = newest.op == "destroy" and newest.succeeded and not evidence.ineffective_destroy
    else:  # The Jobs are deleted, and an earlier cleanup failed to remove the finalizer.
        succeeded = evidence.previous.destroy_succeeded
    due = retry_time(failures, failed_limit)
    # A state that a user pushed and that was never applied here is not destroyed. The user still has the file.
    pushed = evidence.push_pending or (evidence.state is not None and evidence.state.pushed)
    worth_keeping = not pushed and (has_state or (evidence.hold is not None and evidence.has_secrets))
    return Facts(
        subject=evidence.owner,
        destroy_succeeded=evidence.deleting and succeeded,
        cluster_name=evidence.cluster_name,
        dependents=evidence.dependents or (),
        policy="Retain" if pushed else policy,
        adopt_retained=bool(evidence.spec.adopt_retained_state),
        retained_by=evidence.retained_by,
        has_state=has_state,
        hold=evidence.hold,
        abandon=evidence.annotation(keys.ABANDON_INFRASTRUCTURE),
        restore=evidence.restore,
        side_effect=evidence.side_effect,
        namespace_terminating=evidence.namespace_terminating,
        retain_loses_state=evidence.namespace_terminating and worth_keeping,
        failed_destroy=_failed_destroy(
            evidence.jobs, evidence.previous.failed_destroy, evidence.ineffective_destroy
        ),
        resources_missing=newest is not None and newest.op == "destroy" and newest.unverified,
        destroy_backoff=backoff_remaining(failures, failed_limit, evidence.now),
        next_attempt=format_time(due) if due else "",
    )


def _failed_destroy(jobs: History, recorded: FailedJob | None, ineffective: str) -> FailedJob | None:
    """Return the last destroy Job if it failed. A destroy that was interrupted or never created does not count.

    `recorded` is the failure in the status. It has the error from the Job's pod, which is read only once.
    """
    job = next((one for one in jobs.finished if one.op == "destroy" and not one.interrupted), None)
    if ineffective:
        failure: Observation | None = summaries.ineffective_destroy_observation(ineffective)
    elif job is None:
        deleted = recorded is not None and all(one.name != recorded.name for one in jobs.views)
        return recorded if deleted else None
    elif job.succeeded:
        return None
    elif recorded is not None and recorded.name == job.name and not job.is_new:
        return recorded
    else:
        failure = summaries.apply_observation(job)
    return FailedJob(failure.job, failure.reason, failure.finding) if failure else None


def find_hold(client: Verbs, evidence: Evidence, reading: StateReading, *, has_backups: bool) -> Hold | None:
    """Return why no Job may run on the state, or None. Backups and addresses are read only if they matter."""
    if reading.problem is not None:
        return Hold(cast(HoldReason, reading.problem.reason), reading.message, too_large=reading.too_large)
    ledger, suffix = evidence.ledger, evidence.owner.suffix
    secret = names.state_secret(suffix)
    if reading.state is None:
        return missing_state(ledger, secret, has_backups=has_backups)

    @cache
    def backups() -> list[StateVersion]:
        found = list_backups(client, evidence.namespace, suffix)
        return [StateVersion(item.serial, item.resources, item.lineage) for item in found]

    def lineages() -> set[str]:
        started_for = {job.job.annotations.get(keys.STATE_LINEAGE, "") for job in evidence.jobs.finished}
        return (started_for | {item.lineage for item in backups()}) - {""}

    listed = partial(read_addresses, client, evidence.namespace, suffix)
    apply = evidence.jobs.newest("apply")
    return present_state(
        ledger,
        secret,
        reading.state,
        lineages,
        listed,
        evidence.ineffective_destroy,
        backups,
        apply_succeeded=apply is not None and apply.succeeded,
    )


def find_restore(client: Verbs, evidence: Evidence, policy: DeletionPolicy) -> RestoreEvaluation:
    """Evaluate the `captf.io/restore-state` annotation. Call this after `evidence.hold` has been set."""
    request = RestoreFacts(
        annotation=evidence.annotation(keys.RESTORE_STATE),
        last_restored_serial=evidence.status.last_restored_serial or 0,
        deleting=evidence.deleting,
        held=evidence.hold is not None,
        retain=policy == "Retain",
    )
    return evaluate_restore(client, evidence.owner, request, restore_has_run)


def find_ineffective_destroy(jobs: History, read: Callable[[], State | None]) -> str:
    """Return the name of a destroy Job that succeeded without destroying the object's resources, or "".

    Terraform treats a missing state as empty, so a destroy whose state was deleted before the Job read it succeeds and
    leaves a state with a new lineage. If the state lists resources, the state was restored after the destroy. A missing
    state is no evidence, because an interrupted cleanup may have deleted it.
    """
    destroy = jobs.newest("apply", "destroy")
    if destroy is None or not (destroy.op == "destroy" and destroy.succeeded):
        return ""
    recorded = destroy.job.annotations.get(keys.STATE_LINEAGE, "")
    state = read() if recorded else None
    if state is None or (state.lineage == recorded and not state.managed_resources):
        return ""
    return destroy.name


def find_dependents(client: Verbs, evidence: Evidence) -> tuple[Dependent, ...]:
    """List the machines and pools of a cluster on the API server, including terminating ones.

    The watch filter does not apply. Without a cluster name, nothing identifies them and the result is empty.
    """
    if evidence.kind != TERRAFORM_CLUSTER or not evidence.cluster_name:
        return ()
    selector = f"{CLUSTER_NAME}={names.label_value(evidence.cluster_name)}"
    found: list[Dependent] = []
    for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
        with suppress(NotFound):  # An uninstall removes the CRD of a kind without objects at once.
            items = client.list(kind, evidence.namespace, label_selector=selector, metadata_only=True)
            found += (Dependent(kind.kind, name_of(item), is_deleting(item)) for item in items)
    return tuple(found)


def retained_by(secrets: Iterable[Object], *, other_than: str = "") -> str:
    """Return the UID of the object that retained one of the Secrets, ignoring `other_than`, or "" if there is none."""
    uids = (labels_of(secret).get(RETAINED_FROM_UID) for secret in secrets)
    return next((uid for uid in uids if uid and uid != other_than), "")
