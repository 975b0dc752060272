"""Corrects common mistakes. A correction takes effect without a backoff, and a mistake blocks no other object."""

from __future__ import annotations

import json
from functools import partial

import pytest
from tests.e2e.cluster import Cluster, Report, condition, is_true
from tests.e2e.images import Images
from tests.e2e.slow_apply import SLOW_RESOURCE, kill_module, until_creating
from tests.e2e.small_cluster import manifests

from captf_controllers.jobs.views import JobView, view_job
from captf_runtime.objects import Object, name_of

pytestmark = pytest.mark.restricted

KINDS = {"site": "terraformcluster", "worker": "terraformmachine"}
#: Shorter than the five-minute limit for a Job that cannot start, and shorter than the backoff of `Site`.
CORRECTION_TIMEOUT = 240


class Site:
    """A Cluster whose failures back off for ten minutes, and optionally a Machine with a wrong image tag."""

    def __init__(
        self, management: Cluster, images: Images, namespace: str, *, worker: bool, **spec: object
    ) -> None:
        self.management, self.namespace = management, namespace
        self.kubectl = partial(management.kubectl, "--namespace", namespace)
        self.until = partial(management.until, timeout=CORRECTION_TIMEOUT)
        objects = manifests(images, slow=())
        by_kind = {item["kind"]: item for item in objects}
        by_kind["TerraformCluster"]["spec"] |= {"jobs": {"failedJobsHistoryLimit": 1}, **spec}
        by_kind["TerraformMachine"]["spec"]["source"]["image"] += "-typo"
        items = [item for item in objects if worker or "Machine" not in item["kind"]]
        self.kubectl(
            "apply", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        )

    def get(self, name: str) -> Object | None:
        return self.management.get(KINDS[name], self.namespace, name)

    def correct(self, **spec: object) -> None:
        self.kubectl("patch", "terraformcluster", "site", "--type=merge", "-p", json.dumps({"spec": spec}))

    def until_reported(self, name: str, reason: str, words: str) -> None:
        def is_reported() -> bool:
            found = condition(self.get(name), "ApplyJobSucceeded")
            return found.get("reason") == reason and words in found["message"]

        self.until(f"{name} reports {reason}: {words}", is_reported)

    def applies(self) -> list[JobView]:
        """List the cluster's successful apply Jobs."""
        jobs = map(view_job, self.management.list("job", self.namespace))
        return [
            job for job in jobs if (job.owner_name, job.op, job.phase.value) == ("site", "apply", "Succeeded")
        ]


def test_object_that_never_applied_is_deleted_without_a_job(
    management: Cluster, images: Images, namespace: str, report: Report
) -> None:
    wrong = f"{images.cluster}-typo"
    site = Site(management, images, namespace, worker=False, source={"image": wrong}, variables={"sise": 1})
    site.until_reported("site", "ImagePullFailed", wrong)
    report("the tag is corrected, and a new Job replaces the one that cannot start")
    site.correct(source={"image": images.cluster})
    site.until_reported("site", "ApplyFailed", "sise")

    report("the module does not declare the variable; the cluster is deleted although no destroy could start")
    site.kubectl("annotate", "terraformcluster", "site", f"captf.io/destroy-image={wrong}")
    site.kubectl("delete", "cluster", "site", "--wait=false")
    site.until("the cluster is gone", lambda: site.get("site") is None)


def test_killed_apply_holds_the_deletion_and_names_the_resource(
    management: Cluster, images: Images, namespace: str, report: Report
) -> None:
    site = Site(management, images, namespace, worker=False, variables={"sleep_seconds": 3600})
    until_creating(management, namespace, "site")
    (job,) = map(name_of, management.list("job", namespace))
    report("everything in the module's container is killed, and the cluster is deleted")
    kill_module(management, namespace, job)
    site.kubectl("delete", "cluster", "site", "--wait=false")

    def held() -> bool:
        found = site.get("site")
        return is_true(found, "Deleting") and SLOW_RESOURCE in condition(found, "StateReadable").get(
            "message", ""
        )

    site.until("the deletion is held, and names the resource", held)
    report("the user confirms that the resource does not exist")
    site.kubectl("annotate", "terraformcluster", "site", f"captf.io/confirm-no-resources={job}")
    site.until("the cluster is gone", lambda: site.get("site") is None)


def test_mistakes_do_not_block_other_objects(
    management: Cluster, images: Images, namespace: str, report: Report
) -> None:
    site = Site(management, images, namespace, worker=True, variables={"fail": True})
    site.until_reported("site", "ApplyFailed", "told to fail")
    report("the first apply failed halfway; the correction replaces its resources without an approval")
    site.correct(variables={"fail": False, "replace_when_changed": "repaired"})
    site.until("the cluster is Ready", lambda: is_true(site.get("site"), "Ready"))
    assert not management.list("terraformplan", namespace)

    site.until_reported("worker", "ImagePullFailed", "-typo")
    report("the cluster is changed while the Job of a machine with a wrong tag holds the gate")
    before = len(site.applies())
    site.correct(variables={"extra_export": "more"})
    site.until("the change is applied", lambda: len(site.applies()) > before)

    report(
        "the Cluster is deleted; the machine needs no destroy, and the cluster's destroy has a wrong image"
    )
    image = ("annotate", "terraformcluster", "site", "--overwrite")
    site.kubectl(*image, f"captf.io/destroy-image={images.cluster}-gone")
    site.kubectl("delete", "cluster", "site", "--wait=false")
    site.until_reported("site", "ImagePullFailed", "-gone")
    assert site.get("worker") is None
    report("the destroy follows the correction, and drops a variable that the module does not declare")
    site.correct(variables={"sise": 1})
    site.kubectl(*image, "captf.io/destroy-image-")
    site.until("the cluster is destroyed", lambda: site.get("site") is None)
