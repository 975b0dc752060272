"""When the manager asks for a test of new credentials, and when they count as tested without one."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.job_objects import job_object
from tests.support.memory_api import stale_write_conflict
from tests.unit.missing.objects import NAMESPACE, Cluster, ago, inputs, stopped

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger.per_run import create_per_run
from captf_controllers.missing import credential_tests, tested_credentials
from captf_controllers.missing.settings import source_of
from captf_controllers.missing.tested_credentials import read_tested, store_tested
from captf_controllers.runner.missing.verification import PodCredentials, Verification
from captf_controllers.runner.protocol.result import Result
from captf_controllers.runner.protocol.verification import StopCause, VerificationReport, VerificationRequest
from captf_runtime.log import get_logger
from captf_runtime.objects import Kind, Object

SOURCE = source_of(inputs())
CREDENTIALS = PodCredentials({"TOKEN": b"new"}, {}, (), {})
OLD, NEW = ("salt", "old"), ("salt", CREDENTIALS.fingerprint("salt"))
PROVISIONED = {"initialization": {"provisioned": True}}
#: The version of a cluster without tested credentials.
UNTOUCHED = tested_credentials.tested_version(Cluster().api, None)


def store(cluster: Cluster, hashes: dict[str, tuple[str, str]]) -> None:
    store_tested(cluster.api, cluster.owner, SOURCE, hashes)


def stored(cluster: Cluster) -> dict[str, tuple[str, str]]:
    return read_tested(cluster.api, cluster.owner, SOURCE)


def asked(cluster: Cluster) -> list[str]:
    return [name for _, _, name in cluster.api.writes if cluster.api.find(TERRAFORM_MACHINE, name, NAMESPACE)]


def asked_before(seconds: float, phase: str) -> Object:
    value = f"access-{int(ago(seconds).timestamp())}"
    status = {"runRequests": [{"type": "refresh", "requestedAt": value, "phase": phase}]}
    return {"annotations": {keys.REFRESH_REQUESTED_AT: value}, "status": status}


def first_apply(cluster: Cluster, *jobs: FinishedJob, cache: Any = None) -> Any:
    evidence = cluster.evidence(cluster.add_machine(), jobs=jobs)
    return credential_tests.before_first_apply(
        cluster.api, cache or cluster.api, evidence, inputs(), CREDENTIALS
    )


def untested(tested: Any) -> set[str]:
    """Return the providers whose resources the apply's runner would not create."""
    return Verification.of(VerificationRequest(tested=tested), CREDENTIALS).untested(["dns", "vms"])


@pytest.mark.parametrize("earlier", [{}, {"*": OLD}, {"vms": OLD}, {"dns": NEW, "vms": OLD}])
def test_credentials_count_as_tested_if_the_cluster_has_nothing_to_find(
    cluster: Cluster, earlier: dict[str, tuple[str, str]]
) -> None:
    store(cluster, earlier)
    cluster.add_tester("empty", ())
    tested = first_apply(cluster)
    assert (untested(tested), tested, asked(cluster)) == (set(), stored(cluster), [])


@pytest.mark.parametrize("has_stopped", [True, False])
def test_hash_that_a_stopped_apply_has_reported_stays_if_the_manager_predicts_another(
    cluster: Cluster, has_stopped: bool
) -> None:
    store(cluster, {"vms": OLD})
    last = replace(stopped("apply", 5, accepted=UNTOUCHED), resources_missing=has_stopped)
    assert (first_apply(cluster, last) == {"vms": OLD}) is has_stopped


def test_provider_with_nothing_to_find_needs_no_test_once_the_others_are_tested(cluster: Cluster) -> None:
    store(cluster, {"dns": NEW, "vms": OLD})
    cluster.add_tester("a", ("dns",))
    assert untested(first_apply(cluster)) == set()


