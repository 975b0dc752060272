"""The semantics of create, update, patch and delete in the fake API server."""

from __future__ import annotations

import base64
import random
import uuid
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from captf_runtime.clock import Clock
from captf_runtime.objects import (
    CONFIG_MAP,
    CUSTOM_RESOURCE_DEFINITION,
    DEPLOYMENT,
    JOB,
    NAMESPACE,
    POD,
    SECRET,
    WELL_KNOWN_KINDS,
    Kind,
    Object,
    finalizers_of,
    format_time,
    is_deleting,
    name_of,
    uid_of,
)
from captf_runtime.testing.fake.json_patch import apply_json_patch
from captf_runtime.testing.fake.store import Store, with_metadata
from captf_runtime.testing.fake.validation import Problems, invalid, problems
from captf_runtime.testing.front.status import ApiStatus, conflict, forbidden, object_error

ORPHAN = "orphan"
FOREGROUND = "foregroundDeletion"

_POLICIES = {"Orphan": [ORPHAN], "Foreground": [FOREGROUND], "Background": []}
_WORKLOADS = frozenset({DEPLOYMENT, JOB, POD})
_BUILT_IN = frozenset(kind for kind in WELL_KNOWN_KINDS if not kind.kind.endswith("Review"))
_SET_BY_THE_SERVER = ("creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation")


