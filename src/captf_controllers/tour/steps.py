"""The steps of the tour: create a cluster, recover a held deletion, and verify the cleanup."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path

import click

from captf_controllers.api import reasons
from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.localenv import manifests, shims
from captf_controllers.localenv.cluster_deletion import add_cluster_finalizer
from captf_controllers.localenv.environment import LocalEnvironment, ManagerExitedError, find_runtime
from captf_controllers.tour.progress import Progress, TourError
from captf_controllers.tour.scenario import Scenario
from captf_runtime.client import ApiError, ConfigError
from captf_runtime.objects import SECRET, Object, name_of
from captf_runtime.testing import programs
from captf_runtime.testing.programs import ProgramMissing
from captf_runtime.testing.real_control_plane import ControlPlaneError
from captf_runtime.testing.waiting import WaitTimeoutError

MACHINES = ("demo-a", "demo-b")
_CONTROL_PLANE = ("etcd", "kube-apiserver", "kube-controller-manager")


def run_tour(
    *,
    keep: bool,
    verbose: bool,
    kubeconfig: Path | None,
    runtime: str,
    cluster_module: Path | None,
    machine_module: Path | None,
) -> int:
    """Run `captf tour` and return its exit status: 1 if a step failed, 2 if it could not start, 130 on a signal."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    overrides = {manifests.CLUSTER_IMAGE: cluster_module, manifests.MACHINE_IMAGE: machine_module}
    modules = {image: module for image, module in overrides.items() if module is not None}
    try:
        binary = _prepare_binaries(runtime, with_control_plane=kubeconfig is None)
        with LocalEnvironment(runtime=binary, kubeconfig=kubeconfig, modules=modules) as local_env:
            progress = Progress(local_env, manifests.DEFAULT_NAMESPACE, verbose=verbose)
            tour = _Tour(local_env, Scenario(local_env.client, on_poll=progress.poll), progress)
            # A user's module may manage real infrastructure, so the tour never deletes its state.
            return tour.run(binary, keep=keep, lose_state=machine_module is None)
    except (ProgramMissing, ControlPlaneError, ConfigError, ApiError, ModuleNotFoundError) as error:
        click.echo(f"captf tour: {error}", err=True)
        return 2
    except KeyboardInterrupt:
        click.echo("Interrupted. The tour stopped its processes and removed its temporary files.")
        return 130


def _prepare_binaries(runtime: str, *, with_control_plane: bool) -> Path:
    """Install the missing binaries, and return the Terraform or OpenTofu binary for the Jobs."""
    named = find_runtime(runtime) if runtime else None
    if named and (problem := shims.problem_in_job(named)):
        raise ProgramMissing(problem)
    # Some platforms have no download of the control plane. Report that before any other download.
    if with_control_plane and (missing := [name for name in _CONTROL_PLANE if not programs.find(name)]):
        programs.install(missing)
    return named or shims.find_or_install_runtime()


