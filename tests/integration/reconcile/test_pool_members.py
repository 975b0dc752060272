"""MachinePool Machines: an instance is destroyed only after the drain of its Machine, and then replaced."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM, Harness
from tests.support.pool_machines import MEMBER, NAME, POOL, MemberPool, pool_outputs

from captf_controllers.api import names
from captf_controllers.api.annotations import MANAGED_BY
from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_POOL
from captf_controllers.capi.node_health import has_failed_check
from captf_controllers.controllers.pool_machine import release_member
from captf_controllers.state.protection import discard
from captf_runtime.client.errors import Invalid, NamespaceTerminating
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, NAMESPACE, is_deleting, uid_of
from captf_runtime.testing.faults import Match, forbidden
from captf_runtime.testing.waiting import eventually

BUDGET = "cannot evict pod as it would violate the pod's disruption budget"


@pytest.fixture(scope="module")
def restricted() -> Iterator[Harness]:
    with Harness(shipped_role=True) as harness:
        MemberPool(harness).create()
        harness.reset()
        yield harness


@pytest.fixture
def pool(restricted: Harness) -> MemberPool:
    """Return a pool with two ready members. Its manager has only the permissions of the shipped role."""
    restricted.reset()
    return MemberPool(restricted)


def forget_member(pool: MemberPool, name: str) -> None:
    pool.client.patch(MEMBER, name, {"metadata": {"finalizers": None}}, TEAM)
    pool.delete(MEMBER, name)


def test_members_follow_the_infrastructure_machine_contract(pool: MemberPool) -> None:
    assert pool.harness.get(POOL, NAME)["status"]["infrastructureMachineKind"] == MEMBER.kind
    assert pool.members().keys() == pool.machines().keys() == pool.instances()
    for name, member in pool.members().items():
        assert member["spec"].pop("origin")["bootstrapSecret"] == f"{NAME}-bootstrap"
        assert member["spec"] == {"poolName": NAME, "providerID": f"noop:///{name}", "version": "v1.33.0"}
        assert member["status"]["initialization"] == {"provisioned": True}
        assert [(one["type"], one["status"]) for one in member["status"]["conditions"]] == [("Ready", "True")]
    assert pool.condition() == ("True/MembersReady", "2 of 2 members are ready")
    pool.settle()
    pool.harness.forget_requests()
    pool.harness.reconcile(POOL, NAME)
    assert pool.harness.requests() == []


def test_pool_without_the_field_gets_no_new_input_and_no_members(harness: Harness) -> None:
    harness.ensure_cluster()
    harness.add(POOL, NAME)
    pool = MemberPool(harness)
    pool.settle()
    assert "captf_members" not in pool.inputs()
    assert (pool.members(), pool.condition()) == ({}, ("", ""))
    assert "infrastructureMachineKind" not in harness.get(POOL, NAME)["status"]


def test_scale_in_destroys_the_instance_only_after_the_drain(pool: MemberPool) -> None:
    marked, kept = pool.members()
    pool.client.patch(
        MACHINE, marked, {"metadata": {"annotations": {"cluster.x-k8s.io/delete-machine": ""}}}, TEAM
    )
    pool.change(replicas=1)
    pool.settle()
    assert pool.terminating() == [marked]

    pool.set_conditions(marked, BUDGET, Deleting="True/DrainingNode")
    pool.delete(MEMBER, marked)  # An impatient user cannot skip the drain in this way.
    pool.settle()
    assert pool.is_idle()
    assert pool.condition() == (
        "False/MemberDraining",
        f"Waiting for Cluster API to drain Machine {marked} ({BUDGET})",
    )

    pool.finish_drain(marked)
    pool.settle()
    assert (list(pool.inputs()["captf_members"]), pool.inputs()["replicas"]) == ([kept], 1)
    pool.harness.finish_job(pool.harness.running_job(NAME), "failed")
    pool.set_conditions(marked, Deleting="True/InternalError")
    pool.settle()
    assert pool.condition()[0] == "False/MemberDestroying"
    assert marked in pool.members(), "the Machine must outlive its instance"

    pool.harness.advance(120)
    pool.settle()
    pool.finish_apply()
    assert pool.instances() == pool.members().keys() == {kept}
    pool.remove_machine(marked)
    pool.settle()
    assert pool.condition()[0] == "True/MembersReady"
    assert pool.harness.events.reasons(NAME).count("MachineDeleted") == 1


@pytest.mark.parametrize("cause", ["user", "health check"])
def test_deleted_machine_gets_a_new_instance(pool: MemberPool, cause: str) -> None:
    lost, kept = pool.members()
    if cause == "user":
        pool.delete(MACHINE, lost)
    else:
        pool.set_conditions(lost, HealthCheckSucceeded="False/UnhealthyNode")
        pool.settle()
        assert pool.terminating() == [], "the MachineHealthCheck has not allowed the remediation"
        pool.set_conditions(
            lost, HealthCheckSucceeded="False/UnhealthyNode", OwnerRemediated="False/WaitingForRemediation"
        )
    pool.converge()
    (new,) = pool.instances() - {lost, kept}
    assert pool.instances() == {lost, kept, new}
    pool.finish_drain(lost)
    pool.converge()
    assert pool.instances() == pool.members().keys() == {kept, new}


@pytest.mark.parametrize("cause", ["user", "health check"])
def test_replacement_does_not_create_a_lost_instance_again(pool: MemberPool, cause: str) -> None:
    lost, kept = pool.members()
    pool.lose_instance(lost)
    pool.settle()
    (ready,) = pool.members()[lost]["status"]["conditions"]
    assert (ready["status"], ready["reason"], pool.terminating()) == ("False", "InstanceTerminated", [])
    if cause == "user":
        pool.delete(MACHINE, lost)
    else:
        pool.set_conditions(lost, HealthCheckSucceeded="False/Unhealthy", OwnerRemediated="False/Waiting")
    pool.converge()
    assert (len(pool.instances()), pool.instances() & {lost, kept}) == (2, {kept})
    assert (pool.members().keys(), pool.terminating()) == (pool.instances(), [lost])


def test_new_version_replaces_one_member_at_a_time(pool: MemberPool) -> None:
    old = pool.instances()
    pool.change(template={"spec": {"version": "v1.34.0"}})
    for done in (0, 1):
        pool.settle()
        versions = sorted(one["kubernetes_version"] for one in pool.inputs()["captf_members"].values())
        assert versions == ["v1.33.0"] * (2 - done) + ["v1.34.0"] * (1 + done)
        pool.create_machines()
        pool.finish_apply()
        assert pool.terminating() == [], "the new member has no Ready Node yet"
        for name in pool.instances() - old:
            pool.set_conditions(name, NodeReady="True/NodeReady")
        pool.settle()
        (outdated,) = pool.terminating()
        assert outdated in old
        pool.finish_drain(outdated)
        pool.settle()
        pool.finish_apply()
        pool.remove_machine(outdated)
    assert (len(pool.instances()), pool.instances() & old) == (2, set())
    assert pool.is_idle()


def test_scale_in_waits_for_a_member_that_has_no_machine(pool: MemberPool) -> None:
    pool.change(replicas=3)
    pool.settle()
    pool.finish_apply()
    (new,) = pool.members().keys() - pool.machines()
    pool.change(replicas=2)
    pool.settle()
    assert (pool.is_idle(), pool.terminating()) == (True, [])
    assert f"Waiting for Cluster API to create Machine {new}" in pool.condition()[1]
    pool.create_machines()
    pool.settle()
    assert pool.terminating() == [new]


def test_member_of_a_blocked_and_reverted_change_is_released(pool: MemberPool) -> None:
    before = pool.instances()
    pool.harness.patch(POOL, NAME, {"spec": {"jobs": {"env": [{"name": "REGION", "value": "north"}]}}})
    pool.change(replicas=3)
    pool.settle()
    pool.create_machines()
    pool.harness.advance(1)
    plan = {"hash": "p2:" + "1" * 64, "create": 3, "missing": 2}
    job = pool.harness.running_job(NAME, op="apply")
    verification = {"stop": "settings"}
    pool.harness.finish_job(job, "blocked", plan=plan, steps=("init", "plan"), verification=verification)
    pool.settle()
    pool.harness.finish_job(pool.harness.running_job(NAME, op="refresh"))
    pool.settle()
    assert pool.condition("ApplyJobSucceeded")[0] == "False/DestructivePlanBlocked"

    pool.change(replicas=2)
    pool.settle()
    pool.finish_drain(*pool.terminating())
    pool.harness.patch(POOL, NAME, {"spec": {"jobs": None}})
    pool.settle()
    assert not pool.is_idle(), "the inputs equal the applied ones, but the member waits for an apply"
    pool.finish_apply()
    assert (pool.members().keys(), pool.is_idle()) == (before, True)


def test_lagging_cache_creates_no_extra_member(pool: MemberPool) -> None:
    pool.harness.cache.lag({MEMBER.kind: 600, MACHINE.kind: 600})
    pool.change(replicas=3)
    pool.converge()
    assert len(pool.members()) == len(pool.instances()) == 3


def test_update_of_a_machine_lists_no_members(pool: MemberPool) -> None:
    member = max(pool.members())
    pool.harness.forget_requests()
    pool.set_conditions(member, NodeReady="False/NodeNotReady")
    pool.settle()
    assert f"Waiting for the Node of Machine {member}" in pool.condition()[1]
    resources = {one.resource for one in pool.harness.requests() if one.verb == "list"}
    assert resources.isdisjoint({MACHINE.plural, MEMBER.plural})


def test_member_that_is_unhealthy_only_in_the_cache_is_kept(pool: MemberPool) -> None:
    member = max(pool.members())
    pool.set_conditions(member, HealthCheckSucceeded="False/Unhealthy", OwnerRemediated="False/Waiting")
    pool.harness.cache.lag({MACHINE.kind: 600})
    pool.set_conditions(member, NodeReady="True/NodeReady", HealthCheckSucceeded="True/Healthy")
    assert has_failed_check(pool.harness.cache.get(MACHINE, member, TEAM))
    pool.settle()
    assert (pool.terminating(), len(pool.members())) == ([], 2)


def test_destroy_waits_for_a_machine_that_is_not_cached(pool: MemberPool) -> None:
    pool.harness.cache.lag({MACHINE.kind: 600})
    cached = set(pool.machines())
    pool.change(replicas=3)
    pool.converge()
    pool.harness.delete(POOL, NAME)
    pool.settle()
    assert len(pool.terminating()) == 3
    for name in cached:
        pool.finish_drain(name)
    pool.settle()
    assert (pool.is_idle(), pool.condition("ApplyJobSucceeded")[0]) == (True, "Unknown/WaitingForDrain")


def test_size_annotations_are_left_to_the_cluster_autoscaler(pool: MemberPool) -> None:
    prefix = "cluster.x-k8s.io/cluster-api-autoscaler-node-group"
    sizes = {f"{prefix}-min-size": "1", f"{prefix}-max-size": "5"}
    pool.client.patch(MACHINE_POOL, NAME, {"metadata": {"annotations": sizes}, "spec": {"replicas": 3}}, TEAM)
    pool.settle()
    assert (pool.inputs()["autoscaling"]["enabled"], pool.inputs()["replicas"]) == (False, 3)
    stored = pool.client.get(MACHINE_POOL, NAME, TEAM)
    assert (stored["spec"]["replicas"], stored["metadata"]["annotations"]) == (3, sizes)


def test_wrong_member_names_in_the_outputs_add_no_members(pool: MemberPool) -> None:
    pool.change(replicas=3)
    pool.settle()
    pool.create_machines()
    pool.finish_apply(member="something-else")
    assert (len(pool.members()), pool.is_idle(), pool.terminating()) == (3, True, [])
    assert "to list an instance with member" in pool.condition()[1]


def test_rejected_request_is_reported_and_does_not_stop_applies(pool: MemberPool) -> None:
    before = pool.instances()
    pool.harness.server.faults.add(Match(verb="create", resource=MEMBER.plural), forbidden("exceeded quota"))
    forget_member(pool, min(before))
    pool.harness.patch(POOL, NAME, {"spec": {"variables": {"size": "large"}}})
    pool.settle()
    assert pool.condition()[0] == "False/MemberUpdateFailed"
    assert pool.inputs()["captf_members"].keys() == before


# Deletions that are no request to destroy


@pytest.mark.parametrize("lost", ["deleted", "removed", "removed with the inputs Secrets"])
def test_lost_member_objects_are_created_again(pool: MemberPool, lost: str) -> None:
    before = {name: uid_of(member) for name, member in pool.members().items()}
    for name in before:
        if lost == "deleted":
            pool.delete(MEMBER, name)
        else:
            forget_member(pool, name)
    if lost.endswith("Secrets"):
        for secret in (names.applied_inputs_secret, names.durable_inputs_secret):
            discard(pool.client, TEAM, secret(POOL, NAME))
    pool.settle()
    assert pool.members().keys() == before.keys()
    assert not {uid_of(member) for member in pool.members().values()} & set(before.values())
    assert (pool.is_idle(), pool.terminating()) == (True, [])


def test_partly_restored_members_are_not_taken_for_all_members(pool: MemberPool) -> None:
    forget_member(pool, min(pool.members()))
    for secret in (names.applied_inputs_secret, names.durable_inputs_secret):
        discard(pool.client, TEAM, secret(POOL, NAME))
    pool.harness.write_state(POOL, NAME, outputs={})
    pool.settle()
    assert (pool.condition()[0], len(pool.members())) == ("Unknown/MembersUnknown", 1)
    assert pool.harness.get(POOL, NAME)["status"].get("activeJob", {}).get("operation") != "apply"


@pytest.mark.parametrize("source", ["member objects", "outputs"])
def test_settings_of_restored_members_are_not_guessed(harness: Harness, source: str) -> None:
    pool = MemberPool(harness)
    harness.ensure_cluster()
    harness.add(POOL, NAME, machinePoolMachines=True)
    pool.change(replicas=2, failureDomains=["a"], template={"spec": {"version": "v1.33.0"}})
    pool.converge()
    backup = pool.members()
    for name in backup:
        forget_member(pool, name)
    for secret in (names.applied_inputs_secret, names.durable_inputs_secret):
        discard(pool.client, TEAM, secret(POOL, NAME))
    pool.change(template={"spec": {"version": "v1.34.0"}})
    pool.settle()
    assert (pool.condition()[0], pool.members(), pool.is_idle()) == ("Unknown/MembersUnknown", {}, True)
    assert f"version and failure domain of member {min(backup)} and 1 more" in pool.condition()[1]

    if source == "outputs":
        outputs = pool_outputs(backup, failure_domain="a", kubernetes_version="v1.33.0")
        harness.write_state(POOL, NAME, outputs=outputs)
    else:
        for name, member in backup.items():
            metadata = {"name": name, "labels": member["metadata"]["labels"]}
            pool.client.create(MEMBER, {"metadata": metadata, "spec": member["spec"]}, TEAM)
    pool.settle()
    applied = {"failure_domain": "a", "kubernetes_version": "v1.33.0"}
    assert [pool.inputs()["captf_members"][name] for name in backup] == [applied] * 2


def test_paused_pool_changes_no_member(pool: MemberPool) -> None:
    pool.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    pool.change(replicas=0)
    forget_member(pool, min(pool.members()))  # `clusterctl move` removes the finalizer and then the object.
    pool.settle()
    assert (len(pool.members()), pool.terminating(), pool.is_idle()) == (1, [], True)


def test_pause_that_is_not_cached_yet_deletes_no_machine(pool: MemberPool) -> None:
    pool.harness.cache.lag({CLUSTER.kind: 600})
    pool.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    pool.change(replicas=0)
    pool.settle()
    assert pool.terminating() == []


@pytest.mark.parametrize("choice", ["destroy", "keep"])
def test_machine_that_is_collected_after_a_restore_keeps_its_instance(pool: MemberPool, choice: str) -> None:
    before = pool.instances()
    name = min(before)
    pool.client.patch(MEMBER, name, {"status": None}, TEAM, subresource="status")
    pool.delete(MACHINE, name)
    pool.finish_drain(name)
    pool.settle()
    reason, message = pool.condition()
    assert (reason, pool.is_idle(), pool.members().keys()) == ("False/MemberDeletionHeld", True, before)
    uid = uid_of(pool.members()[name])
    assert f"captf.io/destroy-infrastructure={uid}" in message
    if choice == "destroy":
        pool.client.patch(
            MEMBER, name, {"metadata": {"annotations": {"captf.io/destroy-infrastructure": uid}}}, TEAM
        )
        pool.converge()
        assert (len(pool.instances()), name in pool.instances()) == (2, False)
        return
    pool.client.patch(MEMBER, name, {"metadata": {"finalizers": None}}, TEAM)
    pool.settle()
    pool.remove_machine(name)
    pool.settle()
    pool.create_machines()
    pool.settle()
    assert (pool.machines().keys(), pool.terminating(), pool.is_idle()) == (before, [], True)


def test_foreground_deletion_of_the_machine_pool_starts_no_apply(pool: MemberPool) -> None:
    pool.client.patch(
        MACHINE_POOL, NAME, {"metadata": {"finalizers": ["machinepool.cluster.x-k8s.io"]}}, TEAM
    )
    pool.delete(MACHINE_POOL, NAME)
    for name in pool.instances():
        pool.delete(MACHINE, name)
        pool.finish_drain(name)
    pool.settle()
    assert (pool.is_idle(), len(pool.members())) == (True, 2)


def test_lost_state_stops_changes_of_the_members(pool: MemberPool) -> None:
    discard(pool.client, TEAM, names.state_secret(names.state_suffix(TEAM, POOL, NAME)))
    pool.change(replicas=1)
    pool.settle()
    assert (pool.condition()[0], pool.terminating()) == ("Unknown/MembersUnknown", [])


# Deletion of the pool


def test_pool_is_destroyed_after_all_members_are_drained(pool: MemberPool) -> None:
    first, second = pool.members()
    pool.harness.delete(POOL, NAME)
    pool.settle()
    assert pool.terminating() == [first, second]
    pool.finish_drain(first)
    pool.set_conditions(second, BUDGET, Deleting="True/DrainingNode")
    pool.settle()
    reason, message = pool.condition("ApplyJobSucceeded")
    assert (reason, pool.is_idle()) == ("Unknown/WaitingForDrain", True)
    assert message.startswith(f"Waiting for Cluster API to drain Machine {second} ({BUDGET}).")

    pool.finish_drain(second)
    pool.settle()
    assert pool.inputs()["captf_members"].keys() == {first, second}
    assert not any(
        release_member(pool.client, pool.harness.cache, member) for member in pool.members().values()
    )
    pool.harness.finish_job(pool.harness.running_job(NAME, op="destroy"))
    pool.settle()
    assert all(release_member(pool.client, pool.harness.cache, member) for member in pool.members().values())
    assert (pool.harness.find(POOL, NAME), pool.members()) == (None, {})


@pytest.mark.parametrize("is_cache_stale", [False, True])
def test_pool_is_read_only_if_the_cache_would_release_its_member(
    pool: MemberPool, is_cache_stale: bool
) -> None:
    harness = pool.harness
    if is_cache_stale:
        harness.patch(POOL, NAME, {"metadata": {"annotations": {MANAGED_BY: "other"}}})
        harness.cache.lag({POOL: 600})
        harness.patch(POOL, NAME, {"metadata": {"annotations": {MANAGED_BY: None}}})
    name = min(pool.members())
    pool.delete(MEMBER, name)
    member = pool.members()[name]
    harness.forget_requests()
    assert not release_member(pool.client, harness.cache, member)
    reads = harness.server.requests.select(verb="get", resource="terraformmachinepools")
    assert len(reads) == (1 if is_cache_stale else 0)


def request_abandon(pool: MemberPool) -> None:
    annotations = {"captf.io/abandon-infrastructure": uid_of(pool.harness.get(POOL, NAME))}
    pool.harness.patch(POOL, NAME, {"metadata": {"annotations": annotations}})


def test_pool_whose_drain_is_blocked_can_be_abandoned(harness: Harness, captf: CommandLine) -> None:
    pool = MemberPool(harness)
    pool.create()
    harness.delete(POOL, NAME)
    for offered in (False, True):
        pool.settle()
        assert ("abandon" in pool.condition("ApplyJobSucceeded")[1]) == offered
        assert ("captf abandon" in captf.run("why", f"tfmp/{NAME}").text) == offered
        harness.advance(15 * 60)
    request_abandon(pool)
    pool.settle()
    assert harness.find(POOL, NAME) is None
    (event,) = harness.events.of("InfrastructureAbandoned")
    assert "the drain of its members is blocked" in event["note"]


def test_pool_whose_drain_finishes_is_destroyed_despite_an_abandon(pool: MemberPool) -> None:
    request_abandon(pool)
    pool.harness.delete(POOL, NAME)
    pool.harness.advance(3600)  # The time before the drain does not count.
    pool.settle()
    pool.harness.advance(14 * 60)
    pool.settle()
    assert "The abandon takes effect if a drain lasts 15 minutes" in pool.condition("ApplyJobSucceeded")[1]
    for name in pool.terminating():
        pool.finish_drain(name)
    pool.settle()
    assert pool.harness.running_job(NAME, op="destroy")


def test_retained_pool_drains_nothing_and_is_adopted_with_its_members(pool: MemberPool) -> None:
    before = pool.instances()
    pool.harness.patch(POOL, NAME, {"spec": {"deletionPolicy": "Retain"}})
    pool.harness.delete(POOL, NAME)
    pool.settle()
    assert (pool.harness.find(POOL, NAME), pool.terminating()) == (None, [])
    pool.harness.step()
    assert all(release_member(pool.client, pool.harness.cache, member) for member in pool.members().values())
    pool.harness.add(POOL, NAME, machinePoolMachines=True, adoptRetainedState=True)
    pool.settle()
    pool.settle()
    assert (pool.members().keys(), pool.is_idle(), pool.terminating()) == (before, True, [])
    assert not any(map(is_deleting, pool.members().values()))


def test_adopted_members_outlast_the_startup_timeout_until_their_nodes_return(pool: MemberPool) -> None:
    """Cluster API deletes the Nodes with the Machines, and a running kubelet does not register again."""
    restarted, waiting = before = sorted(pool.instances())
    pool.retain()
    pool.harness.add(POOL, NAME, machinePoolMachines=True, adoptRetainedState=True)
    pool.change(replicas=2, template={"spec": {"version": "v1.33.0"}})
    pool.settle()
    pool.settle()
    pool.create_machines()
    failed = {"HealthCheckSucceeded": "False/NodeStartupTimeout", "OwnerRemediated": "False/Waiting"}
    for name in before:
        pool.set_conditions(name, **failed)
    pool.settle()
    assert (sorted(pool.members()), pool.terminating()) == (before, [])
    assert pool.condition()[1].count("Restart its kubelet") == 2

    pool.join(restarted)
    pool.set_conditions(restarted, NodeReady="True/NodeReady", **failed)
    pool.settle()
    assert pool.terminating() == [], "the health check reports the recovery later"
    pool.set_conditions(restarted, NodeReady="True/NodeReady", HealthCheckSucceeded="True/Healthy")
    pool.settle()
    pool.set_conditions(restarted, NodeReady="Unknown/NodeReadyUnknown", **failed)
    pool.settle()
    assert (pool.terminating(), waiting in pool.members()) == ([restarted], True)


@pytest.mark.parametrize("had_machines", [False, True])
def test_adoption_does_not_convert_a_pool(harness: Harness, had_machines: bool) -> None:
    pool = MemberPool(harness)
    if had_machines:
        pool.create()
    else:
        harness.provisioned(POOL, NAME)
    harness.patch(POOL, NAME, {"spec": {"deletionPolicy": "Retain"}})
    harness.delete(POOL, NAME)
    pool.settle()
    members = pool.members().keys()
    harness.add(POOL, NAME, machinePoolMachines=not had_machines, adoptRetainedState=True)
    pool.settle()
    pool.settle()
    assert harness.get(POOL, NAME)["status"].get("activeJob", {}).get("operation") != "apply"
    assert pool.members().keys() <= members
    reason, message = pool.condition("DependenciesReady")
    assert reason == "False/MembersUnknown"
    assert f"spec.machinePoolMachines: {str(had_machines).lower()}" in message


def test_terminating_namespace_reports_the_rescue_instead_of_a_drain(pool: MemberPool) -> None:
    pool.delete(NAMESPACE, TEAM)
    pool.harness.delete(POOL, NAME)
    with pytest.raises(NamespaceTerminating):
        pool.settle()
    assert "captf rescue" in pool.condition("Deleting")[1]


# The command line and the API server


def test_why_explains_a_member_and_its_pool(harness: Harness, captf: CommandLine) -> None:
    pool = MemberPool(harness)
    pool.create()
    broken, working = pool.members()
    pool.set_conditions(broken, "the disk is full", NodeReady="False/NodeNotReady")
    pool.settle()
    report = captf.run("why", "machine", broken, "-o", "json").json
    first = report["findings"][0]
    assert (report["kind"], report["name"], first["title"]) == (POOL, NAME, f"member {broken} is not ready")
    assert "the disk is full" in first["message"]
    assert f"member {working}" not in captf.run("why", "machine", working).text
    pool.delete(MACHINE, working)
    assert f"member {working} is being removed" in captf.run("why", "machine", working).text
    assert f"specify machinepool {NAME}" in captf.run("retain", "machine", broken, "--yes").text


def test_why_shows_outdated_members_and_the_progress_of_their_rollout(
    harness: Harness, captf: CommandLine
) -> None:
    pool = MemberPool(harness)
    pool.create()
    pool.edit(variables={"os": "new"})
    pool.converge()
    report = captf.run("why", f"tfmp/{NAME}", "-o", "json").json
    assert report["healthy"]
    assert "has changed since the creation of 2 members" in report["notes"][0]
    pool.edit(rolloutStrategy="RollingUpdate")
    pool.settle()
    assert (
        captf.run("why", f"tfmp/{NAME}").text.count("Rolling out a new module configuration: 2 members") == 1
    )


def test_why_names_the_blocked_drain(harness: Harness, captf: CommandLine) -> None:
    pool = MemberPool(harness)
    pool.create()
    pool.change(replicas=1)
    pool.settle()
    pool.set_conditions(*pool.terminating(), BUDGET, Deleting="True/DrainingNode")
    for code in ("MemberDraining", "WaitingForDrain"):
        pool.settle()
        finding = captf.run("why", f"tfmp/{NAME}", "-o", "json").json["findings"][0]
        assert (finding["code"], BUDGET in finding["message"]) == (code, True)
        harness.delete(POOL, NAME)


@pytest.mark.real_apiserver
def test_scale_in_and_deletion_of_the_machine_crd_on_a_real_api_server(harness: Harness) -> None:
    pool = MemberPool(harness)
    pool.create()
    with pytest.raises(Invalid, match=r"spec\.machinePoolMachines is immutable"):
        harness.patch(POOL, NAME, {"spec": {"machinePoolMachines": None}})
    pool.change(replicas=1)
    pool.settle()
    pool.finish_drain(*pool.terminating())
    pool.converge()
    assert len(pool.instances()) == len(pool.members()) == 1

    (kept,) = pool.instances()
    pool.delete(CUSTOM_RESOURCE_DEFINITION, MACHINE.resource)
    eventually(lambda: kept in pool.terminating())
    pool.finish_drain(kept)
    pool.settle()
    assert (pool.is_idle(), list(pool.members())) == (True, [kept])
    assert f"the CRD {MACHINE.resource} is terminating" in pool.condition()[1]
