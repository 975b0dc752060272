"""A real API server, garbage collector and manager with webhooks, and the measurement of one workflow."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_runtime.objects import LEASE, SECRET, Kind, ObjectKey
from captf_runtime.testing.real_control_plane import reserved_port
from captf_runtime.testing.running_manager import RunningManager
from hack.bench.deletion.cluster_api import FINALIZER, ClusterApi, report_node
from hack.bench.deletion.relay import Relay, running_relay
from hack.bench.fleet.control_plane import SERVER_FLAGS, ControlPlane
from hack.bench.fleet.copies import copy_machine
from hack.bench.fleet.meter import Meter, cpu_seconds
from hack.bench.fleet.simulation import Fleet, create, machines_of
from hack.bench.fleet.webhooks import registered_webhooks
from hack.bench.measurement import BenchmarkError

#: A workflow has ended when the manager has sent no request for this many seconds.
QUIET_SECONDS = 2


@dataclass
class Cost:
    """What a program has used for a number of machines. Requests and bytes are counted by verb and resource."""

    machines: int
    requests: Counter[str] = field(default_factory=Counter)
    bytes: Counter[str] = field(default_factory=Counter)
    cpu_seconds: float = 0.0

    def per_machine(self) -> dict[str, float]:
        """Return the cost of one machine, by unit."""
        return {
            "requests": self.requests.total() / self.machines,
            "kB": self.bytes.total() / 1000 / self.machines,
            "ms of CPU": 1000 * self.cpu_seconds / self.machines,
        }


class _ControlPlane(ControlPlane):
    CONTROLLERS = f"{ControlPlane.CONTROLLERS},namespace"

    def stop_namespace_controller(self) -> None:
        """Restart kube-controller-manager without its namespace controller."""
        self.stop_controllers()
        self.CONTROLLERS = ControlPlane.CONTROLLERS
        self.start_controllers()


class Environment:
    """Starts all components on `stack`. Cluster API and the Jobs are simulated."""

    def __init__(self, stack: ExitStack) -> None:
        self._plane = plane = stack.enter_context(_ControlPlane(arguments=SERVER_FLAGS, controllers=False))
        self._local = local = stack.enter_context(
            LocalEnvironment(runtime=find_runtime(), kubeconfig=plane.kubeconfig)
        )
        local.kubelet.stop()
        plane.start_controllers()  # After the CRDs exist, so that the garbage collector watches them at once.
        self.client = local.client
        self._relay = stack.enter_context(
            running_relay(plane, local.manager_kubeconfig, local.folder / "manager")
        )
        self._user_relay = stack.enter_context(running_relay(plane, plane.kubeconfig, local.folder / "user"))
        local.manager_kubeconfig = self._relay.kubeconfig
        create(
            self.client,
            SECRET,
            manifests.secret("cloud-credentials", manifests.SYSTEM_NAMESPACE, {"KEY": "none"}),
        )
        create(self.client, TERRAFORM_CLUSTER_IDENTITY, manifests.identity())

        port = stack.enter_context(reserved_port())
        self._meter = Meter(local, port, servers=())
        webhooks = stack.enter_context(registered_webhooks(self.client))
        # Drift checks and the periodic sweep would add costs that depend on the duration of a workflow.
        periods = ("--drift-default-interval=24h", "--sync-period=24h")
        self._flags = (*webhooks, *periods, f"--diagnostics-address=127.0.0.1:{port}")
        stack.callback(local.stop_manager)
        node = stack.enter_context(RunningManager(self.client))
        self.cache = node.cache
        for kind in (SECRET, LEASE):
            node.cache.informer(kind, metadata_only=True)
        ClusterApi(node)
        self.fleet = Fleet(node, self._meter, stack.enter_context(ThreadPoolExecutor(4)))
        self.stop_namespace_controller = plane.stop_namespace_controller
        #: The CPU time of earlier managers, less the time that each manager has spent before its first request.
        self._cpu_offset = 0.0
        self.restart_manager()
        self.settle()

    def restart_manager(self, *, reconciles: bool = True) -> None:
        """Replace the manager, and wait until the new one watches.

        Args:
            reconciles: if False, the manager skips all clusters, machines and pools. Its webhooks, its watches and its
                other controllers still run.
        """
        self.stop_manager()
        began = time.monotonic()
        watches = self._relay.totals()[0]["watch jobs"]
        manager = self._local.start_manager(*self._flags, *(() if reconciles else ("--watch-filter=none",)))
        self.wait("managers without a request", lambda: self._relay.last_request < began, pause=0.02)
        self._cpu_offset -= cpu_seconds(manager.process.pid)
        self.wait("managers not started", lambda: self._relay.totals()[0]["watch jobs"] == watches)

    def stop_manager(self) -> None:
        """Stop the manager if it runs."""
        self._cpu_offset = self._manager_cpu_seconds()
        self._local.stop_manager()

    def _manager_cpu_seconds(self) -> float:
        manager = self._local.manager
        return self._cpu_offset + (cpu_seconds(manager.process.pid) if manager else 0.0)

    def add_cluster(self, namespace: str, size: int) -> list[ObjectKey]:
        """Create a cluster with Ready machines. All but the first are copies, which the manager reads at its start."""
        self.fleet.provision_clusters([namespace])
        first, *copies = machines = machines_of([namespace], range(size))
        self.fleet.provision_machines([first])
        self.client.patch(MACHINE, first.name, {"metadata": {"finalizers": [FINALIZER]}}, namespace)
        report_node(self.client, namespace, first.name)
        self.settle()
        self.stop_manager()
        copy_machine(self._plane, self.client, first, copies)
        self.restart_manager()
        self.wait("objects not reconciled", lambda: size - self._meter.read()["reconcile_total"], pause=1)
        self.settle()
        return machines

    def count(self, namespace: str, *kinds: Kind) -> int:
        """Return the number of objects of these kinds."""
        return sum(self.cache.count(kind, namespace) for kind in kinds)

    def wait(self, what: str, left: Callable[[], float], pause: float = 0.2) -> None:
        """Wait until `left` returns 0. Raise `BenchmarkError` if its result stops falling."""
        self._meter.wait(what, left, pause)
        if self._meter.verdicts:  # The meter records only timeouts.
            raise BenchmarkError(f"timed out with {what}:\n{self._local.manager_log()[-3000:]}")

    def settle(self) -> None:
        """Wait until the manager sends no more requests and has no queued work."""
        began = time.monotonic()
        while time.monotonic() - max(began, self._relay.last_request) < QUIET_SECONDS:
            time.sleep(0.2)
        if self._local.manager is not None:
            self._meter.drain()

    @contextmanager
    def measure_manager(self, machines: int) -> Iterator[Cost]:
        """Measure the manager from the start of the block until it is idle afterwards. The block may restart it."""
        with _measure(machines, self._relay, self._manager_cpu_seconds) as cost:
            yield cost
            self.settle()

    def measure_command(self, machines: int, *arguments: str) -> Cost:
        """Run `captf` with these arguments, and return its cost."""
        command = [sys.executable, "-m", "captf_controllers.cli.captf", *arguments]
        environment = {**os.environ, "KUBECONFIG": str(self._user_relay.kubeconfig)}
        with _measure(machines, self._user_relay, _cpu_seconds_of_ended_children) as cost:
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchmarkError(f"captf {arguments[0]} failed:\n{done.stderr}")
        return cost


def _cpu_seconds_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def _measure(machines: int, relay: Relay, read_cpu: Callable[[], float]) -> Iterator[Cost]:
    cost = Cost(machines)
    requests_before, bytes_before = relay.totals()
    cpu_before = read_cpu()
    yield cost
    requests, transferred = relay.totals()
    cost.requests = requests - requests_before
    cost.bytes = transferred - bytes_before
    cost.cpu_seconds = read_cpu() - cpu_before
