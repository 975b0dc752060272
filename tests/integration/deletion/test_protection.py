"""State, backups, inputs and credentials survive premature deletions and label changes."""

from __future__ import annotations

from contextlib import suppress
from itertools import count

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from tests.chaos.profile import lags
from tests.support import state_secrets
from tests.support.command_line import CommandLine, CommandResult
from tests.support.deletion_case import KINDS, Case, credentials_of
from tests.support.environment import IDENTITY, OPERATOR, OUTPUTS, TEAM, Crash, Harness
from tests.support.examples import examples
from tests.support.owned_objects import protected_secrets
from tests.support.situations import DELETIONS
from tests.support.steps import do, run_steps

from captf_controllers.api import names
from captf_controllers.api.annotations import MANAGED_BY
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.labels import OWNER_KIND
from captf_controllers.cli.rescue import Rescue
from captf_controllers.identity.reconciler import IdentityReconciler
from captf_controllers.rbac.sweep import sweep_all
from captf_controllers.state.backups import list_backups
from captf_runtime.client.errors import Conflict, NamespaceTerminating
from captf_runtime.controller import Request
from captf_runtime.objects import NAMESPACE, SECRET, Object, finalizers_of, labels_of, name_of

LABELS = sorted({*names.backend_labels(""), *names.state_labels("", "", "")})


def content(case: Case) -> dict[str, Object]:
    return {name: secret["data"] for name, secret in protected_secrets(case).items()}


def delete(harness: Harness, name: str, namespace: str = TEAM) -> None:
    harness.client.delete(SECRET, name, namespace, propagation_policy="Background")


