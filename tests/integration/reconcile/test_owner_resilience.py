"""Every object that CAPTF creates regains its owner references, as Cluster API's own check requires.

The tests find the objects in the API server's store, not by name.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support import situations
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, OUTPUTS, TEAM, Harness
from tests.support.ipam import Allocator, pool_ref
from tests.support.job_requests import request_of
from tests.support.owner_graph import (
    Graph,
    owner_graph,
    remove_references,
    restore_foreign_references,
    set_paused,
)
from tests.support.pool_machines import MemberPool
from tests.support.steps import do

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.api.labels import PLAN_PHASE
from captf_runtime.objects import JOB, SECRET, annotations_of, labels_of, name_of

PLAN = {"hash": "p2:" + "a" * 64, "create": 1}


def owners(harness: Harness) -> Graph:
    return owner_graph(harness.server.objects.everything())


def remove_owners(harness: Harness) -> None:
    """Remove all references while the Clusters are paused, and restore those of Cluster API after a reconcile."""
    client, graph = harness.client, owners(harness)
    set_paused(client, TEAM, True)
    settle_all(harness)
    remove_references(client, TEAM, graph)
    settle_all(harness)
    set_paused(client, TEAM, False)
    settle_all(harness)
    restore_foreign_references(client, TEAM, graph)


def settle_all(harness: Harness) -> None:
    for kind in KINDS.values():
        for obj in harness.reader.list(kind, TEAM):
            harness.settle(kind.kind, name_of(obj))


def assert_owners_return(harness: Harness, *expected: str) -> None:
    """`expected` has a part of the kind or the name of each object that the test is meant to cover."""
    settle_all(harness)
    before = owners(harness)
    assert [
        part for part in expected if not any(part in f"{kind.kind}/{name}" for kind, name in before)
    ] == []
    jobs = harness.reader.list(JOB, TEAM)
    remove_owners(harness)
    settle_all(harness)
    assert owners(harness) == before
    assert harness.reader.list(JOB, TEAM) == jobs


def save_reports(case: Case) -> None:
    """Create each Secret that the runner of the running Job would save."""
    request = request_of(case.job())
    for name in request.reports.values():
        case.harness.create(SECRET, {"metadata": {**request.report_metadata, "name": name}}, TEAM)


@pytest.mark.parametrize("name", [name for name in situations.LIVE if not name.startswith("paused")])
def test_owners_return_in_every_situation(case: Case, name: str) -> None:
    situations.LIVE[name](case)
    do.collect_garbage(case)  # An earlier object with this name may have left dependents.
    assert_owners_return(case.harness)


def test_owners_return_and_the_files_of_a_running_job_are_deleted_when_it_ends(case: Case) -> None:
    case.add()
    case.settle()
    files = names.per_run_secret(name_of(case.job()))
    before = owners(case.harness)
    del before[SECRET, files]
    remove_owners(case.harness)
    case.settle()
    case.end()
    settle_all(case.harness)
    assert before.items() <= owners(case.harness).items()
    assert not case.has_secret(files)


def test_reports_and_published_outputs_regain_their_owner(case: Case) -> None:
    case.add(jobs={"logLevel": "Debug"}, outputs={"secret": ["key"], "configMap": ["zone"]})
    case.settle()
    save_reports(case)
    case.end(state=OUTPUTS[case.kind] | {"captf_secret_key": "a", "captf_config_map_zone": "b"})
    published = "Secret/captf-outputs-", "ConfigMap/captf-outputs-"
    assert_owners_return(
        case.harness, "captf-debug-", "captf-log-", "captf-plan-", "captf-result-", *published
    )
    assert case.status_and_reason("OutputsPublished").startswith("True")


def test_pool_members_regain_their_owner(harness: Harness) -> None:
    MemberPool(harness).create()
    assert_owners_return(harness, "TerraformMachinePoolMachine")


def test_address_claim_regains_its_owners(machine_case: Case) -> None:
    kind = "GlobalInClusterIPPool"
    machine_case.add(addressesFromPools=[pool_ref("nodes", kind)])
    machine_case.settle()
    Allocator(machine_case.harness.client, TEAM, "nodes", ["10.0.0.10"], kind=kind).step()
    machine_case.settle()
    machine_case.end()
    assert_owners_return(machine_case.harness, "IPAddressClaim")


@pytest.fixture
def planned(cluster_case: Case) -> Case:
    """A cluster whose change waits for an approval."""
    cluster_case.provision()
    cluster_case.spec(applyPolicy="Manual", variables={"size": 2})
    cluster_case.settle()
    cluster_case.end(plan=PLAN, steps=("init", "plan"))
    cluster_case.settle()
    return cluster_case


def test_pending_plan_regains_its_owner_and_can_be_approved(planned: Case) -> None:
    name = planned.status["pendingPlanRef"]["name"]
    assert_owners_return(planned.harness, "TerraformPlan", "captf-plankey-")
    planned.harness.client.patch(TERRAFORM_PLAN, name, {"spec": {"approved": True, "approvedBy": "a"}}, TEAM)
    planned.settle()
    assert planned.job("apply")


def test_approval_that_lost_its_owner_approves_nothing(planned: Case) -> None:
    client, name = planned.harness.client, planned.status["pendingPlanRef"]["name"]
    remove_owners(planned.harness)
    client.patch(TERRAFORM_PLAN, name, {"spec": {"approved": True, "approvedBy": "a"}}, TEAM)
    planned.settle()
    assert labels_of(client.get(TERRAFORM_PLAN, name, TEAM))[PLAN_PHASE] == "Superseded"
    assert planned.job("plan")


@pytest.mark.parametrize(
    ("lose_owner", "kept"),
    [(remove_owners, True), (lambda harness: None, False)],
    ids=["restored with the inputs", "left by an earlier cluster"],
)
def test_access_secret_regains_its_owner(
    cluster_case: Case, lose_owner: Callable[[Harness], None], kept: bool
) -> None:
    cluster_case.provision()
    harness, name = cluster_case.harness, names.accepted_access_secret(cluster_case.name)
    lose_owner(harness)
    harness.client.delete(SECRET, name, TEAM, propagation_policy="Background")
    metadata = {"name": name, "labels": {"captf.io/managed": "true"}}
    harness.create(
        SECRET, {"metadata": metadata | {"annotations": {ledger_keys.ACCEPTED_ACCESS: "[]"}}}, TEAM
    )
    cluster_case.settle()
    assert owners(harness)[SECRET, name][0]["uid"] == cluster_case.uid
    assert (ledger_keys.ACCEPTED_ACCESS in annotations_of(harness.reader.get(SECRET, name, TEAM))) == kept
