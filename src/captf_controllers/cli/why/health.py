"""The findings of ``captf why`` about an object that looks healthier than it is."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cache

from msgspec.structs import replace

from captf_controllers.advice.shared_instance import (
    instance_keys,
    machines_sharing_instance,
    shared_instance_message,
)
from captf_controllers.api import causes, labels, names, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.annotations import DESTROY_INFRASTRUCTURE
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding, when
from captf_controllers.cli.why.explanation import explain, observed
from captf_controllers.ipam.sharing import INDEXES, shared_addresses
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.status.conditions import job_message
from captf_controllers.status.observation import Observation
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import Kind, Object, name_of

_WHICH_MACHINE = (
    "Take the step below only for the machine whose name the instance does not have. If both Machines refer to one "
    "Node, Cluster API drains and deletes that Node, and the other Machine must then be replaced too."
)


def earlier_failed_check(inspection: Inspection) -> Iterator[Finding]:
    """Yield the last failed check while `DriftJobSucceeded` reports the next one as running or waiting."""
    run = inspection.status.last_run
    if run is None or run.operation not in BACKGROUND or not inspection.jobs.failures(run.operation).n:
        return
    message = job_message(run.job, (run.error and run.error.summary) or "failed without reporting an error")
    failed = Observation(types.DRIFT_JOB_SUCCEEDED, types.FALSE, reasons.DRIFT_JOB_FAILED, message, run.job)
    yield with_unverified_health(inspection, explain(inspection, failed))


def with_unverified_health(inspection: Inspection, finding: Finding) -> Finding:
    """Add to the finding of a check that failed or cannot start since when the health is unverified.

    A failed check does not change `InfrastructureHealthy`, because that would replace healthy machines during an outage
    of the cloud's API.
    """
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


def shared_instance(inspection: Inspection) -> Iterator[Finding]:
    """Yield a finding if another machine has the instance of this healthy one.

    The machines are listed, because the controller reports the conflict on the older machine only at its next check.
    """
    if inspection.kind != TERRAFORM_MACHINE or not inspection.conditions.is_true(
        types.INFRASTRUCTURE_HEALTHY
    ):
        return
    if problem := _shared_instance_problem(inspection):
        yield observed(inspection, causes.SHARED_INSTANCE, f"{problem}.\n{_WHICH_MACHINE}")


def shared_instance_warnings(inspection: Inspection) -> Iterator[str]:
    """Yield a note if the confirmation that ends another hold would also destroy the instance of another machine."""
    is_held = inspection.kind == TERRAFORM_MACHINE and inspection.side_effect is not None
    if is_held and (problem := _shared_instance_problem(inspection)):
        yield f"{DESTROY_INFRASTRUCTURE} would destroy an instance that is in use. {problem}"


def _shared_instance_problem(inspection: Inspection) -> str:
    selector = f"{labels.CLUSTER_NAME}={names.label_value(inspection.cluster_name)}"
    try:
        machines = inspection.client.list(TERRAFORM_MACHINE, inspection.namespace, label_selector=selector)
    except Forbidden:
        recorded = inspection.recorded_conditions.get(types.OUTPUTS_VALID)
        return recorded.finding if recorded and recorded.cause == causes.SHARED_INSTANCE else ""
    others = machines_sharing_instance(inspection.name, instance_keys(inspection.obj), machines)
    return shared_instance_message(others) if others else ""


def address_warnings(inspection: Inspection) -> Iterator[str]:
    """Yield a note for each IP address that the object shares with another one in its namespace."""

    @cache
    def listed(kind: Kind) -> list[Object]:
        with suppress(Forbidden, NotFound):  # An uninstall removes the CRD of a kind without objects at once.
            return list(
                inspection.client.list(kind, inspection.namespace, metadata_only=kind == TERRAFORM_MACHINE)
            )
        return []

    def names_with(kind: Kind, value: str) -> list[str]:
        _, values_of = INDEXES[kind]
        return [name_of(one) for one in listed(kind) if value in values_of(one)]

    for note in shared_addresses(inspection.kind, inspection.obj, names_with):
        yield note[0].lower() + note[1:]
