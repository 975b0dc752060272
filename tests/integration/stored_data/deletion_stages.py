"""The stages of a deletion in which only the status has the fact that the next step needs.

`record.py --deletions` runs this file in a copy of a release, where it prints the objects of each stage. All imports
then come from that copy, including the imports from `tests`.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress

from tests.support import situations
from tests.support.deletion_case import KINDS, Case
from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import CLUSTER
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import JOB, format_time, name_of
from captf_runtime.testing.faults import Match, internal_error


def delete_jobs(case: Case) -> None:
    for job in case.jobs():
        case.harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    case.harness.step()


def owner_deleted_during_pause(case: Case) -> None:
    """No reconcile has seen the deletion."""
    case.provision()
    case.harness.keep(case.kind, case.name)
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    case.settle()
    situations.delete_owners(case)


def owner_deleted_after_request(case: Case) -> None:
    situations.failed_destroy_due_again(case)
    case.remove_owner()
    case.harness.step()


def failed_job_deleted(case: Case) -> None:
    situations.failed_destroy(case)
    delete_jobs(case)


def fail_to_release(case: Case) -> None:
    """The cleanup has deleted the state, but the removal of the finalizer has failed."""
    situations.destroyed(case)
    removal = Match(verb="patch", resource=KINDS[case.kind].plural, subresource="")
    fault = case.harness.server.faults.add(removal, internal_error(), times=None)
    with suppress(ApiError):
        case.reconcile()
    fault.remove()
    assert (case.released, case.states()) == (False, [])


def destroyed_and_not_released(case: Case) -> None:
    fail_to_release(case)
    delete_jobs(case)


STAGES = {
    "side effect": situations.left_behind,
    "owner deleted during a pause": owner_deleted_during_pause,
    "owner deleted after the request": owner_deleted_after_request,
    "identity denied": situations.identity_not_allowed,
    "failed Job deleted": failed_job_deleted,
    "destroy succeeded": destroyed_and_not_released,
}

if __name__ == "__main__":
    recorded = {}
    with Harness(seed=1) as harness:
        for kind in sorted(KINDS):
            for name, stage in STAGES.items():
                harness.reset()
                stage(Case(harness, kind))
                installed = ("CustomResourceDefinition", "ClusterRole", "ClusterRoleBinding")
                objects = [
                    obj for _, obj in harness.server.objects.everything() if obj["kind"] not in installed
                ]
                recorded[f"{kind}: {name}"] = {"now": format_time(harness.clock.now()), "objects": objects}
    json.dump(recorded, sys.stdout, sort_keys=True)
