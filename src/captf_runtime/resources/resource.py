"""`Resource`: a custom resource kind with Python types for its spec and status."""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Generic, cast

from msgspec import Meta, to_builtins

from captf_runtime.client.patches import patch_object
from captf_runtime.client.protocols import Reader, Writer
from captf_runtime.objects import Kind, Object, name_of, namespace_of
from captf_runtime.resources.conditions import Condition, Conditions
from captf_runtime.resources.conversion import ObjectShapeError, narrow, spec_of, status_of
from captf_runtime.resources.encoding import merge_typed, unstructured
from captf_runtime.resources.fields import items
from captf_runtime.resources.schema import RULES, defaults_of, ordered, schema_of

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    Spec = TypeVar("Spec")
    Status = TypeVar("Status", default=None)  # Lets type checkers infer a Resource without a status.
else:
    from typing import TypeVar

    Spec, Status = TypeVar("Spec"), TypeVar("Status")

_CONDITIONS = Annotated[list[Condition], items("The observed conditions of the object.", 32, keys=("type",))]


def standard_conditions(obj: Object) -> Conditions:
    """Return the conditions of an object, skipping entries of a custom shape that a status type may declare."""
    if not obj.get("status"):
        return Conditions()
    with suppress(ObjectShapeError):
        return Conditions.on(obj)
    found: list[Condition] = []
    entries = obj["status"]["conditions"]
    for entry in entries if isinstance(entries, list) else ():
        with suppress(ObjectShapeError):
            found += Conditions.on({"status": {"conditions": [entry]}})
    return Conditions.of(found)


def _field_names(type_: object) -> Collection[str] | None:
    for mark in ("__struct_fields__", "__dataclass_fields__", "model_fields"):
        if isinstance(type_, type) and hasattr(type_, mark):
            return tuple(getattr(type_, mark))
    return None


def _schema_at(schema: Object, path: str, what: str) -> Object:
    """Return the schema of a field of the spec or status, or an empty schema for any other form of path."""
    if not re.fullmatch(r"\.?(spec|status)(\.\w+)+", path):
        return {}
    for name in path.removeprefix(".").split("."):
        schema = schema.get("items", schema)
        known = schema.get("properties", {name: schema.get("additionalProperties", {})})
        if name not in known:
            raise ValueError(f"{what}: {path} has no {name}, only {', '.join(known)}")
        schema = known[name]
    return schema


@dataclass(frozen=True, slots=True)
class Column:
    """A column in the output of `kubectl get`.

    Args:
        name: The column heading.
        path: The JSONPath of the value, for example `.status.replicas`.
        type: The OpenAPI type of the column. By default it is derived from the field.
        wide: Show the column only with `-o wide`.
    """

    name: str
    path: str
    type: str = ""
    wide: bool = False

    @classmethod
    def condition(cls, type_: str) -> Column:
        """Return a column that shows the status of a condition."""
        return cls(type_, f'.status.conditions[?(@.type=="{type_}")].status')

    def _definition(self, schema: Object) -> Object:
        type_ = _schema_at(schema, self.path, f"column {self.name}").get("type")
        if type_ not in ("integer", "number", "boolean"):
            type_ = "string"
        column: Object = {"name": self.name, "type": self.type or type_, "jsonPath": self.path}
        return column | {"priority": 1} if self.wide else column


@dataclass(frozen=True)
class Typed(Generic[Spec, Status]):
    """An object of a `Resource`, with a typed spec and status.

    Attributes:
        object: The whole object as it was read, including metadata and fields that the types do not declare.
        name: `metadata.name`.
        namespace: `metadata.namespace`, or "" for a cluster-scoped object.
        spec: The spec, converted to the spec type.
        status: The status, converted to the status type. None if the resource has no status.
        conditions: `status.conditions`.
    """

    object: Object = field(repr=False)
    name: str
    namespace: str
    spec: Spec
    status: Status
    conditions: Conditions


