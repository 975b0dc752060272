"""The manager works with the runner and the CRDs of the previous release, and a rollback to that release loses nothing.

`test_released_roles.py` covers older ClusterRoles, and `tests/e2e/test_upgrade.py` covers the upgrade.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from hack.compat.releases import RELEASES, check_out
from tests.support.paths import REPOSITORY
from tests.system.cloud import Cloud
from tests.system.tenant import Tenant, Workload
from tests.system.test_pool_failures import create_pool

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.localenv import environment
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, name_of

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return check_out(list(RELEASES)[-1], tmp_path_factory.mktemp("release"), "src", "config/crd")


@pytest.fixture
def tenant(images: dict[str, Path], tmp_path: Path) -> Iterator[Tenant]:
    """Start a local environment for one test, because each test replaces parts of the installation."""
    with LocalEnvironment(runtime=find_runtime(), modules=images) as local_env:
        tenant = Tenant(local_env, "team", Cloud(tmp_path / "cloud"))
        tenant.prepare()
        yield tenant


def install_runner_and_crds(local_env: LocalEnvironment, release: Path) -> None:
    runner = local_env.folder / "runner-image/runner"
    script = runner.read_text()
    assert str(REPOSITORY / "src") in script
    runner.write_text(script.replace(str(REPOSITORY / "src"), str(release / "src")))
    for file in (release / "config/crd").glob("infrastructure.*.yaml"):
        crd = yaml.load(file.read_text(), getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        local_env.client.patch(CUSTOM_RESOURCE_DEFINITION, name_of(crd), {"spec": crd["spec"]})


def check_for_drift(workload: Workload) -> None:
    workload.annotate(keys.DRIFT_REQUESTED_AT, "1")
    workload.wait(lambda obj: obj["status"]["lastRun"]["operation"] == "drift", "has checked for drift")
    assert "error" not in workload.status["lastRun"]


def test_manager_works_with_the_previous_runner_and_crds(tenant: Tenant, release: Path) -> None:
    install_runner_and_crds(tenant.local_env, release)
    tenant.local_env.start_manager()
    pool = create_pool(tenant)
    machine = tenant.machine("m1")
    tenant.client.patch(MACHINE_POOL, pool.name, {"spec": {"replicas": 3}}, tenant.namespace)
    pool.wait(lambda obj: len(obj["spec"]["providerIDList"]) == 3, "has three instances")

    machine.wait_ready()
    check_for_drift(machine)
    servers = set(tenant.cloud.servers())
    machine.delete()
    machine.wait_deleted()
    assert servers.difference(tenant.cloud.servers()) == {"team.m1.0", "team.m1.1"}


def test_previous_release_takes_over_a_running_apply(
    tenant: Tenant, release: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    local_env, cloud = tenant.local_env, tenant.cloud
    local_env.start_manager()
    cluster = tenant.ready_cluster()
    cloud.hold("create")
    machine = tenant.machine("m1")
    tenant.wait(lambda: "team.m1.0" in cloud.calls("create"), "the apply creates a server")

    local_env.stop_manager()
    install_runner_and_crds(local_env, release)
    # A forked manager would run the current source.
    monkeypatch.setattr(environment, "subprocess", subprocess)
    local_env.start_manager(wrapper=["env", f"PYTHONPATH={release / 'src'}"])
    cloud.release("create")
    machine.wait_ready()
    assert (len(cluster.jobs("apply")), len(machine.jobs("apply"))) == (1, 1)

    for workload in (machine, cluster):
        workload.delete()
        workload.wait_deleted()
    assert cloud.servers() == []
