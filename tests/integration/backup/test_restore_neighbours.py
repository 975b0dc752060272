"""`captf restore` gives no Cluster a second manager, and limits a failure to its namespace."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.backup_site import Site
from tests.support.environment import IDENTITY, TEAM
from tests.support.environment.objects import secret
from tests.support.fake_server import definitions

from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS_CLAIM, IPAM_GROUP, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.backup import folder, other_managers
from captf_controllers.backup.other_managers import PROBED_ANNOTATION
from captf_controllers.backup.restore import plan_restore, run_restore
from captf_runtime.client import Client
from captf_runtime.objects import (
    CONFIG_MAP,
    NAMESPACE,
    NODE,
    SECRET,
    annotations_of,
    name_of,
    owner_reference_to,
    owner_references,
)
from captf_runtime.testing import faults
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match

pytestmark = pytest.mark.real_apiserver

OTHER = "default"
NODE_ANNOTATIONS = {"cluster.x-k8s.io/machine": "m1", PROBED_ANNOTATION: "MachineSet"}


@pytest.fixture
def workload(site: Site, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeApiServer]:
    """Give the Cluster `prod` a workload cluster of its own. tests/system has one with a live manager."""
    monkeypatch.setattr(other_managers, "PROBE_SECONDS", 0.1)
    with FakeApiServer(tls=True, crds=definitions()) as server:
        kubeconfig = server.kubeconfig(site.directory / "own.kubeconfig").read_text()
        site.harness.client.patch(SECRET, "prod-kubeconfig", {"stringData": {"value": kubeconfig}}, TEAM)
        with connect(server) as client:
            metadata = {"name": "m1", "annotations": NODE_ANNOTATIONS}
            client.create(NODE, {"metadata": metadata, "spec": {"providerID": "noop:///m1"}})
            client.create(NAMESPACE, {"metadata": {"name": TEAM}})
        yield server


def connect(server: FakeApiServer) -> Client:
    return Client.from_config(kubeconfig=server.kubeconfig())


def node_annotations(server: FakeApiServer) -> dict[str, str]:
    with connect(server) as client:
        return dict(annotations_of(client.get(NODE, "m1")))


def test_only_a_confirmed_restore_probes_a_node_and_leaves_it_unchanged(
    site: Site, workload: FakeApiServer
) -> None:
    file = site.back_up()
    site.lose()
    site.restore("--dry-run")
    site.captf("restore", file)
    assert [entry for entry in workload.requests if entry.verb == "patch"] == []
    site.restore()
    assert [entry.name for entry in workload.requests if entry.verb == "patch"] == ["m1", "m1"]
    assert node_annotations(workload) == NODE_ANNOTATIONS


def test_cluster_stays_paused_if_the_probe_fails(site: Site, workload: FakeApiServer) -> None:
    site.back_up()
    site.lose()
    workload.faults.add(Match("get", "nodes"), faults.forbidden(), times=1)
    assert "Its Nodes cannot be read" in site.restore(expect=3)
    assert node_annotations(workload) == NODE_ANNOTATIONS


@pytest.mark.parametrize("code", [400, 403, 422])
def test_nodes_are_still_compared_if_a_policy_denies_the_probe(
    site: Site, workload: FakeApiServer, code: int
) -> None:
    site.back_up()
    site.lose()
    workload.faults.add(Match("patch", "nodes"), faults.error(code))
    with connect(workload) as client:
        client.create(NODE, {"metadata": {"name": "m2"}, "spec": {"providerID": "noop:///m2"}})
        assert "Node m2 has no Machine" in site.restore(expect=3)
        client.delete(NODE, "m2", propagation_policy="Background")
    assert f"Warning: cannot check whether Cluster {TEAM}/prod has another manager" in site.restore()
    assert not site.is_paused


@pytest.mark.usefixtures("workload")
def test_policy_that_keeps_the_annotation_is_no_manager(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    annotate = other_managers._annotate
    monkeypatch.setattr(
        other_managers, "_annotate", lambda client, node, _: annotate(client, node, "MachineSet")
    )
    site.back_up()
    site.lose()
    assert "an admission policy has changed it" in site.restore()
    assert not site.is_paused


def test_cluster_that_manages_itself_is_restored_only_after_its_own_copy_is_paused(
    site: Site, workload: FakeApiServer
) -> None:
    endpoint = {"controlPlaneEndpoint": {"host": "192.0.2.10", "port": 6443}}
    site.harness.client.patch(CLUSTER, "prod", {"spec": endpoint}, TEAM)
    site.back_up()
    site.lose()
    site.harness.forget_requests()
    with connect(workload) as client:
        client.create(CLUSTER, {"metadata": {"name": "prod"}, "spec": endpoint}, TEAM)
        assert f"Cluster {TEAM}/prod: it manages itself" in site.restore(expect=1)
        assert site.writes() == []

        client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
        assert "has its own copy of this Cluster, which is paused" in site.restore(expect=3)
        assert site.is_paused

        another_cluster = {"paused": False, "controlPlaneEndpoint": {"host": "192.0.2.20"}}
        client.patch(CLUSTER, "prod", {"spec": another_cluster}, TEAM)
        site.restore()
        assert not site.is_paused


@pytest.fixture
def shop(site: Site) -> Iterator[None]:
    """Add the Cluster `shop` in another namespace, which is restored before `prod`. It has no kubeconfig."""
    site.harness.create(CLUSTER, {"metadata": {"name": "shop"}, "spec": {"paused": False}}, OTHER)
    yield
    lose_shop(site)


def lose_shop(site: Site) -> None:
    for kind in (CLUSTER, IP_ADDRESS_CLAIM):
        for obj in site.harness.client.list(kind, OTHER):
            site.harness.client.delete(kind, name_of(obj), OTHER, propagation_policy="Background")


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("pool", ["InClusterIPPool", "GlobalInClusterIPPool"])
def test_rejected_object_stops_only_its_namespace_and_the_users_of_its_pool(site: Site, pool: str) -> None:
    harness = site.harness
    for namespace, cluster in ((TEAM, "prod"), (OTHER, "shop")):
        spec = {"clusterName": cluster, "poolRef": {"apiGroup": IPAM_GROUP, "kind": pool, "name": "nodes"}}
        harness.create(IP_ADDRESS_CLAIM, {"metadata": {"name": cluster}, "spec": spec}, namespace)
    site.back_up()
    lose_shop(site)
    site.lose()
    harness.server.faults.add(Match("create", "clusters", namespace=OTHER), faults.forbidden(), times=1)

    output = site.restore(expect=1)

    assert f"Namespace {OTHER} is not restored. Cluster {OTHER}/shop: forbidden" in output.splitlines()[-2]
    assert harness.client.list(IP_ADDRESS_CLAIM, OTHER).items == []
    assert site.is_paused == (pool == "GlobalInClusterIPPool")
    assert f"Cluster {OTHER}/shop stays paused" in site.restore(expect=3)
    assert not site.is_paused


def test_object_is_not_restored_without_its_rejected_owner(site: Site) -> None:
    harness = site.harness
    owner = owner_reference_to(harness.client.get(TERRAFORM_CLUSTER_IDENTITY, IDENTITY)).to_dict()
    owned = secret("owned", {})
    owned["metadata"]["ownerReferences"] = [owner]
    harness.create(SECRET, owned, TEAM)
    site.back_up()
    site.lose()
    harness.server.faults.add(Match("create", TERRAFORM_CLUSTER_IDENTITY.plural), faults.forbidden(), times=1)
    assert f"its owner TerraformClusterIdentity {IDENTITY} is not restored" in site.restore(expect=1)
    site.restore()
    assert [one.name for one in owner_references(harness.client.get(SECRET, "owned", TEAM))] == [IDENTITY]


@pytest.mark.parametrize("is_created_after_the_check", [False, True])
def test_config_map_of_a_controller_is_kept(site: Site, is_created_after_the_check: bool) -> None:
    def write_certificate(text: str) -> None:
        site.harness.create(
            CONFIG_MAP, {"metadata": {"name": "istio-ca-root-cert"}, "data": {"ca": text}}, TEAM
        )

    write_certificate("old")
    file = site.back_up()
    site.lose()
    client, warnings = site.harness.client, []
    if not is_created_after_the_check:
        write_certificate("new")
    with file.open("rb") as stream:
        plan = plan_restore(client, folder.read(stream, file.name), "")
    if is_created_after_the_check:
        write_certificate("new")

    assert (plan.conflicts, run_restore(client, plan, warnings.append).failures) == ([], {})

    assert f"Warning: ConfigMap {TEAM}/istio-ca-root-cert exists with other data" in "".join(warnings)
    assert client.get(CONFIG_MAP, "istio-ca-root-cert", TEAM)["data"] == {"ca": "new"}
    assert not site.is_paused
