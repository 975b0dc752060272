"""A running manager survives the deletion and the new installation of its CRDs, and destroys nothing."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import RUNNER_IMAGE, Harness
from tests.support.uninstall import delete_crd, install_missing_crds, reinstall_crds, wait_until_crd_is_gone

from captf_controllers.api.kinds import ALL_KINDS, TERRAFORM_CLUSTER
from captf_controllers.manager.options import ManagerOptions
from captf_controllers.manager.wiring import build_manager
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.real_apiserver
wait_for = partial(eventually, timeout=120)


@pytest.fixture
def managed_cluster(harness: Harness, cluster_case: Case) -> Iterator[Case]:
    """A provisioned cluster and a complete manager that has reconciled it."""
    cluster_case.provision()
    options = ManagerOptions(
        kubeconfig=str(harness.server.kubeconfig()),
        runner_image=RUNNER_IMAGE,
        webhook_port=0,
        concurrency=dict.fromkeys((kind.kind.lower() for kind in ALL_KINDS), 1),
        health_addr="0",
        diagnostics_address="0",
    )
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        exit_status = pool.submit(build_manager(options).run, stop)
        try:
            cluster_case.patch({"status": {"observedGeneration": None}}, subresource="status")
            wait_for(lambda: cluster_case.status.get("observedGeneration", -1) > 0)
            yield cluster_case
        finally:
            stop.set()
    reinstall_crds(harness)
    assert exit_status.result() == 0


@pytest.mark.long
def test_the_manager_holds_retains_and_adopts_across_a_reinstall(managed_cluster: Case) -> None:
    case, harness = managed_cluster, managed_cluster.harness
    state = case.states()[0]["data"]
    for kind in ALL_KINDS:
        delete_crd(harness, kind)
    for kind in set(ALL_KINDS) - {TERRAFORM_CLUSTER}:
        wait_until_crd_is_gone(harness, kind)
    wait_for(lambda: "adoptRetainedState" in case.message("Deleting"))
    case.spec(deletionPolicy="Retain")
    wait_until_crd_is_gone(harness, TERRAFORM_CLUSTER)
    install_missing_crds(harness)
    harness.add(case.kind, case.name, cluster=case.cluster, adoptRetainedState=True)
    wait_for(lambda: case.status_and_reason("StateReadable") == "True/StateRead")
    assert case.states()[0]["data"] == state
    assert case.jobs("destroy") == []
