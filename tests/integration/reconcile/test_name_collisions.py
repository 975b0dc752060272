"""Two objects stay separate although one's name equals the label hash of the other's long name.

Both have the same owner labels, and their Jobs get the same name for the same operation, attempt and inputs hash.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from tests.support.environment import TEAM, Harness

from captf_controllers.api import names, storage_keys
from captf_runtime.objects import JOB, LEASE, SECRET, Object, controller_of, name_of

KIND = "TerraformMachine"
LONG = "n" * 64
SHORT = names.label_value(LONG)
ORDERS = [pytest.param((LONG, SHORT), id="long first"), pytest.param((SHORT, LONG), id="short first")]


def jobs_of(harness: Harness, name: str) -> list[Object]:
    """Return the unfinished Jobs that the object controls."""
    found = [job for job in harness.jobs() if (controller := controller_of(job)) and controller.name == name]
    return [job for job in found if not (job.get("status") or {}).get("conditions")]


def job_of(harness: Harness, name: str) -> Object:
    (job,) = jobs_of(harness, name)
    return job


def owned_names(harness: Harness, name: str) -> set[str]:
    """Return the names of the object's Leases, state Secrets and inputs Secrets."""
    suffix = names.state_suffix(TEAM, KIND, name)
    leases = {name_of(lease) for lease in harness.client.list(LEASE, TEAM).items}
    found = {lease for lease in leases if lease.endswith(suffix)}
    found |= {name_of(secret) for secret in harness.state_secrets(KIND, name)}
    inputs = (names.durable_inputs_secret(KIND, name), names.applied_inputs_secret(KIND, name))
    return found | {secret for secret in inputs if harness.exists(SECRET, secret)}


def provision(harness: Harness, order: Sequence[str]) -> None:
    harness.ensure_cluster()
    for name in order:
        harness.add(KIND, name)
        harness.settle(KIND, name)
    for name in order:
        harness.finish_job(job_of(harness, name))
    for name in order:
        harness.settle(KIND, name)
        assert harness.status_and_reason(KIND, name, "Ready") == "True/Ready"


def same_hash(harness: Harness) -> None:
    """Give both states the same inputs hash and delete the apply Jobs, so that the destroy Job names collide."""
    for job in harness.jobs():
        harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    for name in (LONG, SHORT):
        base = names.state_secret(names.state_suffix(TEAM, KIND, name))
        patch: Object = {"metadata": {"annotations": {storage_keys.INPUTS_HASH: "h1:same"}}}
        harness.client.patch(SECRET, base, patch, TEAM)


@pytest.mark.parametrize("order", ORDERS)
def test_both_objects_are_provisioned_and_destroyed_independently(
    harness: Harness, order: tuple[str, str]
) -> None:
    first, second = order
    provision(harness, order)
    same_hash(harness)
    for name in order:
        harness.delete(KIND, name)
    assert harness.reconcile(KIND, first) == 60
    destroy = name_of(job_of(harness, first))
    assert harness.reconcile(KIND, second) == 60
    assert name_of(job_of(harness, second)) != destroy
    harness.finish_job(job_of(harness, first))
    assert harness.reconcile(KIND, second) == 60
    kept = owned_names(harness, second)
    assert len(kept) == 4
    harness.settle(KIND, first)
    assert harness.find(KIND, first) is None
    assert owned_names(harness, first) == set()
    assert owned_names(harness, second) == kept
    assert harness.events.of("Destroyed", first)
    harness.finish_job(job_of(harness, second))
    harness.settle(KIND, second)
    assert harness.find(KIND, second) is None
    assert owned_names(harness, second) == set()
    assert [event["related"] for event in harness.events.of("JobSucceeded", second)].count(destroy) == 0


@pytest.mark.parametrize("order", ORDERS)
def test_uncached_job_of_the_other_object_is_not_adopted_or_deleted(
    harness: Harness, order: tuple[str, str]
) -> None:
    first, second = order
    provision(harness, order)
    same_hash(harness)
    for name in order:
        harness.delete(KIND, name)
    assert harness.reconcile(KIND, first) == 60
    job = job_of(harness, first)
    harness.cache.hidden.add(name_of(job))
    assert harness.reconcile(KIND, second) == 5
    assert jobs_of(harness, second) == []
    harness.finish_job(job)
    # The Job has finished but is not recorded yet. Its outcome belongs to the first object.
    assert harness.reconcile(KIND, second) == 5
    assert harness.exists(JOB, name_of(job))
    harness.cache.hidden.clear()
    harness.settle(KIND, first)
    assert harness.find(KIND, first) is None
    harness.step()
    assert harness.reconcile(KIND, second) == 60
    harness.finish_job(job_of(harness, second))
    harness.settle(KIND, second)
    assert harness.find(KIND, second) is None
