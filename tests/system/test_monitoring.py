"""A real Prometheus scrapes a manager and the API server during the tour's events, and every panel is checked."""

from __future__ import annotations

import base64
import itertools
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from tests.support.manifests import of_kind, rendered
from tests.support.prometheus import Prometheus, running_prometheus
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_controllers import __version__
from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_controllers.tour.scenario import Scenario
from captf_runtime.objects import SECRET, Object, name_of, namespace_of
from captf_runtime.testing.programs import require
from captf_runtime.testing.real_control_plane import RealControlPlane, reserved_port
from captf_runtime.testing.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.long]

TIMEOUT = 300.0
NAMESPACE = manifests.DEFAULT_NAMESPACE
CLUSTER = f"TerraformCluster {NAMESPACE}/{manifests.CLUSTER_NAME}"
HEALTHY, UNHEALTHY = (f"TerraformMachine {NAMESPACE}/{name}" for name in ("demo-a", "demo-b"))
KINDS = ("TerraformCluster", "TerraformMachine", "TerraformMachinePool")
CONTROLLERS = (
    "emptied-namespace",
    "job-exit",
    "reference-copy",
    "state-protection",
    "terraformcluster",
    "terraformclusteridentity",
    "terraformmachine",
    "terraformmachinepool",
    "terraformmachinepoolmachine",
    "terraformmachinetemplate",
)
WAITS = ("run_lease", "cluster_operation", "machine_operations", "job_slot")


@dataclass(frozen=True, eq=False)
class Between:
    """Equals each number in a range, for a value that depends on the speed of the machine."""

    low: float
    high: float

    def __eq__(self, value: Any) -> bool:
        return bool(self.low <= value <= self.high)


#: `increase` extrapolates a single event to a little more than 1.
ONCE = Between(1, 1.5)
SECONDS = Between(0, 2 * TIMEOUT)
BYTES = Between(100, 100_000)
#: A Job may become due just before the previous one has released its Lease.
SHORT_WAITS = dict.fromkeys(WAITS, Between(0, 6)) | {"job_slot": 0}

#: The values of each panel, by their legend, while the manager has no objects.
WITHOUT_OBJECTS: dict[str, Any] = {
    "Ready": {},
    "Not ready": {},
    "Unhealthy": {},
    "Drifted": {},
    "Failed Jobs in 30 minutes": {},
    "Unsuccessful destroys in 30 minutes": dict.fromkeys(KINDS, 0),
    "Clusters with drift": {},
    "States that became unreadable in 15 minutes": {},
    "Force-unlocks in 1 hour": dict.fromkeys(KINDS, 0),
    "Reconcile errors per second": dict.fromkeys(CONTROLLERS, 0),
    "Job duration, 90th percentile": {},
    "Pod startup time, 90th percentile": {},
    "Largest states": {},
    "Largest inputs": {},
    "Time since the last successful drift check or refresh": {},
    "Running Jobs": {},
    "New waits for a Lease or Job slot in 10 minutes": dict.fromkeys(WAITS, 0),
    "Work queue depth": dict.fromkeys(CONTROLLERS, 0),
    "Running managers": {__version__: 1},
    "Deletions that wait without a Job": {},
    "Objects that need a person": {},
}


def finished_jobs(*legends: str) -> dict[str, Any]:
    """Return the values of the two duration panels after Jobs of these kinds and operations."""
    titles = ("Job duration, 90th percentile", "Pod startup time, 90th percentile")
    return dict.fromkeys(titles, dict.fromkeys(legends, SECONDS))


def tiles(ready: int, not_ready: int, unhealthy: int) -> dict[str, Any]:
    return {
        "Ready": {"": ready},
        "Not ready": {"": not_ready},
        "Unhealthy": {"": unhealthy},
        "Drifted": {"": 0},
    }


def expect(prometheus: Prometheus, panels: dict[str, Any], alerts: dict[str, str]) -> None:
    """Wait until the dashboard shows these values, and exactly these alerts are pending or firing."""

    def matches() -> bool:
        shown = prometheus.dashboard()
        requests = shown.pop("API server requests per second")
        own = prometheus.query(
            'sum by (code) (rate(rest_client_requests_total{job="manager"}[5m]))', "{{code}}"
        )
        assert {title: values for title, values in shown.items() if values != panels[title]} == {}
        assert shown.keys() == panels.keys()
        assert requests == pytest.approx(own, rel=0.05)
        assert "200" in requests
        active = prometheus.query("count by (alertname, alertstate) (ALERTS)", "{{alertname}} {{alertstate}}")
        assert dict(map(str.split, active)) == alerts
        return True

    eventually(matches, timeout=TIMEOUT, pause=0.5)


