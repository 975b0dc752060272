"""Collects the logs and objects that are needed to debug a failed scenario."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Generator
from pathlib import Path
from typing import IO

import pytest
from tests.e2e.cluster import Cluster

from captf_controllers.api import labels
from captf_runtime.client import ApiError, Client
from captf_runtime.objects import POD, Object, name_of, namespace_of

#: Label selectors for the pods of CAPTF's managers and Jobs.
OURS = ("cluster.x-k8s.io/provider=infrastructure-terraform", f"{labels.MANAGED}={labels.TRUE}")
#: The duration of one pod watch. `close` waits until the current watches end.
WATCH_SECONDS = 5
KINDS = (
    "clusters,machines,machinedeployments,machinesets,machinepools,kubeadmcontrolplanes,kubeadmconfigs,"
    "terraformclusters,terraformmachines,terraformmachinepools,terraformplans,terraformclusteridentities,"
    "terraformmachinetemplates,namespaces,nodes,jobs,pods,leases"
)
#: The kubectl arguments for each file of a failure dump. Secrets are listed without their data.
RECORDS = {
    "events.txt": ["get", "events", "--all-namespaces", "--sort-by=.metadata.creationTimestamp"],
    "objects.yaml": ["get", KINDS, "--all-namespaces", "--output=yaml"],
    "secrets.txt": ["get", "secrets", "--all-namespaces", "--show-labels"],
    "manager.log": ["logs", "--namespace=captf-system", f"--selector={OURS[0]}", "--tail=-1"],
    "cluster-api.log": ["logs", "--namespace=capi-system", "--selector=control-plane", "--tail=-1"],
    "control-plane.log": [
        "logs",
        "--namespace=capi-kubeadm-control-plane-system",
        "--selector=control-plane",
        "--tail=-1",
    ],
}
REPORTED_LOGS = ("cluster-api.log", "manager.log")
REPORTED_LINES = 20


class Artifacts:
    """Collects pod logs continuously. As a pytest plugin, it also dumps objects when a test fails.

    Attributes:
        logs: The folder with the log of each CAPTF pod, as `<cluster>/<namespace>/<pod>.<restarts>.log`. Each log is
            followed from its start because Job pods and killed managers are deleted quickly.
        failed: The folder with the events and objects of each failed scenario.
        earlier: The names of manager pods of earlier releases. The log check ignores them.
    """

    def __init__(self, folder: Path) -> None:
        self.logs = folder / "logs"
        self.failed = folder / "failed"
        self.earlier: set[str] = set()
        self._clusters: dict[str, Cluster] = {}
        self._ended = threading.Event()
        self._threads: list[threading.Thread] = []
        self._followers: dict[Path, tuple[subprocess.Popen[bytes], IO[bytes]]] = {}

    def follow(self, cluster: Cluster, name: str) -> None:
        """Start collecting the logs of CAPTF's pods on a cluster, and include the cluster in failure dumps."""
        if name in self._clusters:
            return
        self._clusters[name] = cluster
        for selector in OURS:
            thread = threading.Thread(
                target=self._watch, args=(cluster, name, selector), name=f"logs of {name}", daemon=True
            )
            self._threads.append(thread)
            thread.start()

    def close(self) -> None:
        """Stop collecting logs."""
        self._ended.set()
        for thread in self._threads:
            thread.join()
        for process, file in self._followers.values():
            process.terminate()
            process.wait()
            file.close()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Dump the events and objects of a failed scenario before its fixtures clean up.

        The end of each log is also part of the report, because a CI system may keep only the output.
        """
        report = yield
        if report.failed:
            for name, cluster in self._clusters.items():
                folder = self.failed / item.name / name
                self._dump(cluster, folder)
                for log in REPORTED_LOGS:
                    lines = (folder / log).read_text().splitlines()[-REPORTED_LINES:]
                    report.sections.append((f"the end of {name}/{log}", "\n".join(lines)))
            print(f"\nevents and objects: {self.failed / item.name}\nlogs: {self.logs}", flush=True)
        return report

    def _dump(self, cluster: Cluster, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        for name, command in RECORDS.items():
            (folder / name).write_text(cluster.kubectl(*command, check=False))

    def _watch(self, cluster: Cluster, name: str, selector: str) -> None:
        """Follow the log of each matching pod. Polling would miss a Job that runs and is deleted within a second.

        An informer is not used, because its backoff could make it miss the first Jobs after an API server outage.
        """
        with Client.from_config(kubeconfig=cluster.kubeconfig) as client:
            while not self._ended.is_set():
                try:
                    with client.watch(
                        POD,
                        label_selector=selector,
                        resource_version=None,
                        allow_bookmarks=False,
                        timeout_seconds=WATCH_SECONDS,
                        read_timeout=2 * WATCH_SECONDS,
                    ) as events:
                        for event in events:
                            self._follow_pod(cluster, name, event.decode())
                except ApiError:
                    self._ended.wait(1.0)

    def _follow_pod(self, cluster: Cluster, name: str, pod: Object) -> None:
        statuses = pod["status"].get("containerStatuses") or []
        # A pod can still be Pending after its container has exited, if the kubelet never saw the container running.
        started = any(item["state"].keys() & {"running", "terminated"} for item in statuses)
        if not started and pod["status"].get("phase") not in ("Running", "Succeeded", "Failed"):
            return
        restarts = sum(item["restartCount"] for item in statuses)
        path = self.logs / name / namespace_of(pod) / f"{name_of(pod)}.{restarts}.log"
        if path in self._followers:
            return
        path.parent.mkdir(parents=True, exist_ok=True)
        file = path.open("wb")
        command = ["kubectl", "--kubeconfig", str(cluster.kubeconfig), "logs", "--follow", "--all-containers"]
        command += ["--timestamps", f"--namespace={namespace_of(pod)}", name_of(pod)]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        self._followers[path] = (process, file)
