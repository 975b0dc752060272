"""Loads the objects that `record.py` has recorded."""

from __future__ import annotations

import functools
import json
import lzma
from pathlib import Path

from tests.support.environment import Harness

from captf_controllers.api.kinds import ALL_KINDS, OWNER_KINDS
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    parse_time,
)

CORE_KINDS = (JOB, LEASE, NAMESPACE, POD, ROLE_BINDING, SECRET, SERVICE_ACCOUNT)
KIND_BY_NAME = {kind.kind: kind for kind in (*ALL_KINDS, *OWNER_KINDS.values(), *CORE_KINDS)}


@functools.cache
def recording(version: str) -> dict[str, Object]:
    return json.loads(lzma.decompress(Path(__file__).with_name(f"{version}.json.xz").read_bytes()))


def load(harness: Harness, version: str, situation: str) -> None:
    """Store the recorded objects exactly as etcd had them, and set the clock to the time of the recording."""
    recorded, store = recording(version)[situation], harness.server.objects
    for kind in KIND_BY_NAME.values():
        for obj in store.items(kind):
            store.remove(kind, obj)
    for obj in recorded["objects"]:
        store.put(KIND_BY_NAME[obj["kind"]], obj)
    harness.clock.set(parse_time(recorded["now"]))
