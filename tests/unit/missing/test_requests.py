"""The request that a new Job gets, and the end of the wait for which a Job has stopped."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.job_objects import at, finished
from tests.unit.missing.objects import (
    AGE,
    NOW,
    Cluster,
    ago,
    applied,
    entry,
    inputs,
    state_with,
    stopped,
    vm_entry,
)

from captf_controllers.api import annotations as keys
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef, OperationFailures
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.history import History
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger import transitions
from captf_controllers.ledger.access import Access, JobEnvironment
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.values import JobValues
from captf_controllers.missing import tested_credentials
from captf_controllers.missing.release import CheckSeries
from captf_controllers.missing.requests import has_stop_ended, plan_offer_time, prepare_verification
from captf_controllers.missing.settings import source_of
from captf_controllers.missing.situation import read_situation
from captf_controllers.observe.evidence import Evidence
from captf_controllers.state.parsing import State
from captf_runtime.objects import Object, format_time

VALUES = JobValues(
    files=inputs().files,
    inputs_hash="h",
    image="image:1",
    image_reference="image:1",
    access=Access(IdentityRef(name="cloud"), JobEnvironment()),
)
OTHER_REGION = replace(VALUES, files=inputs(region="west").files)
APPLIED = finished("applied", "ok", -900)
FAILURES = History(
    recorded=[OperationFailures(operation="apply", count=1, last_failure_time=ago(5), last_attempt=1)]
)


def request_for(
    cluster: Cluster, evidence: Evidence, op: Any, values: JobValues = VALUES, in_use: tuple[str, ...] = ()
) -> Any:
    situation = read_situation(cluster.api, evidence, None)
    return prepare_verification(
        cluster.api, cluster.api, situation, op, values, in_use=in_use, credentials_secret="credentials"
    )


def test_request_describes_the_kind_of_object(cluster: Cluster) -> None:
    objects = (
        cluster.obj,
        cluster.add_machine("one"),
        cluster.add_pool(),
        cluster.add_pool(has_machines=False),
    )
    requests = (request_for(cluster, cluster.evidence(obj, state_with()), "refresh") for obj in objects)
    assert [(one.has_instances, one.machine, one.member_prefix) for one in requests] == [
        (False, "", ""),
        (True, "one", ""),
        (True, "", "web"),
        (True, "", ""),
    ]


def test_request_names_the_ready_nodes_and_the_tested_credentials_of_its_source(cluster: Cluster) -> None:
    cluster.add_member("web-bbbbb")
    cluster.add_member("web-ccccc", 1)
    for source in (source_of(inputs()), "other"):
        tested_credentials.store_tested(cluster.api, cluster.owner, source, {"vms": ("salt", source)})
    request = request_for(cluster, cluster.evidence(cluster.add_pool(), state_with()), "refresh")
    assert (request.ready, request.now) == (["web-bbbbb"], format_time(NOW))
    assert request.tested == {"vms": ("salt", request.source)}


RELEASED, ASKED = entry(machine="web"), entry(address="asked", is_confirmed=False)


@pytest.mark.parametrize(
    ("op", "in_use", "released", "asked", "noted"),
    [
        ("destroy", (), [RELEASED.digest], [ASKED.digest], ("unread",)),
        ("apply", (), [RELEASED.digest], [ASKED.digest], ()),
        ("apply", ("web",), [], [ASKED.digest], ()),
        ("refresh", (), [], [], ()),
    ],
)
def test_request_has_the_verdicts_for_its_operation(
    cluster: Cluster,
    op: str,
    in_use: tuple[str, ...],
    released: list[str],
    asked: list[str],
    noted: tuple[str, ...],
) -> None:
    state = state_with(RELEASED, ASKED, vm_entry(), unread=("unread",))
    request = request_for(cluster, cluster.evidence(cluster.add_tester("web"), state), op, in_use=in_use)
    assert (request.released, request.asked, request.noted) == (released, asked, noted)


@pytest.mark.parametrize(
    ("op", "value", "is_allowed"),
    [("destroy", keys.ALLOW_MISSING, True), ("destroy", "", False), ("refresh", keys.ALLOW_MISSING, False)],
)
def test_only_a_destroy_gets_allow_missing(cluster: Cluster, op: str, value: str, is_allowed: bool) -> None:
    machine = cluster.add_machine(annotations={keys.DESTROY_INFRASTRUCTURE: f"uid-web{value}"})
    assert request_for(cluster, cluster.evidence(machine, state_with()), op).allow_missing is is_allowed


@pytest.mark.parametrize(
    ("state", "changed"), [(state_with(), ("variables.region",)), (state_with(resources=0), ()), (None, ())]
)
def test_changed_settings_matter_only_with_resources(
    cluster: Cluster, state: State | None, changed: tuple[str, ...]
) -> None:
    request = request_for(
        cluster, cluster.evidence(cluster.add_tester("web"), state), "destroy", OTHER_REGION
    )
    assert (request.changed, bool(request.settings), request.has_resources) == (changed, *[bool(changed)] * 2)


@pytest.mark.parametrize(
    ("op", "values", "jobs", "is_current"),
    [
        ("drift", VALUES, History(finished=[APPLIED]), True),
        ("refresh", VALUES, History(finished=[APPLIED]), False),
        ("drift", OTHER_REGION, History(finished=[APPLIED]), False),
        ("drift", VALUES, History(), False),
        ("drift", VALUES, History(finished=[finished("r", "ok", 0, op="restore"), APPLIED]), False),
        ("drift", VALUES, History(finished=[replace(APPLIED, succeeded=False, interrupted=True)]), False),
        ("drift", VALUES, replace(FAILURES, finished=[APPLIED]), False),
    ],
    ids=["applied", "refresh", "changed", "moved", "restored", "interrupted", "failed Job deleted"],
)
def test_outputs_are_current_only_after_a_successful_apply(
    cluster: Cluster, op: str, values: JobValues, jobs: History, is_current: bool
) -> None:
    evidence = cluster.evidence(cluster.add_tester("web"), state_with())
    evidence.jobs = jobs
    assert request_for(cluster, evidence, op, values).outputs_current is is_current


@pytest.mark.parametrize(
    ("op", "pinned", "is_fallback"),
    [
        ("refresh", "digest", True),
        ("refresh", "image:1", False),
        ("refresh", "", False),
        ("destroy", "digest", False),
    ],
)
def test_check_is_a_fallback_if_it_does_not_run_the_pinned_digest(
    cluster: Cluster, op: str, pinned: str, is_fallback: bool
) -> None:
    evidence = cluster.evidence(cluster.add_tester("web"), state_with())
    evidence.ledger = transitions.inputs_applied(evidence.ledger, "first", inputs(), pinned)
    assert request_for(cluster, evidence, op).is_fallback is is_fallback


@pytest.mark.parametrize(
    ("kind", "op", "resources", "providers", "waits"),
    [
        ("machine", "apply", 0, "never applied", True),
        ("machine", "destroy", 0, "never applied", False),
        ("machine", "apply", 0, ("vms",), True),
        ("machine", "apply", 1, (), True),
        ("machine", "apply", 1, ("vms",), False),
        ("machine", "apply", 1, None, False),
        ("cluster", "apply", 0, "never applied", True),
        ("cluster", "apply", 1, "never applied", False),
        ("cluster", "apply", 0, (), False),
    ],
    ids=str,
)
def test_only_an_apply_with_nothing_to_find_waits_for_a_test(
    cluster: Cluster, kind: str, op: str, resources: int, providers: Any, waits: bool
) -> None:
    cluster.add_tester("other")
    obj = cluster.obj if kind == "cluster" else cluster.add_machine()
    if providers != "never applied":
        cluster.store(transitions.providers_reported(applied(Ledger(Owner.of(obj))), providers, None))
    request = request_for(cluster, cluster.evidence(obj, state_with(resources=resources)), op)
    assert isinstance(request, Blocker) is waits


@pytest.mark.parametrize(
    ("age", "jobs", "offers_plan"),
    [(600, [stopped("apply", 20)], True), (599, [stopped("apply", 20)], False), (600, [], False)],
)
def test_first_apply_offers_its_plan_after_a_stop_and_ten_minutes(
    cluster: Cluster, age: float, jobs: list[FinishedJob], offers_plan: bool
) -> None:
    machine = cluster.add_machine(creationTimestamp=format_time(ago(age)))
    request = request_for(cluster, cluster.evidence(machine, jobs=jobs), "apply")
    assert (request.offers_plan, [*request.tested]) == (offers_plan, ["*"])


@pytest.mark.parametrize(
    ("jobs", "status", "state", "is_waiting"),
    [
        (FAILURES, {}, None, True),
        (History(), {"pendingPlanRef": {"name": "plan"}}, None, True),
        (History(finished=[finished("failed", "failed", 0)]), {}, None, False),
        (History(finished=[stopped("apply", 20)]), {}, state_with(), False),
    ],
    ids=["failed Job deleted", "Job of the plan deleted", "another failure", "has resources"],
)
def test_offer_outlives_the_jobs_of_a_first_apply(
    cluster: Cluster, jobs: History, status: Object, state: State | None, is_waiting: bool
) -> None:
    evidence = cluster.evidence(cluster.add_machine(status=status), state)
    evidence.jobs = jobs
    assert plan_offer_time(evidence) == (at(600 - AGE) if is_waiting else None)


def has_ended(cluster: Cluster, evidence: Evidence, op: str, checks: CheckSeries | None = None) -> bool:
    return has_stop_ended(cluster.api, read_situation(cluster.api, evidence, checks), op)


@pytest.mark.parametrize(
    ("listed_for", "jobs", "expected"),
    [
        (180, [stopped("destroy", 20)], True),
        (179, [stopped("destroy", 20)], False),
        (200, [stopped("destroy", 20)], False),
        (180, [finished("failed", "failed", -10, op="destroy")], False),
        (180, [], False),
    ],
    ids=["released", "not yet", "released before the Job", "another failure", "no Job"],
)
def test_release_ends_the_backoff_once(
    cluster: Cluster, listed_for: float, jobs: list[FinishedJob], expected: bool
) -> None:
    evidence = cluster.evidence(cluster.add_machine(), state_with(entry(listed_for)), jobs)
    assert has_ended(cluster, evidence, "destroy") is expected


@pytest.mark.parametrize(("op", "expected"), [("refresh", True), ("apply", False)])
def test_time_for_the_second_check_ends_only_the_backoff_of_a_check(
    cluster: Cluster, op: str, expected: bool
) -> None:
    pool = cluster.add_pool(has_machines=False)
    evidence = cluster.evidence(pool, state_with(entry(900)), [stopped(op, 20)])
    assert has_ended(cluster, evidence, op, CheckSeries(ago(190), ago(200))) is expected


@pytest.mark.parametrize(("age", "expected"), [(599, False), (600, True)])
def test_time_for_the_offer_ends_the_backoff_of_a_first_apply(
    cluster: Cluster, age: float, expected: bool
) -> None:
    machine = cluster.add_machine(creationTimestamp=format_time(ago(age)))
    assert has_ended(cluster, cluster.evidence(machine, jobs=[stopped("apply", 20)]), "apply") is expected


def test_successful_test_ends_the_backoff(cluster: Cluster) -> None:
    job = stopped("destroy", 20, accepted=tested_credentials.tested_version(cluster.api, cluster.owner))
    evidence = cluster.evidence(cluster.add_machine(), state_with(), [job])
    assert not has_ended(cluster, evidence, "destroy")
    tested_credentials.store_tested(cluster.api, cluster.owner, "source", {"vms": ("salt", "new")})
    assert has_ended(cluster, evidence, "destroy")
