"""Benchmarks one `captf-manager` with a fleet on a real API server. Jobs are simulated. Linux only.

The fleet grows in equal steps. A new manager then takes over while Jobs run, the fleet is idle for one sync period,
and a fifth of it is deleted. Finally, other work competes with a burst of machines. Drift checks and webhooks are off.

With --defaults, both are on. After the growth, the manager is measured while the fleet's drift checks come due.

Use an idle machine and etcd 3.5.13 or newer. With an older etcd, the API server reads a whole namespace for each list.
The default of 10,000 machines takes about an hour of CPU time.

The exit status is 1 if a limit is exceeded.
"""

from __future__ import annotations

import gc
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import click

from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_runtime.objects import SECRET
from captf_runtime.testing.real_control_plane import reserved_port
from captf_runtime.testing.running_manager import RunningManager
from hack.bench.fleet import phases
from hack.bench.fleet.control_plane import SERVER_ENVIRONMENT, SERVER_FLAGS, ControlPlane
from hack.bench.fleet.copies import copy_machine
from hack.bench.fleet.meter import HEAD, Meter
from hack.bench.fleet.simulation import Fleet, create, machines_of
from hack.bench.fleet.webhooks import registered_webhooks
from hack.bench.server import etcd_version

#: A stalled API server must show in the results, not stop the manager.
MANAGER_FLAGS = (
    "--leader-elect",
    "--leader-elect-lease-duration=90s",
    "--leader-elect-renew-deadline=60s",
    "--log-format=json",
)
#: The manager's default for --max-active-jobs.
JOB_SLOTS = 200
#: The mean time between two checks, relative to their interval.
MEAN_JITTER = 1.05


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--clusters", type=click.IntRange(1), default=100, help="Clusters whose machines are provisioned."
)
@click.option(
    "--copies", type=click.IntRange(0), default=0, help="More clusters, with copies of a Ready machine."
)
@click.option("--machines", type=click.IntRange(5), default=100, help="Machines in each cluster.")
@click.option("--steps", type=click.IntRange(1), default=10, help="Steps in which the clusters are created.")
@click.option("--minutes", type=click.FloatRange(1), default=60, help="No step begins after this time.")
@click.option(
    "--idle", type=click.IntRange(0), default=600, help="Idle seconds, or 0. The sync period is 600."
)
@click.option("--burst", type=click.IntRange(0), default=5000, help="Machines in the burst, or 0.")
@click.option("--defaults", is_flag=True, help="Measure with drift checks and webhooks, for --idle seconds.")
@click.option(
    "--drift-interval",
    type=click.IntRange(60),
    default=1800,
    help="Seconds, for --defaults. A shorter interval gives a small fleet enough checks.",
)
@click.option(
    "--slow-checks",
    is_flag=True,
    help="With --defaults, drift checks take 14 s and report progress, instead of ending at once.",
)
@click.option("--log", type=Path, help="Keep the managers' log in this file.")
def main(
    *,
    clusters: int,
    copies: int,
    machines: int,
    steps: int,
    minutes: float,
    idle: int,
    burst: int,
    defaults: bool,
    drift_interval: int,
    slow_checks: bool,
    log: Path | None,
) -> None:
    if 0 < burst < phases.SMALLEST_BURST:
        raise click.BadParameter(f"must be 0 or at least {phases.SMALLEST_BURST}", param_hint="--burst")
    if defaults and not (copies and idle):
        raise click.UsageError(
            "--defaults measures the drift checks of copies: set --copies and --idle above 0"
        )
    if not Path("/proc/self/stat").exists():
        raise click.ClickException(
            "The fleet benchmark needs Linux, because it reads CPU and memory use from /proc."
        )
    period = MEAN_JITTER * drift_interval
    os.environ.update(SERVER_ENVIRONMENT)
    gc.set_threshold(50_000)
    with (
        ControlPlane(arguments=SERVER_FLAGS) as plane,
        LocalEnvironment(runtime=find_runtime(), kubeconfig=plane.kubeconfig) as local_env,
        RunningManager(local_env.client) as node,
        reserved_port() as port,
        ExitStack() as webhooks,
        ThreadPoolExecutor(4) as pool,
    ):
        local_env.kubelet.stop()
        plane.stop_controllers()  # The garbage collector would watch every write, with nothing to collect yet.
        meter = Meter(local_env, port, plane.process_ids())
        fleet = Fleet(node, meter, pool)
        create(
            local_env.client,
            SECRET,
            manifests.secret("cloud-credentials", manifests.SYSTEM_NAMESPACE, {"KEY": "none"}),
        )
        create(local_env.client, TERRAFORM_CLUSTER_IDENTITY, manifests.identity())

        def prepare_manager() -> tuple[str, ...]:
            """Register the webhooks if they are on, and return the flags for a manager of all namespaces."""
            settings = (
                webhooks.enter_context(registered_webhooks(local_env.client))
                if defaults
                else ("--drift-default-interval=24h",)
            )
            return (*MANAGER_FLAGS, *settings, f"--diagnostics-address=127.0.0.1:{port}")

        flags = prepare_manager()
        etcd = ".".join(map(str, etcd_version()))
        click.echo(f"etcd {etcd} (a large fleet needs 3.5.13 or later), {os.cpu_count()} cores\n\n{HEAD}")
        try:
            with meter.row("An empty manager starts"):
                local_env.start_manager(*flags)
                identity = (TERRAFORM_CLUSTER_IDENTITY, manifests.IDENTITY)
                meter.wait(
                    "identities without a status",
                    lambda: "conditions" not in local_env.client.get(*identity)["status"],
                )
            namespaces = phases.grow(fleet, clusters, machines, steps, minutes)
            copied = [f"copy{number}" for number in range(copies)]
            fleet.provision_clusters(copied)

            (original,), added = machines_of(namespaces[:1], [0]), machines_of(copied, range(machines))

            def add_copies(spread: float = 0) -> None:
                copy_machine(plane, local_env.client, original, added, spread=spread)
                meter.wait("copies not visible", lambda: len(set(added) - fleet.job_created.keys()))

            if defaults:
                phases.fill_job_history(fleet, original)
                local_env.stop_manager()
                webhooks.close()
                fleet.slow_checks = slow_checks
                add_copies(period)
                plane.start_controllers()
                flags = (*prepare_manager(), f"--drift-default-interval={drift_interval}s")
                phases.steady_state(fleet, flags, idle, len(added) / period)
            else:
                deleted = machines_of(namespaces, (machines - 2, machines - 1))[-JOB_SLOTS:]
                phases.take_over(fleet, deleted, flags, add_copies)
                plane.start_controllers()
                if idle:
                    phases.idle(meter, idle)
                phases.shrink(fleet, machines_of(namespaces, range(machines // 5)))
                if burst:
                    plane.stop_controllers()
                    phases.burst(fleet, burst)
                meter.check("MiB at the peak of either manager", meter.peak, 512)
        finally:
            for met, result in meter.verdicts:
                click.echo(f"{'met' if met else 'MISSED'}: {result}")
            for result in meter.results:
                click.echo(result)
            click.echo(f"Load average of the last 5 minutes: {os.getloadavg()[1]:.1f}")
            if log:
                log.write_text(local_env.manager_log())
    sys.exit(not all(met for met, _ in meter.verdicts))


if __name__ == "__main__":
    main()
