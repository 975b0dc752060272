"""Write the status of an object for the handlers of an operator.

Three rules decide the result. Values are compared as the status type reads them.

1. An operator's own writes are never another writer's, however they were sent and whether or not a response arrived.
2. A call that raised has stored nothing, as far as its caller can see. Only a returned result is kept for a retry.
3. Lists are merged only with a change by someone else.

The *current* status is the stored one plus the unsaved results. Each step holds the lock of the object:

1. A handler starts with the current status. It has *seen* that status, and *expects* to find it again.
2. Each write of the operator is applied to the status that every running handler expects. A difference between the
   expected and the current status is therefore the change of another writer.
3. When the handler passes or returns a status, the pure function `next_status` computes the status to store.
4. The patch is conditional on the resourceVersion. After a conflict, the object is read again and step 3 is repeated.
5. A request that failed may have been stored. The next version of the object shows whether step 2 applies to it.
6. After a temporary error, a returned result becomes unsaved, and `FailedWrites` stores it later.
"""

from __future__ import annotations

import re
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from captf_runtime.client import ApiError, ContextClient, Invalid, NotFound, retry_on_conflict
from captf_runtime.objects import Object, compare_resource_versions, resource_version_of, uid_of
from captf_runtime.operator.condition_record import record_of
from captf_runtime.operator.conditions import ConditionEdit, SetConditions
from captf_runtime.operator.failures import is_temporary
from captf_runtime.operator.live_reads import read_live
from captf_runtime.operator.status_merge import Merge, fields_of, next_status, read, undone, written
from captf_runtime.operator.status_patch import patch_status
from captf_runtime.operator.target import Target
from captf_runtime.resources import ObjectShapeError
from captf_runtime.resources.conversion import RETURNED_CONDITIONS
from captf_runtime.resources.encoding import FieldPath, all_fields, changed_paths, value_at, with_paths


