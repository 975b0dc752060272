"""Records the watch events of Jobs and pods, to detect operations that overlapped."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import combinations
from typing import Any

from captf_controllers.jobs.operations import MUTATING
from captf_controllers.jobs.views import JobView, view_job
from captf_runtime.client import Client
from captf_runtime.objects import JOB, POD, Object, controller_of, resource_version_of, uid_of
from captf_runtime.testing.waiting import eventually

_IDLE = {"nodeName": "none", "restartPolicy": "Never", "containers": [{"name": "none", "image": "none"}]}
#: Marker objects that never run. Their events show that the watch has delivered all earlier events.
_MARKERS = {JOB: {"parallelism": 0, "template": {"spec": _IDLE}}, POD: _IDLE}


@dataclass
class Operation:
    """A Job and the interval during which it, or the module's container in one of its pods, was unfinished.

    `ran` is false if its container never started, for example when the manager was killed before creating its Secret.
    """

    job: JobView
    start: int
    end: float = 0
    ran: bool = False

    def conflicts_with(self, other: Operation) -> bool:
        owners = {(job.owner_kind, job.owner_name) for job in (self.job, other.job)}
        gated = "TerraformCluster" in dict(owners) and self.job.op in MUTATING and other.job.op in MUTATING
        return (len(owners) == 1 or gated) and self.start < other.end and other.start < self.end


class History(ExitStack):
    """Records every Job and pod of a namespace until it is closed.

    Intervals are measured in resourceVersions, which order all writes of one API server.
    """

    def __init__(self, client: Client, namespace: str) -> None:
        super().__init__()
        self._client, self._namespace = client, namespace
        self._events: list[tuple[int, str, Object]] = []
        self._seen_markers: set[str] = set()
        for kind in _MARKERS:
            initial = client.list(kind, namespace)
            assert not initial.items, "the recording must start before the first Job"
            stream = client.watch(
                kind,
                namespace,
                resource_version=initial.resource_version,
                timeout_seconds=3600,
                read_timeout=3600,
            )
            thread = threading.Thread(target=self._record, args=(stream,), daemon=True)
            thread.start()
            self.callback(thread.join)
            self.callback(stream.close)

    def _record(self, stream: Iterable[Any]) -> None:
        for event in stream:
            if (obj := event.decode())["metadata"].get("generateName") == "mark-":
                self._seen_markers.add(uid_of(obj))
            elif event.type != "BOOKMARK":
                self._events.append((int(resource_version_of(obj)), event.type, obj))

    @property
    def count(self) -> int:
        return len(self._events)

    def catch_up(self) -> None:
        """Wait until all earlier events have arrived, by creating a marker object of each kind."""
        created = {
            uid_of(
                self._client.create(
                    kind, {"metadata": {"generateName": "mark-"}, "spec": spec}, self._namespace
                )
            )
            for kind, spec in _MARKERS.items()
        }
        eventually(lambda: created <= self._seen_markers, timeout=120)

    def _operations(self) -> list[Operation]:
        found: dict[str, Operation] = {}
        ends: dict[str, float] = {}
        jobs: dict[str, str] = {}
        for version, type_, obj in sorted(self._events):
            uid, status = uid_of(obj), obj["status"]
            if obj["kind"] == JOB.kind:
                jobs[uid], ended = uid, view_job(obj).is_finished
                found.setdefault(uid, Operation(view_job(obj), version))
            elif uid in jobs or controller_of(obj).uid in found:
                jobs[uid] = jobs.get(uid) or controller_of(obj).uid
                states = [container["state"] for container in status.get("containerStatuses", ())]
                # The pod stays Running until its sidecar has stopped. The manager does not wait for that.
                has_exited = bool(states) and all("terminated" in state for state in states)
                ended = has_exited or status["phase"] in ("Succeeded", "Failed")
                found[jobs[uid]].ran |= any("waiting" not in state for state in states)
            else:
                continue  # The pod is newer than the last `catch_up`, and its event arrived before its Job's.
            ends[uid] = min(ends.get(uid, math.inf), version if ended or type_ == "DELETED" else math.inf)
        for uid, job in jobs.items():
            found[job].end = max(found[job].end, ends[uid])
        return list(found.values())

    def ran(self, kind: str, op: str) -> list[str]:
        """Return the owner of each Job that ran this operation for this kind."""
        jobs = (each.job for each in self._operations() if each.ran)
        return [job.owner_name for job in jobs if (job.owner_kind, job.op) == (kind, op)]

    def violations(self) -> list[tuple[Operation, Operation]]:
        """Return the pairs of Jobs that overlapped although they must not."""
        return [
            (one, other) for one, other in combinations(self._operations(), 2) if one.conflicts_with(other)
        ]
