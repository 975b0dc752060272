"""Publishes the capacity and platform of a TerraformMachineTemplate, which the autoscaler needs to scale from zero.

`spec.capacity` and `spec.nodeInfo` take precedence over the labels of the module image. The labels are read once for
each generation of the template, and only from the registries that the manager may query.

A ClusterClass can patch only `spec.template`, so an annotation there also overrides the label of the same name.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from captf_controllers import delays
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.definitions import to_object
from captf_controllers.api.images import CAPACITY_LABEL, NODE_INFO_LABEL, is_image_reference, split_reference
from captf_controllers.api.kinds import TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.api.labels import is_watched
from captf_controllers.api.templates import TerraformMachineTemplateStatus
from captf_controllers.images.capacity import parse_capacity, parse_node_info
from captf_controllers.images.registry import CACHE_SECONDS, ImageLabels, ImageQuery, Registry
from captf_controllers.json_paths import mapping_at
from captf_controllers.migrations.status_fields import has_valid_image_labels
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.events import Events, EventSink
from captf_controllers.status.observation import Observation
from captf_runtime.client import NotFound
from captf_runtime.client.patches import patch_object
from captf_runtime.client.verbs import Verbs
from captf_runtime.controller import Request, Result
from captf_runtime.objects import Object, generation_of, is_deleting, namespace_of, parse_time

#: The published fields, each with its image label and the label's parser. The spec has fields of the same names.
_FIELDS: Final = {
    "capacity": (CAPACITY_LABEL, parse_capacity),
    "nodeInfo": (NODE_INFO_LABEL, parse_node_info),
}
_NO_SCALING: Final = "so the autoscaler cannot scale machines of this template from zero"
_NO_ARCHITECTURE: Final = (
    "The architecture is not declared, so a pod that selects kubernetes.io/arch cannot scale machines of this "
    "template from zero. If you have such pods, set spec.nodeInfo.architecture"
)


def publish_capacity(
    client: Verbs,
    request: Request,
    sink: EventSink | None,
    now: datetime,
    watch_filter: str,
    registries: Mapping[str, Registry],
) -> Result | None:
    """Update the status of a template, and requeue it while its image's labels are unreadable or invalid.

    The template is read from the API server, so that a stale cached value cannot overwrite a newer one.
    """
    with suppress(NotFound):
        template = client.get(TERRAFORM_MACHINE_TEMPLATE, request.name, request.namespace)
        if is_deleting(template) or not is_watched(template, watch_filter) or _is_resolved(template):
            return None
        query, labels = _image_query(template), None
        registry = (
            registries.get(split_reference(query.image)[0]) if is_image_reference(query.image) else None
        )
        needs_labels = _declared(template)[0].keys() != _FIELDS.keys()
        if registry is not None and needs_labels and (labels := registry.read(query)) is None:
            return Result(delays.SHORT)
        condition = _update_status(client, template, labels, sink, now)
        if condition.status == types.FALSE or (labels is not None and labels.failure):
            # Using the template's age as the delay gives an exponential backoff without a counter.
            age = (now - parse_time(template["metadata"]["creationTimestamp"])).total_seconds()
            return Result(min(max(age, CACHE_SECONDS), delays.RETRY.cap))
    return None


def _image_query(template: Object) -> ImageQuery:
    spec = mapping_at(template, "spec", "template", "spec")
    secrets = (one.get("name") for one in mapping_at(spec, "jobs").get("imagePullSecrets") or ())
    image = mapping_at(spec, "source").get("image", "")
    return ImageQuery(image, namespace_of(template), tuple(filter(None, secrets)))


def _is_resolved(template: Object) -> bool:
    """Return whether valid labels were read for the template's current generation."""
    status = mapping_at(template, "status")
    return (
        status.get("observedGeneration") == generation_of(template)
        and has_valid_image_labels(status)
        and _with_default_system(status) == status  # Earlier releases published no default.
    )


def _with_default_system(status: Mapping[str, Any]) -> Object:
    """Add the operating system Linux to a capacity or platform that names none.

    The autoscaler would otherwise give its simulated node an empty label `kubernetes.io/os`.
    """
    if not status.keys() & _FIELDS:
        return dict(status)
    return {**status, "nodeInfo": {"operatingSystem": "linux", **mapping_at(status, "nodeInfo")}}