class StatusWriter:
    """Writes the status of one object for one call of a handler. It does nothing for a kind without a status.

    Attributes:
        obj: The newest version of the object that the operator knows.
        published: The fields that the handler has written. Each write restores and extends them.
        contested: Whether another writer changed a field that the handler changed too.
    """

    def __init__(self, target: Target, client: ContextClient, obj: Object, published: set[FieldPath]) -> None:
        self._target, self._state, self._client = target, target.state, client
        self._kind: Any = target.registration.kind
        self._has_status = target.registration.has_status
        self.obj, self.published, self.contested = obj, published, False
        self._uid, self._generation = uid_of(obj), obj["metadata"].get("generation", 0)
        self._stored = self._seen = self._expected = read(self._kind, obj) if self._has_status else {}

    def start(self) -> Object:
        """Return the object to pass to the handler, with the current status."""
        obj = self.obj
        if not self._has_status:
            return obj
        with self._state.lock:
            if not self.advance(obj):
                self.refresh()
            self._state.writers = [*map(weakref.ref, [*self._state.running_writers(), self])]
            self._seen = self._expected = self._current()
            if self.obj is obj and not self._state.unsaved:
                return obj
            return obj | {"status": written(self._kind, self.obj, self._stored, self._seen)}

    def write(self, status: object, conditions: SetConditions, *, keep: bool = False) -> None:
        """Write a status and conditions. `keep` marks a handler's result, which a temporary error makes unsaved."""
        if not self._has_status:
            return
        with self._state.lock:
            edit = ConditionEdit(self._target, self._seen, status, conditions, self.published)
            wanted = self._seen if status is None else all_fields(status)
            changed = {*changed_paths(fields_of(self._seen), fields_of(wanted))}
            published = {path for path in self.published if status is not None and path[0] != "conditions"}
            self.published |= changed | {("conditions", type_) for type_ in edit.entries}
            self._store(partial(next_status, wanted, changed, published), edit, status, keep)
            self._seen = wanted | {RETURNED_CONDITIONS: record_of(self._seen)}
            # A removed key is forgotten, so that a map with changing keys does not accumulate paths.
            self.published -= {path for path in changed | published if value_at(wanted, path) is None}

    def _store(self, change: Callable[..., Object], edit: ConditionEdit, status: object, keep: bool) -> None:
        merge = Merge()

        def decide() -> Object:
            merge.contested, merge.overwritten = False, set()
            return edit.applied_to(change(self._expected, self._current(merge), merge), self._generation)

        def attempt() -> None:
            expected = self._expected
            while True:
                result = decide()
                try:
                    sent = written(self._kind, self.obj, self._stored, result, status)
                    request = partial(patch_status, self._client, self._target, self.obj, sent)
                    self.send(request, sent, from_client=False)
                    break
                except (Invalid, ObjectShapeError) as error:
                    # A merged list may repeat a key or be too long. That must not discard the handler's result.
                    rejected = {*re.findall(r"status\.([\w-]+)", str(error))} or {*result}
                    if not merge.contested or rejected <= merge.atomic:
                        raise
                    merge.atomic |= rejected
            if not keep:  # The handler expects its own values as they were stored, but no entries of others.
                self._expected = Merge().of(result, self._stored, change(expected, expected, Merge()))

        try:
            self.write_to_latest(attempt)
        except Exception as error:
            if keep and is_temporary(error):
                self._record_write(self._current(), unsaved=(self._stored, decide()))
                if not self._state.repeats_removal:
                    self._target.repeat_write(self._store_unsaved)
                self._report(edit, merge)
            raise
        self._report(edit, merge)

    def _report(self, edit: ConditionEdit, merge: Merge) -> None:
        edit.remember(self._current())
        self.contested |= merge.contested
        if merge.overwritten:
            paths = ", ".join(sorted(".".join(("status", *path)) for path in merge.overwritten))
            note = f"Another writer changed {paths} at the same time. The operator stored the value of its own handler."
            recorder = self._target.dependencies.recorder
            recorder.emit(self.obj, "Warning", "StatusOverwritten", "Reconcile", note)

    def _store_unsaved(self) -> None:
        try:
            if self._state.unsaved:
                self.write(None, SetConditions({}), keep=True)
        except Exception as error:
            if not is_temporary(error) and self._uid == self._state.uid:
                self._record_write(self._current())  # A rejected result is dropped.
            raise

    def send(self, request: Callable[[], Object], status: Object | None, *, from_client: bool) -> None:
        """Send a request that stores this status, or an unknown one. The caller must hold the lock.

        Only a request of `run.client` lacks the unsaved results. It is newer, so its values replace theirs.
        """
        state, before, current = self._state, self._stored, self._current()
        try:
            stored = request()
        except ApiError as error:
            if not 400 <= error.code < 500:
                state.unconfirmed = (resource_version_of(self.obj), before, status)
            raise
        if stored is not self.obj:
            state.unconfirmed = None
            self.advance(stored)
        unsaved = None
        if from_client and state.unsaved:
            paths = [*changed_paths(before, self._stored)]
            base, result = (with_paths(each, self._stored, paths) for each in state.unsaved)
            unsaved = (base, result)  # The write of the result must still detect the changes of others.
        self._record_write(current, unsaved)

    def _current(self, merge: Merge | None = None) -> Any:
        unsaved = self._state.unsaved
        return (merge or Merge()).of(*unsaved, self._stored) if unsaved else self._stored

    def _record_write(self, before: Object, unsaved: tuple[Object, Object] | None = None) -> None:
        """Replace the unsaved results, and apply the change from `before` to the status that handlers expect."""
        self._state.unsaved = unsaved
        after = self._current()
        for writer in self._state.running_writers():
            writer._expected = Merge().of(before, after, writer._expected)

    def write_to_latest(self, write: Callable[[], None]) -> None:
        """Call a function that makes a write conditional on `obj`. After a conflict, update `obj` and call it again.

        Raises NotFound like `refresh`, and Conflict after five attempts.
        """
        with self._state.lock:
            is_stale = not self.advance(self.obj) or bool(self._state.unsaved or self._state.unconfirmed)

            def attempt() -> None:
                nonlocal is_stale
                if is_stale:
                    self.refresh()
                is_stale = True
                write()

            retry_on_conflict(attempt)

    def refresh(self) -> None:
        """Read the object from the API server. Raises NotFound if it was deleted or replaced by a new one."""
        with self._state.lock:
            live = read_live(self._client, self._kind, self._target.name, self._target.namespace)
            self._state.written = resource_version_of(live)  # A restore of etcd can lower it.
            self.advance(live)

    def advance(self, obj: Object) -> bool:
        """Base all writes on this version, or return False if it is outdated. The caller must hold the lock."""
        state, version = self._state, resource_version_of(obj)
        if not uid_of(obj) == self._uid == state.uid:
            raise NotFound(f'{self._kind} "{self._target.name}" was deleted', code=404, reason="NotFound")
        if state.written not in ("", version) and compare_resource_versions(state.written, version) == 1:
            return False
        if obj is not self.obj or state.unconfirmed:
            state.written = version
        has_changed = self._has_status and obj.get("status") != self.obj.get("status")
        stored = read(self._kind, obj) if has_changed else self._stored
        for writer in (self, *state.running_writers()):
            writer.obj, writer._stored = obj, stored
        if state.unconfirmed and state.unconfirmed[0] != version:
            before = undone(self._kind, obj, *state.unconfirmed[1:])
            state.unconfirmed = None
            if state.unsaved:  # Their next write replaces what the failed request has stored.
                state.unsaved = (Merge().of(before, stored, state.unsaved[0]), state.unsaved[1])
            else:
                self._record_write(before)
        return True
