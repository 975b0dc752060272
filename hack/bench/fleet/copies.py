"""Adds Ready machines to a fleet by copying a provisioned one, which is much cheaper than provisioning them.

The copies are written directly to etcd. The API server would assign new UIDs and drop the status of a new object, so
each copy would need a dozen requests in sequence.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from uuid import uuid4

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.localenv import manifests
from captf_runtime import Client, Object
from captf_runtime.objects import JOB, LEASE, SECRET, Kind, ObjectKey, format_time, labels_of, name_of, uid_of
from hack.bench.fleet.control_plane import ControlPlane
from hack.bench.fleet.simulation import applied_state

#: The etcd key prefix of each kind that a Ready machine has objects of. Pods are omitted: the manager caches none.
_PREFIXES = {
    **{kind: f"/registry/{kind.plural}" for kind in (SECRET, LEASE, JOB)},
    **{kind: f"/registry/{kind.group}/{kind.plural}" for kind in (MACHINE, TERRAFORM_MACHINE)},
}
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")


def copy_machine(
    plane: ControlPlane,
    client: Client,
    original: ObjectKey,
    copies: Sequence[ObjectKey],
    *,
    spread: float = 0,
) -> None:
    """Copy a Ready machine with its Machine, Job, Secrets and state lock into namespaces that have a Ready cluster.

    No manager may be running, because it would see a machine before its other objects.

    Args:
        spread: The last changes of the copies are up to this many seconds ago, in equal steps.
    """
    template = {
        f"{_PREFIXES[kind]}/{original.namespace}/{name_of(obj)}": obj
        for kind, obj in _objects_of(client, original)
    }
    uids = [uid_of(obj) for obj in template.values()]
    encoded = {key: json.dumps(obj) for key, obj in template.items()}
    times = {
        found: datetime.fromisoformat(found) for text in encoded.values() for found in _TIME.findall(text)
    }
    since_last_change = datetime.now(UTC) - max(times.values())
    (machine_uid,) = (uid_of(obj) for obj in template.values() if obj["kind"] == TERRAFORM_MACHINE.kind)
    original_state = _state_and_digest(original)

    def write(number: int, copy: ObjectKey) -> Owner:
        shift = since_last_change - timedelta(seconds=spread * number / len(copies))
        changes = {uid: str(uuid4()) for uid in uids} | {
            original.name: copy.name,
            _suffix(original): _suffix(copy),
            f'"{original.namespace}"': f'"{copy.namespace}"',
            f"/{original.namespace}/": f"/{copy.namespace}/",
        }
        changes.update(zip(original_state, _state_and_digest(copy), strict=True))
        shifted = {text: format_time(time + shift) for text, time in times.items()}
        dated = {key: _TIME.sub(lambda found: shifted[found[0]], text) for key, text in encoded.items()}
        # One transaction per machine: a watch that resumes would miss the other objects with the same revision.
        plane.put({_replace(key, changes): _replace(text, changes) for key, text in dated.items()})
        return Owner(TERRAFORM_MACHINE.kind, *copy, changes[machine_uid])

    users: defaultdict[str, list[Object]] = defaultdict(list)
    with ThreadPoolExecutor(4) as pool:
        for owner in pool.map(write, range(len(copies)), copies):
            users[owner.namespace].append(owner.reference().to_dict())
    for namespace, references in users.items():
        mirror = client.get(SECRET, names.credential_mirror(manifests.IDENTITY), namespace)
        client.set_owner_references(SECRET, mirror, [*mirror["metadata"]["ownerReferences"], *references])


def _objects_of(client: Client, machine: ObjectKey) -> Iterator[tuple[Kind, Object]]:
    """Yield the objects of a machine in the form that the API server stores."""
    for kind in _PREFIXES:
        for obj in client.list(kind, machine.namespace):
            owner = labels_of(obj).get(labels.OWNER_NAME) or name_of(obj).removesuffix("-bootstrap")
            if owner == machine.name:
                del obj["metadata"]["resourceVersion"]
                yield kind, obj | {"apiVersion": kind.api_version, "kind": kind.kind}


def _state_and_digest(machine: ObjectKey) -> tuple[str, str]:
    """Return a machine's state as its Secrets contain it, and the digest that its backup records."""
    state = applied_state(TERRAFORM_MACHINE.kind, machine.name)
    return b64encode(state).decode(), sha256(state).hexdigest()


def _suffix(machine: ObjectKey) -> str:
    return names.state_suffix(machine.namespace, TERRAFORM_MACHINE.kind, machine.name)


def _replace(text: str, changes: Mapping[str, str]) -> str:
    for old, new in changes.items():
        text = text.replace(old, new)
    return text
