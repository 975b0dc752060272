"""Cluster API's check of owner references, with the manager's watches and the garbage collector."""

from __future__ import annotations

import pytest
from tests.support.ipam import Allocator
from tests.support.owner_graph import (
    Graph,
    is_discovered,
    owner_graph,
    remove_references,
    restore_foreign_references,
    set_paused,
)
from tests.system.tenant import Tenant

from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind


def discovered_kinds() -> list[Kind]:
    kinds = [SECRET, CONFIG_MAP]
    for spec in (crd["spec"] for crd in load_crds() if crd["spec"]["scope"] == "Namespaced"):
        (version,) = (each["name"] for each in spec["versions"] if each["storage"])
        kinds.append(Kind(spec["group"], version, spec["names"]["kind"], spec["names"]["plural"]))
    return list(filter(is_discovered, kinds))


@pytest.mark.long
def test_references_return_without_a_forced_reconcile_or_a_job(tenant: Tenant) -> None:
    client, namespace, kinds = tenant.client, tenant.namespace, discovered_kinds()

    def graph() -> Graph:
        return owner_graph((kind, obj) for kind in kinds for obj in client.list(kind, namespace))

    cluster = tenant.ready_cluster(image=manifests.CLUSTER_IMAGE)
    with Allocator(client, namespace, "nodes", ["10.0.0.10"], kind="GlobalInClusterIPPool") as ipam:
        machine = tenant.machine("m1", image=manifests.MACHINE_IMAGE, addressesFromPools=[ipam.pool])
        machine.wait_ready()
    tenant.wait(lambda: not any("captf-run-" in name for _, name in graph()), "the Jobs' files are deleted")
    before, jobs = graph(), [job.name for job in tenant.jobs()]

    set_paused(client, namespace, True)
    for workload in (cluster, machine):
        workload.wait_condition("Paused", "True/Paused")
    remove_references(client, namespace, before)
    set_paused(client, namespace, False)
    restore_foreign_references(client, namespace, before)

    # Cluster API waits for five minutes. No periodic reconcile is due within one.
    tenant.wait(lambda: graph() == before, "the references have returned", timeout=60, pause=1)
    assert [job.name for job in tenant.jobs()] == jobs
