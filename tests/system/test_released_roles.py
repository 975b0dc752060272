"""The manager and its Jobs work with the ClusterRoles of every release."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from hack.compat.releases import RELEASES, check_out
from tests.support.ipam import pool_ref
from tests.system.cloud import Cloud
from tests.system.installation import Installation
from tests.system.tenant import Tenant
from tests.system.test_rbac import create_and_delete_pool

from captf_controllers.api.kinds import IP_ADDRESS_CLAIM
from captf_controllers.api.labels import DRAIN
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_controllers.manager.permissions import OPTIONAL_WATCHES
from captf_runtime.objects import CLUSTER_ROLE, JOB, name_of

pytestmark = pytest.mark.slow

#: These releases have the same roles as their predecessors.
UNCHANGED_ROLES = ("v0.6.0", "v0.7.0", "v0.8.0", "v0.10.0")


@pytest.fixture(scope="module")
def local_env(images: dict[str, Path]) -> Iterator[LocalEnvironment]:
    """Start a local environment in which RBAC may deny requests of the manager."""
    with Installation(runtime=find_runtime(), modules=images) as local_env:
        yield local_env


@pytest.mark.parametrize("release", [one for one in RELEASES if one not in UNCHANGED_ROLES])
@pytest.mark.long
def test_every_kind_is_created_and_destroyed(
    local_env: LocalEnvironment, release: str, tmp_path: Path
) -> None:
    folder = check_out(release, tmp_path, "config/rbac") / "config/rbac"
    manager, runner = (
        next(yaml.safe_load_all((folder / f"{name}_role.yaml").read_text())) for name in ("manager", "runner")
    )
    for role in (manager, runner):
        local_env.client.patch(CLUSTER_ROLE, f"captf-{name_of(role)}", {"rules": role["rules"]})
    watched = {name for rule in manager["rules"] if "watch" in rule["verbs"] for name in rule["resources"]}
    tenant = Tenant(local_env, release.replace(".", "-"), Cloud(tmp_path / "cloud"))
    process = local_env.start_manager()
    try:
        tenant.prepare()
        cluster = tenant.ready_cluster()
        static = tenant.machine("static", addressesFromPools=[pool_ref("nodes")])
        if IP_ADDRESS_CLAIM.plural not in watched:
            static.wait_condition("DependenciesReady", "False/WaitingForIPAddress", containing="ClusterRole")
        machine = tenant.machine("m1")
        create_and_delete_pool(tenant)
        machine.wait_ready()
        job, *_ = tenant.client.list(JOB, tenant.namespace)
        apply = tenant.client.get(JOB, machine.jobs("apply")[0].name, tenant.namespace)
        for workload in (static, machine, cluster):
            workload.delete()
            workload.wait_deleted()
        assert tenant.cloud.servers() == []
    finally:
        local_env.stop_manager()

    (sidecar,) = job["spec"]["template"]["spec"]["initContainers"]
    assert sidecar["resources"]["requests"]["cpu"] == ("0" if "limitranges" in watched else "100m")
    # Without the permission to remove this label, a finished pod would block the drain of its Node.
    can_patch = any("pods" in rule["resources"] and "patch" in rule["verbs"] for rule in manager["rules"])
    assert (DRAIN in apply["spec"]["template"]["metadata"]["labels"]) == can_patch
    log = process.log.read_text()
    for kind, consequence in OPTIONAL_WATCHES.items():
        assert (consequence in log) == (kind.plural not in watched)