@settings(
    max_examples=examples(25), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@example(kind="TerraformCluster", accidents=["namespace", "Orphan"], labels={OWNER_KIND: None}, late={})
@given(
    kind=st.sampled_from(sorted(KINDS)),
    accidents=st.lists(st.sampled_from(["namespace", "Foreground", "Orphan", "secrets"]), unique=True),
    labels=st.dictionaries(st.sampled_from(LABELS), st.sampled_from([None, "other"]), max_size=2),
    late=lags,
)
def test_secrets_that_a_destroy_needs_survive_accidental_deletions_and_label_changes(
    harness: Harness, kind: str, accidents: list[str], labels: dict[str, str | None], late: dict[str, int]
) -> None:
    fresh, case = harness.checkpoint(), Case(harness, kind)
    try:
        case.provision()
        before, (state,) = content(case), case.states()
        harness.cache.lag(late)
        harness.client.patch(SECRET, name_of(state), {"metadata": {"labels": labels}}, TEAM)
        for accident in accidents:
            if accident == "namespace":
                harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
            elif accident == "secrets":
                for name in before:
                    delete(harness, name)
            else:
                case.delete(keep=False, policy=accident)
            harness.step()
        for _ in range(3):
            with suppress(Conflict, NamespaceTerminating):  # The server rejects writes based on stale reads.
                case.reconcile()
            harness.advance(4)
        harness.cache.lag({})
        case.settle()
        harness.step()
        assert content(case) == before
        assert case.status_and_reason("StateReadable") == "True/StateRead"
        assert [labels_of(item) for item in case.states()] == [labels_of(state)], "the backend finds it"
    finally:
        harness.rewind(fresh)


def test_foreground_deletion_destroys_and_leaves_nothing(case: Case) -> None:
    case.provision()
    case.delete(keep=False, policy="Foreground")
    case.harness.step()
    case.settle()
    case.end()
    case.settle()
    assert "Destroyed" in case.reasons()
    assert protected_secrets(case) == {}


def test_backup_that_is_orphaned_during_the_destroy_is_deleted(machine_case: Case) -> None:
    """A remaining backup would make a new object with this name appear to have lost its state."""
    case, harness = machine_case, machine_case.harness
    case.provision()
    case.delete(keep=False)
    case.reconcile()
    case.end()
    for name in protected_secrets(case):
        harness.client.patch(SECRET, name, {"metadata": {"ownerReferences": None}}, TEAM)
    case.settle()
    harness.step()
    assert case.released
    assert protected_secrets(case) == {}


def test_state_retained_by_a_foreground_deletion_can_be_adopted_in_another_cluster(
    machine_case: Case,
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision(deletionPolicy="Retain")
    before = content(case)
    case.delete(keep=False, policy="Foreground")
    case.remove_owner()
    harness.step()
    case.settle()
    harness.step()
    assert case.released
    assert content(case) == before
    harness.provisioned("TerraformCluster", "next")
    harness.add(case.kind, case.name, cluster="next", adoptRetainedState=True)
    case.settle()
    assert case.jobs("apply") == []
    assert labels_of(case.states()[0])["cluster.x-k8s.io/cluster-name"] == "next"


def test_secrets_of_an_earlier_release_are_protected_by_the_first_reconcile(case: Case) -> None:
    case.provision()
    for name in protected_secrets(case):
        case.harness.client.patch(SECRET, name, {"metadata": {"finalizers": None}}, TEAM)
    case.reconcile()
    assert [finalizers_of(item) for item in protected_secrets(case).values()] == [[STATE_PROTECTION]] * 4
    assert case.reasons() == []


@pytest.mark.parametrize("shrunk", [True, False])
def test_deleted_chunk_is_released_only_if_the_state_no_longer_needs_it(
    machine_case: Case, shrunk: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    payload = state_secrets.payload(state_secrets.document(outputs=OUTPUTS[case.kind]))
    part = names.state_chunk(case.suffix, 1)
    harness.write_state(case.kind, case.name, payload=payload[:50])
    harness.create(SECRET, state_secrets.secret(part, payload[50:], suffix=case.suffix), TEAM)
    case.reconcile()
    if shrunk:
        harness.write_state(case.kind, case.name, payload=payload)
    delete(harness, part)
    assert case.has_secret(part)
    case.reconcile()
    assert case.has_secret(part) != shrunk


def test_empty_state_secret_is_treated_as_no_state(case: Case) -> None:
    case.add()
    case.harness.create(
        SECRET, state_secrets.secret(names.state_secret(case.suffix), None, suffix=case.suffix), TEAM
    )
    case.settle()
    assert case.job("apply")


# Credentials


def test_destroy_uses_the_mirror_after_the_credentials_are_deleted(case: Case) -> None:
    case.provision()
    delete(case.harness, f"{IDENTITY}-credentials", OPERATOR)
    case.reconcile()
    assert case.status_and_reason("IdentityAllowed") == "False/SecretNotFound", (
        "only a destroy may use the mirror"
    )
    case.delete()
    case.reconcile()
    case.harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
    case.fail(2)
    assert len(case.jobs("destroy")) == 2


@pytest.mark.parametrize("deleted", [True, False])
def test_secret_of_an_identity_is_kept_as_long_as_it_is_used(cluster_case: Case, deleted: bool) -> None:
    case, harness = cluster_case, cluster_case.harness
    name, namespace = f"{IDENTITY}-credentials", OPERATOR
    identities = IdentityReconciler(lambda _: harness.client, harness.cache, None, harness.clock)

    def settle() -> None:
        case.settle()
        identities.reconcile(None, Request("", IDENTITY))
        sweep_all(harness.client)

    case.add(identityRef={"name": IDENTITY})
    harness.provision(case.kind, case.name)
    settle()
    if deleted:
        delete(harness, name, namespace)
        settle()
        assert "serves only deletions" in case.message("IdentityAllowed")
    case.delete(keep=False)
    settle()
    case.end()
    settle()
    left = [item for item in harness.client.list(SECRET, namespace) if name_of(item) == name]
    assert [(*finalizers_of(item), *labels_of(item)) for item in left] == ([] if deleted else [()])


# Rescue from a terminating namespace

OTHER = "other"


def delete_namespace(case: Case) -> None:
    case.harness.create(NAMESPACE, {"metadata": {"name": OTHER}})
    case.harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    case.harness.step()
    case.settle()


def rescue(harness: Harness, *more: str, to: str = OTHER) -> CommandResult:
    return CommandLine(harness, harness.server.kubeconfig()).run("rescue", TEAM, "--to", to, *more)


def test_rescue_destroys_the_infrastructure_and_unblocks_the_namespace(case: Case) -> None:
    harness = case.harness
    case.provision()
    harness.patch("TerraformCluster", case.cluster, {"spec": {"jobs": {"activeDeadlineSeconds": 1234}}})
    applied = content(case)[case.inputs_secrets[1]]
    case.settle()
    delete_namespace(case)
    assert "To destroy from another namespace, use captf rescue" in case.message("Deleting")
    assert (
        CommandLine(harness, harness.server.kubeconfig())
        .commands(case)[0]
        .endswith(f"captf rescue {TEAM} --to {TEAM}-rescue")
    )
    assert f"{case.kind} {case.name}: its infrastructure will be destroyed" in rescue(harness, "--yes").text
    harness.step()
    assert not harness.exists(NAMESPACE, TEAM, "")
    harness.settle("TerraformCluster", case.cluster, OTHER)
    harness.settle(case.kind, case.name, OTHER)
    (job,) = harness.jobs(op="destroy", namespace=OTHER)
    assert job["spec"]["activeDeadlineSeconds"] == 1234, "it still inherits"
    run_data = harness.client.get(SECRET, names.per_run_secret(name_of(job)), OTHER)["data"]
    assert {
        key: value for key, value in run_data.items() if key not in ("job-uid", "secret-name", "verify.json")
    } == applied
    (backup,) = list_backups(harness.client, OTHER, names.state_suffix(OTHER, case.kind, case.name))
    assert backup.complete
    harness.finish_job(job)
    harness.settle(case.kind, case.name, OTHER)
    assert "Destroyed" in case.reasons()


def test_rescue_announces_that_an_externally_managed_object_is_retained(case: Case) -> None:
    case.provision()
    run_steps(case, do.pause, do.mark_externally_managed, delete_namespace)
    assert f"{case.kind} {case.name}: its infrastructure keeps running" in rescue(case.harness, "--yes").text
    case.harness.settle(case.kind, case.name, OTHER)
    assert "ExternallyManagedReleased" in case.reasons()
    assert case.harness.jobs(op="destroy", namespace=OTHER) == []


def test_rescue_does_not_wait_for_the_finished_job_of_an_externally_managed_object(case: Case) -> None:
    case.provision()
    run_steps(case, do.wait_for_drift_check, do.settle)
    run_steps(case, do.mark_externally_managed, do.succeed_job, delete_namespace)
    assert case.status["activeJob"]
    assert "The deletion continues" in rescue(case.harness, "--yes").text


def test_rescue_waits_for_the_running_pod_of_an_externally_managed_object(cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    run_steps(
        case, do.wait_for_drift_check, do.settle, do.start_job_pod, do.mark_externally_managed, do.delete
    )
    case.harness.create(NAMESPACE, {"metadata": {"name": OTHER}})
    case.harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    assert "is still running: try again" in rescue(case.harness, "--yes").text


def test_rescued_copy_is_retained_even_if_its_external_management_ends(case: Case) -> None:
    harness = case.harness
    case.provision()
    run_steps(case, do.mark_externally_managed, delete_namespace)
    rescue(harness, "--yes")
    harness.patch(case.kind, case.name, {"metadata": {"annotations": {MANAGED_BY: None}}}, OTHER)
    harness.settle(case.kind, case.name, OTHER)
    assert harness.jobs(op="destroy", namespace=OTHER) == []
    assert "InfrastructureRetained" in case.reasons()


@pytest.mark.parametrize(
    ("cluster_spec", "destroyed"),
    [
        ({}, True),
        ({"deletionPolicy": "Retain"}, False),
        ({"defaults": {"deletionPolicy": "Retain"}}, False),
        ({"deletionPolicy": "Retain", "defaults": {"deletionPolicy": "Destroy"}}, True),
    ],
)
def test_rescued_member_of_an_externally_managed_cluster_keeps_its_policy(
    member_case: Case, cluster_spec: Object, destroyed: bool
) -> None:
    case, harness = member_case, member_case.harness
    case.provision()
    external = {"metadata": {"annotations": {MANAGED_BY: ""}}, "spec": cluster_spec}
    harness.patch("TerraformCluster", "prod", external)
    case.settle()
    delete_namespace(case)
    announcement = f"{case.kind} {case.name}: its infrastructure will be destroyed"
    assert (announcement in rescue(harness, "--yes").text) == destroyed
    assert harness.find("TerraformCluster", "prod", OTHER) is not None
    harness.settle(case.kind, case.name, OTHER)
    assert bool(harness.jobs(op="destroy", namespace=OTHER)) == destroyed


@pytest.mark.parametrize(
    "cluster_spec", [{"deletionPolicy": "Retain"}, {"defaults": {"deletionPolicy": "Retain"}}]
)
def test_rescue_retains_a_member_whose_controller_has_not_seen_the_policy_of_its_cluster(
    member_case: Case, cluster_spec: Object
) -> None:
    case, harness = member_case, member_case.harness
    case.provision()
    delete_namespace(case)
    harness.patch("TerraformCluster", "prod", {"spec": cluster_spec})
    assert case.status["effectiveDeletionPolicy"] == "Destroy"
    assert f"{case.kind} {case.name}: its infrastructure keeps running" in rescue(harness, "--yes").text
    harness.settle(case.kind, case.name, OTHER)
    assert harness.jobs(op="destroy", namespace=OTHER) == []
    assert "InfrastructureRetained" in case.reasons()


def test_rescue_waits_until_the_controller_has_recorded_a_finished_job(case: Case) -> None:
    harness = case.harness
    case.provision()
    run_steps(case, do.wait_for_drift_check, do.settle, do.succeed_job, do.delete)
    harness.create(NAMESPACE, {"metadata": {"name": OTHER}})
    harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    harness.step()
    assert f"{case.kind} {case.name} still has a Job: try again" in rescue(harness, "--yes").text
    case.settle()
    assert "The deletion continues" in rescue(harness, "--yes").text


def test_rescue_copies_the_local_credentials(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    harness.create(SECRET, {"metadata": {"name": "mine"}, "data": {"TOKEN": "dA=="}}, TEAM)
    case.add(identityRef={"kind": "Secret", "name": "mine"})
    harness.provision(case.kind, case.name)
    delete_namespace(case)
    harness.create(SECRET, {"metadata": {"name": "mine"}, "data": {"TOKEN": "dQ=="}}, OTHER)
    assert f"Secret mine already exists in namespace {OTHER}" in rescue(harness, "--yes").text
    delete(harness, "mine", OTHER)
    rescue(harness, "--yes")
    harness.settle(case.kind, case.name, OTHER)
    (job,) = harness.jobs(namespace=OTHER)
    assert harness.client.get(SECRET, credentials_of(job), OTHER)["data"] == {"TOKEN": "dA=="}
    harness.finish_job(job)
    harness.settle(case.kind, case.name, OTHER)
    sweep_all(harness.client)
    harness.step()
    assert harness.client.list(SECRET, OTHER).items == []
    assert not harness.exists(NAMESPACE, TEAM, "")


def test_interrupted_rescue_is_completed_by_the_next_run(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    state = case.states()[0]["data"]
    delete_namespace(case)
    terminating = harness.checkpoint()

    def crash(write: int) -> None:
        if write == last:
            raise Crash

    for last in count(1):
        harness.rewind(terminating)
        harness.write_watch.watch(crash)
        with suppress(Crash):
            Rescue(harness.manager_client, TEAM, OTHER, retain=True).run(yes=True)
            assert last > 5
            break
        harness.step()
        harness.settle(case.kind, case.name, OTHER)
        rescue(harness, "--yes", "--retain")
        harness.settle(case.kind, case.name, OTHER)
        harness.step()
        assert "InfrastructureRetained" in case.reasons()
        assert [item["data"] for item in harness.state_secrets(case.kind, case.name, OTHER)] == [state]
        assert not harness.exists(NAMESPACE, TEAM, "")


def test_rescue_does_not_destroy_an_object_left_behind_by_a_move(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    DELETIONS["left behind"](case)
    delete_namespace(case)
    assert "m1: stays paused" in rescue(harness, "--yes").text
    harness.settle(case.kind, case.name, OTHER)
    assert harness.jobs(namespace=OTHER) == []


def test_rejected_rescue_changes_nothing(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    assert "is not being deleted" in rescue(harness, "--yes").text
    delete_namespace(case)
    before = protected_secrets(case)
    assert "--to: namespace nowhere does not exist" in rescue(harness, "--yes", to="nowhere").text
    assert "pass --yes" in rescue(harness).text
    harness.write_state(case.kind, case.name, namespace=OTHER)
    assert f"already exists in namespace {OTHER}" in rescue(harness, "--yes").text
    assert protected_secrets(case) == before
    assert harness.find(case.kind, case.name, OTHER) is None


def test_rescue_moves_nothing_until_the_identity_allows_the_target(case: Case) -> None:
    harness = case.harness
    case.provision()

    def allow(*namespaces: str) -> None:
        allowed = {"allowedNamespaces": {"list": list(namespaces), "selector": None}}
        harness.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, {"spec": allowed})

    allow(TEAM)
    case.settle()  # An owner that disappears before the manager has seen it counts as a hand-over.
    delete_namespace(case)
    rejected = rescue(harness, "--yes")
    assert rejected.code == 1
    assert f"TerraformClusterIdentity {IDENTITY} does not allow namespace {OTHER}" in rejected.text
    assert harness.find(case.kind, case.name, OTHER) is None
    assert "its state is kept" in rescue(harness, "--retain").text
    allow(TEAM, OTHER)
    assert rescue(harness, "--yes").code == 0
