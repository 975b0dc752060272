"""The tutorial's cluster is upgraded, and survives the loss of its management cluster and of its control plane.

The scenarios share one cluster, but each can also run alone.
"""

from __future__ import annotations

import base64
import shutil
import ssl
from datetime import datetime
from urllib.parse import urlsplit

import pytest
import yaml
from cryptography import x509
from hack.management import KIND_CLUSTER
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, run
from tests.e2e.control_plane import PASTED_SNAPSHOT_RECIPE, RUNBOOKS, SNAPSHOT_RECIPE, SNAPSHOT_URL
from tests.e2e.plain_vms import (
    containers,
    lose_and_restore_control_plane,
    reader,
    roll_out_control_plane,
    snapshots,
    until_complete,
    vms,
)
from tests.e2e.real_cluster import ON_KIND, WORKERS, RealCluster, docker
from tests.e2e.snapshot_server import SnapshotServer
from tests.e2e.tutorial import COMMANDS, KUBECONFIG, NAME, Reader

#: The tutorial's fixtures.
__all__ = ["reader", "snapshots", "vms"]

pytestmark = [
    pytest.mark.real_nodes,
    pytest.mark.on_request,
    pytest.mark.skipif(not ON_KIND, reason="the tutorial creates a kind cluster: set QUICKSTART_ON_KIND=1"),
]


@pytest.fixture(scope="module")
def kept(vms: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report) -> RealCluster:
    """Create the tutorial's cluster with the variable etcdSnapshots."""
    report("create the cluster with snapshots")
    reader.run(RUNBOOKS["secret"])
    reader.override_for_control_plane(SNAPSHOT_RECIPE)
    reader.edit(SNAPSHOT_URL, snapshots.url)
    vms.management.until("the file is accepted", lambda: reader.run(COMMANDS.change))
    reader.run(COMMANDS.create)
    vms.workload = Cluster(reader.folder / f"{NAME}.kubeconfig")
    until_complete(vms, 2)
    return vms


def test_lost_management_cluster_is_restored_and_destroys_an_old_machine(
    kept: RealCluster, reader: Reader, artifacts: Artifacts, report: Report
) -> None:
    nodes = kept.nodes()
    (worker,) = kept.nodes(WORKERS)
    folder = str(reader.folder / "backups")
    back_up = COMMANDS.management_backup
    report(reader.run(back_up.replace("/mnt/other-host/captf", '"$folder"'), folder=folder))

    report("delete the kind cluster, its files and the module images")
    old_images = module_images(reader)
    run("kind", "delete", "cluster", "--name", KIND_CLUSTER, "--kubeconfig", KUBECONFIG)
    shutil.rmtree(KUBECONFIG.parent)
    docker("rmi", "--force", *(docker("images", "--quiet", image).strip() for image in old_images))
    # The rebuilt modules get other tags, as they do with a newer provider.
    for role in ("cluster", "machine"):
        (reader.folder / "platform" / role / "newer.tf").write_text("locals {\n  is_newer = true\n}\n")

    report(reader.update_management_cluster(RESTORE=folder, YES="1"))
    kept.management = Cluster(KUBECONFIG)
    artifacts.follow(kept.management, f"{NAME}-restored")
    assert not module_images(reader) & old_images
    until_complete(kept, 2)
    assert kept.nodes() == nodes

    report(f"kubectl delete machine {worker}")
    kept.kubectl("delete", "machines.cluster.x-k8s.io", worker, "--wait=false")
    kept.management.until("the Machine is deleted", lambda: worker not in kept.machines())
    assert worker not in containers()
    until_complete(kept, 2)


def test_upgrade_of_captf_replaces_no_machine(kept: RealCluster, reader: Reader, report: Report) -> None:
    nodes = kept.nodes()
    report("leave the manager as an interrupted upgrade does, and run make management")
    manager = ("deployment/captf-controller-manager", "--namespace=captf-system")
    kept.management.kubectl("scale", *manager, "--replicas=0")
    output = reader.update_management_cluster()
    report(output)
    assert "Upgrading CAPTF" in output
    assert kept.management.kubectl("get", *manager, "--output=jsonpath={.status.readyReplicas}")
    assert "Upgrading CAPTF" not in reader.update_management_cluster()
    until_complete(kept, 2)
    assert kept.nodes() == nodes


def test_management_cluster_works_after_its_certificates_are_renewed(
    kept: RealCluster, reader: Reader, artifacts: Artifacts, report: Report
) -> None:
    nodes = kept.nodes()
    client_expiry, server_expiry = expiry_dates()
    report(reader.run(COMMANDS.renew_certificates))
    kept.management = Cluster(KUBECONFIG)
    kept.management.until("the API server is ready", lambda: kept.management.kubectl("get", "--raw=/readyz"))
    artifacts.follow(kept.management, f"{NAME}-renewed")

    new_client_expiry, new_server_expiry = expiry_dates()
    assert new_client_expiry > client_expiry
    assert new_server_expiry > server_expiry
    # The status is from before the restart until a manager acts, so request a change that needs all of them.
    (worker,) = kept.nodes(WORKERS)
    kept.management.until(
        "the webhooks respond",
        lambda: kept.kubectl("delete", "machines.cluster.x-k8s.io", worker, "--wait=false"),
    )
    kept.management.until("the Machine is deleted", lambda: worker not in kept.machines())
    until_complete(kept, 2)
    assert nodes - kept.nodes() == {worker}


def test_control_plane_is_restored_with_the_variable(
    kept: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report
) -> None:
    lose_and_restore_control_plane(kept, reader, snapshots, report, "variable")


def test_control_plane_is_restored_with_the_pasted_recipe(
    kept: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report
) -> None:
    report("the recipe of 0.7.0 replaces the variable")
    reader.override_for_control_plane(PASTED_SNAPSHOT_RECIPE)
    reader.edit(SNAPSHOT_URL, snapshots.url)
    roll_out_control_plane(kept, reader)
    lose_and_restore_control_plane(kept, reader, snapshots, report, "recipe")


def expiry_dates() -> list[datetime]:
    """Return when the certificate in kind's kubeconfig expires, and the one that its API server presents."""
    config = yaml.safe_load(KUBECONFIG.read_text())
    (user,) = config["users"]
    (cluster,) = config["clusters"]
    url = urlsplit(cluster["cluster"]["server"])
    client = base64.b64decode(user["user"]["client-certificate-data"])
    server = ssl.get_server_certificate((url.hostname, url.port)).encode()
    return [x509.load_pem_x509_certificate(pem).not_valid_after_utc for pem in (client, server)]


def module_images(reader: Reader) -> set[str]:
    return set(reader.run('echo "$CLUSTER_MODULE_IMAGE" "$MACHINE_MODULE_IMAGE"').split())
