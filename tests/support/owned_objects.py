"""Helpers that create, damage and list the Secrets, Leases and Jobs that belong to the object under test."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support import state_secrets
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, TEAM, Harness

from captf_controllers.api import labels, names, storage_keys
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import (
    JOB,
    LEASE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    format_time,
    labels_of,
    name_of,
    owner_references,
)
from captf_runtime.testing.front.request_log import LoggedRequest

RUNNER = "captf-runner"
MIRROR = names.credential_mirror(IDENTITY)


def split_state(case: Case, pieces: int = 3) -> list[str]:
    """Split the state into ``pieces`` Secrets, as the backend does above 1 MiB, and return their names in order."""
    harness = case.harness
    base = harness.client.get(SECRET, names.state_secret(case.suffix), TEAM)
    payload = base64.b64decode(base["data"]["tfstate"])
    size = -(-len(payload) // pieces)
    cut = state_secrets.chunks_of(payload, size)
    for index, piece in enumerate(cut):
        data = {"tfstate": base64.b64encode(piece).decode()}
        if index == 0:
            harness.client.patch(SECRET, name_of(base), {"data": data}, TEAM)
            continue
        meta = base["metadata"]
        harness.create(
            SECRET,
            {
                "metadata": {
                    "name": names.state_chunk(case.suffix, index),
                    "labels": meta["labels"],
                    "annotations": {"encoding": "gzip"},
                    "ownerReferences": meta["ownerReferences"],
                },
                "data": data,
            },
            TEAM,
        )
    return [names.state_chunk(case.suffix, index) for index in range(len(cut))]


def corrupt_state_payload(case: Case) -> None:
    """Replace the state with a payload that cannot be decoded."""
    data = {"tfstate": base64.b64encode(b"no gzip at all").decode()}
    case.harness.client.patch(SECRET, names.state_secret(case.suffix), {"data": data}, TEAM)


def lose_state(case: Case) -> None:
    """Delete every state Secret of the object."""
    case.remove_secrets(case.states())


def add_lock_lease_and_plan_key(case: Case) -> None:
    """Create the objects that only some runs leave behind: an unlocked state lock Lease and a plan key Secret."""
    harness = case.harness
    lock = {
        "metadata": {
            "name": names.state_lock_lease(case.suffix),
            "labels": names.state_labels(case.kind, case.name, case.cluster),
        },
        "spec": {},
    }
    _ensure(harness, LEASE, lock)
    key = {
        "metadata": {
            "name": names.plan_key_secret(case.kind, case.name),
            "labels": {labels.MANAGED: "true", **names.owner_labels(case.kind, case.name)},
            "ownerReferences": [reference_to(case)],
        },
        "data": {"key": base64.b64encode(b"k" * 32).decode()},
    }
    _ensure(harness, SECRET, key)


def reference_to(case: Case) -> Object:
    """Return an owner reference to the object, as CAPTF writes it."""
    obj = case.object
    return {
        "apiVersion": obj["apiVersion"],
        "kind": case.kind,
        "name": case.name,
        "uid": obj["metadata"]["uid"],
    }


def hold_lease(case: Case, name: str, holder: str, *, which: str = "run", **owner: str) -> None:
    """Create a lease as if ``holder`` had just acquired it. ``kind`` and ``named`` override its owner labels."""
    kind, named = owner.get("kind", case.kind), owner.get("named", case.name)
    lease = {
        "metadata": {
            "name": name,
            "labels": {labels.LEASE: which, labels.MANAGED: "true", **names.owner_labels(kind, named)},
            "annotations": {
                storage_keys.LEASE_OP: "destroy",
                storage_keys.LEASE_OWNER: named,
                storage_keys.LEASE_ACQUIRED_AT: format_time(case.harness.clock.now()),
            },
        },
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": 4500},
    }
    case.harness.create(LEASE, lease, TEAM)


def complete_job_with_running_pod(case: Case, job: Object) -> None:
    """Mark the Job as complete while its pod is still running, which keeps the run lease valid."""
    case.harness.start_pod(job)
    case.harness.end_job(job, succeeded=True)


def end_pod(case: Case, job: Object, phase: str = "Succeeded") -> None:
    """Set the terminal phase of the Job's pod."""
    case.harness.client.patch(
        POD, f"{name_of(job)}-x7k2p", {"status": {"phase": phase}}, TEAM, subresource="status"
    )


def remove(case: Case, kind: Kind, name: str, namespace: str = TEAM) -> None:
    """Delete an object with background propagation."""
    case.harness.client.delete(kind, name, namespace, propagation_policy="Background")


def patch_metadata(case: Case, secrets: list[Object], **metadata: object) -> None:
    """Merge these fields into the metadata of each Secret."""
    for secret in secrets:
        case.harness.client.patch(SECRET, name_of(secret), {"metadata": metadata}, TEAM)


def object_names(harness: Harness, kind: Kind, namespace: str = TEAM) -> set[str]:
    """Return the names of all objects of a kind in the namespace."""
    return {name_of(item) for item in harness.client.list(kind, namespace).items}


def owned_object_names(case: Case) -> set[str]:
    """Return ``kind/name`` of each Secret, Lease, Job and Pod that belongs only to the object under test."""
    short = f"-{case.short}-{case.name}"
    found = set()
    for kind in (SECRET, LEASE, JOB, POD):
        for item in case.harness.client.list(kind, TEAM).items:
            named = name_of(item)
            own_label = labels_of(item).get(labels.OWNER_NAME) == case.name and (
                labels_of(item).get(labels.OWNER_KIND) == case.kind
            )
            if case.suffix in named or short in named or own_label:
                found.add(f"{kind.kind}/{named}")
    return found


def mirror_owners(harness: Harness) -> list[str] | None:
    """Return the names of the credential mirror's owners, or None if there is no mirror."""
    try:
        mirror = harness.client.get(SECRET, MIRROR, TEAM)
    except NotFound:
        return None
    return sorted(reference.name for reference in owner_references(mirror))


def runner_objects(harness: Harness) -> set[Kind]:
    """Return which of the runner's ServiceAccount and RoleBinding exist in the namespace."""
    return {kind for kind in (SERVICE_ACCOUNT, ROLE_BINDING) if harness.exists(kind, RUNNER)}


def protected_secrets(case: Case) -> dict[str, Object]:
    """Return the object's state, backup and inputs Secrets by name. Labels and owner references are ignored."""
    return {
        name_of(secret): secret
        for secret in case.harness.client.list(SECRET, TEAM)
        if case.suffix in name_of(secret) or name_of(secret) in case.inputs_secrets
    }


@contextmanager
def assert_secrets_unchanged(case: Case) -> Iterator[None]:
    """Assert that the block does not change the object's state, backup or inputs Secrets, and that some exist."""
    before = protected_secrets(case)
    yield
    assert protected_secrets(case) == before != {}


def requests(harness: Harness, **wanted: object) -> list[LoggedRequest]:
    """Return the manager's requests that have these attributes."""
    found = harness.server.requests.select(**wanted)  # type: ignore[arg-type]
    return [entry for entry in found if entry.user_agent.startswith("captf-manager")]


def deleted_by_manager(harness: Harness, resource: str = "secrets") -> list[str]:
    """Return the names of the objects of a resource that the manager deleted, in order."""
    return [entry.name for entry in requests(harness, verb="delete", resource=resource) if entry.code == 200]


def _ensure(harness: Harness, kind: Kind, obj: Object) -> None:
    try:
        harness.create(kind, obj, TEAM)
    except AlreadyExists:
        return
