"""A machine's address claim, with the manager's watches, the shipped role, Terraform and the garbage collector."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.ipam import Allocator
from tests.system.cloud import Cloud
from tests.system.tenant import Tenant

from captf_controllers.api.kinds import IP_ADDRESS_CLAIM, TERRAFORM_MACHINE
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import NAMESPACE, is_deleting


@pytest.mark.long
def test_address_survives_a_foreground_deletion_until_the_destroy(tenant: Tenant) -> None:
    client, namespace = tenant.client, tenant.namespace
    tenant.ready_cluster()
    with Allocator(client, namespace, "nodes", [], gateway="10.0.0.1") as ipam:
        machine = tenant.machine("m1", addressesFromPools=[ipam.pool] * 2)
        machine.wait_condition("DependenciesReady", "Unknown/WaitingForIPAddress", containing="free address")
        assert "IPAddressClaim captf-ip0-m1" in tenant.captf("why", "terraformmachine/m1")
        ipam.addresses = ["10.0.0.10", "10.0.0.11"]
        machine.wait_ready()
        allocated = ipam.allocated()
        assert [item["address"] for item in machine.status["addresses"]] == list(allocated.values())

        # No requeue is due for an idle machine, so only the watch can report this.
        client.delete(IP_ADDRESS_CLAIM, "captf-ip1-m1", namespace, propagation_policy="Background")
        machine.wait_condition(
            "DependenciesReady", "False/IPAddressLost", containing=allocated.pop("captf-ip1-m1")
        )
        tenant.wait(lambda: ipam.allocated() == allocated, "the second address is free")

        # Without a manager, the garbage collector reaches everything that the Machine and the machine own.
        tenant.local_env.stop_manager()
        with pytest.raises(ApiError, match="failed calling webhook"):
            machine.touch()
        tenant.drain("m1", "Foreground")
        # The webhook is down, so the API server admits only the deletion of a collection.
        client.delete_collection(TERRAFORM_MACHINE, namespace, propagation_policy="Foreground")
        tenant.wait(
            lambda: all(map(is_deleting, machine.retainable_secrets())), "the Secrets are terminating"
        )
        assert not is_deleting(client.get(IP_ADDRESS_CLAIM, "captf-ip0-m1", namespace))
        assert ipam.allocated() == allocated

        tenant.local_env.start_manager()
        machine.wait_deleted()
        machine.wait_event("Destroyed")
        tenant.wait(lambda: not client.list(IP_ADDRESS_CLAIM, namespace).items, "no claim is left")
        assert ipam.allocated() == {}


@pytest.mark.long
def test_deleted_namespace_does_not_give_its_address_to_a_neighbour(tenant: Tenant, tmp_path: Path) -> None:
    neighbour = Tenant(tenant.local_env, "deleted-by-mistake", Cloud(tmp_path / "other"))
    neighbour.prepare()
    neighbour.ready_cluster()
    tenant.ready_cluster()
    old, new = (
        Allocator(tenant.client, one.namespace, "shared", ["10.0.0.10"], kind="GlobalInClusterIPPool")
        for one in (neighbour, tenant)
    )
    with old, new:
        neighbour.machine("running", addressesFromPools=[old.pool]).wait_ready()
        tenant.client.delete(NAMESPACE, neighbour.namespace, propagation_policy="Background")
        tenant.wait(lambda: not old.allocated(), "the address is free")

        machine = tenant.machine("m1", addressesFromPools=[new.pool])
        machine.wait_condition(
            "DependenciesReady", "False/WaitingForIPAddress", containing="another namespace"
        )
        assert machine.jobs() == []
        machine.delete()
        machine.wait_deleted()
        tenant.wait(lambda: not new.allocated(), "the claim is released")
