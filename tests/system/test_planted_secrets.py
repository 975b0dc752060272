"""A user who cannot read Secrets learns no secret, although every operation fails with an error that quotes all."""

from __future__ import annotations

import base64
import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest
from tests.system.conftest import ADDITIONS
from tests.system.installation import Installation
from tests.system.tenant import Tenant, Workload

from captf_controllers.api import labels
from captf_controllers.api.kinds import ALL_KINDS, MACHINE_POOL, OWNER_KINDS, TERRAFORM_MACHINE_POOL
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES, LocalEnvironment, find_runtime, write_runtime
from captf_runtime.objects import (
    CONFIG_MAP,
    EVENTS_V1,
    JOB,
    LEASE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    name_of,
)

pytestmark = [pytest.mark.slow, pytest.mark.long]

PLANTED = {
    "credential": "marker-of-the-credential-4f1c",
    "short credential": "tr0ub4dor",
    "variable": "marker-of-the-variable-9a2e",
    "rotated variable": "marker-of-the-rotation-c3d5",
    "export": "marker-of-the-export-4711",
    "bootstrap data": "marker-of-the-bootstrap-data-77b0",
    "join token": "abcdef.0123456789abcdef",
}
#: Matches the password that each object generates in leak.tf.
GENERATED = re.compile("generated-[0-9a-f]{40}")
BOOTSTRAP = f"{PLANTED['bootstrap data']}\nkubeadm join --token {PLANTED['join token']}\n"
PUBLIC_KINDS = (
    *ALL_KINDS,
    *OWNER_KINDS.values(),
    *(JOB, POD, LEASE, CONFIG_MAP, SERVICE_ACCOUNT, ROLE_BINDING, EVENTS_V1),
)

# The module derives the export, so CAPTF knows it from no Secret.
EXPORTING = """
locals {
  exported     = sensitive(join("-", ["marker-of-the-export", 4711]))
  role_secrets = []
}
"""
EXPORTS = """
output "exports" {
  value = { zones = ["zone-a", "zone-b"], password = local.exported }
}
"""
CONSUMING = """
locals {
  bootstrap    = base64decode(var.bootstrap_data)
  join_token   = regex("--token (.*)", local.bootstrap)[0]
  role_secrets = [var.captf_cluster_outputs.password, split("\\n", local.bootstrap)[0], local.join_token]
}

resource "terraform_data" "zone" {
  for_each = toset(var.captf_cluster_outputs.zones)

  lifecycle {
    precondition {
      condition     = var.captf_cluster_outputs.password == join("-", ["marker-of-the-export", 4711])
      error_message = "The export has another value."
    }
  }
}
"""


