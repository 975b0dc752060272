"""Restores a lost namespace from a backup, with the Secrets arriving after the objects."""

from __future__ import annotations

import json

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, condition, is_true
from tests.e2e.conftest import make_namespace
from tests.e2e.images import Images
from tests.e2e.small_cluster import Site

from captf_controllers.jobs.views import view_job
from captf_runtime.objects import Object, name_of

OBJECT_KINDS = ("cluster", "machine", "terraformcluster", "terraformmachine")


@pytest.mark.on_request
def test_restored_namespace_waits_for_its_state_and_creates_nothing_twice(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace)

    def all_report(type_: str, reason: str) -> bool:
        return [condition(obj, type_).get("reason") for obj in site.terraform_objects()] == [reason] * 2

    management.until("the cluster and its machine are Ready", lambda: all_report("Ready", "Ready"))
    management.until(
        "no Job is running",
        lambda: all(view_job(job).is_finished for job in management.list("job", namespace)),
    )
    report("the namespace is backed up and then lost")
    objects = back_up(management, namespace, *OBJECT_KINDS)
    secrets = back_up(management, namespace, "secret")
    states = state_data(management, namespace)
    lose_namespace(site)

    report("the objects are restored without their Secrets")
    make_namespace(management, namespace)
    restore(management, objects)
    management.until("both objects are held", lambda: all_report("StateReadable", "StateLost"))

    report("the Secrets are restored")
    restore(management, secrets)
    management.until("the cluster and its machine are Ready", lambda: all_report("Ready", "Ready"))
    assert state_data(management, namespace) == states

    report("kubectl delete cluster")
    management.kubectl("delete", "cluster", "site", "--namespace", namespace, "--wait=false")
    management.until("the Terraform objects are deleted", lambda: not site.terraform_objects())
    runs = site.runs_after_deletion()
    changes = {run: count for run, count in runs.items() if run.endswith(("apply", "destroy"))}
    assert changes == {"c-site-apply": 1, "m-worker-apply": 1, "m-worker-destroy": 1, "c-site-destroy": 1}


def back_up(cluster: Cluster, namespace: str, *kinds: str) -> list[Object]:
    """Return the objects as Velero restores them: without status, UID, owner references and finalizers."""
    listed = json.loads(cluster.kubectl("get", ",".join(kinds), "--namespace", namespace, "--output=json"))
    kept = ("name", "namespace", "labels", "annotations")
    return [
        {key: value for key, value in obj.items() if key != "status"}
        | {"metadata": {key: value for key, value in obj["metadata"].items() if key in kept}}
        for obj in listed["items"]
    ]


def restore(cluster: Cluster, objects: list[Object]) -> None:
    cluster.kubectl(
        "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    )


def state_data(cluster: Cluster, namespace: str) -> dict[str, object]:
    return {name_of(secret): secret["data"] for secret in cluster.list("secret", namespace, "tfstate=true")}


def lose_namespace(site: Site) -> None:
    """Remove the namespace without a destroy, as the loss of the management cluster's storage would."""
    cluster, namespace = site.management, site.namespace
    pause = '--patch={"spec":{"paused":true}}'
    cluster.kubectl("patch", "cluster", "site", "--namespace", namespace, "--type=merge", pause)
    cluster.until(
        "every object is paused", lambda: all(is_true(obj, "Paused") for obj in site.terraform_objects())
    )
    cluster.kubectl("delete", "namespace", namespace, "--wait=false")
    cluster.until("the namespace is deleted", lambda: cluster.strip_finalizers(namespace))
