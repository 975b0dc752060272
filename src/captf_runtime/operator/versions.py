"""Convert a custom resource between its API versions, through the version that the operator reconciles (the hub)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from captf_runtime.controller import ReconcileError, TerminalError
from captf_runtime.objects import Object, key_of
from captf_runtime.operator.partial_objects import (
    common_part,
    completed,
    is_partial,
    without_defaults,
    without_empty_fields,
)
from captf_runtime.operator.registration import handler_argument
from captf_runtime.resources import ObjectShapeError, Resource, spec_of
from captf_runtime.resources.conversion import RETURNED_CONDITIONS
from captf_runtime.resources.encoding import unstructured
from captf_runtime.resources.schema import schema_of
from captf_runtime.webhook import ConversionError

AnyResource = Resource[Any, Any]


@dataclass(frozen=True, slots=True)
class Versions:
    """The API versions of one custom resource, and the handlers that convert from one version to another."""

    hub: AnyResource
    handlers: dict[tuple[AnyResource, AnyResource], Callable[[Any], Any]] = field(default_factory=dict)
    _schemas: dict[AnyResource, Object] = field(default_factory=dict, init=False, repr=False, compare=False)

    @property
    def spokes(self) -> list[AnyResource]:
        """The API versions of the custom resource, except the one that the operator reconciles and stores (the hub)."""
        return [*dict.fromkeys(each for pair in self.handlers for each in pair if each != self.hub)]

    @property
    def path(self) -> str:
        """The URL path at which the conversion webhook is served."""
        return f"/convert/{self.hub.resource}"

    def check(self) -> None:
        """Raise ValueError unless each API version has one convert function to and one from the stored version."""
        needed = {pair for spoke in self.spokes for pair in ((spoke, self.hub), (self.hub, spoke))}
        for source, target in self.handlers.keys() - needed:
            raise ValueError(
                f"{self.hub.kind}: the conversion from {source.version} to {target.version} would never be used, "
                f"because every conversion goes through the reconciled version {self.hub.version}"
            )
        for source, target in needed - self.handlers.keys():
            raise ValueError(
                f"{self.hub.kind} needs a convert handler from {source.version} to {target.version}"
            )

    def convert(self, obj: Object, api_version: str, call: Callable[..., Any]) -> Object:
        """Return the object in another API version. `call` invokes the user's convert functions, which may be `async`.

        Raises:
            ConversionError: A version is unknown, or a handler rejected the object or returned the wrong type.
        """
        known = {each.api_version: each for each in (self.hub, *self.spokes)}
        for unknown in {obj["apiVersion"], api_version} - known.keys():
            raise ConversionError(f"{self.hub.kind} has no convert handler for {unknown}")
        source, target = known[obj["apiVersion"]], known[api_version]
        # During a server-side apply, the metadata can be absent or contain nulls, such as `annotations: null`.
        has_metadata = "metadata" in obj
        obj = obj | {"metadata": unstructured(obj.get("metadata") or {})}
        try:
            for step in () if source == target else ((source, self.hub), (self.hub, target)):
                if step in self.handlers:
                    obj = self._convert_step(obj, *step, call)
        except (ObjectShapeError, TerminalError, ReconcileError) as error:
            raise ConversionError(
                f"cannot convert {self.hub.kind} {key_of(obj)} to {api_version}: {error}"
            ) from None
        if not (has_metadata or obj.get("metadata")):
            obj.pop("metadata", None)
        return obj

    def _convert_step(
        self, obj: Object, source: AnyResource, target: AnyResource, call: Callable[..., Any]
    ) -> Object:
        """Call one convert handler. See `partial_objects` for objects that lack fields."""

        def convert(complete: Object) -> Object:
            argument = handler_argument(source, complete)
            converted = _converted(argument.object, target, call(self.handlers[source, target], argument))
            spec = without_empty_fields(converted["spec"], self._schema(target)["properties"]["spec"])
            with suppress(ObjectShapeError):
                # An empty value that is not the default of its field has a meaning, and must stay.
                if spec != converted["spec"] and spec_of({"spec": spec}, target.spec) == spec_of(
                    converted, target.spec
                ):
                    return converted | {"spec": spec}
            return converted

        schema = self._schema(source)
        if not is_partial(obj, schema):
            return convert(obj)
        if obj.get("spec") is None and "required" in schema["properties"]["spec"]:
            # There is no spec to convert, and the handler need not accept an object that has only placeholders.
            kept = ("kind", "metadata", *(("status",) if source.status is target.status else ()))
            return {"apiVersion": target.api_version} | {key: obj[key] for key in kept if key in obj}
        first, second = (completed(obj, schema, variant) for variant in (0, 1))
        converted = convert(first) if first == second else common_part(convert(first), convert(second))
        result: Object = without_defaults(converted, self._schema(target))
        return result

    def _schema(self, version: AnyResource) -> Object:
        """Return the schema of a version, without the defaults of the spec and the status as a whole."""
        if version not in self._schemas:
            parts = {"spec": schema_of(version.spec, "spec")}
            if version.status:
                parts["status"] = schema_of(version.status, "status")
            self._schemas[version] = {"properties": parts, "required": ["spec"]}
        return self._schemas[version]


def _converted(obj: Object, target: AnyResource, returned: Any) -> Object:
    spec, status = returned if isinstance(returned, tuple) and len(returned) == 2 else (returned, None)
    if not isinstance(spec, target.spec) or not (
        status is None or (target.status and isinstance(status, target.status))
    ):
        raise TerminalError(
            f"the handler must return a {target.spec.__name__}, or a tuple of the spec and the status"
        )
    converted = obj | {"apiVersion": target.api_version, "spec": unstructured(spec)}
    if status is not None and obj.get("status") is not None:
        conditions = {
            key: value for key, value in obj["status"].items() if key in ("conditions", RETURNED_CONDITIONS)
        }
        converted["status"] = conditions | {
            key: value for key, value in unstructured(status).items() if key != "conditions" or value
        }
    return converted
