"""Read an object together with its Jobs, Secrets and Leases, without changing anything.

The facts of a deletion are gathered with the controller's own functions. If the user may not read something, that part
is omitted and the missing permission is recorded, so that the output is never based on a guess.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Literal, TypeVar

from captf_controllers.api import annotations as keys
from captf_controllers.api.labels import CLUSTER_NAME
from captf_controllers.cli.connection import Connection, permission
from captf_controllers.cli.target import Target
from captf_controllers.deletion.cleanup import KeptSecrets, find_kept
from captf_controllers.jobs.history import History
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.outcomes import collect_finished
from captf_controllers.jobs.stuck import decide_stop, never_started
from captf_controllers.jobs.views import JobView, active_job, list_jobs, list_pods, newest_pod
from captf_controllers.ledger import storage
from captf_controllers.observe.deletion_cause import find_side_effect
from captf_controllers.observe.evidence import (
    Evidence,
    Facts,
    find_dependents,
    find_hold,
    find_ineffective_destroy,
    find_restore,
    gather_facts,
    retained_by,
)
from captf_controllers.observe.owners import Owners, find_owners
from captf_controllers.reconcile.config import read_accepted, resolve_config
from captf_controllers.state.backups import list_backups, verify_backup
from captf_controllers.state.lock import read_lock
from captf_controllers.state.parsing import StateReading
from captf_controllers.state.reader import read_state
from captf_controllers.status.conditions import Conditions, legible
from captf_controllers.status.observation import stored_observations
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import (
    EVENTS_V1,
    NAMESPACE,
    Object,
    annotations_of,
    has_finalizer,
    is_deleting,
    labels_of,
    parse_time,
)

T = TypeVar("T")


class Inspection(Evidence):
    """A read-only snapshot of an object and its related resources.

    An attribute is None or empty if the user may not read its source. ``not_read`` lists the missing permissions.
    """

    @classmethod
    def of(cls, connection: Connection, target: Target) -> Inspection:
        return cls(connection, connection.get(target))

    def __init__(self, connection: Connection, obj: Object) -> None:
        self.connection, client, clock = connection, connection.client, connection.clock
        super().__init__(obj=obj, now=clock.now())
        self.client, self.subject, self.suffix = client, self.owner, self.owner.suffix
        self.not_read: tuple[str, ...] = ()
        #: The stored conditions. `recorded_conditions` adds the details in `status.conditionFacts`.
        self.conditions = Conditions.of(self.status.conditions)
        self.recorded_conditions = stored_observations(self.status)
        owner, namespace, attempt = self.owner, self.namespace, self._attempt
        self.title, self.short = (
            f"{owner.kind} {namespace}/{owner.name}",
            f"{owner.kind.lower()} {owner.name}",
        )
        self.external = keys.MANAGED_BY in annotations_of(obj)
        self.held_by_captf = has_finalizer(obj, owner.finalizer)
        self.owners = attempt(lambda: find_owners(client, self.kind, obj)) or Owners()
        self.cluster_name = labels_of(obj).get(CLUSTER_NAME, "") or self.owners.cluster_name
        cluster = self.owners.terraform_cluster
        accepted = attempt(lambda: read_accepted(client, obj, cluster))
        self.config = resolve_config(self.spec, self.status, cluster, drift_default=0.0, accepted=accepted)
        self.paused = self.owners.pausing_cluster is not None or keys.PAUSED in annotations_of(obj)
        views = attempt(lambda: list_jobs(client, namespace, owner.kind, owner.name, uid=owner.uid)) or ()
        self.active = active = active_job(views)
        finished = attempt(lambda: collect_finished(client, views)) or ()
        self.jobs = History(views, finished, active, self.status.failures or ())
        self.pods = (attempt(lambda: list_pods(client, namespace, active.name)) if active else None) or ()
        self.pod = newest_pod(self.pods)
        self.ledger = (
            attempt(lambda: storage.load(client, self.ledger, job_running=active is not None)) or self.ledger
        )
        self.reading = reading = attempt(lambda: read_state(client, namespace, owner.suffix))
        self.state = reading.state if reading is not None else None
        self.kept = kept = attempt(lambda: find_kept(client, owner))
        self.backups = attempt(lambda: list_backups(client, namespace, owner.suffix))
        self.lease = attempt(Leases(client, owner, self.cluster_name, clock).live)
        self.lock = attempt(lambda: read_lock(client, owner))
        self.side_effect = attempt(lambda: find_side_effect(client, client, self, self.owners))
        with suppress(Forbidden, NotFound):
            self.namespace_terminating = is_deleting(client.get(NAMESPACE, namespace, metadata_only=True))
        #: The names of complete backups that do not match their digest. Checked only if the state is unreadable.
        self.damaged = (attempt(self._damaged) if reading and self.state is None else None) or ()
        #: The input of the deletion decision. For a live object, the facts that would apply if it were deleted now.
        self.facts = (
            attempt(lambda: self._facts(reading, kept)) if reading and kept and not self.not_read else None
        )

    def _attempt(self, read: Callable[[], T]) -> T | None:
        try:
            return read()
        except Forbidden as error:
            self.not_read = tuple(dict.fromkeys((*self.not_read, permission(error))))
            return None

    def _damaged(self) -> list[str]:
        sets = [item for item in self.backups or () if item.complete and item.digest]
        return [item.name for item in sets if not verify_backup(self.client, self.namespace, item)]

    def _facts(self, reading: StateReading, kept: KeptSecrets) -> Facts:
        self.ineffective_destroy = find_ineffective_destroy(self.jobs, lambda: self.state)
        self.dependents = find_dependents(self.client, self)
        self.has_secrets = bool(kept.states or kept.backups or kept.inputs)
        stored = self.state.secrets if self.state else (*kept.states, *kept.backups)
        self.retained_by = retained_by([*self.ledger.secrets, *stored], other_than=self.uid)
        if not self.retained_by:
            hold = find_hold(self.client, self, reading, has_backups=bool(kept.backups))
            self.hold = None if self.confirms(hold) else hold
        if self.hold is not None:
            self.restore = find_restore(self.client, self, self.config.deletion_policy)
        return gather_facts(self, self.config.deletion_policy, self.config.jobs.failed_limit)

    @property
    def unconfirmed_job(self) -> str:
        """The name of the apply Job whose outcome is unknown, even if the controller has not recorded it yet."""
        return self.ledger.unfinished.unknown_job

    @property
    def complete_serials(self) -> tuple[int, ...]:
        """The serials (state version numbers) that have a complete and undamaged backup, newest backup first."""
        whole = [item for item in self.backups or () if item.complete and item.name not in self.damaged]
        return tuple(dict.fromkeys(item.serial for item in whole))

    def stops_active_job(self, request: Literal["abandon", "retain"]) -> bool:
        """Return whether the controller stops the active Job of a terminating object if a user makes this request."""
        if self.active is None or self.paused or self.external or not self.deleting:
            return False
        signals = replace(self.stop_signals(self.config.deletion_policy), **{request: True})
        stop = decide_stop(self.active, self.pods, self.now, signals)
        return stop is not None and (stop.cause == "Unwanted" or stop.could_not_start)

    @property
    def destroy_has_begun(self) -> bool:
        """True if the active Job is a destroy that may already have destroyed resources."""
        job = self.active
        return job is not None and job.op == "destroy" and not never_started(job, self.pods)

    def latest_progress_line(self, job: JobView) -> str:
        """Return the Job's latest progress line about a slow resource, from its `RunWaiting` events."""
        lines = [(job.created, "")]  # Older events belong to an earlier Job with the same name.
        with suppress(Forbidden):
            for event in self.client.list(EVENTS_V1, job.namespace, label_selector=f"job-name={job.name}"):
                if event.get("reason") == "RunWaiting" and event.get("eventTime"):
                    lines.append((parse_time(event["eventTime"]), str(event.get("note", ""))))
        return legible(max(lines)[1])
