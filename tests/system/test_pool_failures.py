"""Pool members that cannot be created or destroyed, with real Terraform and two resources for each member."""

from __future__ import annotations

import re
import shlex

import pytest
from tests.system.conftest import MEMBER_POOL
from tests.system.tenant import Tenant, Workload

from captf_controllers.api import labels
from captf_controllers.api.kinds import GROUP, MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE as MEMBER
from captf_controllers.localenv import manifests
from captf_controllers.localenv.status import condition
from captf_runtime.objects import SECRET, Object, name_of

pytestmark = pytest.mark.slow


def create_pool(tenant: Tenant) -> Workload:
    """Create a pool with one member in each of the failure domains 1 and 2, and wait until it has an instance."""
    namespace = tenant.namespace
    tenant.ready_cluster(image=manifests.CLUSTER_IMAGE)
    tenant.ensure(SECRET, manifests.secret("workers-bootstrap", namespace, {"value": "#cloud-config\n{}\n"}))
    owner = manifests.machine_pool("workers", replicas=2, namespace=namespace)
    owner["spec"]["failureDomains"] = ["1", "2"]
    obj = manifests.terraform_machine_pool(
        tenant.ensure(MACHINE_POOL, owner),
        namespace,
        source={"image": MEMBER_POOL},
        machinePoolMachines=True,
        membershipRefreshIntervalSeconds=3600,
        variables={"cloud": str(tenant.cloud.folder)},
    )
    tenant.ensure(TERRAFORM_MACHINE_POOL, obj)
    pool = Workload(tenant, TERRAFORM_MACHINE_POOL, "workers")
    pool.wait(lambda stored: stored["spec"].get("providerIDList"), "has an instance")
    return pool


def members(tenant: Tenant) -> dict[str, Object]:
    """Return the members that have had an instance, ordered by failure domain."""
    found = sorted(tenant.client.list(MEMBER, tenant.namespace), key=lambda one: one["spec"]["failureDomain"])
    return {name_of(one): one for one in found if "providerID" in one["spec"]}


def drain(tenant: Tenant, name: str) -> None:
    """Give a member a Machine, and delete both as Cluster API would."""
    client, namespace = tenant.client, tenant.namespace
    metadata = {"name": name, "labels": {labels.POOL_NAME: "workers"}}
    spec = {
        "clusterName": manifests.CLUSTER_NAME,
        "bootstrap": {"dataSecretName": ""},
        "infrastructureRef": {"apiGroup": GROUP, "kind": MEMBER.kind, "name": name},
    }
    client.create(MACHINE, {"metadata": metadata, "spec": spec}, namespace)
    tenant.drain(name)
    client.delete(MEMBER, name, namespace, propagation_policy="Background")


@pytest.mark.long
def test_pool_publishes_the_members_that_can_be_created_and_reports_the_others(tenant: Tenant) -> None:
    tenant.cloud.reject("create", 2, "the zone has no capacity")
    pool = create_pool(tenant)
    pool.wait_condition("MembersReady", "False/MemberCreationFailed", containing="the zone has no capacity")
    assert condition(pool.object, "Ready")["status"] == "False"

    listed = tenant.client.list(MEMBER, tenant.namespace)
    working, failed = sorted(listed, key=lambda member: member["spec"]["failureDomain"])
    assert pool.object["spec"]["providerIDList"] == [working["spec"]["providerID"]]
    assert (tenant.cloud.servers(), tenant.cloud.calls("destroy")) == ([name_of(working)], [])
    assert "providerID" not in failed["spec"], "Terraform keeps the failed server in the state as tainted"
    assert condition(failed, "Ready")["reason"] == "ApplyFailed"
    assert "the zone has no capacity" in condition(failed, "Ready")["message"]


@pytest.mark.long
def test_member_that_cannot_be_destroyed_stops_no_other_and_is_never_created_again(tenant: Tenant) -> None:
    cloud = tenant.cloud
    pool = create_pool(tenant)
    pool.wait_ready()
    protected, other = members(tenant)
    cloud.reject("destroy", 1, "the server is protected")
    pool.annotate("cluster.x-k8s.io/paused", "")  # The next apply has all changes.
    pool.wait_condition("Paused", "True/Paused")
    drain(tenant, protected)
    drain(tenant, other)
    pool.annotate("cluster.x-k8s.io/paused", None)
    tenant.wait(lambda: other not in members(tenant) and len(members(tenant)) == 3, "both are replaced")
    assert cloud.servers() == sorted(members(tenant))
    pool.wait_condition("Stalled", "True/ChangeFailed", containing="the server is protected")

    # The retry destroys the server, but not its port.
    (cloud.folder / "port-in-use").touch()
    cloud.allow("destroy", 1)
    pool.set_variables(health_message="a correction ends the backoff")
    pool.wait_condition("MembersReady", "False/MemberDestroying", containing="captf state rm")
    port = f'module.role.terraform_data.port["{protected}"]'
    (command,) = re.findall(
        r"(?m)^ +captf (state rm .*)", tenant.captf("why", "terraformmachinepool", pool.name)
    )
    assert command.endswith(f"-n {tenant.namespace} '{port}'")
    tenant.captf(*shlex.split(command), "--yes")
    tenant.wait(lambda: protected not in members(tenant), "the member is removed")
    assert cloud.servers() == sorted(members(tenant))
    assert cloud.calls("create").count(protected) == 1
