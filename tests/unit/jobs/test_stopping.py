"""Property tests of the decisions to stop a Job, end a backoff and skip an approval."""

from __future__ import annotations

from dataclasses import replace

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from tests.support.job_objects import at, job, pod

from captf_controllers.api import ledger_keys
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import OPERATIONS
from captf_controllers.jobs.history import Failures, backoff_for, backoff_remaining
from captf_controllers.jobs.stuck import StopSignals, decide_stop
from captf_controllers.jobs.views import CREATION_FAILURES, PULL_FAILURES, JobFingerprints
from captf_controllers.ledger.encoding import decode_durable
from captf_controllers.ledger.model import Ledger

SLOW = pod(phase="Pending", waiting="PodInitializing")
CANNOT_START = [
    [],
    [replace(SLOW, unschedulable="no nodes")],
    [replace(SLOW, unprepared=True)],
    *(
        [pod(phase="Pending", waiting=reason, waiting_in=container)]
        for reason in sorted(PULL_FAILURES | CREATION_FAILURES)
        for container in ("source", "runner")
    ),
]
jobs = st.sampled_from([job(op=op) for op in OPERATIONS])
signals = st.builds(StopSignals, **dict.fromkeys(StopSignals.__slots__, st.booleans()))


@given(jobs, st.sampled_from([[SLOW], *CANNOT_START]), st.integers(0, 2000), signals)
def test_unstarted_job_is_stopped_by_a_correction_a_deletion_or_after_15_minutes(
    view, pods, age, given_signals
):
    stop = decide_stop(view, pods, at(age), given_signals)
    if given_signals.changed or (
        given_signals.deleting and (given_signals.retain or view.op not in ("destroy", "restore"))
    ):
        assert stop.cause == "Unwanted"
    assert age < 900 or stop.detail


@given(jobs, st.sampled_from(CANNOT_START), st.integers(120, 299), signals)
def test_blocking_job_is_stopped_if_it_cannot_start_but_not_if_it_is_slow(view, pods, age, given_signals):
    assert decide_stop(view, pods, at(age), replace(given_signals, blocks_other_object=True))
    assert decide_stop(view, pods, at(age), replace(given_signals, deleting=True, abandon=True))
    assert decide_stop(view, pods, at(age), StopSignals()) is None
    assert decide_stop(view, [SLOW], at(age), StopSignals(blocks_other_object=True)) is None


@given(jobs, st.sampled_from(["Running", "Succeeded", "Failed"]), st.integers(0, 10**5), signals)
def test_started_job_is_stopped_only_to_retain_or_abandon_during_a_destroy(view, phase, age, given_signals):
    recovery_requested = given_signals.deleting and (
        given_signals.retain or (given_signals.abandon and given_signals.destroy_failed)
    )
    stopped = decide_stop(view, [pod(phase=phase)], at(age), given_signals) is not None
    assert stopped == (recovery_requested and (view.op, phase) == ("destroy", "Running"))


@given(st.integers(1, 5), st.integers(0, 700), st.sampled_from(["pod", "module", "inputs", "key"]))
def test_backoff_ends_only_when_a_known_fingerprint_changes(n, age, part):
    used = JobFingerprints("a", "a", "a", "a")
    failures = Failures(n, at(0), (used,) * n)

    def wait(value):
        return backoff_for(failures, 3, at(age), lambda: msgspec.structs.replace(used, **{part: value}))

    assert wait("b") == 0
    assert wait("a") == wait("") == backoff_remaining(failures, 3, at(age))


@given(
    st.sets(st.sampled_from([ledger_keys.MADE_STATE, ledger_keys.APPLIED, ledger_keys.IMAGE_DIGEST])),
    st.booleans(),
)
def test_approval_is_skipped_only_for_own_resources_that_never_applied_successfully(annotations, provisioned):
    durable = decode_durable({"metadata": {"annotations": dict.fromkeys(annotations, "true")}})
    ledger = Ledger(Owner("TerraformCluster", "team-a", "c1", "uid"), durable, provisioned=provisioned)
    assert ledger.never_worked == (annotations == {ledger_keys.MADE_STATE} and not provisioned)
