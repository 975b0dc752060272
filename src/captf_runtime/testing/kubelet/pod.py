"""The lifecycle of one pod, which runs in its own thread.

The worker mounts the volumes, runs the init containers in order, and then runs the containers concurrently. A
sidecar, which is an init container with `restartPolicy: Always`, runs until the containers have exited. Pod
deletion, an exceeded deadline and kubelet shutdown raise `_Terminate` at the worker's next wait. The containers then
get SIGTERM and, after the grace period, SIGKILL. When the thread ends, only the pod's logs remain.
"""

from __future__ import annotations

import math
import os
import shutil
import threading
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

from captf_runtime.client import Client
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger
from captf_runtime.objects import CONFIG_MAP, EVENT, POD, Kind, Object, format_time, key_of, uid_of
from captf_runtime.testing.kubelet import access
from captf_runtime.testing.kubelet.filesystem import (
    ContainerPaths,
    build_root,
    local_path,
    mounts_of,
    place_volumes,
)
from captf_runtime.testing.kubelet.images import Image, ImageResolver, is_valid_reference, repository_of
from captf_runtime.testing.kubelet.logs import read_log
from captf_runtime.testing.kubelet.process import ContainerProcess, StartError
from captf_runtime.testing.kubelet.sources import NotReady, Sources, expand, write_files
from captf_runtime.testing.kubelet.status import Container, pod_status

#: The limits of the termination messages of one container and of a whole pod. See `normalizeStatus` in the kubelet.
_MESSAGE_BYTES, _POD_MESSAGE_BYTES = 4096, 12 << 10
_LOG_MESSAGE_BYTES, _LOG_MESSAGE_LINES = 2048, 80
_FIRST_RETRY, _LONGEST_RETRY = 0.25, 2.0
_LONGEST_PULL_RETRY = 30.0
_FIRST_RESTART, _LONGEST_RESTART = 10.0, 300.0
_RENEWAL = access.TOKEN_SECONDS * 0.8

_logger = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class NodeServices:
    """The dependencies that all pods of the test kubelet share."""

    client: Client
    clock: Clock
    resolve: ImageResolver
    logs: Path
    environment: Mapping[str, str]


class _Terminate(Exception):
    """The pod must terminate."""


