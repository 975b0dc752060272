"""Kills managers during runs and deletes a namespace. Both scenarios enforce Pod Security `restricted`."""

from __future__ import annotations

import sys

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, condition, is_true, run
from tests.e2e.conftest import make_namespace
from tests.e2e.images import Images
from tests.e2e.small_cluster import SYSTEM, Site

from captf_runtime.objects import is_deleting

pytestmark = pytest.mark.restricted


def test_managers_satisfy_the_restricted_policy(management: Cluster) -> None:
    """The API server warns about each running pod that violates the new level of its namespace."""
    level = "pod-security.kubernetes.io/enforce=restricted"
    management.kubectl("label", "namespace", SYSTEM, level, "--warnings-as-errors")


@pytest.mark.on_request
def test_killed_managers_repeat_no_apply_or_destroy(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace, slow=("site", "worker"))
    site.until_step_started("apply", "site")
    report("both managers are killed while the module creates the cluster")
    site.kill_managers()
    (machine,) = management.list("terraformmachine", namespace)
    assert "Cluster site is not provisioned yet" in condition(machine, "DependenciesReady")["message"]
    management.until(
        "the cluster and its machine are Ready",
        lambda: all(is_true(obj, "Ready") for obj in site.terraform_objects()),
    )

    deletion = ("delete", "cluster", "site", "--namespace", namespace, "--wait=false")
    management.until("Cluster API accepts the deletion", lambda: management.kubectl(*deletion))
    site.until_step_started("destroy", "worker")
    report("both managers are killed while the module destroys the machine")
    site.kill_managers()
    management.until("the Terraform objects are deleted", lambda: not site.terraform_objects())

    assert site.runs_after_deletion() == {
        "c-site-apply": 1,
        "m-worker-apply": 1,
        "m-worker-destroy": 1,
        "c-site-destroy": 1,
    }


def test_rescue_destroys_a_cluster_from_a_deleted_namespace(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace, machine=False)
    management.until("the cluster is Ready", lambda: is_true(site.terraform_objects()[0], "Ready"))
    report("kubectl delete namespace, with the state and the credentials in it")
    management.kubectl("delete", "namespace", namespace, "--wait=false")
    management.until(
        "the Deleting condition suggests captf rescue",
        lambda: (
            "To destroy from another namespace, use captf rescue"
            in condition(site.terraform_objects()[0], "Deleting").get("message", "")
        ),
    )
    management.until(
        "every Secret is deleted", lambda: all(map(is_deleting, management.list("secret", namespace)))
    )

    other = f"{namespace}-to"
    make_namespace(management, other, {"pod-security.kubernetes.io/enforce": "restricted"})
    report(f"captf rescue {namespace} --to {other}")
    captf = (sys.executable, "-m", "captf_controllers.cli.captf")
    run(*captf, "rescue", namespace, "--to", other, "--yes", "--kubeconfig", management.kubeconfig)
    management.until(
        "the cluster is destroyed from there",
        lambda: "Destroyed" in [event.get("reason") for event in management.list("event", other)],
    )
    management.until("no state and no credentials are left", lambda: not management.list("secret", other))
    management.until("the namespace is gone", lambda: management.get("namespace", "", namespace) is None)
    management.kubectl("delete", "namespace", other, "--timeout=180s")
