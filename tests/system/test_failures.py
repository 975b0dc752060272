"""Tests of how CAPTF reports and recovers from failed, interrupted and killed runs, and from mistakes with states."""

from __future__ import annotations

import pytest
from tests.system.tenant import Tenant, Workload

from captf_controllers.api import annotations as keys
from captf_controllers.api import names, storage_keys
from captf_runtime.objects import (
    LEASE,
    POD,
    SECRET,
    annotations_of,
    name_of,
)

pytestmark = pytest.mark.slow


def test_a_failed_plan_is_quoted_and_needs_no_destroy(tenant: Tenant) -> None:
    """A destroy would fail on the same inputs."""
    cluster = tenant.cluster(variables={"broken": "the moon is full"})
    message = cluster.wait_condition("ApplyJobSucceeded", "False/ApplyFailed")
    assert "The module is broken: the moon is full." in message
    cluster.delete()
    cluster.wait_deleted()
    created = [event["note"] for event in tenant.events("demo", "JobCreated")]
    assert all(note.startswith("Created apply Job") for note in created)


@pytest.mark.long
def test_failed_apply_and_failed_destroy_continue_after_their_backoff(tenant: Tenant) -> None:
    """The server whose creation failed is tainted in the state, so the retry replaces it without approval."""
    tenant.cloud.reject("create", 1)
    cluster = tenant.cluster()
    cluster.wait_condition("ApplyJobSucceeded", "False/ApplyFailed")
    tenant.cloud.allow("create", 1)
    cluster.backdate_jobs(60)
    cluster.wait_ready()
    assert len(tenant.cloud.servers()) == 2

    tenant.cloud.reject("destroy", 1, "the server is protected against deletion")
    cluster.delete()
    failed = cluster.wait_condition("ApplyJobSucceeded", "False/DestroyFailed")
    assert "Error: local-exec provisioner error" in failed
    assert "the server is protected against deletion" in failed
    assert "terraform_data.server[1]" in failed
    assert "spec.deletionPolicy: Retain" in failed
    assert tenant.cloud.servers() == [f"{tenant.namespace}.demo.1"], "the other server must be destroyed"

    tenant.cloud.allow("destroy", 1)
    cluster.backdate_jobs(60)
    cluster.wait_deleted()
    assert tenant.cloud.servers() == []
    destroyed = tenant.cloud.calls("destroy")
    assert destroyed.count(f"{tenant.namespace}.demo.0") == 1, (
        "a destroyed server must not be destroyed again"
    )
    assert destroyed.count(f"{tenant.namespace}.demo.1") == 2
    tenant.wait_for_cleanup()


@pytest.mark.long
def test_interrupted_destroy_is_retried_at_once_and_a_stale_lock_is_released(
    tenant: Tenant,
) -> None:
    """A drain causes no failure, no backoff and no abandon. An out-of-memory kill then leaves the state locked."""
    cluster = tenant.ready_cluster()
    tenant.cloud.hold("destroy")
    cluster.delete()
    tenant.wait(lambda: len(tenant.cloud.calls("destroy")) == 2, "the destroy has reached the cloud")
    (job,) = cluster.jobs("destroy")
    (pod,) = tenant.pods(job.name)
    # The reconcile that started the Job writes the status last, maybe long after the Job runs.
    cluster.wait(
        lambda obj: obj["status"].get("activeJob", {}).get("name") == job.name, "reports its active Job"
    )
    before = cluster.condition("ApplyJobSucceeded")
    # Newer Job controllers keep a pod with a finalizer until it is counted, so that its exit status can be read.
    kept = {"metadata": {"finalizers": ["tests.example.com/counted"]}}
    tenant.client.patch(POD, name_of(pod), kept, tenant.namespace)
    tenant.client.delete(POD, name_of(pod), tenant.namespace, propagation_policy="Background")
    tenant.wait(lambda: len(tenant.cloud.calls("destroy")) == 4, "another run has reached the cloud")
    tenant.client.patch(POD, name_of(pod), {"metadata": {"finalizers": None}}, tenant.namespace)
    assert cluster.condition("ApplyJobSucceeded") == before
    if len(cluster.jobs("destroy")) == 2:  # older Job controllers start another pod of the same Job instead
        cluster.wait_event("JobInterrupted")
    assert tenant.events("demo", "JobFailed") == []

    job = cluster.jobs("destroy")[-1]
    tenant.kill_pods(job.name)
    cluster.wait_condition("ApplyJobSucceeded", "False/DestroyFailed")
    lock = tenant.client.get(LEASE, names.state_lock_lease(cluster.suffix), tenant.namespace)
    assert lock["spec"]["holderIdentity"]
    assert job.name in annotations_of(lock)[storage_keys.LOCK_INFO]
    tenant.cloud.release("destroy")
    cluster.backdate_jobs(60)
    cluster.wait_deleted()
    assert tenant.cloud.servers() == []
    tenant.wait(lambda: tenant.events("demo", "ForceUnlocked"), "a ForceUnlocked event exists")
    tenant.wait_for_cleanup()