@dataclass(frozen=True, slots=True)
class _Tour:
    local_env: LocalEnvironment
    scenario: Scenario
    progress: Progress

    def run(self, binary: Path, *, keep: bool, lose_state: bool) -> int:
        self._start(binary)
        try:
            machines = self._create()
            if keep:
                self._wait_for_interrupt()
            if lose_state:
                self._delete_without_state(machines[0])
            self._delete_cluster(step=4 if lose_state else 2)
            self._verify_cleanup()
        except (WaitTimeoutError, ManagerExitedError, TourError, ApiError) as error:
            self.progress.report(str(error), "red")
            self.progress.print_diagnostics()
            return 1
        return 0

    def _start(self, binary: Path) -> None:
        self.scenario.prepare()
        self.local_env.start_manager()
        click.echo(f"Started the CAPTF manager. Its Jobs run {binary.name} as local processes.")
        kubectl = f"kubectl --kubeconfig {self.local_env.kubeconfig} -n {self.scenario.namespace}"
        click.echo(f"To inspect the objects: {kubectl} get cluster-api")

    def _create(self) -> list[Object]:
        """Create the cluster and its machines, and return the TerraformMachines when they are Ready."""
        scenario, report = self.scenario, self.progress.report
        self.progress.heading("1. Create a cluster and two machines")
        scenario.create_cluster()
        for name in MACHINES:
            scenario.create_machine(name)
        cluster = scenario.wait_ready(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
        endpoint = cluster["spec"].get("controlPlaneEndpoint")
        details = f" with endpoint {endpoint['host']}:{endpoint['port']}" if endpoint else ""
        report(f"TerraformCluster {manifests.CLUSTER_NAME} is Ready{details}", "green")
        scenario.mark_infrastructure_provisioned()
        machines = []
        for name in MACHINES:
            machines.append(machine := scenario.wait_ready(TERRAFORM_MACHINE, name))
            report(
                f"TerraformMachine {name} is Ready with provider ID {machine['spec']['providerID']}", "green"
            )
        return machines

    def _wait_for_interrupt(self) -> None:
        captf = Path(sys.executable).with_name("captf")
        self.progress.heading(
            "The cluster keeps running until you press Ctrl-C. Try this in another terminal:"
        )
        click.echo(f"  export KUBECONFIG={self.local_env.kubeconfig}")
        click.echo(f"  {captf} why terraformmachine {MACHINES[0]} -n {self.scenario.namespace}")
        threading.Event().wait()

    def _delete_without_state(self, machine: Object) -> None:
        """Show the held deletion of a machine, and restore the backup that lets the destroy run."""
        scenario, report, name = self.scenario, self.progress.report, name_of(machine)
        self.progress.heading(f"2. Lose the Terraform state of {name}, then delete its Machine")
        serial = scenario.wait_for_backup(TERRAFORM_MACHINE, name)
        scenario.delete_state(machine)
        report(f"Force-deleted the state Secret of {name}", "yellow")
        self._run_captf("delete", "machine", name, "-n", scenario.namespace, "--yes", status=1)
        scenario.wait_until_held(TERRAFORM_MACHINE, name)
        self.progress.heading("3. Restore the state from its backup, so that the deletion continues")
        target = ("terraformmachine", name, "-n", scenario.namespace)
        self._run_captf(
            "state", "restore", *target, "--serial", str(serial), "--yes", "--wait=false", quiet=True
        )
        report(scenario.wait_for_event(machine, reasons.STATE_RESTORED))
        scenario.wait_deleted(TERRAFORM_MACHINE, name)
        report(f"TerraformMachine {name} is destroyed", "green")

    def _delete_cluster(self, step: int) -> None:
        scenario, name = self.scenario, manifests.CLUSTER_NAME
        self.progress.heading(f"{step}. Delete the cluster")
        add_cluster_finalizer(scenario.client, name, scenario.namespace)
        self._run_captf("delete", "cluster", name, "-n", scenario.namespace, "--yes")
        for machine in MACHINES:
            scenario.delete(SECRET, f"{machine}-bootstrap")

    def _run_captf(self, *arguments: str, status: int = 0, quiet: bool = False) -> None:
        """Print a `captf` command and its output, and check its exit status. Act as Cluster API while it runs."""
        command = " ".join(["captf", *arguments])
        self.progress.report(f"$ {command}", "cyan")
        lines = []
        with subprocess.Popen(
            [sys.executable, "-m", "captf_controllers.cli.captf", *arguments],
            env={**os.environ, "KUBECONFIG": str(self.local_env.kubeconfig)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:

            def copy_output() -> None:
                for line in process.stdout or ():
                    lines.append(line)
                    if not quiet:
                        self.progress.quote(line)

            copying = threading.Thread(target=copy_output)
            copying.start()
            try:
                self.scenario.act_as_cluster_api(lambda: process.poll() is not None, f"{command} exits")
            finally:
                process.kill()
                copying.join()
        if process.returncode != status:
            raise TourError(
                f"{command} exited with status {process.returncode}: {''.join(lines[-1:]).strip()}"
            )

    def _verify_cleanup(self) -> None:
        if remaining := self.scenario.wait_for_cleanup():
            raise TourError(f"These objects were not deleted: {', '.join(remaining)}")
        if status := self.local_env.stop_manager():
            raise TourError(f"captf-manager exited with status {status} after SIGTERM")
        self.progress.report(
            "No Terraform object, Job, Pod, Secret, Lease, ServiceAccount or RoleBinding of CAPTF is left",
            "green",
        )