@pytest.mark.parametrize("earlier", [{}, {"*": OLD}, {"vms": OLD}, {"dns": NEW, "vms": OLD}])
def test_first_apply_waits_for_the_objects_that_it_asks(
    cluster: Cluster, earlier: dict[str, tuple[str, str]]
) -> None:
    store(cluster, earlier)
    for name in "abcd":
        cluster.add_tester(name)
    for _ in range(2):
        assert (
            "TerraformMachine a or TerraformMachine b or TerraformMachine c to" in first_apply(cluster).detail
        )
        assert (asked(cluster), stored(cluster)) == (list("abc"), earlier)


@pytest.mark.parametrize("hashes", [{"*": NEW}, {"*": OLD, "vms": NEW}])
@pytest.mark.parametrize("is_cached", [True, False])
def test_first_apply_with_tested_credentials_lists_no_objects(
    cluster: Cluster, hashes: dict[str, tuple[str, str]], is_cached: bool
) -> None:
    store(cluster, hashes)
    cache = cluster.api if is_cached else Cluster().api
    assert first_apply(cluster, cache=cache) == hashes
    assert not any(verb == "list" for verb, _, _ in cache.requests)


@pytest.mark.parametrize(
    "fields",
    [asked_before(120, "Running"), asked_before(60, "Failed"), {"annotations": {keys.PAUSED: ""}}],
    ids=["hangs", "has failed", "paused"],
)
def test_first_apply_starts_untested_if_no_object_can_test(cluster: Cluster, fields: Object) -> None:
    store(cluster, {"vms": OLD})
    cluster.add_tester("a", **fields)
    assert (first_apply(cluster), asked(cluster)) == ({"vms": OLD}, [])


def test_first_apply_does_not_wait_for_the_test_of_a_tested_provider(cluster: Cluster) -> None:
    store(cluster, {"dns": NEW, "vms": OLD})
    cluster.add_tester("a", annotations={keys.PAUSED: ""})
    cluster.add_tester("b", ("dns",), **asked_before(10, "Running"))
    assert untested(first_apply(cluster)) == {"vms"}


def test_each_retry_of_a_first_apply_asks_again(cluster: Cluster) -> None:
    cluster.add_tester("a", **asked_before(60, "Failed"))
    assert isinstance(first_apply(cluster, stopped("apply", 50)), Blocker)


@pytest.mark.parametrize(("earlier", "expected"), [({"*": OLD}, {"dns", "vms"}), ({}, set())])
def test_object_that_has_lost_its_inputs_prevents_a_rotation_without_a_test(
    cluster: Cluster, earlier: dict[str, tuple[str, str]], expected: set[str]
) -> None:
    store(cluster, earlier)
    cluster.add_machine("a", status=PROVISIONED)
    assert untested(first_apply(cluster)) == expected


def test_object_without_a_terraform_cluster_has_no_tested_credentials(cluster: Cluster) -> None:
    evidence = cluster.evidence(cluster.add_machine(), jobs=[reporting(cluster, "destroy")])
    evidence.owners = replace(evidence.owners, terraform_cluster=None)
    cluster.add_tester("a")
    api = cluster.api
    assert credential_tests.before_first_apply(api, api, evidence, inputs(), CREDENTIALS) == {}
    credential_tests.after_job(api, api, get_logger("test"), evidence)
    assert asked(cluster) == []


def reporting(cluster: Cluster, op: str, *, ready: tuple[str, ...] = (), **fields: Any) -> FinishedJob:
    """Return a Job that has just stopped for untested credentials, and store its request."""
    request = VerificationRequest("salt", source=SOURCE, tested={"vms": OLD}, ready=ready)
    create_per_run(cluster.api, job_object(op), inputs(), request)
    report = VerificationReport(NEW[1], untested=("vms",), stop=StopCause.CREDENTIALS)
    job = stopped(op, 20, accepted=tested_credentials.tested_version(cluster.api, cluster.owner))
    return replace(job, result=Result(verification=replace(report, **fields)))


def after(cluster: Cluster, *jobs: FinishedJob) -> None:
    evidence = cluster.evidence(cluster.add_machine(), jobs=jobs)
    credential_tests.after_job(cluster.api, cluster.api, get_logger("test"), evidence)


