"""Write the status and the conditions that a handler produced."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from captf_runtime.client import ContextClient, NotFound, patch_object, retry_on_conflict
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
from captf_runtime.operator.live_reads import read_live
from captf_runtime.operator.object_state import ObjectState
from captf_runtime.resources import Resource
from captf_runtime.resources.conditions import RETURNED_CONDITIONS, legible
from captf_runtime.resources.encoding import (
    FieldPath,
    all_fields,
    changed_paths,
    merge_typed,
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


READY: Final = "Ready"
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

    It does nothing for a kind without a status.

    Args:
        operator: The name of the operator.
        own_fields: The fields that the function has changed so far. Each write restores and extends them.

    Attributes:
        obj: The newest version of the object that the run knows.
        attempt: The status before and after the last write, even if that write failed.
    """

    def __init__(
        self,
        client: ContextClient,
        operator: str,
        clock: Clock,
        kind: Kind,
        obj: Object,
        state: ObjectState,
        own_fields: set[FieldPath],
    ) -> None:
        self.obj, self._own_fields = obj, own_fields
        self._client, self._clock, self._kind, self._state = client, clock, kind, state
        self._operator = operator
        self.attempt: tuple[Object, Object] | None = None
        self._resource = kind if isinstance(kind, Resource) and kind.status else None
        self._seen = obj  # The object as the handler knows it. A new status is a change relative to this.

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

        def write() -> None:
            entries = _by_type(self.obj)
            own = {*self._state.returned_conditions, *_record(self.obj).get(self._operator, ())}
            if returned is not None:
                entries, own = self._replace_conditions(returned, own, ready_is_set=READY in conditions)
            types = sorted(own.difference(conditions, [READY]))
            self._write(status, entries, conditions, None if self._state.record_is_pruned else types)
            self._state.returned_conditions = tuple(types)
            self._state.record_is_pruned = bool(types) and self._operator not in _record(self.obj)

        self.write_to_latest(write)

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
            self.write_to_latest(lambda: self._write(status, _by_type(self.obj) | own, conditions))
            if status is not None:
                new = all_fields(status)
                paths = {*self._own_fields, *changed_paths(self._fields(seen), new)}
                # A removed key is forgotten, so that a map with changing keys does not accumulate paths.
                self._own_fields.clear()
                self._own_fields.update(
                    path for path in paths if path[0] != "conditions" and value_at(new, path) is not None
                )
                self._own_fields.update(("conditions", type_) for type_ in own)

    def write_to_latest(self, write: Callable[[], None]) -> None:
        """Call a function that makes a write conditional on `obj`. After a conflict, update `obj` and call it again.

        Raises:
            NotFound: The object was deleted or replaced by a new one.
            Conflict: Five attempts conflicted.
        """
        with self._state.lock:
            is_stale = self.is_behind()

            def attempt() -> None:
                nonlocal is_stale
                if is_stale:
                    self.refresh()
                is_stale = True
                write()

            retry_on_conflict(attempt)

    def preview(self, obj: Object) -> Object | None:
        """Return a version of the object with the changes of `attempt`, or None if there was no attempt for it."""
        if self.attempt is None or uid_of(obj) != uid_of(self.obj):
            return None
        return obj | {"status": merge_typed(obj.get("status") or {}, *self.attempt)}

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

    def is_behind(self) -> bool:
        """Return whether another handler has written a newer version than `obj`."""
        written = self._state.written
        return bool(written) and compare_resource_versions(written, resource_version_of(self.obj)) == 1

    def _replace_conditions(
        self, returned: dict[str, Object], earlier: set[str], *, ready_is_set: bool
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
        kept = {type_: entry for type_, entry in _by_type(self.obj).items() if type_ not in removed}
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

    def _write(
        self,
        status: object,
        entries: dict[str, Object],
        conditions: Mapping[str, ConditionValue],
        returned_types: list[str] | None = None,
    ) -> None:
        """Patch the status if it changes.

        Args:
            entries: The conditions to keep.
            conditions: The conditions to set.
            returned_types: The operator's new entry in `RETURNED_CONDITIONS`, or None to keep the entry.
        """
        assert self._resource is not None
        entries = entries | {type_: self._entry(type_, value) for type_, value in conditions.items()}
        failure = next(iter(self._state.failures.values()), None)
        if failure and entries.get(READY, {}).get("status", "True") == "True":
            entries[READY] = self._entry(READY, FAILED._replace(message=failure.message))
        seen = self._seen if status is None else self._resource.changed(self._seen, status=status)
        fields = self._merged_fields(status, seen.get("status") or {})
        if returned_types is not None and returned_types != _record(self.obj).get(self._operator, []):
            record = _record(self.obj) | {self._operator: returned_types or None}
            fields = fields | {RETURNED_CONDITIONS: record if any(record.values()) else None}
        after = self.obj | {"status": fields | ({"conditions": [*entries.values()]} if entries else {})}
        self.attempt = (self.obj.get("status") or {}, after["status"])
        stored = patch_object(self._client, self._kind, self.obj, after, optimistic_lock=True)
        if stored is not self.obj:
            self.obj, self._state.written = stored, resource_version_of(stored)
        self._seen = seen

    def _merged_fields(self, status: object, wanted: Object) -> Object:
        """Return the stored status with the handler's own fields set to their values in `status`.

        `wanted` is the status that the handler saw, with the changes of `status`.
        """
        assert self._resource is not None
        stored = self.obj.get("status") or {}
        if status is None:
            return stored
        saw = self._seen.get("status") or {}
        if stored is saw or stored | {"conditions": None} == saw | {"conditions": None}:
            return wanted
        new, before, current = all_fields(status), self._fields(self._seen), self._fields(self.obj)
        own = {path for path in (*self._own_fields, *changed_paths(before, new)) if path[0] != "conditions"}
        return with_paths(
            stored, wanted, (path for path in own if value_at(current, path) != value_at(new, path))
        )

    def _fields(self, obj: Object) -> Object:
        """Return the status of an object as its type reads it, with the defaults and without undeclared fields."""
        assert self._resource is not None
        fields: Object = all_fields(self._resource.typed(obj).status)
        return fields

    def _entry(self, type_: str, value: ConditionValue) -> Object:
        stored = _by_type(self.obj).get(type_, {})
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
    return (obj.get("status") or {}).get(RETURNED_CONDITIONS) or {}


def _by_type(obj: Object) -> dict[str, Object]:
    return {entry.get("type", ""): entry for entry in (obj.get("status") or {}).get("conditions") or ()}