def write_gated_runtime(folder: Path) -> tuple[Path, Path]:
    """Return a runtime whose apply waits until a file exists, and the path of that file."""
    runtime, gate = folder / "runtime", folder / "gate"
    wait = f"until [ -e {shlex.quote(str(gate))} ]; do command -p sleep 0.2; done"
    run = f'exec {shlex.quote(str(find_runtime()))} "$@"'
    runtime.write_text(f'#!/bin/sh\ncase " $* " in *" apply "*) {wait};; esac\n{run}\n')
    runtime.chmod(0o755)
    return runtime, gate


def scrape_config(job: str, address: str, token: str, **settings: object) -> Object:
    return {
        "job_name": job,
        "static_configs": [{"targets": [address]}],
        "scheme": "https",
        "authorization": {"credentials": token},
        "tls_config": {"insecure_skip_verify": True},
        **settings,
    }


def install_service_monitor(local_env: LocalEnvironment, address: str) -> Object:
    """Install config/prometheus-token, and translate its ServiceMonitor as the Prometheus Operator would."""
    client, objects = local_env.client, rendered("prometheus-token")
    for obj in objects:
        if not obj["apiVersion"].startswith("monitoring.coreos.com/"):
            client.create(client.kind(obj["apiVersion"], obj["kind"]), obj, namespace_of(obj))
    monitor = of_kind(objects, "ServiceMonitor")
    [endpoint] = monitor["spec"]["endpoints"]
    source = endpoint["authorization"]["credentials"]
    token = eventually(
        lambda: client.get(SECRET, source["name"], namespace_of(monitor)).get("data", {}).get(source["key"]),
        timeout=TIMEOUT,
    )
    return scrape_config(
        "manager",
        address,
        base64.b64decode(token).decode(),
        scheme=endpoint["scheme"],
        metrics_path=endpoint["path"],
        honor_labels=endpoint["honorLabels"],
        relabel_configs=[{"target_label": "namespace", "replacement": namespace_of(monitor)}],
    )


def failing_tofu_controller() -> ScriptedServer:
    """Return an exporter of another program's errors, whose controller is named terraform."""
    errors = itertools.count()

    def export(_: Received, reply: Reply) -> None:
        line = f'controller_runtime_reconcile_errors_total{{controller="terraform"}} {next(errors)}\n'
        reply.send(200, line.encode(), {"Content-Type": "text/plain; version=0.0.4"})

    return ScriptedServer(export)


@dataclass(frozen=True)
class Monitored:
    """A local environment with a running manager. Applies of machines wait until the file `gate` exists."""

    local_env: LocalEnvironment
    prometheus: Prometheus
    gate: Path


@pytest.fixture
def monitored(tmp_path: Path) -> Iterator[Monitored]:
    require("prometheus")
    runtime, gate = write_gated_runtime(tmp_path)
    with ExitStack() as stack:
        # Only this control plane runs the controller that writes the token into a Secret.
        plane = stack.enter_context(RealControlPlane())
        local_env = stack.enter_context(
            LocalEnvironment(
                runtime=find_runtime(),
                kubeconfig=plane.kubeconfig,
                runtimes={manifests.MACHINE_IMAGE: runtime},
            )
        )
        address = f"127.0.0.1:{stack.enter_context(reserved_port())}"
        local_env.start_manager(f"--diagnostics-address={address}", "--insecure-diagnostics=false")
        other = stack.enter_context(failing_tofu_controller())
        targets = [
            install_service_monitor(local_env, address),
            scrape_config(
                "apiserver", plane.url.removeprefix("https://"), plane.admin.token, scrape_interval="5s"
            ),
            scrape_config("tofu-controller", other.url.removeprefix("http://"), "none", scheme="http"),
        ]
        yield Monitored(local_env, stack.enter_context(running_prometheus(tmp_path, targets)), gate)


def wait_for_other_programs(prometheus: Prometheus) -> None:
    """Wait until Prometheus has the series of other programs that no panel or alert may count."""
    for series in (
        'workqueue_depth{job="apiserver"}',
        'rate(rest_client_requests_total{job="apiserver"}[5m])',
        'rate(controller_runtime_reconcile_errors_total{job="tofu-controller"}[5m]) > 0',
    ):
        eventually(
            lambda series=series: prometheus.query(f"count({series})"), series, timeout=TIMEOUT, pause=0.5
        )


