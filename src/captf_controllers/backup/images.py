"""Lists the module images that the objects of a backup need. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from captf_controllers.api import labels
from captf_controllers.api.annotations import DESTROY_IMAGE
from captf_controllers.api.kinds import ALL_KINDS
from captf_controllers.backup.contents import CLUSTER_CLASS, is_a
from captf_controllers.json_paths import text_at
from captf_controllers.ledger.encoding import decode_durable
from captf_runtime.objects import SECRET, Object, annotations_of, labels_of, owner_references


def module_images(objects: Iterable[Object]) -> list[str]:
    """Return the sorted module images that a destroy, or the replacement of a machine, can run.

    These are the images in the specs, the templates and the stored inputs, as the user wrote them.
    """
    return sorted({image for obj in objects for image in _images_of(obj) if image})


def pinned_digests(objects: Iterable[Object]) -> list[str]:
    """Return the sorted `repository@sha256:…` that applies have run. A destroy tries the digest before the tag."""
    return sorted({decode_durable(obj).image_digest for obj in objects if _may_hold_inputs(obj)} - {""})


def _images_of(obj: Object) -> Iterator[str]:
    if _may_hold_inputs(obj):
        inputs = decode_durable(obj)
        yield inputs.image
        if inputs.earlier is not None:
            yield inputs.earlier.image
    elif is_a(obj, *ALL_KINDS) and not _belongs_to_class(obj):
        yield text_at(obj, "spec", "source", "image")
        yield text_at(obj, "spec", "template", "spec", "source", "image")
        yield annotations_of(obj).get(DESTROY_IMAGE, "")


def _may_hold_inputs(obj: Object) -> bool:
    found = labels_of(obj)
    return is_a(obj, SECRET) and labels.OWNER_KIND in found and labels.TFSTATE not in found


def _belongs_to_class(obj: Object) -> bool:
    """Return whether a ClusterClass owns a template. Its image can be a placeholder, and each Cluster has a copy."""
    return any(owner.kind == CLUSTER_CLASS.kind for owner in owner_references(obj))
