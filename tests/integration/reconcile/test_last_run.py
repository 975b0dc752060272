"""`status.lastRun` describes the most recent run, even after its Job is deleted."""

from __future__ import annotations

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.requeues import until_job

from captf_runtime.objects import JOB, name_of


@pytest.mark.parametrize("kind", ["TerraformCluster", "TerraformMachine", "TerraformMachinePool"])
def test_older_job_does_not_replace_the_last_run_of_a_deleted_job(harness: Harness, kind: str) -> None:
    if kind != "TerraformCluster":
        harness.ensure_cluster()
    harness.add(kind, "x", cluster="x" if kind == "TerraformCluster" else "prod")
    for _ in range(2):
        job = until_job(harness, kind, "x", "apply")
        harness.finish_job(job, "failed", steps=("init",))
        harness.settle(kind, "x")
    last_run = harness.get(kind, "x")["status"]["lastRun"]
    assert (last_run["job"], len(harness.jobs("x"))) == (name_of(job), 2)

    harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    harness.step()
    harness.settle(kind, "x")
    assert harness.get(kind, "x")["status"]["lastRun"] == last_run
