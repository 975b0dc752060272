"""Follows a deletion until it ends, waits for a person or times out."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from captf_controllers.advice.classification import classify, problem_conditions
from captf_controllers.api import reasons
from captf_controllers.api.conditions import FALSE
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.capi.machine_problems import deletion_progress
from captf_controllers.capi.node_health import owner_condition
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.delete.preview import Effect, is_left_out
from captf_controllers.cli.delete.selection import Selection
from captf_controllers.cli.election import read_managers
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import INTERVAL
from captf_controllers.cli.why.diagnosis import Diagnosis, age
from captf_controllers.cli.why.findings import diagnose
from captf_controllers.cli.why.layout import as_text
from captf_controllers.json_paths import text_at
from captf_controllers.status.conditions import Conditions
from captf_runtime.client import Forbidden
from captf_runtime.objects import EVENTS_V1, Object, is_deleting, name_of, uid_of
from captf_runtime.resources import status_of

#: In a larger deletion, only the problems of single objects are printed.
_MAX_DETAILED: Final = 10
#: Each poll lists all objects, so a large cluster is polled less often.
_OBJECTS_PER_SECOND: Final = 100
#: The manager writes the event of a destroy in the background, after it has removed the finalizer.
_POLLS_FOR_EVENTS: Final = 5


@dataclass(frozen=True, slots=True)
class Stopped:
    """Why the command stops following an unfinished deletion, and the diagnosis of the object that it waits for."""

    cause: str
    diagnosis: Diagnosis | None


def stopped_manager(connection: Connection) -> str:
    """Return a clause about the manager if none is running, or else ""."""
    managers = read_managers(connection.client, connection.clock.now())
    if managers and all(one.is_down for one in managers):
        return f"the manager is not running: {managers[0].description}"
    return ""


class Follower:
    """Polls the objects of a deletion, and prints each change with `echo`.

    Attributes:
        confirmed: the UIDs of the objects whose destroy is known to have succeeded.
    """

    def __init__(
        self,
        connection: Connection,
        selection: Selection,
        effects: Sequence[Effect],
        echo: Callable[[str], None],
    ) -> None:
        self._connection = connection
        self._selection = selection
        self._echo = echo
        self._titles = {one.uid: Target(one.kind, one.name).short for one in effects}
        self._to_destroy = {one.uid for one in effects if one.action == "destroy"}
        self._remaining = set(self._titles)
        self._printed: dict[str, str] = {}
        self._suspects: set[str] = set()
        self._has_advised = False
        self._started = connection.clock.now()
        self.confirmed: set[str] = set()

    def follow(self, timeout: float) -> Stopped | None:
        """Return None when the object and its Terraform objects are deleted. `timeout` is in seconds."""
        connection, selection = self._connection, self._selection
        deadline = connection.clock.monotonic() + timeout
        while True:
            owner = selection.read_owner(connection.client)
            objects = self._read_objects(owner)
            self._report(owner, objects)
            if owner is None and selection.member:
                return None
            if owner is None and not objects:
                self._wait_for_events()
                return None
            if stopped := self._find_blocker(owner, objects):
                return stopped
            if connection.clock.monotonic() >= deadline:
                first = next(filter(is_deleting, objects), objects[-1] if objects else None)
                return Stopped(f"timed out after {timeout:g} seconds (--timeout)", self._diagnose(first))
            self._advise_on_failure(objects)
            connection.pause(max(INTERVAL, len(objects) / _OBJECTS_PER_SECOND))

    def _read_objects(self, owner: Object | None) -> list[Object]:
        objects = self._selection.read_objects(self._connection.client)
        if owner is None:  # An unknown object belongs to a new owner with the same name.
            return [obj for obj in objects if uid_of(obj) in self._titles]
        self._titles |= {uid_of(obj): Target(obj["kind"], name_of(obj)).short for obj in objects}
        return objects

    # Progress

    def _report(self, owner: Object | None, objects: Sequence[Object]) -> None:
        is_detailed = len(self._titles) <= _MAX_DETAILED
        remaining = set(map(uid_of, objects))
        deleted = sorted(self._titles[uid] for uid in self._remaining - remaining)
        self._remaining = remaining
        if deleted:
            self._read_events()  # An event may expire before a long deletion ends.
            count = f"{len(self._titles) - len(remaining)} of {len(self._titles)}"
            self._print(
                f"Deleted {', '.join(deleted)} ({count})" if is_detailed else f"Deleted {count} objects"
            )
        for obj in objects:
            if is_deleting(obj) or self._selection.member:
                status = classify(obj)
                # `_find_blocker` reports an object that needs a person, if that lasts.
                is_step = status.state in ("running", "waiting") and status.reason != "NotReconciled"
                if status.state == "failed" or (is_detailed and is_step):
                    title = self._titles[uid_of(obj)]
                    self._print_change(title, f"{title} {status.state}: {status.summary}")
        if owner is not None and owner_condition(owner, "Deleting").get("status") != FALSE:
            self._print_change("owner", " ".join(deletion_progress(owner)))
        if stopped_manager(self._connection):
            self._print_change("manager", "The manager is not running, so the deletion waits.")

    def _print_change(self, subject: str, text: str) -> None:
        if text and self._printed.get(subject) != text:
            self._printed[subject] = text
            self._print(text)

    def _print(self, text: str) -> None:
        self._echo(f"{age(self._connection.clock.now() - self._started):>6}  {one_line(text)}")

    # Waits for a person

    def _find_blocker(self, owner: Object | None, objects: Sequence[Object]) -> Stopped | None:
        selection = self._selection
        if owner is not None and (pause := selection.find_pause(self._connection.client, owner)):
            return Stopped(
                f"the deletion waits while {pause}", self._diagnose(objects[-1] if objects else None)
            )
        is_last_step = any(obj["kind"] == TERRAFORM_CLUSTER.kind and is_deleting(obj) for obj in objects)
        if is_last_step and (left_out := next(filter(is_left_out, objects), None)):
            cause = f"the deletion waits until you delete {left_out['kind']} {name_of(left_out)} with kubectl"
            return Stopped(cause, self._diagnose(objects[-1]))
        # The conditions can lag behind a deletion or a user's correction, so one observation is not enough.
        earlier = self._suspects
        self._suspects = {uid_of(obj) for obj in objects if self._needs_person(obj)}
        for obj in objects:
            if uid_of(obj) in earlier and uid_of(obj) in self._suspects:
                diagnosis = self._diagnose(obj)
                if diagnosis is not None and not _continues_by_itself(diagnosis):
                    return Stopped(f"the deletion of {obj['kind']} {name_of(obj)} waits for you", diagnosis)
                break
        return None

    def _needs_person(self, obj: Object) -> bool:
        status = classify(obj)
        if not self._selection.member:
            return is_deleting(obj) and status.needs_person
        # A live pool can have problems that do not stop its Jobs, such as the failed instance of this member.
        conditions = Conditions.of(status_of(obj, WorkspaceStatus).conditions)
        blocking = {one.reason for one in problem_conditions(conditions, "", deleting=True)}
        return status.state == "paused" or (status.needs_person and status.reason in blocking)

    def _advise_on_failure(self, objects: Sequence[Object]) -> None:
        """Print the diagnosis of the first object whose Job has failed. Others usually fail for the same reason.

        The controller retries the Job, so the command keeps following. But a cause such as wrong credentials lasts
        until a person corrects it.
        """
        if self._has_advised:
            return
        deleted = (obj for obj in objects if is_deleting(obj) or self._selection.member)
        failed = next((obj for obj in deleted if classify(obj).state == "failed"), None)
        if diagnosis := self._diagnose(failed):
            self._has_advised = True
            self._echo(f"\n{as_text(diagnosis)}")

    def _diagnose(self, obj: Object | None) -> Diagnosis | None:
        if obj is None:
            return None
        member = self._selection.name if self._selection.member else ""
        return diagnose(Inspection(self._connection, obj), member)

    # Events

    def _read_events(self) -> None:
        selector = f"reason={reasons.EVENT_DESTROYED}"
        with suppress(Forbidden):
            events = self._connection.client.list(
                EVENTS_V1, self._selection.namespace, field_selector=selector
            )
            self.confirmed.update(text_at(event, "regarding", "uid") for event in events)

    def _wait_for_events(self) -> None:
        for _ in range(_POLLS_FOR_EVENTS):
            if self._to_destroy <= self.confirmed:
                return
            self._connection.pause(INTERVAL)
            self._read_events()


def _continues_by_itself(diagnosis: Diagnosis) -> bool:
    """Return whether the controller's next step is due, or only waits for the end of a Job."""
    return all(one.due or one.code in ("JobRunning", "RunLeaseLive") for one in diagnosis.findings)
