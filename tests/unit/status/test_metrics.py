"""The captf_* metrics as they are served: their declarations, their updates and their removal."""

from __future__ import annotations

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.job_objects import at

from captf_controllers.api.workspace import OPERATIONS
from captf_controllers.job_sample import Changes, Drifted, JobSample
from captf_controllers.manager.wiring import ServedMetrics
from captf_controllers.metrics import PER_OBJECT, SERIES, ObjectGauges

MACHINE = "TerraformMachine"


@pytest.fixture
def served():
    return ServedMetrics()


def families(served):
    return list(text_string_to_metric_families(served.exposition().decode()))


def nonzero_samples(served):
    """Return CAPTF's non-zero samples, keyed by the metric name and all label values except the kind."""
    return {
        " ".join(
            (name.removeprefix("captf_"), *(labels[key] for key in sorted(labels.keys() - {"kind"})))
        ): value
        for family in families(served)
        for name, labels, value, *_ in family.samples
        if value and name.startswith("captf_") and not name.endswith(("_bucket", "_count"))
    }


def test_every_declared_metric_is_served(served):
    served.own.build_info("1.0", 'a"c', "v1")
    shown = {(family.name, family.type, family.documentation) for family in families(served)}
    assert shown > {(one.name.removesuffix("_total"), one.type, one.help) for one in SERIES}
    assert nonzero_samples(served) == {'build_info a"c v1 1.0': 1}
    assert b'captf_jobs_total{kind="TerraformCluster",op="apply",result="failed"} 0.0' in served.exposition()
    jobs, steps = (one.buckets for one in SERIES if one.name.endswith("duration_seconds"))
    assert (*jobs[:2], *jobs[9:]) == pytest.approx((15, 29.7856, 7200), rel=1e-5)
    assert (*steps[:2], *steps[11:]) == pytest.approx((1, 2.24216, 7200), rel=1e-5)


@pytest.mark.parametrize("op", OPERATIONS)
def test_first_job_increases_series_that_exist_from_the_start(served, op):
    def counts():
        names = ("captf_job_duration_seconds_count", "captf_job_queue_seconds_count")
        samples = (sample for family in families(served) for sample in family.samples)
        return {(name, *labels.values()): value for name, labels, value, *_ in samples if name in names}

    before = counts()
    # The timestamps of a Job have whole seconds, so a fast one has the duration 0.
    served.own.job_finished(MACHINE, JobSample(op, "succeeded", duration=0.0, queued=0.0))
    served.own.job_finished(MACHINE, JobSample(op, "failed", duration=30.0))
    assert counts().keys() == before.keys()
    assert (sum(before.values()), sum(counts().values())) == (0, 3)


def test_successful_job_records_durations_attempts_and_changes(served):
    steps, changes = (("init", 2.0), ("made up", 3.0), ("apply", -1.0)), Changes(create=2, imported=1)
    sample = JobSample("apply", "succeeded", 30.0, 7.0, steps, 3, changes=changes, drifted=Drifted(1))
    served.own.job_finished(MACHINE, sample)
    assert nonzero_samples(served) == {
        "jobs_total apply succeeded": 1,
        "job_duration_seconds_sum apply succeeded": 30,
        "job_queue_seconds_sum apply": 7,
        "job_step_duration_seconds_sum apply init": 2,
        "job_step_duration_seconds_sum apply other": 3,
        "job_attempts_sum apply": 3,
        "resources_changed_total create apply": 2,
        "resources_changed_total import apply": 1,
    }


@pytest.mark.parametrize(
    ("sample", "error"),
    [
        ({"error_kind": "step", "error_step": "init"}, "step apply init"),
        ({"error_kind": "step", "error_step": "nonsense"}, "step apply other"),
        ({"error_kind": "exploded"}, "unknown apply none"),
        ({"error_kind": "blocked"}, "blocked apply none"),
        ({"error_kind": "plan-changed"}, "plan-changed apply none"),
        ({"deadline": True}, "deadline apply none"),
        ({"duration": -5.0}, "unknown apply none"),
    ],
)
def test_failed_job_records_its_error_kind_and_step(served, sample, error):
    served.own.job_finished(MACHINE, JobSample("apply", "failed", retry_number=9, **sample))
    assert nonzero_samples(served) == {"jobs_total apply failed": 1, f"job_errors_total {error}": 1}


def test_a_reason_becomes_a_known_label_or_is_dropped(served):
    for reason in ("ApplyOutcomeUnknown", "StateLocked", "RetainedStateFound"):
        served.own.state_unreadable(MACHINE, reason)
    for reason in ("SecretNotFound", "CredentialsIncomplete", "IdentityCheckFailed"):
        served.own.identity_denied(reason)
    served.own.outputs_invalid(MACHINE, "OutputsPending")
    served.own.wait_began(MACHINE, "PlanAwaitingApproval")
    served.own.job_finished("Evil", JobSample("apply", "failed"))
    served.own.job_finished(MACHINE, JobSample("evil", "failed"))
    unread = {"state_read_errors_total lost": 1, "state_read_errors_total locked": 1}
    assert nonzero_samples(served) == unread | {"identity_denied_total notfound": 2}


def test_each_scrape_shows_the_current_gauges(served):
    assert nonzero_samples(served) == {}
    for status, value in (("True", 1), ("Unknown", -1)):
        served.own.record_object(MACHINE, "ns", "web", ObjectGauges(status, "False"))
        assert nonzero_samples(served) == {"ready web ns": value}
    served.own.remove_object(MACHINE, "ns", "web")
    assert nonzero_samples(served) == {}


def test_object_that_needs_a_person_has_one_series_with_a_known_reason(served):
    for reason, label in (("StateLost", "StateLost"), ("LeftBehind", "LeftBehind"), ("Evil", "Other")):
        served.own.record_attention(MACHINE, "ns", "web", reason)
        assert nonzero_samples(served) == {f"needs_attention web ns {label}": 1}


def test_gauges_keep_unobserved_values_and_are_removed_per_object(served):
    known = ObjectGauges(
        "True",
        "Unknown",
        True,
        3,
        100,
        50,
        {"apply": at(1)},
        unhealthy_samples=2,
        deletion_waiting=True,
        provisioning=True,
    )
    served.own.record_object(MACHINE, "ns", "web", known)
    served.own.record_attention(MACHINE, "ns", "web", "StateLost")
    before = nonzero_samples(served)
    assert {f"captf_{key.split()[0]}" for key in before} == set(PER_OBJECT)
    for other in (("TerraformCluster", "ns", "web"), (MACHINE, "ns", "db")):
        served.own.record_object(*other, known)
        served.own.remove_object(*other)
    assert nonzero_samples(served) == before
    served.own.record_object(MACHINE, "ns", "web", ObjectGauges("False", inputs_bytes=0))
    served.own.record_attention(MACHINE, "ns", "web", "")
    assert nonzero_samples(served) == {
        "infrastructure_healthy web ns": -1,
        "state_resources web ns": 3,
        "state_bytes web ns": 100,
        "inputs_bytes web ns": 50,
        "last_success_timestamp_seconds web ns apply": at(1).timestamp(),
    }
