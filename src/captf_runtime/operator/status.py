"""Write the status and the conditions that a handler produced."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from captf_runtime.client import ContextClient, Invalid, NotFound, patch_object, retry_on_conflict
from captf_runtime.clock import Clock
from captf_runtime.controller import TerminalError
from captf_runtime.objects import (
    Kind,
    Object,
    compare_resource_versions,
    format_time,
    generation_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)
from captf_runtime.operator.condition_record import READY, record_of, with_record
from captf_runtime.operator.failures import is_temporary
from captf_runtime.operator.live_reads import read_live
from captf_runtime.operator.object_state import ObjectState, UnsavedStatus
from captf_runtime.operator.status_merge import Merge
from captf_runtime.resources import ObjectShapeError, Resource
from captf_runtime.resources.conditions import legible
from captf_runtime.resources.encoding import (
    FieldPath,
    all_fields,
    changed_paths,
    unstructured,
    value_at,
    with_paths,
)
from captf_runtime.resources.schema import schema_of


class ConditionValue(NamedTuple):
    """A condition that a handler has set. Its timestamp and generation are added when it is written."""

    status: str
    reason: str
    message: str = ""


RECONCILED: Final = ConditionValue("True", "Reconciled")
DELETING: Final = ConditionValue("False", "Deleting")
FAILED: Final = ConditionValue("False", "ReconcileFailed")
_OWN_REASONS: Final = (RECONCILED.reason, DELETING.reason, FAILED.reason)
_CONDITION_FIELDS: Final = {"type", "status", "reason", "message", "lastTransitionTime"}


def check_conditions_field(kind: Resource[Any, Any]) -> None:
    """Raise TypeError if the status type declares `conditions` in a shape that cannot hold the Ready condition."""
    if not kind.declares_conditions:
        return
    item = schema_of(kind.status, "status")["properties"].get("conditions", {}).get("items", {})
    extra = set(item.get("required", ())) - _CONDITION_FIELDS - {"observedGeneration"}
    if extra or not _CONDITION_FIELDS.issubset(item.get("properties", ())):
        raise TypeError(
            f"{kind.kind}: status.conditions must be a list of captf_runtime.resources.Condition, or of a class "
            f"with the fields {', '.join(sorted(_CONDITION_FIELDS))}"
        )


class StatusWriter:
    """Writes the status of one object for one call of an operator's function.

    It does nothing for a kind without a status. A change whose write fails with a temporary error is kept in
    `ObjectState.unsaved`, and each later write of the object includes it.

    Args:
        operator: The name of the operator.
        unsaved: The changes that `obj` may lack.
        own_fields: The fields that the function has changed so far. Each write restores and extends them.
        on_unsaved: Called after a temporary error with the function that repeats the write.
        on_overwritten: Called with the fields in which a write replaced the concurrent change of another writer.

    Attributes:
        obj: The newest version of the object that the run knows.
        contested: Whether another writer changed a field that the function changed too.
    """

    def __init__(
        self,
        client: ContextClient,
        operator: str,
        clock: Clock,
        kind: Kind,
        obj: Object,
        state: ObjectState,
        *,
        unsaved: UnsavedStatus | None,
        own_fields: set[FieldPath],
        on_unsaved: Callable[[Callable[[], None]], None],
        on_overwritten: Callable[[set[FieldPath]], None],
    ) -> None:
        self.obj, self._own_fields = obj, own_fields
        self._client, self._clock, self._kind, self._state = client, clock, kind, state
        self._operator = operator
        self._given_unsaved = unsaved
        self._on_unsaved = on_unsaved
        self._on_overwritten = on_overwritten
        self.contested = False
        self._resource = kind if isinstance(kind, Resource) and kind.status else None
        # The object as the handler knows it. A new status is a change relative to this.
        self._seen = unsaved.applied_to(obj) if unsaved else obj

    @property
    def given(self) -> Object:
        """The object to pass to the function."""
        return self.obj | {"status": self._seen["status"]} if "status" in self._seen else self.obj

    def check(self, status: object) -> None:
        """Raise TerminalError unless `status` is None or an instance of the status type."""
        expected = self._resource and self._resource.status
        if status is not None and not (expected and isinstance(status, expected)):
            allowed = (
                f"a {expected.__name__} or None" if expected else "None, because the kind has no status type"
            )
            raise TerminalError(
                f"a handler of {self._kind.kind} must return {allowed}, but it returned a {type(status).__name__}"
            )

    def replace(
        self, status: object, conditions: Mapping[str, ConditionValue], ready: ConditionValue
    ) -> None:
        """Write the status that a reconcile function returned.

        `ready` becomes the Ready condition, unless the function set that condition itself.
        If the object was modified after the function read it, only the function's changes are written.
        """
        if self._resource is None:
            return
        returned = self._returned_conditions(status)
        if not (returned and READY in returned and returned[READY].get("reason") not in _OWN_REASONS):
            conditions = {**conditions, READY: conditions.get(READY, ready)}

        types: list[str] = []

        def change(current: Object, merge: Merge) -> Object:
            entries = _by_type(current)
            own = {*self._state.returned_conditions, *_record(current).get(self._operator, ())}
            if returned is not None:
                entries, own = self._replace_conditions(
                    current, returned, own, ready_is_set=READY in conditions
                )
            types[:] = sorted(own.difference(conditions, [READY]))
            recorded = None if self._state.record_is_pruned else types
            return self._changed_status(current, merge, status, entries, conditions, recorded)

        with self._state.lock:
            error = self._write(change, status)
            self._state.returned_conditions = tuple(types)
            if error:
                raise error
            self._state.record_is_pruned = bool(types) and self._operator not in _record(self.obj)

    def merge(self, status: object, conditions: Mapping[str, ConditionValue]) -> None:
        """Write only the fields and conditions that the handler changed, on top of the current status."""
        if self._resource is None:
            return
        returned = self._returned_conditions(status) or {}
        with self._state.lock:
            given = self._given_conditions() if returned else {}
            own = {
                type_: entry
                for type_, entry in returned.items()
                if entry != given.get(type_) or ("conditions", type_) in self._own_fields
            }
            seen = self._seen

            def change(current: Object, merge: Merge) -> Object:
                return self._changed_status(current, merge, status, _by_type(current) | own, conditions)

            error = self._write(change, status)
            if status is not None:
                new = all_fields(status)
                paths = {*self._own_fields, *changed_paths(self._fields(seen), new)}
                # A removed key is forgotten, so that a map with changing keys does not accumulate paths.
                self._own_fields.clear()
                self._own_fields.update(
                    path for path in paths if path[0] != "conditions" and value_at(new, path) is not None
                )
                self._own_fields.update(("conditions", type_) for type_ in own)
            if error:
                raise error

    def _store_unsaved(self) -> None:
        """Write the unsaved changes of the object. They are dropped if the API server rejects them."""
        with self._state.lock:
            if self._unsaved() is None:
                return
            try:
                self.merge(None, {})
            except Exception as error:
                if not is_temporary(error):
                    self._state.unsaved = None
                raise

    def _unsaved(self) -> UnsavedStatus | None:
        unsaved = self._state.unsaved
        return unsaved if unsaved and unsaved.uid == uid_of(self.obj) else None

    def _write(self, change: Callable[[Object, Merge], Object], status: object) -> Exception | None:
        """Patch the status if it changes. After a temporary error, keep the change and return the error.

        The caller must hold the lock of the object.

        Args:
            change: Returns the new status for a version of the object that includes the unsaved changes.
            status: The status from the function, which later changes of the function are relative to.
        """
        assert self._resource is not None
        unsaved = self._unsaved()
        merge = Merge()

        def changed_status() -> Object:
            nonlocal merge
            merge = Merge(atomic=merge.atomic)
            return change(unsaved.applied_to(self.obj, merge) if unsaved else self.obj, merge)

        def write() -> None:
            stored = None
            while stored is None:
                after = self.obj | {"status": changed_status()}
                try:
                    stored = patch_object(self._client, self._kind, self.obj, after, optimistic_lock=True)
                except Invalid as error:
                    # A combined list may repeat a key or be too long. That must not discard the function's result.
                    rejected = _rejected_fields(error) or set(after["status"])
                    if not merge.contested or rejected <= merge.atomic:
                        raise
                    merge.atomic |= rejected
            if stored is not self.obj:
                self.obj = stored
                self._state.written = resource_version_of(stored)

        failure = None
        try:
            self.write_to_latest(write)
        except Exception as error:
            if not is_temporary(error) or uid_of(self.obj) != self._state.uid:
                raise
            failure = error
            self._state.unsaved = UnsavedStatus(
                uid_of(self.obj), self.obj.get("status") or {}, changed_status()
            )
            if not self._state.repeats_removal:
                self._on_unsaved(self._store_unsaved)
        else:
            if unsaved:
                self._state.unsaved = None
        if status is not None:
            self._seen = self._resource.changed(self._seen, status=status)
        self.contested |= merge.contested
        if merge.overwritten:
            self._on_overwritten(merge.overwritten)
        return failure

    def write_to_latest(self, write: Callable[[], None]) -> None:
        """Call a function that makes a write conditional on `obj`. After a conflict, update `obj` and call it again.

        Raises:
            NotFound: The object was deleted or replaced by a new one.
            Conflict: Five attempts conflicted.
        """
        with self._state.lock:
            # The API server may have stored a write that seemed to fail.
            is_stale = self.is_behind() or self._unsaved() is not None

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
            self.advance(self._read())
            self._state.written = resource_version_of(self.obj)

    def advance(self, obj: Object) -> None:
        """Base later status writes on this newer version of the object.

        Raises NotFound if it is a new object of the same name.
        """
        if uid_of(obj) != uid_of(self.obj):
            raise NotFound(f'{self._kind} "{name_of(obj)}" was deleted', code=404, reason="NotFound")
        self.obj = obj

    def _read(self) -> Object:
        return read_live(self._client, self._kind, name_of(self.obj), namespace_of(self.obj))

    def lacks_results(self) -> bool:
        """Return whether another handler has changed the status since the object was read for this one."""
        with self._state.lock:
            return self._unsaved() not in (None, self._given_unsaved) or self.is_behind()

    def is_behind(self) -> bool:
        """Return whether another handler has written a newer version than `obj`."""
        written = self._state.written
        return bool(written) and compare_resource_versions(written, resource_version_of(self.obj)) == 1

    def _replace_conditions(
        self, current: Object, returned: dict[str, Object], earlier: set[str], *, ready_is_set: bool
    ) -> tuple[dict[str, Object], set[str]]:
        """Return the conditions to store, and the types among them that belong to the handler's returned status.

        A new list removes only the conditions that the handler returned earlier. A list that contains the stored Ready
        condition, which the operator wrote, is an edited copy of the stored list: the handler removed the missing
        conditions on purpose, and it only passes on the unchanged ones.
        """
        given = self._given_conditions()
        is_copy = ready_is_set and READY in given and returned.get(READY) == given[READY]
        changed = {type_: entry for type_, entry in returned.items() if entry != given.get(type_)}
        removed = {*(given if is_copy else earlier)} - returned.keys()
        kept = {type_: entry for type_, entry in _by_type(current).items() if type_ not in removed}
        own = {type_ for type_ in returned if not is_copy or type_ in changed or type_ in earlier}
        if not ready_is_set and kept.get(READY, {}).get("reason") == FAILED.reason:
            changed[READY] = returned[READY]  # A timeout was reported while the handler ran.
        return kept | changed, own

    def _given_conditions(self) -> dict[str, Object]:
        """Return the conditions that the handler saw, encoded as if it returned them unchanged."""
        assert self._resource is not None
        return self._returned_conditions(self._resource.typed(self._seen).status) or {}

    def _returned_conditions(self, status: Any) -> dict[str, Object] | None:
        if status is None or not (self._resource and self._resource.declares_conditions):
            return None
        entries = unstructured(status.conditions or ())
        by_type = {entry["type"]: entry for entry in entries}
        if len(by_type) < len(entries):
            raise TerminalError("the returned status has several conditions of the same type")
        return by_type

    def _changed_status(
        self,
        current: Object,
        merge: Merge,
        status: object,
        entries: dict[str, Object],
        conditions: Mapping[str, ConditionValue],
        returned_types: list[str] | None = None,
    ) -> Object:
        """Return the status of `current` with the changes of the function.

        Args:
            entries: The conditions to keep.
            conditions: The conditions to set.
            returned_types: The operator's new entry in the record of conditions, or None to keep the entry.
        """
        assert self._resource is not None
        assert self._resource.status is not None
        stored = _by_type(current)
        entries = entries | {type_: self._entry(stored, type_, value) for type_, value in conditions.items()}
        failure = next(iter(self._state.failures.values()), None)
        if failure and entries.get(READY, {}).get("status", "True") == "True":
            entries[READY] = self._entry(stored, READY, FAILED._replace(message=failure.message))
        fields = self._merged_fields(current, merge, status)
        changed = fields | ({"conditions": [*entries.values()]} if entries else {})
        record = _record(current) | ({} if returned_types is None else {self._operator: returned_types})
        return with_record(changed, record, self._resource.status)

    def _merged_fields(self, current: Object, merge: Merge, status: object) -> Object:
        """Return the status of `current` with the function's own fields set to their values in `status`.

        A list keeps the entries that another writer has added or removed since the function read it.
        """
        assert self._resource is not None
        stored = current.get("status") or {}
        if status is None:
            return stored
        saw = self._seen.get("status") or {}
        wanted = self._resource.changed(self._seen, status=status).get("status") or {}
        if stored is saw or stored | {"conditions": None} == saw | {"conditions": None}:
            return wanted
        before, ours, theirs = self._fields(self._seen), all_fields(status), self._fields(current)
        own = {path for path in (*self._own_fields, *changed_paths(before, ours)) if path[0] != "conditions"}
        paths = [path for path in own if value_at(theirs, path) != value_at(ours, path)]
        result = with_paths(stored, wanted, paths)
        for path in paths:
            old, other = value_at(before, path), value_at(theirs, path)
            if other == old or (path in self._own_fields and not _only_adds(old, other)):
                continue  # No other writer changed the field, or the function restores its earlier value.
            if isinstance(other, list) and isinstance(value_at(ours, path), list):
                entries = merge.of(value_at(saw, path), value_at(wanted, path), value_at(stored, path), path)
                combined = with_paths(result, _nested(path, entries), [path])
                with suppress(ObjectShapeError):  # The type may limit the length of the list.
                    self._fields(current | {"status": combined})
                    result = combined
                    continue
            merge.overwrite(path)
        return result

    def _fields(self, obj: Object) -> Object:
        """Return the status of an object as its type reads it, with the defaults and without undeclared fields."""
        assert self._resource is not None
        fields: Object = all_fields(self._resource.typed(obj).status)
        return fields

    def _entry(self, conditions: Mapping[str, Object], type_: str, value: ConditionValue) -> Object:
        stored = conditions.get(type_, {})
        since = stored.get("lastTransitionTime") if stored.get("status") == value.status else None
        entry = {
            "type": type_,
            "status": value.status,
            "reason": value.reason,
            "message": legible(value.message),
            "lastTransitionTime": since or format_time(self._clock.now()),
            "observedGeneration": generation_of(self._seen),
        }
        return stored if entry == stored else entry


def _record(obj: Object) -> Object:
    return record_of(obj.get("status") or {})


def _rejected_fields(error: Invalid) -> set[str]:
    """Return the top-level fields of the status that a validation error names."""
    return {found[1] for cause in error.causes if (found := re.match(r"status\.([^.[]+)", cause.field))}


def _only_adds(old: object, new: object) -> bool:
    """Return whether both values are lists, and the new one has every entry of the old one."""
    if not (isinstance(old, list) and isinstance(new, list)):
        return False
    return {*map(msgspec.json.encode, old)} <= {*map(msgspec.json.encode, new)}


def _nested(path: FieldPath, value: Any) -> Any:
    """Return nested dicts that have only this value at this path."""
    return {path[0]: _nested(path[1:], value)} if path else value


def _by_type(obj: Object) -> dict[str, Object]:
    return {entry.get("type", ""): entry for entry in (obj.get("status") or {}).get("conditions") or ()}
