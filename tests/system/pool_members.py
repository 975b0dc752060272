"""Creates a pool with members in the local environment, and drains a member."""

from __future__ import annotations

from tests.system.conftest import MEMBER_POOL
from tests.system.tenant import Tenant, Workload

from captf_controllers.api import labels
from captf_controllers.api.kinds import GROUP, MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE as MEMBER
from captf_controllers.localenv import manifests
from captf_runtime.objects import SECRET, Object, name_of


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
