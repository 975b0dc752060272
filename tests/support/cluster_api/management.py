"""A management cluster with the real managers and webhooks of Cluster API and CAPTF."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar
from unittest import mock

from click.testing import CliRunner, Result
from hack import release
from tests.support.cluster_api import build
from tests.support.cluster_api.cluster import ClassCluster
from tests.support.cluster_api.polling import polling
from tests.support.cluster_api.providers import CLUSTER_LABEL, KubeadmProviders
from tests.support.cluster_api.workload import WorkloadCluster
from tests.support.ipam import Allocator
from tests.system import hypervisor
from tests.system.installation import Installation

from captf_controllers.api.kinds import CAPI_GROUP, CAPI_VERSION, CLUSTER, MACHINE, WORKLOAD_KINDS
from captf_controllers.cli.captf import main
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import CLUSTER_API_CRDS, find_runtime
from captf_runtime.client import AlreadyExists
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind, Object, generation_of, name_of
from captf_runtime.testing.front.certificates import new_ca
from captf_runtime.testing.programs import require
from captf_runtime.testing.real_control_plane import RealControlPlane, reserved_port
from captf_runtime.testing.shared_plane import SharedPlane
from captf_runtime.testing.waiting import WaitTimeoutError, eventually

T = TypeVar("T")

CLUSTER_CLASS = Kind(CAPI_GROUP, CAPI_VERSION, "ClusterClass", "clusterclasses")
#: The timeout is generous because real Terraform is slow on a busy machine.
_TIMEOUT = 400.0


class _ControlPlane(RealControlPlane):
    CONTROLLERS = SharedPlane.CONTROLLERS


class ManagementCluster(Installation):
    """A context manager that starts an empty management cluster. Enter it inside `workload_cluster`.

    On exit, all of its processes and objects are lost. The VMs and Nodes of `workload` stay.

    Args:
        has_kubeadm: Run the real bootstrap and control plane managers instead of their stand-ins.

    Attributes:
        namespace: The namespace of the class, the Clusters and the address pool.
        ipam: The pool `nodes`, which has the addresses from 192.0.2.11 to 192.0.2.30.
    """

    namespace = "default"

    def __init__(
        self, workload: WorkloadCluster, *, manager_flags: Iterable[str] = (), has_kubeadm: bool = False
    ) -> None:
        super().__init__(runtime=find_runtime(), manager_flags=manager_flags)
        self.workload = workload
        self._has_kubeadm = has_kubeadm
        self._provider_logs: dict[Path, subprocess.Popen[bytes]] = {}

    # Startup

    def _open(self, stack: ExitStack) -> None:
        plane = stack.enter_context(_ControlPlane(controllers=False))
        self._existing_kubeconfig = plane.kubeconfig
        self._write_images()
        with mock.patch.dict(os.environ, {CLUSTER_API_CRDS: str(self._write_crds())}):
            super()._open(stack)
        # A garbage collector that had started earlier would notice the CRDs only after 30 seconds.
        plane.start_controllers()
        self._start_cluster_api(stack)
        self.start_manager()
        addresses = [f"192.0.2.{number}" for number in range(11, 31)]
        self.ipam = Allocator(self.client, self.namespace, "nodes", addresses, gateway="192.0.2.1")
        stack.enter_context(self.ipam)
        if not self._has_kubeadm:
            providers = KubeadmProviders(self.client, self.namespace, self.workload.kubeconfig)
            stack.enter_context(polling(providers.step))

    def _write_images(self) -> None:
        hypervisor.write_mirror(self.folder / "mirror")
        hypervisor.write_runtime_without_tls(self.folder / "runtime", self._runtime)
        for image, role in ((manifests.MACHINE_IMAGE, "machine"), (manifests.POOL_IMAGE, "pool")):
            module = self.folder / role
            module.mkdir()
            shutil.copy(Path(__file__).with_name(f"{role}.tf"), module)
            self._modules[image] = module
            self._providers[image] = self.folder / "mirror"
            self._runtimes[image] = self.folder / "runtime"

    def _write_crds(self) -> Path:
        folder = self.folder / "crds"
        folder.mkdir()
        for crd in build.crds():
            (folder / f"{name_of(crd)}.yaml").write_text(json.dumps(crd))
        return folder

    def _start_cluster_api(self, stack: ExitStack) -> None:
        gates = "--feature-gates=ClusterTopology=true"
        if self._has_kubeadm:
            # The workload cluster has no etcd pods, so its control plane never counts as stable.
            self._start_provider(stack, build.CORE, f"{gates},MachineSetPreflightChecks=false")
            self._start_provider(stack, build.BOOTSTRAP)
            self._start_provider(stack, build.CONTROL_PLANE, gates)
        else:
            self._start_provider(stack, build.CORE, gates)
        self.wait(
            lambda: all(b"Starting workers" in log.read_bytes() for log in self._provider_logs),
            "Cluster API has started",
        )

    def _start_provider(self, stack: ExitStack, provider: str, *flags: str) -> None:
        folder = self.folder / provider
        folder.mkdir()
        ca = new_ca()
        certificate = ca.issue_cert("127.0.0.1")
        certificate.cert_chain_pems[0].write_to_path(folder / "tls.crt")
        certificate.private_key_pem.write_to_path(folder / "tls.key")
        port = stack.enter_context(reserved_port())
        for obj in build.webhook_configurations(
            provider, f"https://127.0.0.1:{port}", base64.b64encode(ca.cert_pem.bytes()).decode()
        ):
            self.client.create(self.client.kind(obj["apiVersion"], obj["kind"]), obj)
        command = [
            build.manager(provider),
            f"--kubeconfig={self.kubeconfig}",
            f"--webhook-port={port}",
            f"--webhook-cert-dir={folder}",
            "--health-addr=0",
            "--diagnostics-address=0",
            "--skip-crd-migration-phases=StorageVersionMigration,CleanupManagedFields",
            *flags,
        ]
        tuning = {name: os.environ[name] for name in os.environ.keys() & {"GOGC", "GOMAXPROCS"}}
        with (folder / "log").open("wb") as log:
            process = subprocess.Popen(command, env=tuning, stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        self._provider_logs[folder / "log"] = process

    # User actions

    def kubectl(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run kubectl in `namespace`, and assert that it succeeds."""
        command = [require("kubectl"), f"--kubeconfig={self.kubeconfig}", f"--namespace={self.namespace}"]
        done = subprocess.run(
            [*command, *arguments],
            input=stdin,
            env={"HOME": str(self.folder)},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done

    def apply(self, manifest: str) -> str:
        """Apply a manifest as the manual says, and return the warnings."""
        return self.kubectl("apply", "--server-side", "--filename=-", stdin=manifest).stderr

    def shell(self, script: str) -> None:
        """Run commands that use kubectl, and assert that each succeeds."""
        path = f"{require('kubectl').parent}{os.pathsep}{os.environ['PATH']}"
        environment = {"HOME": str(self.folder), "KUBECONFIG": str(self.kubeconfig), "PATH": path}
        subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script], cwd=self.folder, env=environment, check=True
        )

    def captf(self, *arguments: str, in_namespace: bool = True) -> Result:
        """Run a `captf` command in this process, by default with the flag for `namespace`."""
        where = ["--kubeconfig", str(self.kubeconfig)]
        if in_namespace:
            where += ["-n", self.namespace]
        return CliRunner().invoke(main, [*arguments, *where], catch_exceptions=False)

    def install_class(self, manifest: str = "") -> None:
        """Apply the class of this checkout or the given one, and wait until Cluster API has reconciled it."""
        self.apply(manifest or release.template("clusterclass-terraform-vms.yaml"))
        if self._has_kubeadm:
            # The workload cluster recognizes a control plane VM by its name.
            naming = {"template": "{{ .cluster.name }}-control-plane-{{ .random }}"}
            self.client.patch(
                CLUSTER_CLASS, "terraform-vms", {"spec": {"controlPlane": {"naming": naming}}}, self.namespace
            )

        def is_reconciled() -> bool:
            found = self.client.get(CLUSTER_CLASS, "terraform-vms", self.namespace)
            return found.get("status", {}).get("observedGeneration") == generation_of(found)

        self.wait(is_reconciled, "the class is reconciled")

    def create_cluster(self, groups: list[Object], name: str = "demo", **variables: object) -> ClassCluster:
        """Create a Cluster and its credentials, and do not wait. `variables` add to or replace the class's values."""
        credentials = manifests.secret(
            f"{name}-credentials", self.namespace, {"HV_TOKEN": "not-a-real-token"}
        )
        self.client.create(SECRET, credentials, self.namespace)
        if self._has_kubeadm:
            self._imitate_kubeadm_init(name)
        cluster = ClassCluster(self, name, groups, variables)
        cluster.apply()
        return cluster

    def _imitate_kubeadm_init(self, cluster: str) -> None:
        """Let the real control plane manager use the workload cluster, and find it initialized."""
        data = {"value": self.workload.kubeconfig.read_text()}
        kubeconfig = manifests.secret(f"{cluster}-kubeconfig", self.namespace, data)
        kubeconfig["metadata"]["labels"] = {CLUSTER_LABEL: cluster}
        self.client.create(SECRET, kubeconfig, self.namespace)
        with suppress(AlreadyExists):
            self.workload.client.create(CONFIG_MAP, {"metadata": {"name": "kubeadm-config"}}, "kube-system")

    # Waiting

    def wait(self, check: Callable[[], T], description: str) -> T:
        """Poll until the check returns a true value. On a timeout, the failure includes `describe()`."""

        def poll() -> T:
            self.check_manager()
            for log, process in self._provider_logs.items():
                if process.poll() is not None:
                    raise RuntimeError(f"The manager of {log.parent.name} exited:\n{log.read_text()[-4000:]}")
            return check()

        try:
            return eventually(poll, description, timeout=_TIMEOUT, pause=1)
        except WaitTimeoutError as error:
            raise AssertionError(f"{error}\n{self.describe()}") from None

    def describe(self) -> str:
        """Format the conditions that have a message, and the end of each manager's log."""
        lines = []
        for kind in (CLUSTER, MACHINE, *WORKLOAD_KINDS):
            for obj in self.client.list(kind, self.namespace):
                lines.append(f"{kind.kind} {name_of(obj)}")
                for item in obj.get("status", {}).get("conditions", ()):
                    if item.get("message"):
                        lines.append(f"  {item['type']}={item['status']}/{item['reason']} {item['message']}")
        for log in self._provider_logs:
            lines += [line[:400] for line in log.read_text().splitlines()[-20:]]
        lines += self.manager_log().splitlines()[-20:]
        return "\n".join(lines)
