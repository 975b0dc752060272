"""A pool with Machines whose module cannot create one of its members, with real Terraform."""

from __future__ import annotations

from tests.system.conftest import MEMBER_POOL
from tests.system.tenant import Tenant, Workload

from captf_controllers.api.kinds import MACHINE_POOL, TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.status import condition
from captf_runtime.objects import SECRET, name_of


def test_pool_becomes_ready_with_the_members_that_can_be_created(tenant: Tenant) -> None:
    namespace = tenant.namespace
    tenant.ready_cluster(image=manifests.CLUSTER_IMAGE)
    tenant.cloud.reject("create", 2, "the zone has no capacity")
    tenant.ensure(SECRET, manifests.secret("workers-bootstrap", namespace, {"value": "#cloud-config\n{}\n"}))
    owner = manifests.machine_pool("workers", replicas=2, namespace=namespace)
    owner["spec"]["failureDomains"] = ["1", "2"]
    obj = manifests.terraform_machine_pool(
        tenant.ensure(MACHINE_POOL, owner),
        namespace,
        source={"image": MEMBER_POOL},
        machinePoolMachines=True,
        variables={"cloud": str(tenant.cloud.folder)},
    )
    tenant.ensure(TERRAFORM_MACHINE_POOL, obj)
    pool = Workload(tenant, TERRAFORM_MACHINE_POOL, "workers")
    pool.wait_ready()

    members = tenant.client.list(TERRAFORM_MACHINE_POOL_MACHINE, namespace).items
    working, failed = sorted(members, key=lambda member: member["spec"]["failureDomain"])
    assert pool.object["spec"]["providerIDList"] == [working["spec"]["providerID"]]
    assert (tenant.cloud.servers(), tenant.cloud.calls("destroy")) == ([name_of(working)], [])
    assert "providerID" not in failed["spec"], "Terraform keeps the failed server in the state as tainted"
    assert condition(failed, "Ready")["reason"] == "ApplyFailed"
    assert "the zone has no capacity" in condition(failed, "Ready")["message"]
