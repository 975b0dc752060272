"""Reads everything about one object at once for `captf`: the evidence, and its pods, Leases and backups.

`observer` reads the evidence, as in the controller. If the user may not read something, that part is omitted and the
denied request is recorded, so that the output is never based on a guess.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Literal, TypeVar

from captf_controllers.api import labels, names
from captf_controllers.capi.owners import Owners, find_owners
from captf_controllers.cli.connection import Connection, permission
from captf_controllers.cli.snapshot import Snapshot
from captf_controllers.cli.target import Target
from captf_controllers.deletion.cause import observe_deletion_cause
from captf_controllers.deletion.facts import Facts, checked_state, gather_facts
from captf_controllers.deletion.kept import find_kept
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.stranded import find_stranded_pod
from captf_controllers.jobs.stuck import decide_stop, never_started
from captf_controllers.jobs.views import JobView, list_pods, newest_pod
from captf_controllers.observe import observer
from captf_controllers.observe.config import read_accepted, resolve_config
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.holds import CheckedState
from captf_controllers.state.backups import BackupSet, list_backups, verify_backup
from captf_controllers.state.lock import read_lock
from captf_controllers.state.parsing import StateReading
from captf_controllers.status.conditions import Conditions, legible
from captf_controllers.status.observation import stored_observations
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import EVENTS_V1, Kind, Object, has_finalizer, parse_time

T = TypeVar("T")


class Inspection(Evidence):
    """A read-only snapshot of an object and its related resources.

    An attribute is None or empty if the user may not read its source.
    """

    @classmethod
    def of(cls, connection: Connection, target: Target) -> Inspection:
        return cls(connection, connection.get(target))

    def __init__(self, connection: Connection, obj: Object, snapshot: Snapshot | None = None) -> None:
        """Read the related resources. The inspections of many objects should share a `snapshot`."""
        self.connection = connection
        client = snapshot or connection.client
        clock = connection.clock
        super().__init__(obj=obj, now=clock.now())
        self.client, self.subject, self.suffix = client, self.owner, self.owner.suffix
        #: The permissions that the user lacks, such as `list secrets in namespace team-a`.
        self.not_read: tuple[str, ...] = ()
        self._of_cluster: dict[Kind, list[Object]] = {}
        #: The stored conditions. `recorded_conditions` adds the details in `status.conditionFacts`.
        self.conditions = Conditions.of(self.status.conditions)
        self.recorded_conditions = stored_observations(self.status)
        owner, namespace, attempt = self.owner, self.namespace, self._attempt
        self.title, self.short = (
            f"{owner.kind} {namespace}/{owner.name}",
            f"{owner.kind.lower()} {owner.name}",
        )
        self.held_by_captf = has_finalizer(obj, owner.finalizer)
        self.owners = attempt(lambda: find_owners(client, self.kind, obj)) or Owners()
        cluster = self.owners.terraform_cluster
        accepted = attempt(lambda: read_accepted(client, obj, cluster))
        self.config = resolve_config(
            self.spec,
            self.status,
            cluster,
            drift_default=0.0,
            accepted=accepted,
            possible_clusters=self.owners.possible_clusters,
        )
        attempt(lambda: observer.observe_jobs(client, client, self))
        self.active = active = self.jobs.active
        self.pods = (attempt(lambda: list_pods(client, namespace, active.name)) if active else None) or ()
        self.pod = newest_pod(self.pods)
        attempt(lambda: observer.observe_ledger(client, self))
        self.reading = reading = attempt(lambda: observer.observe_state(client, self))
        self.kept = kept = attempt(lambda: find_kept(client, owner))
        self.backups = attempt(lambda: list_backups(client, namespace, owner.suffix))
        self.lease = attempt(Leases(client, owner, self.cluster_name, clock).live)
        #: A pod that its Node has not stopped: one of the active Job, or of the holder of the run lease.
        self.stranded_pod = self.lease.stranded if self.lease else None
        if active is not None:
            self.stranded_pod = find_stranded_pod(active.name, self.pods, self.now)
        self.lock = attempt(lambda: read_lock(client, owner))
        attempt(lambda: observe_deletion_cause(client, connection.client, self))
        with suppress(Forbidden):
            self.namespace_terminating = observer.is_namespace_terminating(client, namespace)
        #: The names of complete backups that do not match their digest. Checked only if the state is unreadable.
        self.damaged = (attempt(self._damaged) if reading and self.state is None else None) or ()
        #: The inputs of the deletion decision. For a live object, those that would apply if it were deleted now.
        self.checked_state: CheckedState | None = None
        self.facts = attempt(lambda: self._facts(reading)) if reading and kept and not self.not_read else None

    def _attempt(self, read: Callable[[], T]) -> T | None:
        try:
            return read()
        except Forbidden as error:
            self.not_read = tuple(dict.fromkeys((*self.not_read, permission(error))))
            return None

    def _damaged(self) -> list[str]:
        sets = [item for item in self.backups or () if item.complete and item.digest]
        return [item.name for item in sets if not verify_backup(self.client, self.namespace, item)]

    def _facts(self, reading: StateReading) -> Facts:
        observer.observe_last_destroy(self.client, self)
        self.dependents = observer.find_dependents(self.client, self)
        if not self.retained_by:
            hold = observer.find_hold(self.client, self, reading)
            self.state_hold = None if self.confirms(hold) else hold
        self.checked_state = checked_state(self, self.state_hold)
        if self.state_hold is not None or self.state_edit:
            self.restore = observer.find_restore(self.client, self, self.config.deletion_policy)
        return gather_facts(self, self.config.deletion_policy, self.config.jobs.failed_limit)

    @property
    def unconfirmed_job(self) -> str:
        """The name of the apply Job whose outcome is unknown, even if the controller has not recorded it yet."""
        return self.ledger.unfinished.unknown_job

    @property
    def ranked_backups(self) -> list[BackupSet]:
        """All backups, newest first. An edit that never became the state comes last."""
        ranked = list(self.backups or ())
        if observed := self.status.observed_state_serial:
            ranked.sort(key=lambda item: item.serial > observed and not item.source_job)
        return ranked

    @property
    def complete_serials(self) -> tuple[int, ...]:
        """The serials (state version numbers) of the `ranked_backups` that are complete and undamaged."""
        whole = [item for item in self.ranked_backups if item.complete and item.name not in self.damaged]
        return tuple(dict.fromkeys(item.serial for item in whole))

    def retry_at(self, op: str) -> datetime | None:
        """Return when the backoff after a failed Job of this operation ends, or None if there is none."""
        return self.jobs.retry_at(op, self.config.jobs.failed_limit)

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

    def objects_of_cluster(self, kind: Kind) -> list[Object]:
        """Return the cluster's objects of a kind, or none if its CRD was deleted or the user may not list them."""
        if kind not in self._of_cluster:
            self._of_cluster[kind] = self._list_of_cluster(kind)
        return self._of_cluster[kind]

    def _list_of_cluster(self, kind: Kind) -> list[Object]:
        selector = f"{labels.CLUSTER_NAME}={names.label_value(self.cluster_name)}"
        with suppress(NotFound):
            found = self._attempt(lambda: self.client.list(kind, self.namespace, label_selector=selector))
            return found.items if found else []
        return []