def merge(target: Any, patch: Any) -> Any:
    """Return `target` with a JSON merge patch (RFC 7386) applied."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merge(result.get(key), value)
    return result


class Objects(Store):
    """A store that enforces the rules of the Kubernetes API.

    A rejected write raises `ApiStatus`. Stored objects share nested values with the arguments of the write.
    """

    def __init__(self, clock: Clock, seed: int | None, history_limit: int) -> None:
        super().__init__(history_limit)
        self.clock = clock
        self.random = random.Random(seed)
        #: The served kinds by group, version and plural.
        self.kinds = {(kind.group, kind.version, kind.plural): kind for kind in _BUILT_IN}
        self.with_status = {NAMESPACE, *_WORKLOADS}
        #: Each validator receives the kind, the new object and the old object of a write. Tests may add validators.
        self.validators: list[Callable[[Kind, Object, Object | None], Problems]] = [problems]

    def define(self, definition: Object) -> None:
        """Make the fake API server serve the custom resource of a CRD, in its storage version."""
        spec, names = definition["spec"], definition["spec"]["names"]
        version = next(version for version in spec["versions"] if version["storage"])
        kind = Kind(
            spec["group"], version["name"], names["kind"], names["plural"], spec["scope"] != "Cluster"
        )
        with self.lock:
            self.kinds[kind.group, kind.version, kind.plural] = kind
            if "status" in version.get("subresources", {}):
                self.with_status.add(kind)

    def require(self, kind: Kind, namespace: str, name: str) -> Object:
        """Return the object, or raise a 404 `ApiStatus`."""
        found = self.get(kind, namespace, name)
        if found is None:
            raise object_error(404, "NotFound", kind.plural, kind.group, name, "{} not found")
        return found

    def create(self, kind: Kind, namespace: str, given: Object) -> Object:
        """Store a new object."""
        obj = _decoded(kind, namespace, given)
        metadata = obj["metadata"]
        for field in _SET_BY_THE_SERVER:
            metadata.pop(field, None)
        with self.lock:
            if kind.namespaced and is_deleting(self.require(NAMESPACE, "", namespace)):
                raise _terminating(kind, namespace, name_of(obj))
            if "name" not in metadata and "generateName" in metadata:
                ending = self.random.choices("bcdfghjklmnpqrstvwxz2456789", k=5)
                metadata["name"] = metadata["generateName"][:58] + "".join(ending)
            metadata["uid"] = str(uuid.UUID(int=self.random.getrandbits(128), version=4))
            metadata["creationTimestamp"] = format_time(self.clock.now())
            if kind in _WORKLOADS or kind not in _BUILT_IN:
                metadata["generation"] = 1
            if kind in self.with_status:
                obj.pop("status", None)
            obj = merge(obj, _creation_defaults(kind, obj))
            self._validate(kind, obj, None)
            if "resourceVersion" in metadata:
                raise ApiStatus(500, "resourceVersion should not be set on objects to be created")
            if (taken := self.get(kind, namespace, name_of(obj))) is not None:
                text = ("object is being deleted: " if is_deleting(taken) else "") + "{} already exists"
                raise object_error(409, "AlreadyExists", kind.plural, kind.group, name_of(obj), text)
            if kind == CUSTOM_RESOURCE_DEFINITION:
                self.define(obj)
            return self.put(kind, obj)

    def update(self, kind: Kind, namespace: str, name: str, given: Object, subresource: str = "") -> Object:
        """Replace an object, or its status."""
        with self.lock:
            old = self.require(kind, namespace, name)
            if uid_of(given) not in ("", uid_of(old)):
                raise conflict(kind.plural, kind.group, name, "Precondition failed: the UID does not match")
            return self._replace(kind, old, _decoded(kind, namespace, given), subresource)

    def patch(
        self, kind: Kind, namespace: str, name: str, patch: Object | list[Object], subresource: str = ""
    ) -> Object:
        """Apply a merge patch, or the operations of a JSON patch, to an object or to its status."""
        with self.lock:
            old = self.require(kind, namespace, name)
            new = apply_json_patch(old, patch) if isinstance(patch, list) else merge(old, patch)
            return self._replace(kind, old, _decoded(kind, namespace, new), subresource)

    def delete(self, kind: Kind, namespace: str, name: str, options: Object) -> Object | None:
        """Delete an object with these `DeleteOptions`. Return the object if it still exists afterwards."""
        with self.lock:
            old = self.require(kind, namespace, name)
            metadata = old["metadata"]
            for field, wanted in options.get("preconditions", {}).items():
                if wanted != metadata[field]:
                    text = f"the {field} in the precondition ({wanted}) does not match the one in record"
                    raise conflict(kind.kind, kind.group, name, text)
            finalizers = finalizers_of(old)
            if policy := options.get("propagationPolicy"):
                finalizers = [one for one in finalizers if one not in (ORPHAN, FOREGROUND)] + _POLICIES[
                    policy
                ]
            new = with_metadata(old, finalizers=finalizers)
            grace = _grace(old, options) if kind == POD else 0
            if not is_deleting(old) or grace < metadata["deletionGracePeriodSeconds"]:
                end = format_time(self.clock.now() + timedelta(seconds=grace))
                new["metadata"].update(deletionTimestamp=end, deletionGracePeriodSeconds=grace)
            if not is_deleting(old) and "generation" in metadata:
                new["metadata"]["generation"] += 1
            if kind == NAMESPACE:
                new = merge(new, {"status": {"phase": "Terminating"}})
            self.commit(kind, old, new)
            return self.get(kind, namespace, name)

    def commit(self, kind: Kind, old: Object, new: Object) -> Object:
        """Store `new` if it differs from `old`. Remove a terminating object once nothing blocks its deletion."""
        metadata = new["metadata"]
        held = metadata.get("finalizers") or metadata.get("deletionGracePeriodSeconds")
        if "deletionTimestamp" in metadata and not held and not (kind == NAMESPACE and new["spec"]):
            self.remove(kind, old)
            return new
        return old if new == old else self.put(kind, new)

    def _replace(self, kind: Kind, old: Object, new: Object, subresource: str) -> Object:
        metadata, before, name = new["metadata"], old["metadata"], name_of(old)
        if metadata.get("name") != name:
            raise ApiStatus(400, "the name of the object does not match the name on the URL", "BadRequest")
        if "resourceVersion" not in metadata and kind not in _BUILT_IN:
            raise invalid(kind, name, "metadata.resourceVersion", "must be specified for an update")
        if metadata.setdefault("resourceVersion", before["resourceVersion"]) != before["resourceVersion"]:
            raise conflict(kind.plural, kind.group, name)
        metadata.setdefault("uid", before["uid"])
        metadata.update({field: before[field] for field in _SET_BY_THE_SERVER if field in before})
        if subresource:
            new = _with_part(old, "status", new)
        else:
            if kind in self.with_status:
                new = _with_part(new, "status", old)
            if kind == NAMESPACE:
                new = _with_part(new, "spec", old)
            if "generation" in before and _with_part(new, "metadata", old) != old:
                metadata["generation"] += 1
        self._validate(kind, new, old)
        return self.commit(kind, old, new)

    def _validate(self, kind: Kind, new: Object, old: Object | None) -> None:
        for validator in self.validators:
            for field, problem in validator(kind, new, old):
                raise invalid(kind, name_of(new), field, problem)


def _with_part(obj: Object, part: str, source: Object) -> Object:
    if part in source:
        return obj | {part: source[part]}
    return {key: value for key, value in obj.items() if key != part}


def _decoded(kind: Kind, namespace: str, given: Object) -> Object:
    """Return a copy of the object with defaults applied and empty fields removed, as the API server decodes it."""
    metadata = {key: value for key, value in given.get("metadata", {}).items() if value}
    if metadata.get("managedFields") == [{}]:  # This value clears the field.
        del metadata["managedFields"]
    obj = given | {"kind": kind.kind, "apiVersion": kind.api_version, "metadata": metadata}
    if not kind.namespaced:
        metadata.pop("namespace", None)
    elif metadata.setdefault("namespace", namespace) != namespace:
        raise ApiStatus(400, "the namespace of the object does not match that on the URL", "BadRequest")
    if kind == SECRET:
        obj.setdefault("type", "Opaque")
        for key, text in obj.pop("stringData", {}).items():
            obj["data"] = merge(obj.get("data"), {key: base64.b64encode(text.encode()).decode()})
    if kind in (SECRET, CONFIG_MAP) and not obj.get("data"):
        obj.pop("data", None)
    return obj


def _creation_defaults(kind: Kind, obj: Object) -> Object:
    if kind == NAMESPACE:
        return {
            "metadata": {"labels": {"kubernetes.io/metadata.name": name_of(obj)}},
            "spec": {"finalizers": ["kubernetes"]},
            "status": {"phase": "Active"},
        }
    if kind == JOB:
        labels = {"controller-uid": uid_of(obj), "job-name": name_of(obj)}
        labels |= {f"batch.kubernetes.io/{key}": value for key, value in labels.items()}
        return {"spec": {"template": {"metadata": {"labels": labels}}}, "status": {}}
    return {"status": {"phase": "Pending"}} if kind == POD else {}


def _grace(pod: Object, options: Object) -> int:
    """Return the pod's deletion grace period in seconds. It is 0 for an unscheduled or finished pod."""
    if not pod["spec"].get("nodeName") or pod["status"].get("phase") in ("Succeeded", "Failed"):
        return 0
    return int(options.get("gracePeriodSeconds", pod["spec"].get("terminationGracePeriodSeconds", 30)))


def _terminating(kind: Kind, namespace: str, name: str) -> ApiStatus:
    text = f"unable to create new content in namespace {namespace} because it is being terminated"
    failure = forbidden(kind.plural, kind.group, name, text)
    message = f"namespace {namespace} is being terminated"
    failure.details["causes"] = [
        {"reason": "NamespaceTerminating", "message": message, "field": "metadata.namespace"}
    ]
    return failure
