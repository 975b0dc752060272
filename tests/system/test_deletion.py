"""The main kinds of deletion with the manager, its webhooks, the garbage collector and real Terraform."""

from __future__ import annotations

from contextlib import suppress

import pytest
from click.testing import CliRunner
from tests.system.tenant import Tenant

from captf_controllers.api import names
from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.cli.captf import main
from captf_runtime.client import NotFound
from captf_runtime.objects import NAMESPACE, SECRET, is_deleting, name_of

pytestmark = pytest.mark.slow


def test_deletion_is_held_until_the_lost_state_is_restored(tenant: Tenant) -> None:
    cluster = tenant.ready_cluster()
    (backup,) = cluster.status["stateBackups"]
    state = names.state_secret(cluster.suffix)
    tenant.client.delete(SECRET, state, tenant.namespace, propagation_policy="Background")
    tenant.client.patch(SECRET, state, {"metadata": {"finalizers": None}}, tenant.namespace)
    cluster.delete()
    cluster.wait_condition("StateReadable", "False/StateLost", containing="Deletion is held")
    assert cluster.jobs("destroy") == []
    assert len(tenant.cloud.servers()) == 2

    cluster.restore(backup["serial"])
    cluster.wait_deleted()
    assert tenant.cloud.servers() == []
    tenant.wait_for_cleanup()


def test_retained_infrastructure_is_adopted_and_then_destroyed(tenant: Tenant) -> None:
    cluster = tenant.ready_cluster(deletionPolicy="Retain")
    cluster.delete()
    cluster.wait_deleted()
    assert len(tenant.cloud.servers()) == 2

    adopted = tenant.ready_cluster(adoptRetainedState=True)
    adopted.delete()
    adopted.wait_deleted()
    assert len(tenant.cloud.calls("create")) == 2
    assert tenant.cloud.servers() == []
    tenant.wait_for_cleanup()


@pytest.mark.long
def test_retained_states_are_destroyed_without_their_manifests(tenant: Tenant) -> None:
    cluster = tenant.ready_cluster(deletionPolicy="Retain")
    machine = tenant.machine("m1")
    machine.wait_ready()
    for workload, owner_kind in ((machine, MACHINE), (cluster, CLUSTER)):
        workload.delete()
        workload.wait_deleted()
        with suppress(NotFound):
            tenant.client.delete(owner_kind, workload.name, tenant.namespace, propagation_policy="Background")
    created = tenant.cloud.calls("create")
    assert len(tenant.cloud.servers()) == len(created)

    for workload in (machine, cluster):
        command = ["state", "destroy", workload.kind.kind, workload.name, "-n", tenant.namespace, "--yes"]
        result = CliRunner().invoke(main, [*command, f"--kubeconfig={tenant.local_env.server.kubeconfig()}"])
        assert result.exit_code == 0, result.output
        workload.wait_deleted()
    assert (tenant.cloud.servers(), tenant.cloud.calls("create")) == ([], created)
    tenant.wait_for_cleanup()


def test_terminating_namespace_keeps_the_state_until_a_rescue_destroys_the_infrastructure(
    tenant: Tenant,
) -> None:
    cluster = tenant.ready_cluster()
    tenant.client.delete(NAMESPACE, tenant.namespace, propagation_policy="Background")
    cluster.wait(lambda _: "captf rescue" in cluster.condition("Deleting").get("message", ""), "is held")
    state = names.state_secret(cluster.suffix)
    tenant.wait(
        lambda: is_deleting(tenant.client.get(SECRET, state, tenant.namespace)), "the state terminates"
    )
    assert len(tenant.cloud.servers()) == 2

    target = Tenant(tenant.local_env, "rescued", tenant.cloud)
    target.prepare()
    rescue = ["rescue", tenant.namespace, "--to", target.namespace, "--yes"]
    result = CliRunner().invoke(main, [*rescue, f"--kubeconfig={tenant.local_env.server.kubeconfig()}"])
    assert result.exit_code == 0, result.output
    target.wait(lambda: not tenant.cloud.servers(), "the servers are destroyed")
    target.wait(
        lambda: tenant.namespace not in map(name_of, tenant.client.list(NAMESPACE)),
        "the namespace is deleted",
    )
