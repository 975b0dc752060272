"""Cleanup after a deletion, garbage collection, and the sweep of unused RBAC objects and Leases."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest
from tests.support.deletion_case import Case, CaseNamedProd
from tests.support.environment import IDENTITY, KINDS, OPERATOR, TEAM, Harness
from tests.support.owned_objects import (
    MIRROR,
    RUNNER,
    complete_job_with_running_pod,
    deleted_by_manager,
    end_pod,
    hold_lease,
    mirror_owners,
    object_names,
    owned_object_names,
    remove,
    requests,
    runner_objects,
    split_state,
)
from tests.support.steps import (
    Scenario,
    check,
    delays,
    describe,
    do,
    given,
    inject,
    reconcile,
    run_steps,
    scenarios,
)

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER_IDENTITY, TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.api.storage_keys import EXPIRES_AT
from captf_controllers.manager.sweeper import Sweeper
from captf_controllers.rbac.sweep import sweep_all
from captf_runtime.client import Client
from captf_runtime.election import ElectionTimes
from captf_runtime.manager import LeaderElectionConfig, Manager
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    LEASE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    name_of,
    owner_references,
)
from captf_runtime.testing.faults import Match, error, forbidden
from captf_runtime.testing.waiting import eventually

#: For each kind of release, the steps from a running first apply to just before the reconcile that releases.
STEPS_BEFORE_RELEASE = {
    reconcile.finishes_destroy: Scenario(
        do.succeed_job, do.settle, do.delete, reconcile.starts("destroy"), do.succeed_job
    ),
    reconcile.abandons: Scenario(
        do.succeed_job, do.settle, inject.lost_state, do.delete, reconcile.requeues(delays.POLL), do.abandon
    ),
    reconcile.retains: Scenario(do.succeed_job, do.settle, do.set_retain_policy, do.delete),
    reconcile.releases_without_destroy: Scenario(do.fail_job_in_validation, do.settle, do.delete),
}
RUNNER_OBJECTS = {SERVICE_ACCOUNT, ROLE_BINDING}


def prepare_release(case: Case, end: reconcile.Release) -> None:
    """Create an object with every kind of Secret and Lease, and prepare it so that the next reconcile releases it."""
    scenario = Scenario(given.running_apply, do.add_lock_and_plan_key, STEPS_BEFORE_RELEASE[end])
    case.harness.cached_setup(f"{case.kind} {describe(scenario)}", lambda: run_steps(case, scenario))


# Cleanup versus garbage collection


@pytest.mark.acceptance("CG1", "CG13", "HD32")
@pytest.mark.parametrize("end", [reconcile.finishes_destroy, reconcile.abandons])
def test_only_backups_jobs_and_pods_are_left_to_the_garbage_collector(
    case: Case, end: reconcile.Release
) -> None:
    prepare_release(case, end)
    (backup,) = case.backups()
    assert [(one.uid, one.controller) for one in owner_references(backup)] == [(case.uid, False)]
    run_steps(case, end)
    notes = {item for item in owned_object_names(case) if item.startswith("Secret/captf-not-found-")}
    assert len(notes) == (end is reconcile.abandons)
    left = {item for item in owned_object_names(case) - notes if not item.startswith(("Job/", "Pod/"))}
    if case.kind == "TerraformCluster":  # So are the hashes of its tested credentials.
        left.discard(f"Secret/{names.accepted_access_secret(case.name)}")
    assert left == {f"Secret/{name_of(backup)}"} != owned_object_names(case)
    assert name_of(backup) not in deleted_by_manager(case.harness)
    run_steps(case, do.collect_garbage)
    assert case.backups()
    run_steps(case, do.remove_all_finalizers, do.collect_garbage)
    assert owned_object_names(case) == notes


@pytest.mark.acceptance("CG1", "CG16", "CG18")
def test_removing_the_finalizer_manually_leaves_cleanup_to_the_garbage_collector(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.add_lock_and_plan_key,
        do.hold_run_lease_for_missing_job,
        do.delete,
        do.remove_all_finalizers,
    )
    assert case.reconcile() == 0
    assert case.reasons() == case.jobs("destroy") == []
    case.harness.step()
    leases = (names.run_lease(case.suffix), names.state_lock_lease(case.suffix))
    assert owned_object_names(case) == {f"Lease/{name}" for name in leases}
    assert runner_objects(case.harness) == RUNNER_OBJECTS
    assert deleted_by_manager(case.harness) == deleted_by_manager(case.harness, "leases") == []


@pytest.mark.acceptance("CG1", "CG21")
def test_deleting_the_last_object_cleans_up_the_namespace(cluster_case: Case) -> None:
    case = cluster_case
    run_steps(
        case,
        given.provisioned,
        do.add_lock_and_plan_key,
        do.delete_without_extra_finalizer,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
        check.object_deleted,
    )
    assert runner_objects(case.harness) == set(), "a sweep follows the removal of the finalizer"
    assert mirror_owners(case.harness) is None
    case.harness.step()
    assert owned_object_names(case) == set()


@pytest.mark.acceptance("CG2", "CG7", "CG11", "DJ19", "HD31")
@pytest.mark.parametrize(
    "before",
    [Scenario(), Scenario(inject.failing_object_patches, reconcile.raises(), inject.clear_api_faults)],
)
@pytest.mark.parametrize(
    "end", [reconcile.finishes_destroy, reconcile.releases_without_destroy, reconcile.abandons]
)
def test_each_kind_of_release_cleans_up_and_records_only_its_own_events(
    case: Case, end: reconcile.Release, before: Scenario
) -> None:
    prepare_release(case, end)
    assert case.name in (mirror_owners(case.harness) or [])
    if end is not reconcile.finishes_destroy:
        run_steps(case, do.hold_run_lease_for_missing_job, do.wait(delays.OVER_A_MINUTE))
    run_steps(case, before, end, check.cleaned_up)
    assert case.states() == []
    assert object_names(case.harness, SECRET).isdisjoint(case.inputs_secrets)
    run_steps(case, do.settle, check.message_contains(end.events[-1], case.finalizer))
    if end is reconcile.finishes_destroy:
        assert case.event_messages("Destroyed") == [
            "Infrastructure destroyed; state and inputs removed. Destroyed: x.r0"
        ]
    if end is reconcile.abandons:
        run_steps(case, check.event_once("InfrastructureAbandoned", "Warning"))


@pytest.mark.acceptance("CG3")
def test_failed_destroy_keeps_every_state_chunk(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.split_state_into_chunks,
        do.delete,
        reconcile.starts("destroy"),
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
    )
    assert len(case.states()) == 3


@pytest.mark.acceptance("CG4")
def test_cleanup_waits_for_a_live_run_lease(case: Case) -> None:
    job = case.destroying()
    complete_job_with_running_pod(case, job)
    run_steps(
        case,
        do.add_lock_and_plan_key,
        do.write_empty_state,
        reconcile.requeues(delays.LAG),
        do.wait(delays.LAG),
        reconcile.requeues(delays.LAG),
        do.wait(delays.LAG),
        reconcile.requeues(delays.LAG),
        check.message_contains("Deleting", "{job}"),
    )
    assert set(deleted_by_manager(case.harness)) <= {names.per_run_secret(name_of(job))}
    assert names.state_lock_lease(case.suffix) in case.harness.leases()
    end_pod(case, job)
    run_steps(case, reconcile.finishes_destroy, check.cleaned_up)


# Cleanup steps


@pytest.mark.acceptance("CG5", "CG6")
def test_cleanup_deletes_state_chunks_in_order_and_then_the_lock(case: Case) -> None:
    case.provision()
    order = [*split_state(case), names.state_lock_lease(case.suffix)]
    run_steps(case, do.add_lock_and_plan_key, do.delete, reconcile.starts("destroy"), do.succeed_job)
    assert len(case.states()) == 3, "a destroy only empties the state"
    run_steps(case, reconcile.finishes_destroy)
    assert [entry.name for entry in requests(case.harness, verb="delete") if entry.name in order] == order
    assert requests(case.harness, verb="deletecollection") == []


@pytest.fixture(scope="module")
def restricted_harness() -> Iterator[Harness]:
    """Yield a test environment in which the manager has only the permissions of the shipped ClusterRole."""
    with Harness(shipped_role=True) as made:
        yield made


@pytest.mark.acceptance("CG5")
@pytest.mark.parametrize("kind", sorted(KINDS))
@scenarios(
    Scenario(do.delete, reconcile.starts("destroy"), do.succeed_job, reconcile.finishes_destroy),
    Scenario(inject.lost_state, do.delete, reconcile.requeues(delays.POLL), do.abandon, reconcile.abandons),
    Scenario(
        do.set_retain_policy,
        do.delete_without_extra_finalizer,
        reconcile.retains,
        do.recreate,
        do.adopt_retained_state,
        do.settle,
        do.settle,
        do.delete,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
)
def test_shipped_role_permits_destroy_abandon_retain_and_adopt(
    restricted_harness: Harness, kind: str, scenario: Scenario
) -> None:
    restricted_harness.reset()
    run_steps(
        Case(restricted_harness, kind),
        given.provisioned,
        do.split_state_into_chunks,
        do.add_lock_and_plan_key,
        scenario,
    )
    assert (
        requests(restricted_harness, code=403) == requests(restricted_harness, verb="deletecollection") == []
    )


@pytest.mark.acceptance("CG8")
def test_cleanup_deletes_leases_whose_holder_no_longer_exists(cluster_case: Case) -> None:
    case, lease = cluster_case, names.cluster_lease(TEAM, "c1")
    run_steps(
        case, given.running_destroy, do.succeed_job, inject.lost_run_lease, do.hold_run_lease_for_missing_job
    )
    remove(case, LEASE, lease)
    hold_lease(case, lease, "captf-gone", which="cluster")
    run_steps(case, do.wait(delays.OVER_A_MINUTE), reconcile.finishes_destroy, check.cleaned_up)


def objects_of_others(case: Case) -> dict[str, Object]:
    """Return the Secrets, Leases and Jobs of other objects. The shared credential mirror is excluded."""
    own = {*owned_object_names(case), f"Secret/{MIRROR}"}
    return {
        key: item
        for kind in (SECRET, LEASE, JOB)
        for item in case.harness.client.list(kind, TEAM)
        if (key := f"{kind.kind}/{name_of(item)}") not in own
    }


@pytest.mark.acceptance("CG8")
@pytest.mark.parametrize("end", [reconcile.finishes_destroy, reconcile.abandons, reconcile.retains])
@pytest.mark.parametrize("kind", ["TerraformMachine", "TerraformMachinePool"])
def test_cleanup_ignores_objects_of_another_kind_with_the_same_name(
    harness: Harness, kind: str, end: reconcile.Release
) -> None:
    for other in sorted(set(KINDS) - {kind}):
        harness.provisioned(other, "prod")
        run_steps(
            CaseNamedProd(harness, other),
            do.add_lock_and_plan_key,
            do.hold_run_lease_for_missing_job,
            do.wait(delays.OVER_A_MINUTE),
        )
    case = CaseNamedProd(harness, kind)
    harness.add(kind, "prod")
    before = objects_of_others(case)
    assert len({name for name in before if name.startswith("Lease/")}) == 4, "the others' locks and leases"
    run_steps(case, do.settle, do.add_lock_and_plan_key, STEPS_BEFORE_RELEASE[end], end)
    assert case.own_leases() == []
    assert objects_of_others(case) == before


@pytest.mark.acceptance("CG9", "CG20")
def test_shared_objects_are_kept_until_their_last_user_is_deleted(harness: Harness) -> None:
    machine, pool = Case(harness, "TerraformMachine"), Case(harness, "TerraformMachinePool")
    machine.provision()
    harness.provisioned(pool.kind, pool.name)
    for case, left in ((machine, ["p1", "prod"]), (pool, ["prod"])):
        run_steps(
            case,
            do.delete_without_extra_finalizer,
            reconcile.starts("destroy"),
            do.succeed_job,
            reconcile.finishes_destroy,
            check.object_deleted,
            check.no_event("MirrorRemoved"),
        )
        sweep_all(harness.manager_client)
        assert (mirror_owners(harness), runner_objects(harness)) == (left, RUNNER_OBJECTS)
    cluster = CaseNamedProd(harness, "TerraformCluster")
    run_steps(
        cluster,
        do.delete,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
        check.message_contains("MirrorRemoved", MIRROR),
    )
    assert mirror_owners(harness) is None
    assert cluster.reasons()[-4:] == ["MirrorRemoved", "JobSucceeded", "Destroyed", "FinalizerRemoved"]


@pytest.mark.acceptance("CG9")
def test_mirror_removal_is_reported_even_if_the_finalizer_removal_fails(cluster_case: Case) -> None:
    run_steps(
        cluster_case,
        given.running_destroy,
        do.succeed_job,
        inject.failing_object_and_status_patches,
        reconcile.raises(),
        reconcile.raises(),
        check.cleaned_up,
    )
    run_steps(
        cluster_case,
        inject.clear_api_faults,
        reconcile.finishes_destroy,
        check.event_once("MirrorRemoved", "Normal"),
    )


STEPS = ["chunk", "lock", "durable", "applied", "plan key", "run lease", "mirror", "finalizer"]


def prepare_cleanup(case: Case) -> list[Match]:
    """Give each of the cleanup `STEPS` something to do, and return a matcher for each step's request."""
    run_steps(
        case,
        given.provisioned,
        do.add_lock_and_plan_key,
        inject.corrupt_state,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.abandon,
        do.hold_run_lease_for_missing_job,
        do.wait(delays.OVER_A_MINUTE),
    )
    return [
        Match(verb="delete", name=names.state_secret(case.suffix)),
        Match(verb="delete", name=names.state_lock_lease(case.suffix)),
        *(Match(verb="delete", name=name) for name in case.inputs_secrets),
        Match(verb="delete", name=names.plan_key_secret(case.kind, case.name)),
        Match(verb="delete", name=names.run_lease(case.suffix)),
        Match(verb="patch,delete", name=MIRROR),
        Match(verb="patch", name=case.name, subresource=""),
    ]


