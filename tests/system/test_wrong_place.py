"""With the manager and real Terraform, no Job acts in an account or region where it cannot see the servers."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.system.cloud import Cloud
from tests.system.installation import Installation
from tests.system.missed_machines import backdate_miss
from tests.system.places import SERVERS, Places, write_mirror
from tests.system.tenant import Tenant

from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES, find_runtime
from captf_runtime.objects import SECRET

IMAGES = {role: f"example.com/tests/placed-{role}:v1" for role in ("cluster", "machine")}


@pytest.fixture
def cloud(tmp_path: Path) -> Places:
    return Places(tmp_path / "places")


@pytest.fixture
def tenant(tmp_path: Path, cloud: Places) -> Iterator[Tenant]:
    modules = {image: shutil.copytree(MODULES / role, tmp_path / role) for role, image in IMAGES.items()}
    for folder in modules.values():
        (folder / "servers.tf").write_text(SERVERS)
    write_mirror(tmp_path / "mirror")
    cloud.write_runtime(tmp_path / "runtime", find_runtime())
    with Installation(
        runtime=find_runtime(),
        modules=modules,
        providers=dict.fromkeys(modules, tmp_path / "mirror"),
        runtimes=dict.fromkeys(modules, tmp_path / "runtime"),
    ) as local_env:
        local_env.start_manager()
        tenant = Tenant(local_env, "team", Cloud(tmp_path / "cloud"))
        tenant.prepare("prod:first-key")
        yield tenant


def replace_key(tenant: Tenant, key: str) -> None:
    change = {"stringData": {"DEMO_TOKEN": key}}
    tenant.client.patch(SECRET, "cloud-credentials", change, manifests.SYSTEM_NAMESPACE)


@pytest.mark.long
def test_wrong_region_and_wrong_key_wait_but_a_rotated_key_does_not(tenant: Tenant, cloud: Places) -> None:
    cluster = tenant.ready_cluster(image=IMAGES["cluster"], variables={"servers": ["gateway"]})
    machine = tenant.machine("m1", image=IMAGES["machine"], variables={"servers": ["m1"]})
    machine.wait_ready()
    servers = ["prod.east/gateway", "prod.east/m1"]

    cluster.set_variables(region="west")
    cluster.wait_condition("ApplyJobSucceeded", "False/DestructivePlanBlocked", containing="variables.region")
    shown = tenant.captf("plan", "show", cluster.status["pendingPlanRef"]["name"])
    assert "last found the resources: variables.region" in shown
    assert 'resources of the state:\n  module.role.local_file.server["gateway"]\n' in shown
    cluster.set_variables(region=None)
    cluster.wait(lambda obj: "pendingPlanRef" not in obj["status"], "has no pending plan")
    assert cloud.servers() == servers

    replace_key(tenant, "staging:second-key")
    machine.delete()
    missing = 'cannot find module.role.local_file.server["m1"] with credentials that no Job has tested'
    machine.wait_condition("ApplyJobSucceeded", "False/DestroyFailed", containing=missing)
    assert "waiting for other objects to test" in tenant.captf("why", "terraformmachine", "m1")
    cluster.wait_condition("DriftJobSucceeded", "False/DriftJobFailed", containing="cannot find")
    assert cloud.servers() == servers

    # The machine's server is really deleted. The cluster shows that the third key belongs to the right account.
    cloud.delete("prod.east/m1")
    replace_key(tenant, "prod:third-key")
    cluster.wait_condition("DriftJobSucceeded", "True/DriftChecked")
    machine.wait_condition(
        "ApplyJobSucceeded", "False/DestroyFailed", containing='["m1"]. Nothing was changed'
    )
    backdate_miss(tenant.client, tenant.namespace, machine.name)
    machine.backdate_jobs(3600)
    machine.wait_deleted()
    assert cloud.servers() == ["prod.east/gateway"]