def test_every_panel_shows_the_events_of_the_tour(monitored: Monitored) -> None:
    local_env, prometheus = monitored.local_env, monitored.prometheus
    tour = Scenario(local_env.client, timeout=TIMEOUT, on_poll=local_env.check_manager)
    tour.prepare()
    wait_for_other_programs(prometheus)
    expect(prometheus, WITHOUT_OBJECTS, alerts={})

    # The cluster is Ready, and its machines are being created. The module will report the second one as unhealthy.
    tour.create_cluster()
    tour.create_machine("demo-a")
    tour.create_machine("demo-b", variables={"healthy": False})
    tour.wait_ready(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
    tour.mark_infrastructure_provisioned()
    creating = {
        **WITHOUT_OBJECTS,
        **tiles(ready=1, not_ready=2, unhealthy=0),
        **finished_jobs("TerraformCluster apply"),
        "Running Jobs": {"TerraformMachine apply": 2},
        "New waits for a Lease or Job slot in 10 minutes": SHORT_WAITS,
        "Largest states": {CLUSTER: BYTES},
        "Largest inputs": dict.fromkeys((CLUSTER, HEALTHY, UNHEALTHY), BYTES),
    }
    expect(prometheus, creating, alerts={})

    monitored.gate.touch()
    machine = tour.wait_ready(TERRAFORM_MACHINE, "demo-a")
    created = {
        **creating,
        **tiles(ready=2, not_ready=1, unhealthy=1),
        **finished_jobs("TerraformCluster apply", "TerraformMachine apply"),
        "Running Jobs": {},
        "Largest states": dict.fromkeys((CLUSTER, HEALTHY, UNHEALTHY), BYTES),
        "Objects that need a person": {f"{UNHEALTHY}: InstanceUnhealthy": 1},
    }
    expect(prometheus, created, alerts={"CAPTFNeedsAttention": "pending"})

    # The first machine loses its state, so that its deletion is held. The cluster's deletion waits for it.
    serial = tour.wait_for_backup(TERRAFORM_MACHINE, name_of(machine))
    tour.delete_state(machine)
    tour.delete(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
    for name in ("demo-a", "demo-b"):
        tour.delete(TERRAFORM_MACHINE, name)
    tour.wait_until_held(TERRAFORM_MACHINE, "demo-a")
    tour.wait_deleted(TERRAFORM_MACHINE, "demo-b")
    jobs = ["TerraformCluster apply", "TerraformMachine apply", "TerraformMachine destroy"]
    lost_state = {"States that became unreadable in 15 minutes": {"TerraformMachine lost": ONCE}}
    held = {
        **created,
        **tiles(ready=0, not_ready=2, unhealthy=0),
        **finished_jobs(*jobs),
        **lost_state,
        "Largest states": dict.fromkeys((CLUSTER, HEALTHY), BYTES),
        "Largest inputs": dict.fromkeys((CLUSTER, HEALTHY), BYTES),
        "Deletions that wait without a Job": {CLUSTER: 1, HEALTHY: 1},
        "Objects that need a person": {f"{HEALTHY}: StateLost": 1},
    }
    alerts = {
        "CAPTFStateUnreadable": "firing",
        "CAPTFDeletionWaiting": "pending",
        "CAPTFNeedsAttention": "pending",
    }
    expect(prometheus, held, alerts)

    restore = [
        "state",
        "restore",
        "terraformmachine",
        "demo-a",
        "-n",
        NAMESPACE,
        f"--serial={serial}",
        "--yes",
    ]
    subprocess.run(
        [sys.executable, "-m", "captf_controllers.cli.captf", *restore, "--wait=false"],
        env={**os.environ, "KUBECONFIG": str(local_env.kubeconfig)},
        check=True,
    )
    tour.wait_deleted(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
    deleted = {
        **WITHOUT_OBJECTS,
        **finished_jobs(*jobs, "TerraformMachine restore", "TerraformCluster destroy"),
        **lost_state,
        "New waits for a Lease or Job slot in 10 minutes": SHORT_WAITS,
    }
    expect(prometheus, deleted, alerts={"CAPTFStateUnreadable": "firing"})