@dataclass(frozen=True, kw_only=True, eq=False)
class Resource(Kind, Generic[Spec, Status]):
    """One API version of a custom resource. It is a `Kind`, so clients, caches and controllers accept it.

    Args:
        spec: The type of the spec: a msgspec struct, a dataclass or a pydantic model.
        status: The type of the status, in which every field needs a default. The CRD always includes
            `status.conditions`, even if the type does not declare it.
        columns: The columns of `kubectl get`. An Age column is added.
        rules: CEL rules for the whole spec, each created with `rule`.
        description: The description of the kind. The default is the docstring of the spec type.
        short_names: Short names for kubectl.
        categories: Categories for kubectl, such as `all`.
        labels: The labels of the CRD.
        annotations: The annotations of the CRD.
        deprecation_warning: Marks this API version as deprecated. The API server sends this warning to its clients.

    Raises:
        TypeError: `spec` or `status` is not a class with fields, or a rule was not created with `rule`.
    """

    spec: type[Spec]
    status: type[Status] | None = None
    columns: Sequence[Column] = ()
    rules: Sequence[Meta] = ()
    description: str = ""
    short_names: Sequence[str] = ()
    categories: Sequence[str] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    deprecation_warning: str = ""

    def __post_init__(self) -> None:
        for part, type_ in (("spec", self.spec), ("status", self.status or self.spec)):
            if _field_names(type_) is None:
                raise TypeError(
                    f"{part}: must be a class with fields: a Wire, a dataclass or a pydantic model"
                )
        if not all(isinstance(each, Meta) for each in self.rules):
            raise TypeError("rules: create each rule with rule(expression, message)")

    @cached_property
    def declares_conditions(self) -> bool:
        """Whether the status type has its own `conditions` field."""
        return "conditions" in (_field_names(self.status) or ())

    @cached_property
    def _plain(self) -> Kind:
        return Kind(self.group, self.version, self.kind, self.plural, self.namespaced)

    def __eq__(self, other: object) -> bool:
        return self is other or self._plain == (other._plain if isinstance(other, Resource) else other)

    __hash__ = Kind.__hash__

    def typed(self, obj: Object) -> Typed[Spec, Status]:
        """Convert an unstructured object.

        Raises:
            ObjectShapeError: The spec or the status does not match its type.
        """
        status = cast(Status, self._status_of(obj))
        return Typed(
            obj, name_of(obj), namespace_of(obj), self._spec_of(obj), status, standard_conditions(obj)
        )

    # Both conversions work on a copy, because free-form JSON in the result must not share memory with the object.

    def _spec_of(self, obj: Object) -> Spec:
        return spec_of({**obj, "spec": to_builtins(obj.get("spec"))}, self.spec)

    def _status_of(self, obj: Object) -> Status | None:
        if self.status is None:
            return None
        status = to_builtins(obj.get("status") or {})
        if not self.declares_conditions:
            status.pop("conditions", None)  # The type may forbid unknown fields.
        return status_of({**obj, "status": status}, self.status)

    def changed(self, obj: Object, *, spec: Spec | None = None, status: Status | None = None) -> Object:
        """Return a copy of an object with a new spec or status. Fields that the types do not declare are preserved.

        Raises:
            TypeError: `spec` or `status` has the wrong type.
            ObjectShapeError: The part of `obj` that is replaced does not match its type.
        """
        # Convert again, because the caller may have modified an earlier conversion in place.
        after = dict(obj)
        for part, convert, new in (("spec", self._spec_of, spec), ("status", self._status_of, status)):
            if new is not None and new != (old := convert(obj)):
                if not isinstance(new, type(old)):
                    raise TypeError(
                        f"the {part} of a {self.kind} is a {type(old).__name__}, got a {type(new).__name__}"
                    )
                after[part] = merge_typed(obj.get(part) or {}, old, new)
        return after

    def get(self, reader: Reader, name: str, namespace: str = "") -> Typed[Spec, Status]:
        """Read an object from a client, a cache or a `Run`.

        Raises:
            NotFound: The object does not exist.
            ObjectShapeError: The object does not match the types.
        """
        return self.typed(reader.get(self, name, namespace))

    def list(self, reader: Reader, namespace: str = "", **selectors: Any) -> Sequence[Typed[Spec, Status]]:
        """List the objects in a namespace, or in all namespaces for "". `selectors` are passed to `reader.list`."""
        return [self.typed(obj) for obj in reader.list(self, namespace, **selectors)]

    def create(
        self, client: Writer, name: str, namespace: str = "", *, spec: Spec, **metadata: Any
    ) -> Typed[Spec, Status]:
        """Create an object and return it as stored. Other keyword arguments, such as `labels`, become metadata."""
        obj = {"metadata": {"name": name, **metadata}, "spec": unstructured(narrow(spec, self.spec))}
        return self.typed(client.create(self, obj, namespace))

    def patch(
        self,
        client: Writer,
        read: Typed[Spec, Status],
        *,
        spec: Spec | None = None,
        status: Status | None = None,
        optimistic_lock: bool = False,
    ) -> Typed[Spec, Status]:
        """Patch the fields in which `spec` and `status` differ from `read`, and return the object as stored.

        No request is sent if nothing differs.

        Raises:
            Conflict: `optimistic_lock` is set and the object was modified after it was read.
        """
        after = self.changed(read.object, spec=spec, status=status)
        return self.typed(patch_object(client, self, read.object, after, optimistic_lock=optimistic_lock))

    def delete(self, client: Writer, name: str, namespace: str = "", **options: Any) -> None:
        """Delete an object. `options` are passed to `client.delete`. The default propagation policy is Background.

        Raises:
            NotFound: The object does not exist.
        """
        options.setdefault("propagation_policy", "Background")
        client.delete(self, name, namespace, **options)

    def check_field(self, path: str) -> None:
        """Check that a path such as `spec.teamName` exists in the types.

        Raises:
            ValueError: The field does not exist. The message lists the fields that do.
        """
        _schema_at(self._schema(), path, self.kind)

    def crd(self, *other_versions: Resource[Any, Any]) -> Object:
        """Return the CustomResourceDefinition, with this version as the storage version.

        Args:
            other_versions: Further API versions to serve. If their schemas differ, the CRD also needs a conversion
                webhook. `Operator.manifests` adds one.

        Warns:
            UserWarning: The CRD admits values that the type of a field cannot read. The message names the field.

        Raises:
            TypeError: A field has a type that a CRD cannot express. The message names the field.
            ValueError: The group, the plural, a column or one of the versions is invalid.
        """
        if "." not in self.group or self.resource != self.resource.lower():
            raise ValueError(
                f"{self.resource}: the group must be a domain such as example.com, and the group and the plural "
                "must be lower-case"
            )
        versions = (self, *other_versions)
        if len({(each.resource, each.kind, each.namespaced) for each in versions}) > 1:
            raise ValueError(f"{self.resource}: all versions need the same group, kind, plural and scope")
        if len({each.version for each in versions}) < len(versions):
            raise ValueError(f"{self.resource}: a version is given twice")
        names = {
            "kind": self.kind,
            "listKind": f"{self.kind}List",
            "plural": self.plural,
            "singular": self.kind.lower(),
            "shortNames": [*self.short_names],
            "categories": [*self.categories],
        }
        metadata = {"name": self.resource, "labels": dict(self.labels), "annotations": dict(self.annotations)}
        lossy: list[str] = []
        served = [each._crd_version(each._schema(lossy.append), storage=each is self) for each in versions]
        for message in dict.fromkeys(lossy):
            warnings.warn(f"{self.kind}: {message}", stacklevel=2)
        return {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {key: value for key, value in metadata.items() if value},
            "spec": {
                "group": self.group,
                "names": {key: value for key, value in names.items() if value},
                "scope": "Namespaced" if self.namespaced else "Cluster",
                "versions": served,
            },
        }

    def _crd_version(self, schema: Object, *, storage: bool) -> Object:
        columns = [*self.columns]
        last = max((at for at, column in enumerate(columns, 1) if not column.wide), default=0)
        columns.insert(last, Column("Age", ".metadata.creationTimestamp", "date"))
        deprecation = {"deprecated": True, "deprecationWarning": self.deprecation_warning}
        return {
            "name": self.version,
            "served": True,
            "storage": storage,
            **(deprecation if self.deprecation_warning else {}),
            "additionalPrinterColumns": [column._definition(schema) for column in columns],
            "schema": {"openAPIV3Schema": schema},
            **({"subresources": {"status": {}}} if self.status else {}),
        }

    def _schema(self, warn: Callable[[str], object] = lambda _: None) -> Object:
        parts = {"spec": schema_of(self.spec, "spec", warn)}
        for each in self.rules:
            parts["spec"][RULES] = [*parts["spec"].get(RULES, ()), *(each.extra_json_schema or {})[RULES]]
        if self.status:
            status = parts["status"] = schema_of(self.status, "status", warn)
            if "required" in status:
                raise TypeError(
                    f"status.{status['required'][0]}: needs a default, because a new object has no status"
                )
            status["properties"].setdefault("conditions", schema_of(_CONDITIONS, "status.conditions"))
        for part in parts.values():
            # The API server applies nested defaults only if the parent exists, and rejects an invalid default.
            if defaults_of(part) and not part.keys() & {"required", RULES}:
                part["default"] = {}
        properties = {
            "apiVersion": {"type": "string", "description": "Version of the schema of this object."},
            "kind": {"type": "string", "description": "Kind of this object."},
            "metadata": {"type": "object"},
            **parts,
        }
        description = self.description or parts["spec"].get("description", self.kind)
        return ordered(
            {"type": "object", "description": description, "properties": properties, "required": ["spec"]}
        )
