"""``clusterctl move``: objects and Secrets are copied to a second API server, where they can be destroyed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM, Harness
from tests.support.mover import Mover
from tests.support.owned_objects import add_lock_lease_and_plan_key
from tests.support.steps import Scenario, Step, check, delays, do, given, reconcile, run_steps, scenarios

from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
)
from captf_controllers.api.ledger_keys import APPLIED_AS
from captf_controllers.controllers.setup import Caches, emptied_namespace_controller
from captf_controllers.rbac.sweep import sweep_all
from captf_controllers.state.protection import discard
from captf_runtime.objects import (
    NAMESPACE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    name_of,
    owner_references,
    uid_of,
)
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually

OBJECTS = (("TerraformCluster", "prod"), ("TerraformMachine", "m1"), ("TerraformMachinePool", "p1"))


def settle_all(harness: Harness) -> None:
    for kind, name in OBJECTS:
        if harness.find(kind, name) is not None:
            harness.settle(kind, name)


@pytest.fixture
def source(harness: Harness) -> Harness:
    """A management cluster with a Ready cluster, machine and pool."""

    def provision() -> None:
        for kind, name in OBJECTS:
            harness.provisioned(kind, name)
        harness.client.patch(
            MACHINE, "m1", {"status": {"nodeRef": {"name": "m1"}}}, TEAM, subresource="status"
        )

    harness.cached_setup("a cluster to move", provision)
    return harness


@pytest.fixture
def target() -> Iterator[Harness]:
    with Harness() as harness:
        yield harness


def start_move(source: Harness) -> Mover:
    mover = Mover(source)
    assert mover.can_start()
    mover.pause()
    settle_all(source)
    return mover


def transfer(mover: Mover, target: Harness) -> None:
    """Continue a move up to the deletion on the source."""
    assert mover.blocking() == []
    mover.create(target, mover.read())
    mover.delete_source()


def finish_move(mover: Mover, target: Harness) -> None:
    transfer(mover, target)
    mover.unpause(target)
    settle_all(target)


def test_target_takes_over_without_an_apply_and_destroys(source: Harness, target: Harness) -> None:
    finish_move(start_move(source), target)
    assert "-destroy-" not in str(source.events.of("JobCreated"))
    for kind, name in OBJECTS:
        target.settle(kind, name)
        assert target.jobs(name, op="apply") == []
        status = target.get(kind, name)["status"]
        assert status["initialization"]["provisioned"] is True
        assert status["observedStateSerial"] == 1
        assert target.status_and_reason(kind, name, "StateReadable") == "True/StateRead"
        assert target.status_and_reason(kind, name, "ApplyJobSucceeded") == "True/ApplySucceeded"
        assert target.status_and_reason(kind, name, "Ready") == "True/Ready"
        secrets = target.state_secrets(kind, name)
        assert [ref.uid for ref in owner_references(secrets[0])] == [uid_of(target.get(kind, name))]
    assert target.events.of("JobSucceeded") == []
    for kind, name in reversed(OBJECTS):
        target.delete(kind, name)
        target.settle(kind, name)
        target.finish_job(target.running_job(name, op="destroy"))
        target.settle(kind, name)
        assert target.find(kind, name) is None


@pytest.mark.acceptance("CG28")
def test_sweep_clears_what_the_move_left_on_the_source(source: Harness, target: Harness) -> None:
    finish_move(start_move(source), target)
    sweep_all(source.client)
    for kind in (SERVICE_ACCOUNT, ROLE_BINDING):
        assert [name_of(item) for item in source.client.list(kind, TEAM).items] == []
    assert source.leases() == []


def test_leases_are_swept_when_the_last_object_is_deleted(harness: Harness) -> None:
    """An object without a finalizer runs no cleanup, but its deletion triggers a sweep before the periodic one."""
    for kind, name in OBJECTS:
        harness.provisioned(kind, name)
    add_lock_lease_and_plan_key(Case(harness, "TerraformMachine"))
    with RunningManager(harness.manager_client) as manager:
        caches = Caches(main=manager.cache, variables=manager.cache)
        manager.add(emptied_namespace_controller(harness.env, caches))
        manager.start()
        for kind, name in reversed(OBJECTS):
            assert harness.leases()
            harness.patch(kind, name, {"metadata": {"finalizers": None}})
            harness.delete(kind, name)
        eventually(lambda: not harness.leases() and not harness.client.list(SERVICE_ACCOUNT, TEAM).items)


def test_move_waits_for_an_apply_that_starts_between_its_list_and_its_pause(
    source: Harness, target: Harness
) -> None:
    mover = Mover(source)
    source.patch("TerraformCluster", "prod", {"spec": {"source": {"image": "example.com/modules/x:v2"}}})
    source.settle("TerraformCluster", "prod")
    job = source.running_job("prod")
    mover.pause()
    settle_all(source)
    assert mover.blocking() == ["prod"]

    source.finish_job(job)
    source.settle("TerraformCluster", "prod")
    assert source.status_and_reason("TerraformCluster", "prod", "ApplyJobSucceeded") == "True/ApplySucceeded"
    finish_move(mover, target)
    assert target.status_and_reason("TerraformCluster", "prod", "Ready") == "True/Ready"
    assert target.get("TerraformCluster", "prod")["status"]["observedStateSerial"] == 2
    assert target.jobs("prod", op="apply") == []


def test_move_waits_for_a_drain(source: Harness) -> None:
    source.client.patch(MACHINE, "m1", {"metadata": {"finalizers": ["machine.cluster.x-k8s.io"]}}, TEAM)
    source.client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    assert start_move(source).blocking() == ["m1", "prod"]


@pytest.mark.parametrize("manager_sees_the_pause", [True, False])
def test_objects_block_the_next_move_after_a_move_to_a_directory(
    source: Harness, manager_sees_the_pause: bool
) -> None:
    """`toDirectory` pauses the Cluster, but does not wait. The files may therefore have the annotation."""
    mover = Mover(source)
    mover.pause()
    if manager_sees_the_pause:
        settle_all(source)
    files = mover.read()
    mover.unpause(source)
    settle_all(source)
    assert Mover(source).blocking() == ["m1", "p1", "prod"]

    with Harness() as target:
        mover.create(target, files)
        settle_all(target)
        mover.unpause(target)
        settle_all(target)
        for kind, name in OBJECTS:
            assert target.status_and_reason(kind, name, "Ready") == "True/Ready"
            assert target.jobs(name, op="apply") == []
        assert Mover(target).blocking() == ["m1", "p1", "prod"]
        assert start_move(target).blocking() == []


@pytest.mark.parametrize(("kind", "name"), OBJECTS)
def test_unpausing_after_a_move_deleted_only_the_object_does_not_destroy(
    source: Harness, kind: str, name: str
) -> None:
    """The move has stopped before it removed the finalizer and the owner."""
    mover = start_move(source)
    mover.start_deletion(KINDS[kind], name)
    source.settle(kind, name)
    mover.unpause(source)
    source.settle(kind, name)
    assert source.jobs(name, op="destroy") == []
    assert "an unfinished clusterctl move" in source.condition(kind, name, "Paused")["message"]


@pytest.mark.acceptance("TN16")
@pytest.mark.parametrize(("kind", "name"), OBJECTS)
def test_moved_object_is_held_if_its_namespace_is_deleted_before_its_first_reconcile(
    source: Harness, target: Harness, kind: str, name: str
) -> None:
    """The applied-as annotation survives the loss of all Secrets, so running infrastructure is not forgotten."""
    transfer(start_move(source), target)
    assert "initialization" not in target.get(kind, name).get("status", {})
    target.client.patch(CLUSTER, "prod", {"spec": {"paused": False}}, TEAM)
    target.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    for other, other_name in OBJECTS:
        if other != kind:
            target.patch(other, other_name, {"metadata": {"finalizers": None}})
    target.step()
    for secret in target.client.list(SECRET, TEAM):
        discard(target.client, TEAM, name_of(secret))
    target.settle(kind, name)
    assert target.status_and_reason(kind, name, "StateReadable") == "False/StateLost"
    assert "captf.io/applied-as" in target.condition(kind, name, "StateReadable")["message"]
    target.annotate(kind, name, applied_as=None)
    target.settle(kind, name)
    assert target.released(kind, name)


def test_missing_state_after_a_move_is_reported_as_lost_and_not_applied_again(
    source: Harness, target: Harness
) -> None:
    mover = start_move(source)
    transfer(mover, target)
    for secret in target.state_secrets("TerraformMachine", "m1"):
        discard(target.client, TEAM, name_of(secret))
    mover.unpause(target)
    settle_all(target)
    assert target.status_and_reason("TerraformMachine", "m1", "StateReadable") == "False/StateLost"
    assert target.jobs("m1") == []


# A move that skips CAPTF's kinds: clusterctl force-deletes their owners, and the garbage collector deletes them


def test_object_left_behind_by_a_move_is_held_and_lists_every_recovery_option(
    case: Case, captf: CommandLine
) -> None:
    run_steps(
        case,
        given.left_behind_by_move,
        reconcile.requeues(delays.POLL),
        check.condition("Paused", "True", "LeftBehind"),
    )
    assert "was deleted while the Cluster was paused" in case.message("Paused")
    run_steps(
        case,
        check.message_starts_with("Deleting", "Deletion is held:"),
        check.offers_retain("Deleting"),
    )
    assert any(f"abandon-infrastructure={case.uid}" in command for command in captf.commands(case))
    run_steps(
        case,
        check.message_contains("Deleting", "captf.io/destroy-infrastructure"),
        check.event_once("LeftBehind", "Warning"),
        do.restart_manager,
        reconcile.requeues(delays.POLL),
    )
    case.annotate(destroy_infrastructure="yes")
    run_steps(case, do.settle, reconcile.requeues(delays.POLL), check.no_job("destroy"))
    case.annotate(destroy_infrastructure=case.uid)
    case.settle()
    assert case.job("destroy")


@scenarios(
    Scenario(given.left_behind_by_move, do.set_retain_policy, reconcile.retains),
    Scenario(given.left_behind_by_move, do.abandon, reconcile.abandons),
    Scenario(
        given.provisioned,
        do.pause_cluster,
        do.delete_owners,
        do.wait(seconds=30),
        do.restart_manager,
        do.settle,
        reconcile.requeues(delays.POLL, "LeftBehind"),
        check.no_job("destroy"),
    ),
    Scenario(
        given.provisioned,
        do.settle,
        do.delete_owners,
        reconcile.starts("destroy"),
        do.wait(seconds=30),
        do.restart_manager,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.FIRST_BACKOFF),
        reconcile.starts("destroy"),
    ),
    Scenario(
        given.provisioned,
        do.pause_cluster,
        do.settle,
        do.delete,
        do.settle,
        reconcile.does_not_requeue(),
        do.unpause_cluster,
        reconcile.does_not_requeue(),
        reconcile.starts("destroy"),
    ),
)
def test_destroy_is_held_only_if_the_owners_were_deleted_while_paused(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


EXTERNALLY_MANAGED_DURING_A_CHECK = Scenario(
    given.provisioned, do.wait_for_drift_check, do.settle, do.mark_externally_managed
)


def test_externally_managed_object_that_a_move_left_behind_is_retained(case: Case) -> None:
    run_steps(
        case,
        EXTERNALLY_MANAGED_DURING_A_CHECK,
        do.pause_cluster,
        do.reconcile_once,
        do.delete_owners,
        reconcile.requeues(delays.BLOCKED),
        check.condition("Paused", "True", "LeftBehind"),
        do.succeed_job,
        reconcile.releases_external,
    )


@scenarios(Scenario(do.delete), Scenario(do.delete_owners))
def test_requested_deletion_continues_after_external_management(case: Case, scenario: Scenario) -> None:
    run_steps(
        case,
        EXTERNALLY_MANAGED_DURING_A_CHECK,
        do.restart_manager,
        do.reconcile_once,
        scenario,
        reconcile.requeues(delays.BLOCKED),
        do.succeed_job,
        do.unmark_externally_managed,
        do.settle,
    )
    assert case.job("destroy")


def stall_cluster_watch(case: Case) -> None:
    case.harness.cache.lag({"Cluster": 3600})


def stall_all_owner_watches(case: Case) -> None:
    case.harness.cache.lag(dict.fromkeys(["Cluster", "Machine", "MachinePool"], 3600))


def resume_watches(case: Case) -> None:
    case.harness.cache.lag({})


def delete_owner_and_collect_garbage(case: Case) -> None:
    run_steps(case, do.delete_owner, do.collect_garbage)


@pytest.mark.parametrize("stall", [stall_cluster_watch, stall_all_owner_watches])
@pytest.mark.parametrize("move", [do.delete_owners, delete_owner_and_collect_garbage])
def test_hand_over_during_a_stalled_watch_is_held(case: Case, stall: Step, move: Step) -> None:
    run_steps(case, given.provisioned, do.settle, stall, do.pause_cluster, move)
    for _ in range(4):
        run_steps(case, do.reconcile_once, do.wait(seconds=5))
    if case.harness.exists(CLUSTER, case.cluster):
        do.delete_cluster(case)
    run_steps(case, resume_watches, do.settle, check.no_job("destroy"))
    run_steps(case, check.condition("Paused", "True", "LeftBehind"))


def test_deletion_of_a_cluster_that_the_watch_reports_a_moment_later_is_not_held(case: Case) -> None:
    run_steps(case, given.provisioned, do.settle, stall_cluster_watch, do.delete_owners)
    run_steps(
        case,
        reconcile.requeues(delays.LAG),
        resume_watches,
        do.wait(seconds=5),
        reconcile.starts("destroy"),
    )


def test_no_job_starts_while_only_the_cache_has_the_cluster(member_case: Case) -> None:
    run_steps(member_case, given.provisioned, do.settle, stall_cluster_watch, do.delete_cluster, do.delete)
    run_steps(member_case, reconcile.requeues(delays.LAG), resume_watches, reconcile.starts("destroy"))


def test_pause_is_remembered_between_owner_deletion_and_garbage_collection(cluster_case: Case) -> None:
    run_steps(
        cluster_case,
        given.provisioned,
        do.pause_cluster,
        do.settle,
        do.delete_cluster,
        do.settle,
        check.condition("Paused", "True", "Paused"),
    )
    run_steps(
        cluster_case,
        do.collect_garbage,
        do.settle,
        reconcile.requeues(delays.POLL, "LeftBehind"),
        check.no_job("destroy"),
    )


def test_unpausing_the_cluster_after_a_partial_move_does_not_destroy(machine_case: Case) -> None:
    """To retry a move, the user must unpause the source, which still has the Cluster but not the Machine."""
    run_steps(
        machine_case,
        given.provisioned,
        do.pause_cluster,
        do.delete_owner,
        do.collect_garbage,
        do.settle,
        reconcile.does_not_requeue(),
        check.message_contains("Deleting", "unpaused"),
    )
    run_steps(
        machine_case, do.unpause_cluster, do.settle, reconcile.requeues(delays.POLL), check.no_job("destroy")
    )


def test_moved_object_waits_for_its_state(case: Case) -> None:
    """clusterctl creates an object before the Secrets that it owns, and pauses only a Cluster that it moves."""
    case.add()
    marks = {
        "labels": {"clusterctl.cluster.x-k8s.io/move-hierarchy": ""},
        "annotations": {APPLIED_AS: case.suffix},
    }
    case.patch({"metadata": marks})
    case.settle()
    assert (case.jobs("apply"), case.status_and_reason("StateReadable")) == ([], "False/StateLost")