@pytest.fixture(scope="module")
def switches(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("switches")


@pytest.fixture(scope="module")
def local_env(tmp_path_factory: pytest.TempPathFactory, switches: Path) -> Iterator[LocalEnvironment]:
    folder = tmp_path_factory.mktemp("images")
    modules = {
        manifests.CLUSTER_IMAGE: folder / "cluster",
        manifests.MACHINE_IMAGE: folder / "machine",
        manifests.POOL_IMAGE: folder / "machinepool",
    }
    for module in modules.values():
        shutil.copytree(MODULES / module.name, module)
        shutil.copy(ADDITIONS / "leak.tf", module)
        (module / "role.tf").write_text(EXPORTING if module.name == "cluster" else CONSUMING)
    (folder / "cluster" / "exports_override.tf").write_text(EXPORTS)

    # A restore does not run the module, so only the runtime can make it fail.
    runtime = folder / "runtime"
    write_runtime(folder / "terraform", find_runtime())
    runtime.write_text(
        f"#!/bin/sh\n[ \"$1 $2\" = 'state push' ] && [ -e '{switches}/restore' ] && set -- state push absent\n"
        f"exec '{folder}/terraform' \"$@\"\n"
    )
    runtime.chmod(0o755)
    runtimes = {manifests.CLUSTER_IMAGE: runtime}
    with Installation(runtime=find_runtime(), modules=modules, runtimes=runtimes) as local_env:
        yield local_env


class Viewer:
    """Collects everything that can be read without access to Secrets, and the output of `captf`, by its place."""

    def __init__(self, tenant: Tenant) -> None:
        self.tenant = tenant
        self.texts: set[tuple[str, str]] = set()

    def read_all(self, workload: Workload) -> None:
        tenant = self.tenant
        for kind in PUBLIC_KINDS:
            for obj in tenant.client.list(kind, tenant.namespace if kind.namespaced else ""):
                self.texts.add((f"{kind.kind} {name_of(obj)}", json.dumps(obj)))
        self.texts |= {(f"the log of {job.name}", tenant.log_of(job.name)) for job in tenant.jobs()}
        self.texts |= {
            ("the manager's log", tenant.local_env.manager_log()),
            ("the metrics", self._metrics()),
        }
        self.run("top", "--once")
        for command in ("why", "logs", "timeline", "state show", "state list", "state backups"):
            self.run(*command.split(), workload.kind.kind, workload.name)

    def run(self, *arguments: str) -> str:
        output = self.tenant.captf(*arguments)
        self.texts.add((f"captf {' '.join(arguments)}", output))
        return output

    def _metrics(self) -> str:
        log = self.tenant.local_env.manager_log()
        (address,) = re.findall(r'listening component="metrics" address="([^"]+)"', log)
        with urlopen(f"http://{address}/metrics", timeout=60) as response:
            metrics: str = response.read().decode()
        assert "captf_jobs_total" in metrics
        return metrics

    def read_failure(self, workload: Workload, op: str, quoted: str = "refused: (sensitive)") -> None:
        """Wait until a Job of the operation has failed with the given text, and read everything."""

        def reported() -> bool:
            run = workload.status.get("lastRun", {})
            return run.get("operation") == op and "error" in run

        self.tenant.wait(reported, f"the {op} of {workload.name} has failed")
        assert quoted in json.dumps(workload.status["lastRun"]), self.tenant.describe()
        assert quoted in self.run("logs", workload.kind.kind, workload.name, "--failed")
        self.read_all(workload)

    def leaks(self) -> set[tuple[str, str]]:
        """Return the source and the place of each secret that was read."""
        found = {("generated value", place) for place, text in self.texts if GENERATED.search(text)}
        for source, value in PLANTED.items():
            forms = (value, base64.b64encode(value.encode()).decode().rstrip("=")[:-1])
            found |= {(source, place) for place, text in self.texts if any(form in text for form in forms)}
        return found


@contextmanager
def failing(switch: Path) -> Iterator[None]:
    switch.touch()
    yield
    switch.unlink()


def plant_secrets(tenant: Tenant) -> None:
    credentials = {"DEMO_TOKEN": PLANTED["credential"], "IPMI_PWD": PLANTED["short credential"]}
    tenant.ensure(SECRET, manifests.secret("credentials", tenant.namespace, credentials))
    variables = manifests.secret("variables", tenant.namespace, {"note": PLANTED["variable"]})
    variables["metadata"]["labels"] = {labels.VARIABLES: "true"}
    tenant.ensure(SECRET, variables)
    tenant.ensure(SECRET, manifests.secret("workers-bootstrap", tenant.namespace, {"value": BOOTSTRAP}))


def test_viewer_learns_no_secret_although_every_operation_fails(tenant: Tenant, switches: Path) -> None:
    plant_secrets(tenant)
    viewer = Viewer(tenant)
    spec = {"variables": {"switches": str(switches)}, "variablesFrom": [{"secretRef": {"name": "variables"}}]}
    identity = {"kind": "Secret", "name": "credentials"}
    cluster = tenant.ready_cluster(image=manifests.CLUSTER_IMAGE, identityRef=identity, **spec)
    assert cluster.status["exports"] == {"zones": ["zone-a", "zone-b"], "password": "(sensitive)"}
    assert GENERATED.search(tenant.captf("state", "pull", "tfc", cluster.name))

    with failing(switches / "provisioner"):
        machine = tenant.machine("m1", image=manifests.MACHINE_IMAGE, bootstrap=BOOTSTRAP, **spec)
        owner = tenant.ensure(MACHINE_POOL, manifests.machine_pool("workers", namespace=tenant.namespace))
        tenant.ensure(
            TERRAFORM_MACHINE_POOL, manifests.terraform_machine_pool(owner, tenant.namespace, **spec)
        )
        viewer.read_failure(machine, "apply")
        viewer.read_failure(Workload(tenant, TERRAFORM_MACHINE_POOL, "workers"), "apply")
    first_apply = machine.jobs("apply")[0].name
    assert f"(local-exec): refused:{' (sensitive)' * 7}\n" in tenant.log_of(first_apply)
    assert (
        "module.role.terraform_data.failing_provisioner" in machine.condition("ApplyJobSucceeded")["message"]
    )
    tenant.client.delete(JOB, first_apply, tenant.namespace, propagation_policy="Background")
    tenant.wait(lambda: not tenant.pods(first_apply), "the pod is deleted")
    assert "refused: (sensitive)" in viewer.run("logs", "tfm", "m1", "--failed")
    machine.annotate("captf.io/retry-requested-at", "now")
    machine.wait_ready()

    with failing(switches / "plan"):
        for op in ("refresh", "drift"):
            machine.annotate(f"captf.io/{op}-requested-at", "now")
            viewer.read_failure(machine, op)
        cluster.patch({"spec": {"applyPolicy": "Manual"}})
        rotated = {"stringData": {"note": PLANTED["rotated variable"]}}
        tenant.client.patch(SECRET, "variables", rotated, tenant.namespace)
        viewer.read_failure(cluster, "plan")
    cluster.annotate("captf.io/retry-requested-at", "now")
    cluster.wait(lambda obj: obj["status"].get("pendingPlanRef"), "has a plan")
    assert "failing_provisioner" in viewer.run("plan", "show", "tfc", cluster.name)
    viewer.read_all(cluster)

    with failing(switches / "provisioner"):
        machine.delete()
        viewer.read_failure(machine, "destroy")
        with failing(switches / "restore"):
            cluster.restore(cluster.status["stateBackups"][0]["serial"])
            viewer.read_failure(cluster, "restore", quoted="state-push")

    assert viewer.leaks() == set()