@pytest.mark.acceptance("CG10")
@pytest.mark.parametrize("step", ["chunk", "lock", "durable", "run lease"])
def test_cleanup_ignores_objects_that_are_already_deleted(case: Case, step: str) -> None:
    request = prepare_cleanup(case)[STEPS.index(step)]
    case.harness.server.faults.add(request, error(404, "NotFound"), times=1)
    run_steps(case, reconcile.abandons)


@pytest.mark.acceptance("CG10")
@pytest.mark.parametrize("step", STEPS)
def test_rejected_cleanup_step_blocks_later_steps_until_it_succeeds(case: Case, step: str) -> None:
    steps, index = prepare_cleanup(case), STEPS.index(step)
    deletions = [request.name for request in steps[: STEPS.index("mirror")]]

    def left() -> set[str]:
        return (object_names(case.harness, SECRET) | object_names(case.harness, LEASE)) & set(deletions)

    case.harness.server.faults.add(steps[index], forbidden(), times=1)
    run_steps(case, reconcile.raises())
    assert left() == set(deletions[index:])
    assert (case.name in (mirror_owners(case.harness) or [])) == (step != "finalizer")
    run_steps(case, reconcile.abandons)
    assert left() == set()


# Metrics


@pytest.mark.acceptance("CG12")
@scenarios(
    Scenario(do.delete, reconcile.starts("destroy"), do.succeed_job),
    Scenario(inject.lost_state, do.delete, reconcile.requeues(delays.POLL), do.abandon),
    Scenario(do.set_retain_policy, do.delete),
    Scenario(do.delete, do.remove_all_finalizers),
    Scenario(do.remove_all_finalizers, do.delete),
)
def test_metric_series_are_removed_with_the_finalizer(case: Case, scenario: Scenario) -> None:
    run_steps(case, given.provisioned, do.settle, scenario)
    assert f'name="{case.name}"' in case.harness.scrape()
    for _ in range(2):
        case.reconcile()
        assert f'name="{case.name}"' not in case.harness.scrape()