class PodWorker(threading.Thread):
    """Runs one pod to completion in `directory`, and then calls `on_done`."""

    def __init__(
        self, pod: Object, node: NodeServices, directory: Path, on_done: Callable[[PodWorker], None]
    ) -> None:
        self.key, self.uid = key_of(pod), uid_of(pod)
        super().__init__(name=f"pod-{self.key.name}", daemon=True)
        self._pod, self._node, self._clock = pod, node, node.clock
        self._directory, self._on_done = directory, on_done
        self._sources = Sources(pod, self._fetch, partial(access.request_token, node.client, pod))
        self._spec = spec = pod["spec"]
        access.mount_account(spec)
        self._init = [Container(each, init=True) for each in spec.get("initContainers", ())]
        self._main = [Container(each, init=False) for each in spec["containers"]]
        #: The sidecars whose turn to start has come.
        self._sidecars: list[Container] = []
        self._all = [*self._main, *self._init]
        roots = {each.name: directory / each.name for each in self._all}
        self._volumes = {volume["name"]: volume for volume in spec.get("volumes", ())}
        containers = [each.spec for each in self._all]
        self._places = place_volumes(self._volumes, containers, roots, directory / ".volumes")
        self._status: Object = pod["status"]
        self._reported: set[str] = set()
        self._deadline = self._clock.monotonic() + spec.get("activeDeadlineSeconds", math.inf)
        self._renewal = self._grace = math.inf
        self._stop_reasons: set[str] = set()
        self._changed = threading.Event()

    def end(self, why: Literal["deleted", "vanished", "stopped"], grace: float) -> None:
        """Ask the test kubelet to stop this pod within `grace` seconds.

        The pod gets a final status update only if the cause is "deleted".
        """
        self._grace = min(self._grace, grace)
        self._stop_reasons |= {why}
        self._changed.set()

    def writes(self, log: Path) -> bool:
        """Return whether a running container writes to this log file."""
        return any("running" in each.state and self._log(each) == log for each in self._all)

    def run(self) -> None:
        try:
            try:
                self._run_pod()
            except _Terminate:
                self._end()
        except Exception as error:
            _logger.exception("The kubelet failed while running the pod", pod=str(self.key))
            self._kill_all()
            self._publish(phase="Failed", reason="KubeletError", message=type(error).__name__)
        finally:
            shutil.rmtree(self._directory, ignore_errors=True)
            self._on_done(self)

    def _run_pod(self) -> None:
        self._await_volumes("")
        pause = _FIRST_RETRY
        while not self._mount_volumes():
            self._pause(self._clock.monotonic() + pause)
            pause = min(pause * 2, _LONGEST_RETRY)
        self._renewal = self._clock.monotonic() + _RENEWAL
        for container in self._init:
            if container.sidecar:
                self._sidecars.append(container)
            self._run_group([container])
            if container.exit_code:
                break
        else:
            self._run_group(self._main)
        if self._sidecars:
            self._grace = min(self._grace, self._spec["terminationGracePeriodSeconds"])
            self._stop_containers()
            self._publish()

    def _wait(self, until: float) -> None:
        """Wait until the given time, a process exit or a call to `end`. The caller must check for all three."""
        self._clock.wait(self._changed, max(0.0, until - self._clock.monotonic()))
        self._changed.clear()

    def _pause(self, until: float) -> None:
        if not self._stop_reasons:
            self._wait(min(until, self._deadline, self._renewal))
        now = self._clock.monotonic()
        if self._stop_reasons or now >= self._deadline:
            raise _Terminate
        if now >= self._renewal:
            self._renewal = now + (_RENEWAL if self._renew_tokens() else 10.0)

    # Volumes

    def _await_volumes(self, message: str) -> None:
        for container in self._all:
            container.wait("PodInitializing" if self._init else "ContainerCreating", message)
        self._publish()

    def _mount_volumes(self) -> bool:
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir(parents=True, mode=0o700)
        for name, volume in self._volumes.items():
            self._places[name].mkdir(parents=True, exist_ok=True)
            try:
                if "emptyDir" not in volume:
                    write_files(self._places[name], self._sources.files(volume))
            except NotReady as error:
                if volume is access.ACCOUNT_VOLUME and access.account_of(self._pod) == "default":
                    continue  # The default ServiceAccount does not exist if its controller is not running.
                message = f'MountVolume.SetUp failed for volume "{name}" : {error}'
                self._report("FailedMount", message)
                self._await_volumes(message)
                return False
            except ApiError as error:
                _logger.debug("Failed to read the pod's volumes. Retrying", pod=str(self.key), err=error)
                return False
        self._await_volumes("")
        return True

    def _renew_tokens(self) -> bool:
        try:
            for name, volume in self._volumes.items():
                if any(
                    "serviceAccountToken" in part for part in volume.get("projected", {}).get("sources") or ()
                ):
                    write_files(self._places[name], self._sources.files(volume))
        except (ApiError, NotReady, OSError) as error:
            _logger.warning("Failed to renew a ServiceAccount token", pod=str(self.key), err=error)
            return False
        return True

    def _fetch(self, kind: Kind, name: str) -> Object | None:
        if (kind, name) == (CONFIG_MAP, access.ROOT_CA_CONFIG_MAP):
            # Pods use the kubelet's server address, which may be a proxy with its own CA.
            return {"data": {"ca.crt": self._node.client.config.ca_data or ""}}
        with suppress(NotFound):
            return self._node.client.get(kind, name, self.key.namespace)
        return None

    # Containers

    def _run_group(self, group: list[Container]) -> None:
        """Run containers concurrently until each has terminated or, if it is a sidecar, has started."""
        while True:
            watched = [*self._sidecars, *(each for each in group if not each.sidecar)]
            for container in watched:
                if container.process is None and self._clock.monotonic() >= container.due:
                    self._try_start(container)
                elif container.process is not None and container.process.exit_code is not None:
                    self._record_exit(container, container.process)
                if container.exit_code is not None:
                    self._decide_restart(container)
            self._publish()
            group = [each for each in group if (not each.process if each.sidecar else each.exit_code is None)]
            if not group:
                return
            self._pause(min(math.inf if each.process else each.due for each in (*group, *self._sidecars)))

    def _decide_restart(self, container: Container) -> None:
        policy = self._spec["restartPolicy"]
        always = container.sidecar or (policy == "Always" and not container.init)
        if always or (policy != "Never" and container.exit_code):
            delay = min(_FIRST_RESTART * 2 ** min(container.restarts, 10), _LONGEST_RESTART)
            container.last_state, container.due = container.state, self._clock.monotonic() + delay
            container.restarts += 1
            which = f"container={container.name} pod={self.key.name}"
            container.wait("CrashLoopBackOff", f"back-off {delay:.0f}s restarting failed {which}")

    def _try_start(self, container: Container) -> None:
        reference, hold = container.spec["image"], partial(self._back_off, container)
        if not is_valid_reference(reference):
            hold(
                "InvalidImageName",
                f'Failed to apply default image tag "{reference}": invalid reference format',
            )
        elif image := self._node.resolve(reference):
            container.image_id = f"{repository_of(reference)}@{image.digest}"
            try:
                self._start(container, image, self._sources.environment(container.spec))
            except NotReady as error:
                hold("CreateContainerConfigError", str(error))
            except StartError as error:
                if container.process:
                    container.process.kill()
                container.end(128, self._now(), f"failed to start container: {error}", "StartError")
            except ApiError as error:
                _logger.debug(
                    "Failed to read a container's environment. Retrying", pod=str(self.key), err=error
                )
                container.due = self._clock.monotonic() + _LONGEST_RETRY
        elif container.spec["imagePullPolicy"] == "Never":
            hold(
                "ErrImageNeverPull", f'Container image "{reference}" is not present with pull policy of Never'
            )
        else:
            # The text of containerd's `CRIImageService.PullImage`, which the kubelet repeats during its backoff.
            text = (
                f'failed to pull and unpack image "{reference}": failed to resolve reference "{reference}": '
                f"{reference}: not found"
            )
            if container.attempts:
                hold("ImagePullBackOff", f'Back-off pulling image "{reference}": ErrImagePull: {text}')
            else:
                hold("ErrImagePull", text)

    def _back_off(self, container: Container, reason: str, message: str) -> None:
        container.wait(reason, message)
        container.due = self._clock.monotonic() + min(2**container.attempts, _LONGEST_PULL_RETRY)
        container.attempts += 1
        self._report("Failed", f"Error: {reason}: {message}")

    def _start(self, container: Container, image: Image, values: Mapping[str, str]) -> None:
        spec, root, mounts = container.spec, self._directory / container.name, mounts_of(container.spec)
        build_root(root, image, mounts, self._places)
        special = spec["terminationMessagePath"], access.SERVICE_ACCOUNT_PATH
        paths = ContainerPaths(root, frozenset({*special, *(mount.path for mount in mounts)}))
        message, log = self._message_file(container), self._log(container)
        for folder in (message.parent, log.parent, root / "tmp"):
            folder.mkdir(parents=True, exist_ok=True)
        message.write_bytes(b"")
        working = Path(paths.translate(spec["workingDir"])) if "workingDir" in spec else root
        working.mkdir(parents=True, exist_ok=True)
        arguments, mark = [*(spec.get("command") or image.command), *spec.get("args", ())], uuid.uuid4().hex
        container.container_id, container.attempts = f"process://{mark}", 0
        container.state = {"running": {"startedAt": self._now()}}
        if invalid := [name for name, value in values.items() if "\0" in value]:  # runc rejects it too.
            raise StartError(f'invalid environment variable "{invalid[0]}": its value has a null byte')
        container.process = ContainerProcess(
            [paths.translate(expand(argument, values)) for argument in arguments],
            self._environment(paths, values),
            directory=working,
            log_file=log,
            mark=mark,
            host_name=self.key.name[:63],
            on_exit=self._changed.set,
        )
        if hook := spec.get("lifecycle", {}).get("postStart", {}).get("exec"):
            done = threading.Event()
            process = ContainerProcess(
                [paths.translate(argument) for argument in hook["command"]],
                self._environment(paths, values),
                directory=working,
                log_file=Path(os.devnull),
                mark=uuid.uuid4().hex,
                host_name=self.key.name[:63],
                on_exit=done.set,
            )
            while not done.wait(_FIRST_RETRY) and not self._stop_reasons:
                pass
            process.kill()
            if process.exit_code and not self._stop_reasons:
                raise StartError(f"the postStart hook exited with status {process.exit_code}")

    def _environment(self, paths: ContainerPaths, values: Mapping[str, str]) -> dict[str, str]:
        return {
            **{name: os.environ[name] for name in ("LANG", "LC_ALL") if name in os.environ},
            "HOME": str(paths.root),
            "TMPDIR": str(paths.root / "tmp"),
            "HOSTNAME": self.key.name,
            **access.configure_api_access(self._node.client, self.key.namespace, paths.root),
            **{name: paths.translate(value) for name, value in self._node.environment.items()},
            # PATH lists host directories, so it is not rewritten even if the pod has a mount at one of them.
            "PATH": self._node.environment.get("PATH", os.environ.get("PATH", os.defpath)),
            **{name: paths.translate(value) for name, value in values.items()},
        }

    def _log(self, container: Container) -> Path:
        return (
            self._node.logs / "_".join((*self.key, self.uid)) / container.name / f"{container.restarts}.log"
        )

    def _message_file(self, container: Container) -> Path:
        return local_path(self._directory / container.name, container.spec["terminationMessagePath"])

    def _record_exit(self, container: Container, process: ContainerProcess) -> None:
        """Kill the container's remaining processes, and record its exit code and termination message."""
        process.kill()
        code, message = 137 if process.exit_code is None else process.exit_code, b""
        with suppress(OSError), open(self._message_file(container), "rb") as stream:
            message = stream.read(_MESSAGE_BYTES)
        if code and not message and container.spec["terminationMessagePolicy"] == "FallbackToLogsOnError":
            message = b"".join(read_log(self._log(container), _LOG_MESSAGE_LINES))[-_LOG_MESSAGE_BYTES:]
        message = message[: _POD_MESSAGE_BYTES // len(self._all)]
        container.end(code, self._now(), message.decode("utf-8", "replace"))

    # Termination

    def _end(self) -> None:
        overdue = not self._stop_reasons
        if overdue:
            self._grace = min(self._grace, self._spec["terminationGracePeriodSeconds"])
        self._stop_containers()
        if overdue:
            message = "Pod was active on the node longer than the specified deadline"
            self._publish(phase="Failed", reason="DeadlineExceeded", message=message)
        elif "deleted" in self._stop_reasons:
            self._publish(phase="Failed" if any(each.exit_code is None for each in self._main) else "")

    def _stop_containers(self) -> None:
        """Send SIGTERM to the containers, then to each sidecar in reverse order. Kill all after the grace period."""
        since = self._clock.monotonic()
        others = [each for each in self._all if not each.sidecar]
        for group in (others, *([each] for each in reversed(self._sidecars))):
            live = [each.process for each in group if each.process]
            for process in live:
                process.terminate()
            while (
                any(each.exit_code is None for each in live) and self._clock.monotonic() < since + self._grace
            ):
                self._wait(since + self._grace)
        self._kill_all()

    def _kill_all(self) -> None:
        for container in self._all:
            if container.process:
                self._record_exit(container, container.process)

    # Status and events

    def _now(self) -> str:
        return format_time(self._clock.now())

    def _publish(self, **ending: str) -> None:
        """Update the pod status. Retry until the update succeeds, the pod is removed or the kubelet stops."""
        status, pause = pod_status(self._status, self._all, self._now(), **ending), _FIRST_RETRY
        while status != self._status and "vanished" not in self._stop_reasons:
            try:
                write_status(self._node.client, self._pod, status)
                self._status = status
            except ApiError as error:
                _logger.debug("Failed to update the pod status", pod=str(self.key), err=error)
                if "stopped" in self._stop_reasons:
                    break
                self._wait(self._clock.monotonic() + pause)
                pause = min(pause * 2, _LONGEST_RETRY)
        if pause > _FIRST_RETRY:
            self._changed.set()  # The wait above may have consumed the signal of a process exit.

    def _report(self, reason: str, message: str) -> None:
        """Record a Warning event, once per message."""
        if message in self._reported:
            return
        self._reported.add(message)
        event = {
            "metadata": {"generateName": f"{self.key.name[:200]}."},
            "involvedObject": {"apiVersion": "v1", "kind": "Pod", "uid": self.uid, **self.key._asdict()},
            "type": "Warning",
            "reason": reason,
            "message": message[:1024],
            "source": {"component": "kubelet", "host": self._spec["nodeName"]},
            "firstTimestamp": self._now(),
            "lastTimestamp": self._now(),
            "count": 1,
        }
        with suppress(ApiError):
            self._node.client.create(EVENT, event, self.key.namespace)


def write_status(client: Client, pod: Object, status: Object) -> None:
    """Patch the pod's status. The UID in the patch protects a newer pod with the same name."""
    namespace, name = key_of(pod)
    patch = {"metadata": {"uid": uid_of(pod)}, "status": status}
    client.patch(POD, name, patch, namespace, subresource="status")