def _update_status(
    client: Verbs, template: Object, labels: ImageLabels | None, sink: EventSink | None, now: datetime
) -> Observation:
    """Patch the status if it has changed, emit an event for new values, and return the condition."""
    before, generation = template.get("status") or {}, generation_of(template)
    values, wanted = _resolve(template, labels)
    conditions = Conditions.on(template).set(
        wanted.type, wanted.status, wanted.reason, wanted.message, now=now, generation=generation
    )
    replaced = (*_FIELDS, "capacitySource", "imageLabelsValid")
    after = {name: value for name, value in before.items() if name not in replaced}
    after |= to_object(
        TerraformMachineTemplateStatus(conditions=conditions.items, observed_generation=generation)
    )
    after |= values
    patch_object(
        client, TERRAFORM_MACHINE_TEMPLATE, template, template | {"status": after}, optimistic_lock=True
    )
    if any(before.get(name) != after.get(name) for name in _FIELDS):
        pairs = (f"{key} {value}" for name in _FIELDS for key, value in sorted(after.get(name, {}).items()))
        published = ", ".join(pairs)
        note = f"Machines created from this template have {published}" if published else wanted.message
        Events(sink, template).normal(reasons.EVENT_CAPACITY_RESOLVED, note)
    return wanted


def _declared(template: Object) -> tuple[Object, list[str]]:
    """Return the fields that the template sets in its spec or in annotations, and the errors in those annotations."""
    annotations = mapping_at(template, "spec", "template", "metadata", "annotations")
    values: Object = {}
    problems = []
    for name, (label, parse) in _FIELDS.items():
        if template["spec"].get(name):
            values[name] = template["spec"][name]
        elif label in annotations:
            try:
                values[name] = parse(annotations[label])
            except ValueError as error:
                problems.append(
                    f"The annotation {label} in spec.template.metadata {error}. Correct it, or set spec.{name}."
                )
    return values, problems


def _resolve(template: Object, labels: ImageLabels | None) -> tuple[Object, Observation]:
    """Return the status fields to publish and the `CapacityResolved` condition. This function is pure.

    `labels` is None if the registry was not queried. While it fails, the values from an earlier lookup are kept.
    """
    spec, problems = _declared(template)
    before = mapping_at(template, "status")
    image = _image_query(template).image
    values: Object = {}
    if labels is not None and labels.failure:
        values = {"nodeInfo": before.get("nodeInfo")}
        if mapping_at(before, "capacitySource").get("source") == "Image" and before.get("capacity"):
            values |= {"capacity": before["capacity"], "capacitySource": {"source": "Image"}}
    elif labels is not None:
        values = {"capacitySource": {"source": "Image", "image": image}}
    for name, (label, parse) in _FIELDS.items():
        if spec.get(name):
            values[name] = spec[name]
        elif labels is not None and label in labels.values:
            try:
                values[name] = parse(labels.values[label])
            except ValueError as error:
                problems.append(
                    f"The label {label} of image {image} {error}. Correct it, or set spec.{name}."
                )
    if spec.get("capacity"):
        values["capacitySource"] = values.get("capacitySource", {}) | {"source": "Spec"}
    values = _with_default_system({name: value for name, value in values.items() if value})
    if labels is not None and not labels.failure:
        values["imageLabelsValid"] = not problems
    if problems:
        return values, _condition(types.FALSE, reasons.CAPACITY_LABEL_INVALID, " ".join(problems))
    return values, _describe(image, labels, values)


def _describe(image: str, labels: ImageLabels | None, values: Object) -> Observation:
    """Return the `CapacityResolved` condition of a template without invalid labels."""
    has_capacity = "capacity" in values
    if labels is not None and labels.failure:
        text = (
            f"The labels of image {image} cannot be read ({labels.failure}). The controller keeps retrying. Check "
            "spec.template.spec.jobs.imagePullSecrets, or set spec.capacity and spec.nodeInfo"
        )
        if not has_capacity:
            return _condition(types.FALSE, reasons.IMAGE_INSPECT_FAILED, text)
        return _condition(types.TRUE, reasons.CAPACITY_RESOLVED, text)
    if has_capacity:
        text = "" if "architecture" in values["nodeInfo"] else _NO_ARCHITECTURE
        return _condition(types.TRUE, reasons.CAPACITY_RESOLVED, text)
    cause = (
        "the image's registry is not in the manager's --image-inspect-allowed-registries"
        if labels is None
        else f"the image has no label {CAPACITY_LABEL}"
    )
    text = f"spec.capacity is not set and {cause}, {_NO_SCALING}"
    return _condition(types.TRUE, reasons.CAPACITY_NOT_DECLARED, text)


def _condition(status: types.Status, reason: str, message: str) -> Observation:
    return Observation(types.CAPACITY_RESOLVED, status, reason, message)