# Garbage collection


@pytest.mark.acceptance("CG13")
def test_no_backup_is_taken_or_pruned_while_deleting(case: Case) -> None:
    """A partial destroy writes a new state. The backup of the earlier state must remain available for recovery."""
    case.provision()
    backups = case.backups()
    run_steps(
        case,
        do.delete,
        reconcile.starts("destroy"),
        do.write_state,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
    )
    assert case.backups() == backups


@pytest.mark.acceptance("CG14")
def test_jobs_are_pruned_by_history_limits_and_deleted_with_the_object(cluster_case: Case) -> None:
    case = cluster_case
    case.provision(jobs={"successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 1})
    for change in (do.change_image, do.change_variables):
        run_steps(
            case,
            change,
            reconcile.starts("apply"),
            do.fail_job,
            do.settle,
            do.wait(delays.MAX_BACKOFF + 1),
            reconcile.starts("apply"),
            do.succeed_job,
            do.settle,
        )
    owners = [(one.uid, one.controller) for job in case.jobs("apply") for one in owner_references(job)]
    assert owners == [(case.uid, True)] * 2
    run_steps(
        case, do.set_retain_policy, do.delete_without_extra_finalizer, reconcile.retains, do.collect_garbage
    )
    assert object_names(case.harness, JOB) == object_names(case.harness, POD) == set()


@pytest.mark.acceptance("CG15")
def test_per_run_secret_is_owned_by_its_job_and_deleted_when_the_job_is_recorded(case: Case) -> None:
    job = case.destroying()
    name = names.per_run_secret(name_of(job))
    run = case.harness.client.get(SECRET, name, TEAM)
    (reference,) = owner_references(run)
    assert (reference.kind, reference.name, reference.uid) == ("Job", name_of(job), job["metadata"]["uid"])
    case.end("failed")
    assert case.has_secret(name)
    case.reconcile()
    marked = case.harness.client.get(JOB, name_of(job), TEAM)
    assert marked["metadata"]["annotations"]["captf.io/bookkept"] == "true"
    assert not case.has_secret(name)


@pytest.mark.acceptance("CG17")
def test_owner_references_do_not_block_owner_deletion(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.add_lock_and_plan_key,
        do.delete_without_extra_finalizer,
        reconcile.starts("destroy"),
    )
    for kind in (SECRET, JOB, LEASE, POD):
        for item in case.harness.client.list(kind, TEAM).items:
            for reference in owner_references(item):
                if reference.kind.startswith("Terraform") or item["kind"] == "Secret":
                    assert reference.block_owner_deletion is not True, name_of(item)
    run_steps(case, do.succeed_job, reconcile.finishes_destroy, check.object_deleted)
    assert case.backups(), "the object is deleted before its dependents"


@pytest.mark.acceptance("CG19")
@scenarios(
    *(Scenario(scenario, end) for end, scenario in STEPS_BEFORE_RELEASE.items()),
    Scenario(do.succeed_job, do.settle, do.delete),
)
def test_deletion_never_modifies_user_owned_objects(case: Case, scenario: Scenario) -> None:
    harness = case.harness
    case.add(variablesFrom=[{"secretRef": {"name": "sizes"}}, {"configMapRef": {"name": "sizes"}}])
    metadata = {"name": "sizes", "labels": {"captf.io/variables": "true"}}
    harness.create(SECRET, {"metadata": metadata, "data": {"size": "cw=="}}, TEAM)
    harness.create(CONFIG_MAP, {"metadata": metadata, "data": {"zone": "a"}}, TEAM)
    sources = [
        (SECRET, f"{IDENTITY}-credentials", OPERATOR),
        (TERRAFORM_CLUSTER_IDENTITY, IDENTITY, ""),
        (SECRET, "sizes", TEAM),
        (CONFIG_MAP, "sizes", TEAM),
        (CLUSTER, case.cluster, TEAM),
    ]
    before = [harness.client.get(*source) for source in sources]
    run_steps(case, do.settle, scenario, do.remove_all_finalizers, check.object_deleted, do.collect_garbage)
    case.reconcile()
    sweep_all(harness.manager_client)
    assert [harness.client.get(*source) for source in sources] == before


# The sweep


@pytest.mark.acceptance("CG22")
def test_sweep_deletes_only_managed_objects_from_an_empty_namespace(harness: Harness) -> None:
    managed = {labels.MANAGED: "true"}
    for name, kind_labels in (("ours", managed), ("theirs", {}), ("half", {labels.MANAGED: "false"})):
        harness.create(SERVICE_ACCOUNT, {"metadata": {"name": name, "labels": kind_labels}}, TEAM)
        harness.create(ROLE_BINDING, _binding(name, kind_labels, []), TEAM)
        harness.create(LEASE, {"metadata": {"name": name, "labels": kind_labels}, "spec": {}}, TEAM)
    template = {
        "metadata": {"name": "template"},
        "spec": {"template": {"spec": {"source": {"image": "example.com/modules/x:v1"}}}},
    }
    harness.create(TERRAFORM_MACHINE_TEMPLATE, template, TEAM)
    sweep_all(harness.manager_client)
    for kind in (SERVICE_ACCOUNT, ROLE_BINDING, LEASE):
        names_left = object_names(harness, kind)
        assert "ours" not in names_left
        assert {"theirs", "half"} <= names_left
    # Unlike a template, a cluster, machine or pool keeps the namespace in use.
    harness.create(SERVICE_ACCOUNT, {"metadata": {"name": "ours", "labels": managed}}, TEAM)
    harness.add("TerraformMachine", "m1")
    sweep_all(harness.manager_client)
    assert "ours" in object_names(harness, SERVICE_ACCOUNT)


@pytest.mark.acceptance("CG23")
def test_sweep_removes_only_unused_subjects_from_a_namespace_in_use(harness: Harness) -> None:
    for name in ("sa-old", "sa-new"):
        account = {"metadata": {"name": name, "labels": {"captf.io/runner": "true"}}}
        harness.create(SERVICE_ACCOUNT, account, TEAM)
    harness.add("TerraformCluster", "prod", jobs={"serviceAccountName": "sa-old"})
    harness.settle("TerraformCluster", "prod")
    job = harness.running_job("prod")
    # The durable inputs would keep sa-old bound for a destroy. Without them, only the Job and its pod use it.
    Case(harness, "TerraformCluster").remove_secret("captf-inputs-c-prod")
    harness.patch("TerraformCluster", "prod", {"spec": {"jobs": {"serviceAccountName": "sa-new"}}})
    binding = harness.client.get(ROLE_BINDING, RUNNER, TEAM)
    subjects = [
        *(
            {"kind": "ServiceAccount", "name": name, "namespace": TEAM}
            for name in (RUNNER, "sa-old", "sa-new")
        ),
        {"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "somebody"},
    ]
    harness.client.patch(ROLE_BINDING, RUNNER, {"subjects": subjects}, TEAM)
    sweep_all(harness.manager_client)
    assert _subjects(harness) == ["sa-old", "sa-new"], "a Job still runs as sa-old"
    harness.start_pod(job)
    harness.end_job(job, succeeded=False)
    sweep_all(harness.manager_client)
    assert _subjects(harness) == ["sa-old", "sa-new"], "its pod still runs"
    harness.client.patch(
        POD, f"{name_of(job)}-x7k2p", {"status": {"phase": "Failed"}}, TEAM, subresource="status"
    )
    sweep_all(harness.manager_client)
    assert _subjects(harness) == ["sa-new"]
    before = harness.client.get(ROLE_BINDING, RUNNER, TEAM)["metadata"]["resourceVersion"]
    sweep_all(harness.manager_client)
    after = harness.client.get(ROLE_BINDING, RUNNER, TEAM)["metadata"]["resourceVersion"]
    assert after == before != binding["metadata"]["resourceVersion"]
    assert {"sa-old", "sa-new", RUNNER} - object_names(harness, SERVICE_ACCOUNT) <= {RUNNER}


@pytest.mark.acceptance("CG24")
def test_sweep_keeps_runner_objects_while_an_object_is_terminating(cluster_case: Case) -> None:
    for scenario, kept in (
        (Scenario(given.running_destroy, do.succeed_job, reconcile.finishes_destroy), True),
        (Scenario(do.remove_all_finalizers), False),
    ):
        run_steps(cluster_case, scenario)
        sweep_all(cluster_case.harness.manager_client)
        assert runner_objects(cluster_case.harness) == (RUNNER_OBJECTS if kept else set())


@pytest.mark.acceptance("CG25", "CG27")
def test_periodic_sweep_runs_at_start_and_every_period_even_after_a_failure(harness: Harness) -> None:
    _orphan(harness)
    harness.create(ROLE_BINDING, _binding(RUNNER, {labels.MANAGED: "true"}, []), TEAM)
    harness.server.faults.add(Match(verb="delete", resource="rolebindings"), forbidden(), times=1)
    stop = threading.Event()
    thread = threading.Thread(
        target=Sweeper(harness.manager_client, 20.0, "", harness.clock, harness.metrics).run, args=(stop,)
    )
    thread.start()
    try:
        harness.clock.wait_for_waiters(1)
        assert "orphan" not in object_names(harness, LEASE), "swept when the manager starts"
        harness.clock.advance(19.9)
        harness.clock.wait_for_waiters(1)
        assert RUNNER in object_names(harness, ROLE_BINDING), "not again before the period"
        harness.clock.advance(2.2)
        eventually(lambda: RUNNER not in object_names(harness, ROLE_BINDING))
    finally:
        stop.set()
        harness.clock.advance(30)
        thread.join(60)
    assert not thread.is_alive()


def test_periodic_sweep_deletes_only_the_expired_notes(harness: Harness) -> None:
    for name, expiry in (
        ("expired", "2000-01-01T00:00:00Z"),
        ("kept", "2999-01-01T00:00:00Z"),
        ("malformed", ""),
    ):
        metadata = {"name": name, "labels": {labels.NOT_FOUND: "uid"}, "annotations": {EXPIRES_AT: expiry}}
        harness.create(SECRET, {"metadata": metadata}, TEAM)
    stop = threading.Event()
    thread = threading.Thread(
        target=Sweeper(harness.manager_client, 20.0, "", harness.clock, harness.metrics).run, args=(stop,)
    )
    thread.start()
    try:
        harness.clock.wait_for_waiters(1)
    finally:
        stop.set()
        harness.clock.advance(30)
        thread.join(60)
    assert object_names(harness, SECRET) & {"expired", "kept", "malformed"} == {"kept", "malformed"}


@pytest.mark.acceptance("CG25")
def test_standby_manager_does_not_sweep(harness: Harness) -> None:
    """Only the leader sweeps. The standby starts to sweep after it has taken over."""
    managers = {name: _Replica(harness, name) for name in ("first", "second")}
    try:
        for replica in managers.values():
            replica.start()
        # The virtual clock does not advance, so the leader keeps its Lease however long this takes.
        eventually(lambda: any(replica.leads for replica in managers.values()))
        leader = next(name for name, replica in managers.items() if replica.leads)
        standby = next(name for name in managers if name != leader)
        eventually(lambda: managers[leader].sweeps() > 0 and managers[standby].lease_reads() > 0)
        assert managers[standby].sweeps() == 0
        managers[leader].stop()

        def taken_over() -> bool:
            if not managers[standby].leads:
                harness.clock.advance(0.2)
            return managers[standby].sweeps() > 0

        eventually(taken_over)
    finally:
        for replica in managers.values():
            replica.stop()


class _Replica:
    """A manager that runs only leader election and the sweep, on the virtual clock."""

    def __init__(self, harness: Harness, name: str) -> None:
        self._agent = f"captf-{name}"
        self._harness = harness
        self._client = Client.from_config(
            kubeconfig=harness.server.kubeconfig(), user_agent=self._agent, clock=harness.clock
        )
        self._manager = Manager(
            client=self._client,
            caches=[],
            leader_election=LeaderElectionConfig(
                namespace=OPERATOR,
                name="leader",
                identity=name,
                client=self._client.dedicated(pool_size=1, suffix="leader-election"),
                times=ElectionTimes(lease_duration=3.0, renew_deadline=2.0, retry_period=0.2),
            ),
            clock=harness.clock,
        )
        self._manager.add(Sweeper(self._client, 0.2, "", harness.clock, harness.metrics), name="orphan-sweep")
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._manager.run, args=(self._stop,), name=name)

    @property
    def leads(self) -> bool:
        return self._manager.is_leader

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join(60)
        self._client.close()

    def lease_reads(self) -> int:
        """Return how often this manager has read the leader election Lease."""
        return self._requests("get", "leases")

    def sweeps(self) -> int:
        """Return how many sweeps this manager has started."""
        return self._requests("list", "rolebindings")

    def _requests(self, verb: str, resource: str) -> int:
        log = self._harness.server.requests.select(verb=verb, resource=resource)
        return sum(entry.user_agent.startswith(self._agent) for entry in log)


@pytest.mark.acceptance("CG26")
def test_sweep_skips_a_namespace_with_an_object_of_another_manager(harness: Harness) -> None:
    harness.restart(watch_filter="mine")
    _orphan(harness)
    harness.add("TerraformMachine", "m1")
    harness.patch("TerraformMachine", "m1", {"metadata": {"labels": {labels.WATCH_FILTER: "theirs"}}})
    assert harness.reconcile("TerraformMachine", "m1") == 0
    sweep_all(harness.manager_client)
    assert "orphan" in object_names(harness, LEASE)


@pytest.mark.acceptance("CG27")
def test_failed_sweep_after_finalizer_removal_does_not_fail_the_reconcile(cluster_case: Case) -> None:
    harness = cluster_case.harness
    cluster_case.provision()
    harness.server.faults.add(Match(verb="delete", resource="rolebindings"), forbidden(), times=1)
    run_steps(
        cluster_case,
        do.delete_without_extra_finalizer,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
        check.object_deleted,
    )
    assert runner_objects(harness) == {ROLE_BINDING}, "the sweep continued after the failure"
    sweep_all(harness.manager_client)
    assert runner_objects(harness) == set()


@pytest.mark.acceptance("CG28")
@pytest.mark.parametrize("paused", [True, False])
def test_finalizer_that_clusterctl_removed_is_not_added_again_while_paused(case: Case, paused: bool) -> None:
    """A reconcile can run between clusterctl's patch and its delete.

    Any user can set the delete-for-move annotation, so the controller honors it only while the Cluster is paused.
    """
    run_steps(case, Scenario(given.provisioned, do.pause_cluster, do.settle) if paused else given.provisioned)
    announced = {"clusterctl.cluster.x-k8s.io/delete-for-move": ""}
    case.patch({"metadata": {"finalizers": None, "annotations": announced}})
    case.reconcile()
    assert case.released is paused


def _binding(name: str, its_labels: dict[str, str], subjects: list[Object]) -> Object:
    return {
        "metadata": {"name": name, "labels": its_labels},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": RUNNER},
        "subjects": subjects,
    }


def _subjects(harness: Harness) -> list[str]:
    binding = harness.client.get(ROLE_BINDING, RUNNER, TEAM)
    return [subject["name"] for subject in binding.get("subjects") or []]


def _orphan(harness: Harness) -> None:
    harness.create(
        LEASE, {"metadata": {"name": "orphan", "labels": {labels.MANAGED: "true"}}, "spec": {}}, TEAM
    )
