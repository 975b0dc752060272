"""The kubelet, which schedules pods to its node, runs them as local processes and reports their status."""

from __future__ import annotations

import itertools
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from captf_runtime.cache import Cache
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, ApiError, NotFound
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.log import get_logger
from captf_runtime.objects import LEASE, NODE, POD, Object, ObjectKey, format_micro_time, format_time, uid_of
from captf_runtime.queue import WorkQueue
from captf_runtime.testing.kubelet.images import Image, ImageResolver, resolver_for
from captf_runtime.testing.kubelet.logs import find_logs, read_log
from captf_runtime.testing.kubelet.pod import NodeServices, PodWorker, write_status
from captf_runtime.testing.kubelet.status import lost_status

_HEARTBEAT_SECONDS = 10.0
_RETRY_SECONDS = 0.5
_FORCED_GRACE = 2.0
_LEASE_NAMESPACE = "kube-node-lease"

_logger = get_logger(__name__)


class Kubelet:
    """Runs the pods of an API server as local processes. It is meant for an API server without other nodes.

    The kubelet binds every unscheduled pod to its node. It runs the init containers in order, then the containers.
    An init container with `restartPolicy: Always` is a sidecar: it runs until the containers have exited.
    Each container is a process with its own directory in place of a root file system. No privileges are needed.
    Where the system allows it, the process's hostname is the pod name.

    After `stop`, no process is left and `root` is empty. A pod that an earlier kubelet started on this node is marked
    Failed and is not restarted.

    These features are not supported: resource limits, users and security contexts, read-only mounts, probes,
    lifecycle hooks other than a `postStart` command, pod networks, updates of mounted Secrets and ConfigMaps (tokens
    are renewed), and volumes other than secret, configMap, projected, downwardAPI and emptyDir.

    Args:
        client: The API client. It needs access to pods, `pods/binding`, `pods/status`, secrets, configmaps,
            `serviceaccounts/token`, events, nodes and leases.
        images: A function that resolves image references, or a mapping whose keys are references with or without
            the digest and the tag.
        root: The parent of the pod directories. The default is a temporary directory. Keep the path short, because
            programs create Unix sockets under it and socket paths are limited to about 100 bytes.
        log_dir: A directory in which logs are kept after `stop`. By default they are deleted.
        environment: Default environment variables for every container. Container paths in them are rewritten.
        node_name: The name of the node.
        max_pods: The maximum number of running pods. Further pods stay unscheduled.
        clock: The clock for timestamps, deadlines and backoff.
    """

    def __init__(
        self,
        client: Client,
        *,
        images: Mapping[str, Image] | ImageResolver,
        root: Path | None = None,
        log_dir: Path | None = None,
        environment: Mapping[str, str] | None = None,
        node_name: str = "local",
        max_pods: int = 110,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._client = client
        self._clock = clock
        self._node_name = node_name
        self._max_pods = max_pods
        self._resolve = resolver_for(images)
        self._environment = dict(environment or {})
        self._wanted_root = root
        self._wanted_logs = log_dir
        self._services: NodeServices | None = None
        self._stop = threading.Event()
        self._pods = Cache(client)
        self._queue: WorkQueue[ObjectKey] = WorkQueue()
        #: `_workers` has the workers whose pod still exists. `_running` has the workers that have not finished.
        self._workers: dict[ObjectKey, PodWorker] = {}
        self._running: set[PodWorker] = set()
        #: Pod directories are numbered, because socket paths have a length limit.
        self._serials = map(str, itertools.count(1))
        self._threads, self._cleanup = ExitStack(), ExitStack()

    def __enter__(self) -> Kubelet:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def log_directory(self) -> Path:
        """The directory that contains `<namespace>_<pod>_<uid>/<container>/<restart>.log`.

        Raises:
            RuntimeError: The kubelet has not been started.
        """
        if self._services is None:
            raise RuntimeError("the kubelet has not been started")
        return self._services.logs

    def start(self) -> None:
        """Register the node and start running pods in the background. A kubelet can be started only once."""
        root = self._wanted_root or Path(tempfile.mkdtemp(prefix="pods-"))
        logs = self._wanted_logs or root / "logs"
        for folder, wanted in ((root, self._wanted_root), (logs, self._wanted_logs)):
            folder.mkdir(parents=True, exist_ok=True)
            if wanted is None:
                self._cleanup.callback(shutil.rmtree, folder, ignore_errors=True)
        self._services = NodeServices(self._client, self._clock, self._resolve, logs, self._environment)
        self._register_node()
        self._pods.informer(POD).add_handler(lambda event: self._queue.add(event.obj.key), name="kubelet")
        self._pods.start(self._stop)
        self._spawn(partial(self._run, self._services, root))

    def stop(self, grace: float = 5.0) -> None:
        """Stop all pods and threads, and remove all files. `grace` is the seconds between SIGTERM and SIGKILL."""
        self._stop.set()
        self._queue.shutdown()
        self._pods.shutdown()
        self._threads.close()
        workers = self._running.union(self._workers.values())
        for worker in workers:
            worker.end("stopped", grace)
        for worker in workers:
            worker.join()
        with suppress(ApiError):
            self._cleanup.close()

    def _spawn(self, target: Callable[[], None]) -> None:
        thread = threading.Thread(target=target, name="kubelet", daemon=True)
        thread.start()
        self._threads.callback(thread.join)

    def log(
        self,
        namespace: str,
        name: str,
        container: str | None = None,
        *,
        tail_lines: int | None = None,
        limit_bytes: int | None = None,
        follow: bool = False,
        previous: bool = False,
    ) -> Iterator[bytes] | None:
        """Return a container's log in chunks, or `None` if there is no log. Logs of deleted pods remain readable.

        Args:
            container: The container name. `None` selects the pod's newest log.
            tail_lines: Return only this many lines from the end.
            limit_bytes: Return at most this many bytes.
            follow: Keep streaming while the container runs.
            previous: Return the log from before the last restart.
        """
        runs = find_logs(self.log_directory, namespace, name, container) if self._services else []
        if len(runs) <= previous:
            return None

        def growing() -> bool:
            return follow and any(worker.writes(runs[previous]) for worker in self._running.copy())

        return read_log(runs[previous], tail_lines, limit_bytes, growing)

    # Pods

    def _run(self, services: NodeServices, root: Path) -> None:
        while (item := self._queue.get()) is not None:
            try:
                if pod := self._sync_pod(item.key):
                    worker = PodWorker(pod, services, root / next(self._serials), self._worker_done)
                    self._workers[item.key] = worker
                    self._running.add(worker)
                    worker.start()
            except ApiError as error:
                _logger.debug("Failed to sync the pod. Retrying", pod=str(item.key), err=error)
                self._queue.add_after(item.key, _RETRY_SECONDS)
            self._queue.done(item.key)

    def _sync_pod(self, key: ObjectKey) -> Object | None:
        """Bind, stop or finalize a pod as needed. Return the pod if it must be started."""
        (namespace, name), pod = key, None
        with suppress(NotFound):
            pod = self._pods.get(POD, name, namespace)
        if key in self._workers and (pod is None or uid_of(pod) != self._workers[key].uid):
            self._workers.pop(key).end("vanished", _FORCED_GRACE)
        if pod is None or pod["spec"].get("nodeName", self._node_name) != self._node_name:
            return None
        worker, status = self._workers.get(key), pod["status"]
        if (grace := pod["metadata"].get("deletionGracePeriodSeconds")) is not None:
            if worker is not None and worker in self._running:
                worker.end("deleted", grace)
            elif grace:
                # As on a real node, the pod object is deleted only after its processes and files are removed.
                remove = partial(self._client.delete, propagation_policy="Background", grace_period_seconds=0)
                remove(POD, name, namespace, uid=uid_of(pod))
        elif worker is not None or status["phase"] in ("Succeeded", "Failed"):
            return None
        elif "startTime" in status:
            write_status(self._client, pod, lost_status(status, format_time(self._clock.now())))
        elif "nodeName" in pod["spec"]:
            return pod
        elif len(self._running) >= self._max_pods:
            self._queue.add_after(key, _RETRY_SECONDS)
        else:
            binding = {"metadata": {"name": name, "uid": uid_of(pod)}, "target": {"name": self._node_name}}
            self._client.create_subresource(POD, name, "binding", binding, namespace)
            pod["spec"]["nodeName"] = self._node_name
            return pod
        return None

    def _worker_done(self, worker: PodWorker) -> None:
        self._running.remove(worker)
        self._queue.add(worker.key)

    # Node

    def _register_node(self) -> None:
        name = self._node_name
        with suppress(AlreadyExists):
            self._client.create(
                NODE, {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}}
            )
            self._cleanup.callback(self._client.delete, NODE, name, propagation_policy="Background")
            self._spawn(self._run_heartbeat)
        now = format_time(self._clock.now())
        condition = {
            "type": "Ready",
            "status": "True",
            "reason": "KubeletReady",
            "message": "kubelet is posting ready status",
            "lastHeartbeatTime": now,
            "lastTransitionTime": now,
        }
        capacity = {"pods": str(self._max_pods), "cpu": "16", "memory": "64Gi"}
        status = {"conditions": [condition], "capacity": capacity, "allocatable": capacity}
        self._client.patch(NODE, self._node_name, {"status": status}, subresource="status")

    def _run_heartbeat(self) -> None:
        """Renew the node's Lease, so that the node lifecycle controller does not mark the node as unreachable."""
        while not self._stop.is_set():
            try:
                self._renew_lease()
            except ApiError as error:
                _logger.debug("Failed to renew the node's Lease", node=self._node_name, err=error)
            self._clock.sleep(_HEARTBEAT_SECONDS, self._stop)

    def _renew_lease(self) -> None:
        spec: Object = {
            "holderIdentity": self._node_name,
            "leaseDurationSeconds": 40,
            "renewTime": format_micro_time(self._clock.now()),
        }
        try:
            self._client.patch(LEASE, self._node_name, {"spec": spec}, _LEASE_NAMESPACE)
        except NotFound:
            self._client.create(
                LEASE, {"metadata": {"name": self._node_name}, "spec": spec}, _LEASE_NAMESPACE
            )
