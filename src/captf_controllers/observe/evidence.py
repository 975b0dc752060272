"""The evidence about one object, which `observer` reads from the API server. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final, cast

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import causes, names, reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.definitions import RESOURCES
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import MUTABLE_KINDS, workload_kind
from captf_controllers.api.labels import CLUSTER_NAME, RETAINED_FROM_UID
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import DeletionPolicy, WorkspaceSpec, WorkspaceStatus
from captf_controllers.capi.node_health import node_became_ready
from captf_controllers.capi.owners import Owners
from captf_controllers.identity.credentials import REFUSALS
from captf_controllers.jobs import summaries
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.history import History
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.stuck import StopSignals
from captf_controllers.ledger import storage
from captf_controllers.ledger.encoding import annotations_to_remove
from captf_controllers.ledger.model import Ledger
from captf_controllers.migrations.status_fields import with_typed_fields
from captf_controllers.observe.holds import StateHold
from captf_controllers.observe.previous import FailedJob, read_previous
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.state.lock import Lock, LockKind
from captf_controllers.state.parsing import State
from captf_controllers.state.restore import RestoreEvaluation, StateEdit, parse_edit
from captf_controllers.status.conditions import without_earlier_deletion
from captf_controllers.status.observation import Observation
from captf_runtime.objects import (
    Object,
    annotations_of,
    creation_timestamp_of,
    is_deleting,
    kind_name_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources import spec_of, status_of


class Subject(Owner):
    """The kind, namespace, name and UID of the object that messages and suggested commands refer to."""

    @property
    def finalizer(self) -> str:
        return finalizer_of(self.kind)

    @property
    def details(self) -> str:
        """The last sentence of a message about a wait: the command that prints all recovery options."""
        return f"Details: captf why {RESOURCES[self.kind].short_names[0]}/{self.name} -n {self.namespace}"

    def command(self, verb: str, change: str) -> str:
        """Return a kubectl command for this object that a user can paste into a shell."""
        return kubectl(verb, self.kind.lower(), self.namespace, self.name, change)


@dataclass(frozen=True, slots=True)
class Dependent:
    """A machine or pool that a TerraformCluster waits for."""

    kind: str
    name: str
    deleting: bool = True
    #: It has an owner reference to a Machine or MachinePool.
    owned: bool = True


#: A drain counts as blocked after this time, after which Cluster API also reports the deletion of a Machine as stuck.
BLOCKED_DRAIN_MINUTES: Final = 15
TERMINATING: Final = causes.NAMESPACE_TERMINATING
NO_INPUTS: Final = reasons.DURABLE_INPUTS_MISSING
TOO_LARGE: Final = reasons.INPUTS_TOO_LARGE
#: The blockers with which a machine or a pool holds its own destroy. Each is also the cause of `Deleting`.
DESTROY_HOLDS: Final = (causes.SHARED_INSTANCE, causes.UNANSWERED_CREATION)


def credentials_blocker(condition: Observation) -> Blocker:
    """Return the blocker for a credential condition that is not True, such as `IdentityAllowed`."""
    detail = f"{condition.type} is {condition.status} ({condition.reason})"
    if condition.message:
        detail += f": {condition.message}"
    return Blocker(
        causes.NO_CREDENTIALS, detail, refusal=condition.message if condition.reason in REFUSALS else None
    )


def missing_inputs_blocker(owner: Owner) -> Blocker:
    """Return the blocker for a Job that cannot be rendered because the durable and applied inputs are missing."""
    return Blocker(NO_INPUTS, ", ".join(record_names(owner)), delays.RETRY.cap)


def record_names(owner: Owner) -> tuple[str, str]:
    """Return the names of the object's durable inputs Secret and applied inputs Secret."""
    return names.durable_inputs_secret(owner.kind, owner.name), names.applied_inputs_secret(
        owner.kind, owner.name
    )


