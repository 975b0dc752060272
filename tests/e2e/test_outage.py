"""Stops the management cluster's API server while an apply is creating resources."""

from __future__ import annotations

import os
import shlex
import sys
import time

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, is_true, run
from tests.e2e.images import Images
from tests.e2e.slow_apply import SLOW_RESOURCE, until_creating
from tests.e2e.small_cluster import SLOW_SECONDS, Site

from captf_runtime.objects import name_of

#: A command that takes the argument `stop` or `start` and applies it to the management cluster's API server.
API_SERVER_COMMAND = shlex.split(os.environ.get("API_SERVER_COMMAND", ""))
#: Long enough for the module to finish and for Terraform to give up writing the state and releasing its lock.
OUTAGE_SECONDS = SLOW_SECONDS + 30


@pytest.mark.on_request
@pytest.mark.skipif(not API_SERVER_COMMAND, reason="API_SERVER_COMMAND is not set")
def test_resource_created_during_an_outage_is_tracked_and_destroyed(
    management: Cluster, images: Images, artifacts: Artifacts, namespace: str, report: Report
) -> None:
    site = Site(management, images, artifacts, namespace, slow=("site",), machine=False)
    until_creating(management, namespace, "site")
    report(f"the API server is stopped for {OUTAGE_SECONDS} s")
    run(*API_SERVER_COMMAND, "stop")
    try:
        time.sleep(OUTAGE_SECONDS)
    finally:
        run(*API_SERVER_COMMAND, "start")

    management.until("the cluster is Ready", lambda: is_true(site.terraform_objects()[0], "Ready"))
    captf = (sys.executable, "-m", "captf_controllers.cli.captf")
    scope = ("--namespace", namespace, "--kubeconfig", management.kubeconfig)
    assert SLOW_RESOURCE in run(*captf, "state", "list", "terraformcluster/site", *scope)
    jobs = [name_of(job) for job in management.list("job", namespace)]
    logs = "".join(management.kubectl("logs", f"job/{job}", "--namespace", namespace) for job in jobs)
    assert logs.count(f"{SLOW_RESOURCE}: Creation complete") == 1

    report("kubectl delete cluster")
    deletion = ("delete", "cluster", "site", "--namespace", namespace, "--wait=false")
    management.until("Cluster API accepts the deletion", lambda: management.kubectl(*deletion))
    management.until("the TerraformCluster is deleted", lambda: not site.terraform_objects())
    assert site.runs_after_deletion()["c-site-destroy"] == 1
