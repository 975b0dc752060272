"""Keep a copy of each Secret and ConfigMap that a Job's pod references, because a destroy needs them after a prune.

The Jobs of a terminating object always reference the copies: an original that exists when such a Job is created may be
deleted before its pod starts. All other Jobs reference the originals. An original is never modified. A finalizer on it
would block a user who rotates it by deleting and creating it.

All objects of a namespace share one copy, which is always a Secret. It has no owner. Its finalizer keeps it in a
terminating namespace for `captf rescue`, and the sweep deletes it.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.api.workspace import IdentityRef, JobPolicy
from captf_controllers.identity.pod_references import Copies, Reference, references_of
from captf_controllers.identity.protection import protect, release
from captf_controllers.json_paths import at
from captf_controllers.ledger.access import Access, JobEnvironment, identity_of
from captf_controllers.ledger.storage import inputs_in_secret
from captf_controllers.migrations.credentials_finalizer import is_finalizer_obsolete
from captf_controllers.status.rejections import safe_message
from captf_runtime.client import AlreadyExists, ApiError, Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    CONFIG_MAP,
    SECRET,
    Kind,
    Object,
    annotations_of,
    labels_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)

logger = get_logger(__name__)

#: The kubelet ignores an image pull Secret of another type. Every other copy is Opaque.
_PULL_SECRET_TYPES: Final = ("kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg")


def keep_copies(client: Verbs, namespace: str, references: Iterable[Reference]) -> Copies:
    """Create or update the copies, and return those that match their original or whose original is deleted.

    Only metadata is read while the originals are unchanged. A failure is logged and blocks no Job, which then
    references the original.
    """
    copies = {}
    for reference in sorted(references, key=lambda item: item.copy_name):
        try:
            if _keep_copy(client, namespace, reference):
                copies[reference] = reference.copy_name
        except ApiError as error:
            logger.warning(
                "failed to keep a copy for the destroy; the next reconcile will retry",
                original=f"{reference.kind.kind} {namespace}/{reference.name}",
                err=safe_message(error),
            )
    return copies


def _keep_copy(client: Verbs, namespace: str, reference: Reference) -> bool:
    copy = _find_metadata(client, SECRET, reference.copy_name, namespace)
    if copy is not None:
        if labels.REFERENCE_COPY not in labels_of(copy):
            return False
        # A restore from a backup may have removed the finalizer.
        protect(client, copy, labels.REFERENCE_COPY)
    with suppress(AlreadyExists, Conflict):  # Another reconcile has just written the copy.
        return _copy_original(client, namespace, reference, copy) or copy is not None
    return True


def update_copy(client: Verbs, namespace: str, name: str) -> None:
    """Update the copy with this name if its original has changed. A missing copy or original changes nothing.

    Raises:
        ApiError: a request failed, or the copy was modified concurrently.
    """
    copy = _find_metadata(client, SECRET, name, namespace)
    if copy is None or labels.REFERENCE_COPY not in labels_of(copy):
        return
    reference = original_of(copy)
    if reference is not None and reference.copy_name == name:
        _copy_original(client, namespace, reference, copy)


def _copy_original(client: Verbs, namespace: str, reference: Reference, copy: Object | None) -> bool:
    """Write the copy unless it is current. Return False if the original does not exist."""
    try:
        original = client.get(reference.kind, reference.name, namespace, metadata_only=True)
        if copy is not None and annotations_of(copy).get(storage_keys.SOURCE_VERSION) == _version(original):
            return True
        original = client.get(reference.kind, reference.name, namespace)
    except NotFound:
        return False
    _write_copy(client, _build_copy(reference, original), exists=copy is not None)
    return True


def last_version(client: Verbs, namespace: str, reference: Reference) -> str:
    """Return the resourceVersion of an original, or the copied one if it is deleted, or "" if it has no copy."""
    if original := _find_metadata(client, reference.kind, reference.name, namespace):
        return resource_version_of(original)
    copy = _find_metadata(client, SECRET, reference.copy_name, namespace)
    return annotations_of(copy).get(storage_keys.SOURCE_VERSION, "").rpartition("/")[2] if copy else ""


def _write_copy(client: Verbs, wanted: Object, *, exists: bool) -> None:
    if exists:
        stored = client.get(SECRET, name_of(wanted), namespace_of(wanted))
        if stored.get("type") == wanted["type"]:
            annotations = annotations_of(stored) | annotations_of(wanted)
            client.update(SECRET, wanted | {"metadata": stored["metadata"] | {"annotations": annotations}})
            return
        _delete_copy(client, stored)  # The type of a Secret is immutable.
    client.create(SECRET, wanted)


def copied_data(original: Object) -> Object:
    """Return the data of a Secret or ConfigMap in the encoding of a Secret."""
    data: Object = original.get("data") or {}
    if original["kind"] == SECRET.kind:
        return data
    encoded = {key: b64encode(text.encode()).decode() for key, text in data.items()}
    return {**encoded, **(original.get("binaryData") or {})}


def original_of(copy: Object) -> Reference | None:
    """Return the Secret or ConfigMap that a copy was made from, or None if the Secret is not a copy."""
    kind, _, name = annotations_of(copy).get(storage_keys.COPY_OF, "").partition("/")
    return Reference(SECRET if kind == SECRET.kind else CONFIG_MAP, name) if name else None


def _build_copy(reference: Reference, original: Object) -> Object:
    metadata = {
        "name": reference.copy_name,
        "namespace": namespace_of(original),
        "labels": {labels.REFERENCE_COPY: labels.TRUE, labels.MOVE: ""},
        "annotations": {
            storage_keys.COPY_OF: f"{reference.kind.kind}/{reference.name}",
            storage_keys.SOURCE_VERSION: _version(original),
        },
        "finalizers": [labels.REFERENCE_COPY],
    }
    type_ = original["type"] if original.get("type") in _PULL_SECRET_TYPES else "Opaque"
    return {"metadata": metadata, "type": type_, "data": copied_data(original)}


def _version(original: Object) -> str:
    return f"{uid_of(original)}/{resource_version_of(original)}"


def _find_metadata(client: Verbs, kind: Kind, name: str, namespace: str) -> Object | None:
    try:
        return client.get(kind, name, namespace, metadata_only=True)
    except NotFound:
        return None


def delete_unused_copies(client: Verbs, namespace: str) -> None:
    """Delete the copies of a namespace that neither an object's spec nor the stored inputs of its applies reference.

    Also remove each finalizer that `migrations.credentials_finalizer` finds obsolete.

    Raises:
        ApiError: a request failed.
    """
    copies = client.list(SECRET, namespace, label_selector=labels.REFERENCE_COPY, metadata_only=True)
    originals = client.list(SECRET, namespace, label_selector=labels.LOCAL_CREDENTIALS, metadata_only=True)
    copied = {name_of(copy) for copy in copies}
    protected = {Reference(SECRET, name_of(secret)).copy_name: secret for secret in originals}
    unused = copied | protected.keys()
    for references in _references_in_use(client, namespace) if unused else ():
        unused.difference_update(reference.copy_name for reference in references)
        if not unused:
            break
    for copy in copies:
        if name_of(copy) in unused:
            _delete_copy(client, copy)
    for copy_name, secret in protected.items():
        if is_finalizer_obsolete(secret, is_used=copy_name not in unused, has_copy=copy_name in copied):
            release(client, secret, labels.LOCAL_CREDENTIALS)


def _delete_copy(client: Verbs, copy: Object) -> None:
    # Delete first: the label must stay until the copy is terminating, so that the next sweep finds it after a crash.
    with suppress(NotFound):
        client.delete(SECRET, name_of(copy), namespace_of(copy), propagation_policy="Background")
    release(client, copy, labels.REFERENCE_COPY)


def _references_in_use(client: Verbs, namespace: str) -> Iterator[set[Reference]]:
    """Yield the references of each spec, then of each stored apply. Requests are made as the iterator is consumed."""
    records = set()
    for kind in WORKLOAD_KINDS:
        for page in client.pages(kind, namespace):
            for obj in page:
                yield _references_in_spec(at(obj, "spec")) | _references_in_spec(at(obj, "spec", "defaults"))
                # The records are matched by name, because a restore removes their owner references.
                records.add(names.durable_inputs_secret(kind.kind, name_of(obj)))
                records.add(names.applied_inputs_secret(kind.kind, name_of(obj)))
    pages = client.pages(SECRET, namespace, label_selector=labels.OWNER_KIND, metadata_only=True)
    for record in (secret for page in (pages if records else ()) for secret in page):
        for inputs in inputs_in_secret(client, record) if name_of(record) in records else ():
            yield references_of(Access(identity_of(inputs), JobEnvironment.of(inputs) or JobEnvironment()))


def _references_in_spec(spec: Object) -> set[Reference]:
    try:
        identity = msgspec.convert(at(spec, "identityRef"), IdentityRef | None)
        jobs = msgspec.convert(at(spec, "jobs") or {}, JobPolicy)
    except msgspec.ValidationError:
        return set()  # The controller cannot decode this spec either, so no Job uses it.
    environment = JobEnvironment(env=tuple(jobs.env or ()), volumes=tuple(jobs.volumes or ()))
    return references_of(Access(identity, environment), (item.name for item in jobs.image_pull_secrets or ()))