@dataclass(kw_only=True)
class Evidence:
    """A cluster, machine or pool, together with the Jobs, Secrets and Leases that have been read for it so far."""

    obj: Object
    now: datetime
    owners: Owners = field(default_factory=Owners)
    #: Only the copies on the object itself until `storage.load` has read the Secrets.
    ledger: Ledger = field(init=False)
    jobs: History = field(default_factory=History)
    lock: Lock | None = None
    #: The machines and pools of a cluster, or None if they have not been listed yet.
    dependents: tuple[Dependent, ...] | None = None
    #: The name of a destroy Job that succeeded on a different state than the one it was started for.
    ineffective_destroy: str = ""
    #: Whether `ineffective_destroy` has been determined. A reconcile ends before that during a pause, for example.
    is_destroy_checked: bool = False
    #: None if the state is missing, unreadable or not read yet.
    state: State | None = None
    #: The UID of an earlier object with the same name, if the Secrets were retained by that object.
    retained_by: str = ""
    state_hold: StateHold | None = None
    restore: RestoreEvaluation = field(default_factory=RestoreEvaluation)
    side_effect: SideEffect | None = None
    namespace_terminating: bool = False
    #: The metadata of the state Secrets, whether or not the state is readable.
    state_secrets: Sequence[Object] = ()
    #: The metadata of the backup Secrets. They are listed only if the state is missing or unreadable.
    backup_secrets: Sequence[Object] = ()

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
        status = cast(WorkspaceStatus, status_of(obj, RESOURCES[kind].status or WorkspaceStatus))
        self.status = with_typed_fields(obj, status)
        self.previous = read_previous(obj, self.status)
        if self.previous.deletion is None:
            self.status = without_earlier_deletion(self.owner, self.status)
        self.ledger = storage.from_object(self.owner, obj, state_checked=self.previous.state_checked)

    def annotation(self, key: str) -> str | None:
        # `annotations_of` would copy all annotations, and a reconcile calls this about 25 times.
        annotations: dict[str, str] = self.obj["metadata"].get("annotations") or {}
        return annotations.get(key)

    @property
    def cluster_name(self) -> str:
        return self.owners.cluster_name or labels_of(self.obj).get(CLUSTER_NAME, "")

    @property
    def paused(self) -> bool:
        """True if the object's Cluster or its own annotation pauses it."""
        return self.owners.pausing_cluster is not None or self.annotation(keys.PAUSED) is not None

    @property
    def external(self) -> bool:
        """True if another controller manages the object's infrastructure."""
        return keys.MANAGED_BY in annotations_of(self.obj)

    @property
    def foreign_lock(self) -> Lock | None:
        """The state lock, if it is held by a process that is not a Job of the object."""
        return self.lock if self.lock is not None and self.lock.kind is LockKind.FOREIGN else None

    @property
    def state_locked(self) -> bool:
        """True if a state exists and has a foreign lock."""
        return self.state is not None and self.foreign_lock is not None

    @property
    def apply_stays_due(self) -> bool:
        """True if an earlier apply was incomplete, so that one is due even if the inputs match the state."""
        has_job = self.jobs.newest("apply") is not None
        return self.jobs.last_apply_failed or self.ledger.needs_another_apply(
            self.state_hash, has_apply_job=has_job
        )

    @property
    def outputs_may_be_outdated(self) -> bool:
        """True after an incomplete apply, unless a successful check is known to be newer.

        Such an apply drops the list of missing resources from the state, but can keep the outputs that omit them.
        """
        if self.ledger.durable is not None and self.ledger.durable.unconfirmed_apply:
            return True  # Its Job was deleted unread, so the last run may be a check from before it.
        run = self.status.last_run
        was_checked = (
            run is not None and run.operation in BACKGROUND and bool(run.steps) and run.error is None
        )
        return not was_checked and (self.apply_stays_due or self.jobs.failures("apply").n > 0)

    @property
    def secrets(self) -> list[Object]:
        """The inputs, state and backup Secrets that have been read."""
        return [*self.ledger.secrets, *self.state_secrets, *self.backup_secrets]

    @property
    def destroy_succeeded(self) -> bool:
        """True if the object is terminating and a destroy Job has destroyed its resources."""
        if not self.deleting or self.ineffective_destroy:
            return False
        newest = self.jobs.newest("apply", "destroy")
        if newest is None:  # The Jobs are deleted, and an earlier cleanup failed to remove the finalizer.
            return self.previous.destroy_succeeded
        return newest.op == "destroy" and newest.succeeded

    def stop_signals(self, policy: DeletionPolicy) -> StopSignals:
        """Return the facts about a deletion that can stop the object's active Job. The object is not paused."""
        if not self.deleting:
            return StopSignals()
        failed = find_failed_destroy(self.jobs, self.previous.failed_destroy, self.ineffective_destroy)
        return StopSignals(
            deleting=True,
            retain=policy == "Retain",
            abandon=self.annotation(keys.ABANDON_INFRASTRUCTURE) == self.uid,
            destroy_failed=failed is not None and failed.permits_abandon,
        )

    @property
    def push_pending(self) -> bool:
        """True if the restore after a `captf state push` is pending or failed, so the stored state is outdated."""
        wanted = self.annotation(keys.RESTORE_STATE)
        return bool(wanted) and wanted == self.annotation(keys.PUSHED_STATE)

    @property
    def state_edit(self) -> StateEdit | None:
        """The edit of the state that a user requests. A restore takes precedence, unless the deletion ignores it."""
        if self.annotation(keys.RESTORE_STATE) and (self.state_hold is not None or not self.deleting):
            return None
        return parse_edit(self.annotation(keys.STATE_EDIT))

    @property
    def requested_backup(self) -> str:
        """The serial of the backup that a restore request or an edit names, as the user wrote it, or ""."""
        edit = self.state_edit
        return str(edit.serial) if edit else self.annotation(keys.RESTORE_STATE) or ""

    def edit_ends_backoff(self, op: str) -> bool:
        """Return whether the operation has not been attempted since a user edited the state."""
        pending = self.restore.start
        if op == "destroy" and pending and pending.edit:
            return pending.serial != self.status.last_restored_serial
        return self.jobs.edited_after_failure(op)

    @property
    def provisioned(self) -> bool:
        return bool(self.status.initialization and self.status.initialization.provisioned)

    @property
    def has_adopted_state(self) -> bool:
        """Whether the object may adopt a state, and has one that none of its own Jobs has applied."""
        was_applied = bool(self.state_hash) or self.ledger.applied is not None
        return bool(self.spec.adopt_retained_state) and was_applied and self.jobs.newest("apply") is None

    @property
    def last_check_started(self) -> datetime | None:
        """The creation time of the newest successful check that still has a Job. It has read the resources later."""
        checks = filter(None, map(self.jobs.newest_success, BACKGROUND))
        return max((one.job.created for one in checks), default=None)

    def became_ready_after_check(self, machine: Object) -> bool:
        """Return whether a Machine's Node became Ready after the last successful check, and is still Ready."""
        checked = self.last_check_started or self.status.last_refresh
        became_ready = node_became_ready(machine)
        return became_ready is not None and (checked is None or checked <= became_ready)

    @property
    def state_hash(self) -> str:
        """The hash of the inputs that produced the state, or "" if no apply has succeeded."""
        return self.state.inputs_hash if self.state is not None else ""

    @property
    def destroy_confirmed(self) -> bool:
        """Whether a user has confirmed that the deletion is meant to destroy the infrastructure."""
        return self.annotation(keys.DESTROY_INFRASTRUCTURE) == self.uid or self.missing_allowed

    @property
    def missing_allowed(self) -> bool:
        """Whether a user has also allowed the destroy to treat the resources that it cannot find as deleted."""
        return self.annotation(keys.DESTROY_INFRASTRUCTURE) == self.uid + keys.ALLOW_MISSING

    def confirms(self, hold: StateHold | None) -> bool:
        """Return True if a user has confirmed that an apply Job of unknown outcome left no untracked resources.

        `hold` names that Job.
        """
        return hold is not None and bool(hold.job) and self.annotation(keys.CONFIRM_NO_RESOURCES) == hold.job

    def override_command(self, hold: StateHold) -> str:
        """Return the kubectl command that unblocks the object by removing the annotation `hold.annotation`.

        That annotation is the only evidence of an earlier apply. If it is `captf.io/applied-as`, the command also
        removes the annotations about an unfinished apply.
        """
        removed = annotations_to_remove(self.ledger.marks, hold.annotation)
        return self.owner.command("annotate", " ".join(f"{key}-" for key in removed))


def find_failed_destroy(jobs: History, recorded: FailedJob | None, ineffective: str) -> FailedJob | None:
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
    elif recorded is not None and recorded.name == job.name and (job.is_reread or not job.is_new):
        return recorded
    else:
        failure = summaries.apply_observation(job)
    return FailedJob.of(failure) if failure else None


def retained_by(secrets: Iterable[Object], *, other_than: str = "") -> str:
    """Return the UID of the object that retained one of the Secrets, ignoring `other_than`, or "" if there is none."""
    uids = (labels_of(secret).get(RETAINED_FROM_UID) for secret in secrets)
    return next((uid for uid in uids if uid and uid != other_than), "")
