"""Admission rules for the three template kinds. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterator

from captf_controllers.api.annotations import TOPOLOGY_DRY_RUN
from captf_controllers.api.kinds import Role
from captf_controllers.webhooks import policy
from captf_controllers.webhooks.policy import forbidden, invalid
from captf_runtime.objects import Object, annotations_of, is_deleting, is_label_key, is_label_value
from captf_runtime.webhook import Violation

MAX_ANNOTATIONS_BYTES = 256 * 1024
"""The API server's limit for the total size of an object's annotation keys and values."""

PATH = "spec.template.spec"


def check_template(
    role: Role, new: Object, old: Object | None, *, dry_run: bool
) -> tuple[list[Violation], list[str]]:
    """Return the violations and warnings for a create (`old` is None) or an update of a template.

    `spec.template.spec` is immutable. The exception is a dry-run request from Cluster API's topology controller, which
    is identified by an annotation.
    """
    template = (new.get("spec") or {}).get("template") or {}
    spec = template.get("spec") or {}
    stored = ((old.get("spec") or {}).get("template") or {}) if old is not None else None
    before = None if stored is None else stored.get("spec") or {}
    changed = before is None or not policy.same_json(spec, before)
    found: list[Violation] = []
    # Validate only changed fields. The spec is immutable, so a stored violation must not block other updates.
    if stored is None or (template.get("metadata") != stored.get("metadata") and not is_deleting(new)):
        found += _check_metadata(template.get("metadata") or {})
    if changed and not is_deleting(new):
        found += policy.check_content(role, spec, before or {}, PATH)
        if role == "machine" and spec.get("providerID"):
            found.append(
                forbidden(f"{PATH}.providerID", "must not be set in a template; each machine gets its own")
            )
        if spec.get("imports"):
            found.append(
                forbidden(
                    f"{PATH}.imports",
                    "must not be set in a template; set spec.imports on the one object that owns the resource",
                )
            )
    topology = dry_run and TOPOLOGY_DRY_RUN in annotations_of(new)
    if before is not None and changed and not topology:
        found.append(forbidden(PATH, "is immutable; create a new template and update the references to it"))
    warnings = [] if found else policy.null_warnings(spec, before or {}, PATH)
    if role == "cluster" and not (spec.get("identityRef") or {}).get("name"):
        warnings.append(
            "clusters created from this template will be rejected unless a ClusterClass patch sets spec.identityRef"
        )
    return found, warnings


def _check_metadata(metadata: Object) -> Iterator[Violation]:
    path = "spec.template.metadata"
    for key, value in sorted((metadata.get("labels") or {}).items()):
        if not is_label_key(key):
            yield invalid(f"{path}.labels[{key}]", "is not a valid label key")
        if not is_label_value(str(value)):
            yield invalid(f"{path}.labels[{key}]", "does not have a valid label value")
    annotations = metadata.get("annotations") or {}
    for key in sorted(annotations):
        if not is_label_key(key.lower()):
            yield invalid(f"{path}.annotations[{key}]", "is not a valid annotation key")
    if sum(len(text.encode()) for pair in annotations.items() for text in pair) > MAX_ANNOTATIONS_BYTES:
        yield invalid(f"{path}.annotations", f"must have at most {MAX_ANNOTATIONS_BYTES} bytes in total")
