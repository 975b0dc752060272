"""Checks that the webhooks block neither the deletion of a namespace nor an uninstall, which leaves nothing behind."""

from __future__ import annotations

import json
import re

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, CommandFailed, Report, is_true
from tests.e2e.conftest import KEEP, make_namespace, stop_managers, uninstall
from tests.e2e.images import Images
from tests.e2e.simulated_nodes import E2E_LABEL
from tests.e2e.small_cluster import Site

from captf_runtime.objects import is_deleting, labels_of, name_of, namespace_of

OURS = re.compile("captf|terraform", re.IGNORECASE)


@pytest.mark.skipif(KEEP, reason="KEEP keeps the installation")
def test_uninstall_leaves_no_object(
    management: Cluster, images: Images, artifacts: Artifacts, report: Report
) -> None:
    report("delete every Cluster and every namespace")
    for namespace in map(name_of, management.list("namespace", selector=E2E_LABEL)):
        management.kubectl("delete", "cluster", "--all", "--namespace", namespace)
        management.kubectl("delete", "namespace", namespace)
    make_namespace(management, "last")
    delete_namespace_without_a_manager(Site(management, images, artifacts, "last"), report)
    uninstall(management, report)

    def clean() -> bool:
        left = leftovers(management)
        assert not left, "\n".join(left)
        return True

    management.until("no CAPTF object is left", clean)


def delete_namespace_without_a_manager(site: Site, report: Report) -> None:
    """Stop the managers, whose webhooks stay registered, and delete a namespace with a provisioned machine."""
    management, scope = site.management, f"--namespace={site.namespace}"
    management.until(
        "the cluster and its machine are Ready",
        lambda: all(is_true(obj, "Ready") for obj in site.terraform_objects()),
    )
    stop_managers(management)

    report("kubectl delete terraformmachine, without a manager")
    with pytest.raises(CommandFailed, match='failed calling webhook "drain'):
        management.kubectl("delete", "terraformmachine", "worker", scope, "--wait=false")

    report("kubectl delete namespace, without a manager")
    management.kubectl("delete", "namespace", site.namespace, "--wait=false")
    management.until(
        "the cluster and its machine are terminating",
        lambda: [*map(is_deleting, site.terraform_objects())] == [True, True],
    )
    cluster, _ = site.terraform_objects()
    manifest = {key: cluster[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": {"name": "site"}}
    with pytest.raises(CommandFailed, match='failed calling webhook "replace'):
        management.kubectl("replace", scope, "--filename=-", stdin=json.dumps(manifest))
    management.until("the namespace is deleted", lambda: management.strip_finalizers(site.namespace))


def leftovers(cluster: Cluster) -> list[str]:
    """List the objects whose metadata mentions CAPTF, except Events, which expire."""
    found = []
    for kind, obj in cluster.everything():
        metadata = {key: value for key, value in obj["metadata"].items() if key != "managedFields"}
        if OURS.search(json.dumps(metadata)) and kind.kind != "Event" and E2E_LABEL not in labels_of(obj):
            found.append(f"{kind.kind} {namespace_of(obj)}/{name_of(obj)}")
    return found
