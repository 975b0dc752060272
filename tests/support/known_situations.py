"""The situations that the golden records cover, for every kind and for one kind."""

from __future__ import annotations

from contextlib import suppress

from tests.support import situations
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import name_of
from captf_runtime.testing.faults import Match, error


def vanished_apply(case: Case) -> None:
    case.add()
    case.settle()
    case.lose_apply()


def image_not_pulled(case: Case) -> None:
    case.destroying()
    case.block_pod()
    case.settle()


def job_refused(case: Case) -> None:
    situations.deleted(case)
    fault = case.harness.server.faults.add(Match(resource="jobs", verb="create"), error(403, "Forbidden"))
    with suppress(ApiError):
        case.reconcile()
    fault.remove()


def drift_remediated(case: Case) -> None:
    case.provision(drift={"action": "Remediate"})
    case.advance(2000)
    case.settle()
    case.end(drift={"create": 0, "update": 1, "replace": 0, "delete": 0})


def replacement_approved(case: Case) -> None:
    case.provision()
    case.spec(source={"image": "example.com/modules/x:v2"})
    case.settle()
    case.end("blocked", plan={"hash": "p2:" + "1" * 64, "replace": 1, "resources": ["a.b (replace)"]})
    case.settle()
    (plan,) = case.harness.client.list(TERRAFORM_PLAN, TEAM)
    case.harness.client.patch(TERRAFORM_PLAN, name_of(plan), {"spec": {"approved": True}}, TEAM)


#: The kinds share one reconciler. A machine runs every situation, and the other kinds run those that differ.
OF_EVERY_KIND = (
    Case.add,
    vanished_apply,
    situations.failed_destroy,
    situations.inputs_lost,
    image_not_pulled,
)
OF_ONE_KIND = {
    "TerraformCluster": (
        situations.dependents,
        situations.left_behind,
        drift_remediated,
        replacement_approved,
    ),
    "TerraformMachine": (
        *situations.LIVE.values(),
        *situations.DELETIONS.values(),
        situations.paused_deletion,
        job_refused,
    ),
    "TerraformMachinePool": (situations.retained,),
}
