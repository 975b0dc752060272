"""The per-run Secret, which contains the inputs of one Job. The Job's pod mounts it and cannot start without it."""

from __future__ import annotations

import base64
from contextlib import suppress

import msgspec

from captf_controllers.api import labels, names
from captf_controllers.api.stored_json import try_decode
from captf_controllers.ledger.encoding import decode_inputs, encode_annotations
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.storage import without_none
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.runner.origin import JOB_UID_FILE, SECRET_NAME_FILE
from captf_controllers.runner.protocol.verification import REQUEST_FILE, VerificationRequest
from captf_controllers.state.parsing import data_of
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.errors import AlreadyExists, Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    JOB,
    SECRET,
    Object,
    OwnerReference,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)


def create_per_run(
    client: Verbs, job: Object, inputs: RunInputs, verification: VerificationRequest | None = None
) -> None:
    """Create the per-run Secret of a Job. For an apply, store `transitions.apply_started` first.

    If the Secret of an earlier Job with the same name still awaits garbage collection, it is deleted first.
    """
    name, namespace = names.per_run_secret(name_of(job)), namespace_of(job)
    origin = {JOB_UID_FILE: uid_of(job), SECRET_NAME_FILE: name}
    secret: Object = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "labels": dict(labels.TRANSIENT),
            "annotations": without_none(encode_annotations(inputs)),
            "ownerReferences": [
                OwnerReference(JOB.api_version, JOB.kind, name_of(job), uid_of(job)).to_dict()
            ],
        },
        "type": "Opaque",
        "data": inputs.files.secret_data()
        | {key: base64.b64encode(text.encode()).decode() for key, text in origin.items()},
    }
    if verification is not None:
        secret["data"][REQUEST_FILE] = base64.b64encode(msgspec.json.encode(verification)).decode()
    with suppress(AlreadyExists):
        # The response is cached for the reconcile that records the Job. After a destroy, the data is not read.
        client.create(SECRET, secret, namespace, metadata_only=labels_of(job).get(labels.OP) == "destroy")
        return
    with suppress(NotFound):
        existing = client.get(SECRET, name, namespace, metadata_only=True)
        if any(reference.uid == uid_of(job) for reference in owner_references(existing)):
            return
        client.delete(SECRET, name, namespace, propagation_policy="Background", uid=uid_of(existing))
    client.create(SECRET, secret, namespace)


def delete_orphaned_per_run(client: Verbs, namespace: str, job: str) -> None:
    """Delete the per-run Secret of a Job that was deleted without its dependents.

    That is Kubernetes' default for a Job if the request has no propagation policy. The garbage collector then removes
    the owner reference and keeps the Secret, which may contain bootstrap data.
    """
    if not names.is_valid_job_name(job):
        return
    with suppress(NotFound, Conflict):
        secret = client.get(SECRET, names.per_run_secret(job), namespace, metadata_only=True)
        if not owner_references(secret) and not _job_exists(client, namespace, job):
            delete_as_read(client, SECRET, secret, namespace)


def _job_exists(client: Verbs, namespace: str, job: str) -> bool:
    try:
        client.get(JOB, job, namespace, metadata_only=True)
    except NotFound:
        return False
    return True


def inputs_of_apply(client: Verbs, ledger: Ledger, job: str) -> RunInputs | None:
    """Return the inputs of an apply Job from its per-run Secret or the durable inputs, or None if both are lost."""
    with suppress(NotFound):
        inputs = decode_inputs(client.get(SECRET, names.per_run_secret(job), ledger.owner.namespace))
        if inputs.has_files:
            return inputs
    durable = ledger.started(job)
    return durable if durable is not None and durable.has_files else None


def read_verification_request(client: Verbs, job: Object) -> tuple[RunInputs, VerificationRequest] | None:
    """Return the inputs and the `VerificationRequest` of a Job, or None if its per-run Secret no longer has them."""
    with suppress(NotFound):
        secret = client.get(SECRET, names.per_run_secret(name_of(job)), namespace_of(job))
        request = try_decode(data_of(secret, REQUEST_FILE), VerificationRequest)
        if request is not None and data_of(secret, JOB_UID_FILE) == uid_of(job).encode():
            return decode_inputs(secret), request
    return None
