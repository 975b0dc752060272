"""Pure functions that compute a pod's status: container states, conditions and phase."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from captf_runtime.objects import Object
from captf_runtime.testing.kubelet.process import ContainerProcess


@dataclass(slots=True)
class Container:
    """The state of one container. While it waits, `due` is the time of the next attempt to start it."""

    spec: Object
    init: bool
    state: Object = field(default_factory=dict)
    last_state: Object = field(default_factory=dict)
    image_id: str = ""
    container_id: str = ""
    restarts: int = 0
    process: ContainerProcess | None = None
    due: float = 0.0
    attempts: int = 0

    @property
    def name(self) -> str:
        return str(self.spec["name"])

    @property
    def sidecar(self) -> bool:
        """Whether this is an init container that keeps running next to the regular containers."""
        return self.init and self.spec.get("restartPolicy") == "Always"

    @property
    def exit_code(self) -> int | None:
        """The exit code, or `None` unless the container is in the terminated state."""
        return int(self.state["terminated"]["exitCode"]) if "terminated" in self.state else None

    @property
    def ready(self) -> bool:
        return self.exit_code == 0 if self.init and not self.sidecar else "running" in self.state

    def wait(self, reason: str, message: str = "") -> None:
        self.state = {"waiting": {"reason": reason, "message": message}}

    def end(self, code: int, now: str, message: str, reason: str = "") -> None:
        result = {
            "exitCode": code,
            "reason": reason or ("Error" if code else "Completed"),
            "message": message,
        }
        run = self.state["running"] | {"finishedAt": now, "containerID": self.container_id}
        self.state, self.process = {"terminated": result | run}, None

    def status(self) -> Object:
        return {
            "name": self.name,
            "state": self.state,
            "lastState": self.last_state,
            "ready": self.ready,
            "started": "running" in self.state,
            "restartCount": self.restarts,
            "image": self.spec["image"],
            "imageID": self.image_id,
            "containerID": self.container_id,
        }


def _phase(init: Sequence[Container], main: Sequence[Container]) -> str:
    if any(each.exit_code for each in init if not each.sidecar):
        return "Failed"
    if all(each.exit_code is not None for each in main) and not any(each.process for each in init):
        return "Failed" if any(each.exit_code for each in main) else "Succeeded"
    return "Running" if any(each.container_id for each in main) else "Pending"


def pod_status(previous: Object, containers: Sequence[Container], now: str, **ending: str) -> Object:
    """Return the pod's `status`. Unchanged conditions keep their transition time, and other condition types are kept.

    Args:
        ending: A phase, reason and message that override the values derived from the containers.
    """
    init, main = [each for each in containers if each.init], [each for each in containers if not each.init]
    phase = ending.get("phase") or _phase(init, main)
    conditions = {condition["type"]: condition for condition in previous.get("conditions", ())}

    def set_condition(type_: str, true: bool, reason: str = "", message: str = "") -> None:
        new = {"type": type_, "status": str(true), "reason": reason, "message": message}
        old = conditions.get(type_, {})
        since = old.get("status") == new["status"] and old.get("lastTransitionTime")
        conditions[type_] = new | {"lastTransitionTime": since or now}

    set_condition("PodScheduled", True)
    if names := " ".join(
        each.name for each in init if not (each.container_id if each.sidecar else each.ready)
    ):
        set_condition(
            "Initialized", False, "ContainersNotInitialized", f"containers with incomplete status: [{names}]"
        )
    else:
        set_condition("Initialized", True, "PodCompleted" if phase == "Succeeded" else "")
    for type_ in ("Ready", "ContainersReady"):
        if phase in ("Succeeded", "Failed"):
            set_condition(type_, False, "PodCompleted" if phase == "Succeeded" else "PodFailed")
        elif names := " ".join(each.name for each in main if not each.ready):
            set_condition(type_, False, "ContainersNotReady", f"containers with unready status: [{names}]")
        else:
            set_condition(type_, True)
    return ending | {
        "phase": phase,
        "hostIP": "127.0.0.1",
        "podIP": "127.0.0.1",
        "podIPs": [{"ip": "127.0.0.1"}],
        "startTime": previous.get("startTime", now),
        "conditions": list(conditions.values()),
        "initContainerStatuses": [each.status() for each in init],
        "containerStatuses": [each.status() for each in main],
    }


def lost_status(previous: Object, now: str) -> Object:
    """Return the status patch that marks a pod as Failed because the test kubelet that ran it has stopped."""
    message = "The container could not be located when the pod was terminated"
    unknown = {"exitCode": 137, "reason": "ContainerStatusUnknown", "message": message}
    lost = {"state": {"terminated": unknown}, "ready": False, "started": False}
    status: Object = {
        "phase": "Failed",
        "reason": "NodeLost",
        "message": f"The kubelet was restarted at {now}",
    }
    for key in previous.keys() & {"initContainerStatuses", "containerStatuses"}:
        status[key] = [each if "terminated" in each["state"] else each | lost for each in previous[key]]
    return status