def test_killed_first_apply_is_held_until_a_user_confirms(tenant: Tenant) -> None:
    """The apply may have created servers that are not in the state, so neither a retry nor a deletion is safe."""
    tenant.cloud.hold("create")
    cluster = tenant.cluster()
    tenant.wait(lambda: len(tenant.cloud.calls("create")) == 2, "the apply has reached the cloud")
    tenant.wait(
        lambda: "server[1]" in str([*map(annotations_of, cluster.retainable_secrets())]),
        "the runner has recorded the creation",
    )
    (job,) = cluster.jobs("apply")
    tenant.kill_pods(job.name)
    message = cluster.wait_condition("StateReadable", "False/ApplyOutcomeUnknown")
    assert job.name in message
    assert len(cluster.jobs("apply")) == 1
    cluster.delete()
    message = cluster.wait_condition(
        "StateReadable", "False/ApplyOutcomeUnknown", containing="Deletion is held"
    )
    assert f"{keys.CONFIRM_NO_RESOURCES}={job.name}" in message
    cluster.annotate(keys.CONFIRM_NO_RESOURCES, job.name)
    cluster.wait_deleted()
    assert len(tenant.cloud.calls("create")) == 2


def test_hold_names_the_resource_that_a_killed_apply_was_creating(tenant: Tenant) -> None:
    """The state lists two servers and a third may exist. It must not be created twice or left untracked."""
    cluster = tenant.ready_cluster()
    tenant.cloud.hold("create")
    cluster.set_variables(servers=3)
    tenant.wait(lambda: len(tenant.cloud.calls("create")) == 3, "the apply has reached the cloud")
    # Terraform does not wait for the runner to record its progress.
    tenant.wait(
        lambda: "server[2]" in str([*map(annotations_of, cluster.retainable_secrets())]),
        "the runner has recorded the creation",
    )
    (_, job) = cluster.jobs("apply")
    tenant.kill_pods(job.name)
    message = cluster.wait_condition("StateReadable", "False/ApplyOutcomeUnknown")
    assert job.name in message
    assert "module.role.terraform_data.server[2] (terraform_data, since 20" in message
    assert "server[1]" not in message
    cluster.delete()
    cluster.wait_condition("StateReadable", "False/ApplyOutcomeUnknown", containing="Deletion is held")
    assert len(tenant.cloud.servers()) == 2
    cluster.annotate(keys.CONFIRM_NO_RESOURCES, job.name)
    cluster.wait_deleted()
    assert tenant.cloud.servers() == []
    assert len(tenant.cloud.calls("create")) == 3


def newest_backup(workload: Workload) -> int:
    return int(workload.status["stateBackups"][0]["serial"])


@pytest.mark.long
def test_an_older_backup_replaces_a_state_and_the_current_spec_is_applied_again(tenant: Tenant) -> None:
    cluster = tenant.ready_cluster(variables={"servers": 1})
    first = newest_backup(cluster)
    cluster.set_variables(servers=2)
    cluster.wait_applied()
    assert len(tenant.cloud.servers()) == 2
    assert newest_backup(cluster) > first

    # The older state does not list the second server, so the next apply creates it again.
    (tenant.cloud.folder / "servers" / tenant.cloud.servers()[1]).unlink()
    second = cluster.condition("ApplyJobSucceeded")["message"]
    cluster.restore(first)
    cluster.wait_event("StateRestored")
    cluster.wait_condition("ApplyJobSucceeded", "True/ApplySucceeded", other_than=second)
    assert len(tenant.cloud.servers()) == 2
    assert "captf.io/restore-state" not in annotations_of(cluster.object)


def test_finalizer_is_removed_from_a_deleted_state_without_an_object(tenant: Tenant) -> None:
    name, wanted = names.state_secret("0-m"), names.state_labels("TerraformMachine", "gone", "demo")
    state = {"metadata": {"name": name, "labels": wanted, "finalizers": ["captf.io/state-protection"]}}
    tenant.client.create(SECRET, state, tenant.namespace)
    tenant.client.delete(SECRET, name, tenant.namespace, propagation_policy="Background")
    tenant.wait(
        lambda: name not in map(name_of, tenant.client.list(SECRET, tenant.namespace)),
        "the Secret is deleted",
    )