@pytest.mark.parametrize(
    ("op", "fields", "asks"),
    [
        ("destroy", {}, True),
        ("destroy", {"stop": StopCause.MISSING}, False),
        ("apply", {}, True),
        ("refresh", {"providers": ("vms",)}, True),
        ("refresh", {"stop": None}, True),
        ("refresh", {"stop": StopCause.SETTINGS}, False),
        ("refresh", {"ready": ("web",), "providers": ("vms",)}, True),
    ],
    ids=str,
)
def test_job_asks_for_a_test_only_if_that_helps_it(
    cluster: Cluster, op: str, fields: Object, asks: bool
) -> None:
    cluster.add_tester("a")
    after(cluster, reporting(cluster, op, **fields))
    assert (asked(cluster), stored(cluster)) == (["a"] if asks else [], {})


def test_check_asks_for_a_test_although_other_checks_have_stopped(cluster: Cluster) -> None:
    cluster.add_tester("a")
    for number in range(3):
        last_run = {"operation": "refresh", "error": {"kind": "blocked"}}
        cluster.add_tester(f"stopped-{number}", status={"lastRun": last_run})
    after(cluster, reporting(cluster, "refresh", ready=("web",), providers=("vms",)))
    assert asked(cluster) == ["a"]


def test_job_with_tested_credentials_causes_no_request(cluster: Cluster) -> None:
    job = reporting(cluster, "refresh", untested=(), stop=None)
    evidence = cluster.evidence(cluster.add_machine(), jobs=[job])
    cluster.api.requests.clear()
    credential_tests.after_job(cluster.api, cluster.api, get_logger("test"), evidence)
    assert cluster.api.requests == []


def test_job_without_a_report_or_a_request_asks_nothing(cluster: Cluster) -> None:
    cluster.add_tester("a")
    after(cluster)
    after(cluster, stopped("destroy", 20))
    after(cluster, reporting(Cluster(), "destroy"))
    assert asked(cluster) == []


def test_job_asks_nothing_if_a_test_has_passed_since_its_creation(cluster: Cluster) -> None:
    cluster.add_tester("a")
    job = reporting(cluster, "destroy")
    store(cluster, {"vms": NEW})
    after(cluster, job)
    assert asked(cluster) == []


def test_failed_request_does_not_fail_the_reconcile(cluster: Cluster) -> None:
    cluster.add_tester("a")
    job = reporting(cluster, "destroy")

    def conflict(verb: str, kind: Kind, name: str) -> None:
        if verb == "patch":
            raise stale_write_conflict()

    cluster.api.before = conflict
    after(cluster, job)
    assert keys.REFRESH_REQUESTED_AT not in str(cluster.api.all(TERRAFORM_MACHINE))


@pytest.mark.parametrize(
    ("op", "own", "of_other", "is_tested"),
    [
        ("apply", ("dns",), ("dns",), True),
        ("plan", (), (), True),
        ("apply", ("vms",), (), False),
        ("apply", (), ("vms",), False),
        ("apply", (), None, False),
        ("destroy", (), (), False),
        ("refresh", (), (), False),
    ],
    ids=str,
)
def test_new_provider_of_an_apply_counts_as_tested_if_no_object_has_its_resources(
    cluster: Cluster, op: str, own: tuple[str, ...], of_other: tuple[str, ...] | None, is_tested: bool
) -> None:
    cluster.add_tester("a", of_other)
    after(cluster, reporting(cluster, op, providers=own))
    assert stored(cluster) == ({"vms": NEW} if is_tested else {})
    assert (tested_credentials.tested_version(cluster.api, cluster.owner) != UNTOUCHED) is is_tested


@pytest.mark.parametrize("has_followed_a_test", [True, False])
def test_credentials_that_differ_in_every_pod_do_not_end_every_backoff(
    cluster: Cluster, has_followed_a_test: bool
) -> None:
    job = reporting(cluster, "apply")
    before = "earlier" if has_followed_a_test else job.job.uses.accepted
    after(cluster, job, stopped("apply", 30, accepted=before))
    assert stored(cluster) == ({} if has_followed_a_test else {"vms": NEW})
