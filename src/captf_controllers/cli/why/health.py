"""The findings of ``captf why`` about an object whose health no recent check has verified.

A failed check does not change `InfrastructureHealthy`, because that would replace healthy machines during an outage of
the cloud's API. The condition can therefore be much older than it looks.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.cli.diagnosis import Finding, when
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.explanation import explain
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.status.conditions import job_message
from captf_controllers.status.observation import Observation


def earlier_failed_check(inspection: Inspection) -> Iterator[Finding]:
    """Yield the last failed check while `DriftJobSucceeded` reports the next one as running or waiting."""
    run = inspection.status.last_run
    if run is None or run.operation not in BACKGROUND or not inspection.jobs.failures(run.operation).n:
        return
    message = job_message(run.job, (run.error and run.error.summary) or "failed without reporting an error")
    failed = Observation(types.DRIFT_JOB_SUCCEEDED, types.FALSE, reasons.DRIFT_JOB_FAILED, message, run.job)
    yield with_unverified_health(inspection, explain(inspection, failed))


def with_unverified_health(inspection: Inspection, finding: Finding) -> Finding:
    """Add to the finding of a check that failed or cannot start since when the health is unverified."""
    health = inspection.conditions.get(types.INFRASTRUCTURE_HEALTHY)
    if health is None or not inspection.provisioned:
        return finding
    # A move or a restore drops the time of the last check with the status.
    verified = inspection.status.last_refresh or health.last_transition_time
    note = (
        f"The health is unverified since {when(verified, inspection.now)}: no check has succeeded since then, so "
        f"{health.type}={health.status} may be outdated."
    )
    return replace(finding, message=f"{finding.message}\n{note}")
