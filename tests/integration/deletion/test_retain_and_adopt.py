"""The Retain policy keeps the state of a deleted object, and a new object with the same name can adopt it."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, CaseNamedProd, arguments_of, credentials_of, image_of
from tests.support.environment import DIGEST, OUTPUTS, TEAM, Harness
from tests.support.lost_owners import RESTORED_WITHOUT_CLUSTER
from tests.support.owned_objects import (
    MIRROR,
    assert_secrets_unchanged,
    hold_lease,
    mirror_owners,
    object_names,
    patch_metadata,
    protected_secrets,
    reference_to,
    requests,
)
from tests.support.steps import (
    Scenario,
    Step,
    check,
    delays,
    do,
    given,
    inject,
    reconcile,
    run_steps,
    scenarios,
)

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import REMEDIATION_REQUESTED, SKIP_REMEDIATION
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER
from captf_runtime.client.errors import ApiError, Invalid
from captf_runtime.objects import SECRET, annotations_of, finalizers_of, labels_of, owner_references
from captf_runtime.testing.faults import Match, error, internal_error

OTHER_OWNER = {"apiVersion": "v1", "kind": "ConfigMap", "name": "bystander", "uid": "11111111-0000"}


ADOPTED = Scenario(do.recreate, do.adopt_retained_state, do.settle, do.settle)


def retained_uids(case: Case) -> set[str]:
    return {labels_of(item).get(labels.RETAINED_FROM_UID, "") for item in protected_secrets(case).values()}


def owners(case: Case) -> set[tuple[str, ...]]:
    """Return the distinct lists of owner UIDs of the state, backup and inputs Secrets."""
    return {tuple(one.uid for one in owner_references(item)) for item in protected_secrets(case).values()}


def retain(case: Case, *steps: Step) -> str:
    """Run the steps, delete the object with the Retain policy, collect garbage, and return the object's UID."""
    run_steps(case, *steps)
    uid = case.uid
    run_steps(
        case,
        do.set_retain_policy,
        do.delete_without_extra_finalizer,
        reconcile.retains,
        check.object_deleted,
        do.collect_garbage,
    )
    return uid


# The policy


@pytest.mark.acceptance("RA1", "RA13", "RA27")
def test_retained_infrastructure_is_adopted_without_a_job(case: Case) -> None:
    case.provision()
    provider = case.object["spec"].get("providerID")
    retain(case)
    run_steps(
        case,
        ADOPTED,
        check.provisioned,
        check.condition("StateReadable", "True", "StateRead"),
        check.condition("Ready", "True", "Ready"),
    )
    assert case.object["spec"].get("providerID") == provider
    assert case.created_jobs() == [], "no Job touched the infrastructure meanwhile"


@pytest.mark.acceptance("RA3", "RA5")
@pytest.mark.parametrize("change", [do.set_retain_policy, do.set_default_retain_policy])
@pytest.mark.parametrize(
    ("own", "end"),
    [
        (None, Scenario(reconcile.requeues(delays.LAG), reconcile.retains)),
        ("Destroy", reconcile.starts("destroy")),
    ],
)
def test_policy_set_on_the_cluster_during_the_reconcile_is_inherited(
    member_case: Case, change: Step, own: str | None, end: Step
) -> None:
    """The cluster cache can lag behind the machine cache, so the deletion may be seen before the policy change."""
    case, cluster = member_case, CaseNamedProd(member_case.harness, "TerraformCluster")
    case.provision()
    case.spec(deletionPolicy=own)
    case.harness.write_watch.watch(lambda write: write == 1 and run_steps(cluster, change))
    run_steps(case, do.delete, end)


@pytest.mark.acceptance("RA2")
def test_policy_can_be_changed_at_any_time(case: Case) -> None:
    case.provision()
    with pytest.raises(Invalid, match="deletionPolicy"):
        case.spec(deletionPolicy="Keep")
    for policy in ("Retain", "Destroy", None, "Retain"):
        case.spec(deletionPolicy=policy)
    case.delete()
    for policy in ("Destroy", None, "Retain"):
        case.spec(deletionPolicy=policy)
    with pytest.raises(Invalid, match="deletionPolicy"):
        case.spec(deletionPolicy="retain")


@pytest.mark.acceptance("RA3", "RA5")
@pytest.mark.parametrize("kind", ["TerraformMachine", "TerraformMachinePool"])
@pytest.mark.parametrize(
    ("own", "default", "of_cluster", "retained"),
    [
        (None, None, None, False),
        (None, None, "Retain", True),
        (None, "Retain", None, True),
        (None, "Destroy", "Retain", False),
        (None, "Retain", "Destroy", True),
        ("Destroy", "Retain", "Retain", False),
        ("Retain", "Destroy", "Destroy", True),
    ],
)
def test_unset_policy_is_inherited(
    harness: Harness, kind: str, own: str | None, default: str | None, of_cluster: str | None, retained: bool
) -> None:
    case = Case(harness, kind)
    case.provision()
    CaseNamedProd(harness, "TerraformCluster").spec(
        deletionPolicy=of_cluster, defaults={"deletionPolicy": default}
    )
    case.spec(deletionPolicy=own)
    run_steps(
        case,
        Scenario(do.delete, reconcile.retains)
        if retained
        else Scenario(do.delete, reconcile.starts("destroy")),
    )
    assert case.status["effectiveDeletionPolicy"] == ("Retain" if retained else "Destroy")


@pytest.mark.acceptance("RA3")
@pytest.mark.parametrize(
    ("policy", "scenario"),
    [
        ("Retain", Scenario(do.settle, do.force_delete_terraform_cluster, do.delete, reconcile.retains)),
        (
            "Destroy",
            Scenario(do.settle, do.force_delete_terraform_cluster, do.delete, reconcile.starts("destroy")),
        ),
        (
            None,
            Scenario(do.settle, do.force_delete_terraform_cluster, do.delete, reconcile.starts("destroy")),
        ),
        ("Retain", Scenario(do.delete_cluster, do.delete, reconcile.retains)),
    ],
)
def test_inherited_policy_is_kept_after_the_cluster_is_deleted(
    member_case: Case, policy: str | None, scenario: Scenario
) -> None:
    member_case.provision()
    CaseNamedProd(member_case.harness, "TerraformCluster").spec(deletionPolicy=policy)
    run_steps(member_case, scenario)
    assert member_case.status["effectiveDeletionPolicy"] == (policy or "Destroy")


def add_cluster_with_the_same_label(case: Case) -> None:
    cluster = case.harness.get("TerraformCluster", "prod")
    metadata = {"name": "earlier", "labels": {labels.CLUSTER_NAME: "prod"}}
    earlier = {key: cluster[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": metadata}
    case.harness.client.create(TERRAFORM_CLUSTER, earlier, TEAM)


def drop_infrastructure_reference(case: Case) -> None:
    case.harness.client.patch(CLUSTER, "prod", {"spec": {"infrastructureRef": None}}, TEAM)


@pytest.mark.parametrize(
    "doubt",
    [
        RESTORED_WITHOUT_CLUSTER,
        Scenario(RESTORED_WITHOUT_CLUSTER, add_cluster_with_the_same_label),
        Scenario(do.delete_cluster, add_cluster_with_the_same_label),
        drop_infrastructure_reference,
    ],
)
@pytest.mark.parametrize(
    ("own", "of_cluster", "end"),
    [
        (None, "Retain", reconcile.retains),
        (None, None, reconcile.starts("destroy")),
        ("Destroy", "Retain", reconcile.starts("destroy")),
    ],
)
def test_retain_is_inherited_from_any_possible_cluster(
    member_case: Case, doubt: Step, own: str | None, of_cluster: str | None, end: Step
) -> None:
    member_case.provision()
    member_case.spec(deletionPolicy=own)
    run_steps(member_case, doubt)
    CaseNamedProd(member_case.harness, "TerraformCluster").spec(deletionPolicy=of_cluster)
    run_steps(member_case, do.delete, end)


def test_possible_cluster_does_not_replace_an_inherited_retain(member_case: Case) -> None:
    """The TerraformCluster may come from a backup that is older than the policy."""
    cluster = CaseNamedProd(member_case.harness, "TerraformCluster")
    member_case.provision()
    cluster.spec(deletionPolicy="Retain")
    member_case.settle()
    run_steps(member_case, RESTORED_WITHOUT_CLUSTER)
    cluster.spec(deletionPolicy="Destroy")
    run_steps(member_case, do.delete, reconcile.retains)


def test_retain_set_on_a_possible_cluster_during_the_reconcile_is_inherited(member_case: Case) -> None:
    case, cluster = member_case, CaseNamedProd(member_case.harness, "TerraformCluster")
    case.provision()
    run_steps(case, RESTORED_WITHOUT_CLUSTER)
    case.harness.write_watch.watch(lambda write: write == 1 and run_steps(cluster, do.set_retain_policy))
    run_steps(case, do.delete, reconcile.requeues(delays.LAG), reconcile.retains)


# The effects of Retain


@pytest.mark.acceptance("RA7", "RA10", "RA11", "RA12", "RA18")
def test_retain_keeps_and_reports_the_state_backups_and_inputs(case: Case) -> None:
    run_steps(case, given.provisioned, do.split_state_into_chunks)
    before = protected_secrets(case)
    uid = retain(case)
    assert (protected_secrets(case).keys(), owners(case)) == (before.keys(), {()})
    added = {labels.RETAINED_FROM_UID: uid, labels.MOVE: ""}
    for name, secret in protected_secrets(case).items():
        assert secret["data"] == before[name]["data"]
        assert labels_of(secret) == {**labels_of(before[name]), **added}
    run_steps(case, check.event_once("InfrastructureRetained", "Normal"))
    (note,) = case.event_messages("InfrastructureRetained")
    assert "kept 3 state, 1 backup and 2 inputs Secrets" in note
    assert case.finalizer in note
    assert "deletionPolicy Retain" in note
    assert f"captf.io/retained-from-uid={uid}" in note
    assert "spec.adoptRetainedState: true" in note


@pytest.mark.acceptance("RA8", "RA9")
def test_retain_deletes_leases_and_plan_key_and_releases_the_mirror(case: Case) -> None:
    alone = case.kind == "TerraformCluster"
    run_steps(case, given.provisioned, do.add_lock_and_plan_key, do.hold_run_lease_for_missing_job)
    if alone:
        hold_lease(case, names.cluster_lease(TEAM, case.cluster), "captf-gone", which="cluster")
    run_steps(
        case,
        do.wait(delays.OVER_A_MINUTE),
        do.set_retain_policy,
        do.delete,
        reconcile.retains,
        check.cleaned_up,
    )
    assert mirror_owners(case.harness) == (None if alone else ["prod"])
    run_steps(
        case, check.message_contains("MirrorRemoved", MIRROR) if alone else check.no_event("MirrorRemoved")
    )


@pytest.mark.acceptance("RA10")
@pytest.mark.parametrize("shared", [True, False])
def test_retain_keeps_other_owner_references_and_does_not_repair_missing_ones(
    case: Case, shared: bool
) -> None:
    case.provision()
    references = [reference_to(case), OTHER_OWNER] if shared else None
    patch_metadata(case, [*protected_secrets(case).values()], ownerReferences=references)
    run_steps(
        case, do.set_retain_policy, do.delete, reconcile.retains, check.no_event("OwnerReferencesRepaired")
    )
    assert owners(case) == {(OTHER_OWNER["uid"],) if shared else ()}
    assert retained_uids(case) == {case.uid}


def test_retain_keeps_the_finalizers_of_other_controllers(machine_case: Case) -> None:
    machine_case.provision()
    for secret in protected_secrets(machine_case).values():
        patch_metadata(machine_case, [secret], finalizers=[*finalizers_of(secret), "example.com/backup"])
    run_steps(machine_case, do.set_retain_policy, do.delete, reconcile.retains)
    remaining = {tuple(finalizers_of(secret)) for secret in protected_secrets(machine_case).values()}
    assert remaining == {("example.com/backup",)}


def test_repeated_retain_patches_each_secret_once(machine_case: Case) -> None:
    harness = machine_case.harness
    run_steps(machine_case, given.provisioned, do.set_retain_policy, do.delete)
    harness.server.requests.clear()
    after_the_secrets = Match(verb="delete", name=names.state_lock_lease(machine_case.suffix))
    harness.server.faults.add(after_the_secrets, error(403), times=1)
    with pytest.raises(ApiError):
        machine_case.reconcile()
    assert retained_uids(machine_case) == {machine_case.uid}
    machine_case.reconcile()
    assert machine_case.released
    kept, patches = protected_secrets(machine_case), requests(harness, verb="patch", resource="secrets")
    assert sorted(entry.name for entry in patches if entry.name in kept) == sorted(kept)


@pytest.mark.acceptance("RA14")
def test_retain_recovers_from_a_failure_of_any_write(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.split_state_into_chunks,
        do.add_lock_and_plan_key,
        do.set_retain_policy,
        do.delete,
    )
    start = case.harness.checkpoint()
    run_steps(case, reconcile.retains)
    writes = [entry for entry in requests(case.harness, writes=True) if entry.code < 300]
    end, note = _retain_result(case), case.event_messages("InfrastructureRetained")
    assert len(writes) > 8
    for one in writes:
        case.harness.rewind(start)
        match = Match(verb=one.verb, resource=one.resource, name=one.name, subresource=one.subresource)
        case.harness.server.faults.add(match, internal_error(), times=1)
        with suppress(ApiError):
            case.reconcile()
        case.settle()
        assert _retain_result(case) == end, match
        assert case.event_messages("InfrastructureRetained") == note, "once, with the full counts"


@pytest.mark.acceptance("RA18")
def test_retained_broken_state_can_be_adopted_and_restored(case: Case) -> None:
    retain(case, given.provisioned, inject.corrupt_state)
    run_steps(
        case,
        ADOPTED,
        reconcile.requeues(delays.POLL, "StateCorrupt"),
        do.request_restore,
        reconcile.starts("restore"),
        check.event_once("JobCreated"),
    )
    run_steps(
        case,
        do.succeed_job,
        do.settle,
        check.condition("StateReadable", "True", "StateRead"),
        check.provisioned,
    )


@pytest.mark.acceptance("RA21", "DJ1")
def test_cluster_waits_for_its_machines_and_pools(harness: Harness) -> None:
    members = [Case(harness, "TerraformMachine"), Case(harness, "TerraformMachinePool")]
    for member in members:
        harness.provisioned(member.kind, member.name)
    case = CaseNamedProd(harness, "TerraformCluster")
    run_steps(
        case,
        do.set_retain_policy,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        check.condition("DeletionBlocked", "True", "DependentsExist"),
    )
    run_steps(
        case,
        check.message_contains("DeletionBlocked", "1 TerraformMachine (m1) and 1 TerraformMachinePool (p1)"),
    )
    assert retained_uids(case) == {""}
    for member in members:
        run_steps(member, do.delete_without_extra_finalizer, reconcile.retains)
    run_steps(case, reconcile.retains, check.condition("DeletionBlocked", "False", "NotBlocked"))


def test_retain_leaves_a_backup_that_another_object_retained(case: Case) -> None:
    """The backups are not listed while the state is readable, so only the cleanup notices the label."""
    case.provision()
    patch_metadata(case, case.backups(), labels={labels.RETAINED_FROM_UID: "another"}, ownerReferences=None)
    uid = retain(case)
    assert [labels_of(item)[labels.RETAINED_FROM_UID] for item in case.backups()] == ["another"]
    assert [labels_of(item)[labels.RETAINED_FROM_UID] for item in case.states()] == [uid]


# A new object with the same name


@pytest.mark.acceptance("RA22", "RA23", "RA24", "RA25")
def test_recreated_object_is_held_changes_nothing_and_offers_adopt_or_discard(case: Case) -> None:
    uid = retain(case, given.provisioned)
    with assert_secrets_unchanged(case):
        run_steps(
            case,
            do.recreate,
            do.settle,
            reconcile.requeues(delays.POLL),
            do.wait(delays.POLL),
            reconcile.requeues(delays.POLL),
            check.no_event("JobCreated"),
            check.not_annotated("applied-as"),
        )
    run_steps(
        case,
        check.condition("StateReadable", "False", "RetainedStateFound"),
        check.event_once("RetainedStateFound", "Warning"),
    )
    run_steps(case, check.message_contains("StateReadable", "spec.adoptRetainedState: true"))
    run_steps(
        case,
        check.message_contains("StateReadable", f"(captf.io/retained-from-uid={uid})"),
        check.message_contains("StateReadable", "delete the Secrets with that label"),
    )
    shown = {"observedStateSerial", "addresses", "exports", "providerIDList", "stateBackups", "instances"}
    assert shown.isdisjoint(case.status)
    assert not case.status.get("initialization", {}).get("provisioned")
    assert "imageDigest" not in case.status.get("source", {})
    assert "providerID" not in case.object["spec"]


@pytest.mark.acceptance("RA22", "RA23")
@scenarios(
    Scenario(inject.corrupt_state),
    Scenario(inject.lost_state, inject.lost_backups),
    Scenario(inject.lost_state, inject.lost_inputs_secrets),
    Scenario(inject.lost_backups, inject.lost_inputs_secrets),
)
def test_any_single_retained_secret_holds_a_recreated_object(case: Case, scenario: Scenario) -> None:
    uid = retain(case, given.provisioned, scenario)
    with assert_secrets_unchanged(case):
        run_steps(
            case,
            do.recreate,
            do.settle,
            reconcile.requeues(delays.POLL, "RetainedStateFound"),
            check.message_contains("StateReadable", uid),
        )
        run_steps(case, do.delete, reconcile.releases_without_destroy, check.no_event("JobCreated"))


@pytest.mark.acceptance("RA14")
def test_retain_ignores_a_secret_that_is_deleted_concurrently(case: Case) -> None:
    case.provision(deletionPolicy="Retain")
    case.delete()
    match = Match(verb="patch", resource="secrets", name=case.inputs_secrets[0])
    case.harness.server.faults.add(match, error(404, "NotFound"), times=1)
    assert case.reconcile() == 0
    assert case.released


@pytest.mark.acceptance("RA25", "RA26")
@scenarios(
    Scenario(do.adopt_retained_state, reconcile.does_not_requeue()),
    Scenario(do.settle, do.adopt_retained_state),
)
def test_adoption_removes_the_retained_label_and_then_sets_the_owner(case: Case, scenario: Scenario) -> None:
    earlier = retain(case, given.provisioned)
    run_steps(case, do.recreate, scenario, reconcile.requeues(delays.LAG))
    run_steps(
        case,
        check.message_contains("RetainedStateAdopted", earlier),
        check.message_contains("RetainedStateAdopted", "4 Secrets"),
    )
    assert (retained_uids(case), owners(case)) == ({""}, {()})
    case.reconcile()
    run_steps(
        case,
        check.condition("StateReadable", "True", "StateRead"),
        check.event_once("OwnerReferencesRepaired"),
    )
    assert owners(case) == {(case.uid,)}


@pytest.mark.acceptance("RA26")
def test_interrupted_adoption_is_completed_by_the_next_reconcile(case: Case) -> None:
    earlier = retain(case, given.provisioned, do.split_state_into_chunks)
    run_steps(case, do.recreate, do.settle, do.adopt_retained_state)
    start = case.harness.checkpoint()
    for name in protected_secrets(case):
        case.harness.rewind(start)
        case.harness.server.faults.add(Match(verb="patch", name=name), internal_error())
        run_steps(
            case,
            reconcile.raises(),
            check.no_event("RetainedStateAdopted"),
            inject.clear_api_faults,
            reconcile.requeues(delays.LAG),
        )
        assert retained_uids(case) == {""}
        run_steps(
            case,
            check.message_contains("RetainedStateAdopted", earlier),
            check.message_contains("RetainedStateAdopted", "6 Secrets"),
            do.settle,
        )
        assert owners(case) == {(case.uid,)}


@pytest.mark.acceptance("RA28")
def test_adopting_object_applies_only_if_its_inputs_changed(mutable_case: Case) -> None:
    retain(mutable_case, given.provisioned)
    run_steps(
        mutable_case,
        ADOPTED,
        check.no_event("JobCreated"),
        check.condition("InputsApplied", "True", "InputsApplied"),
        do.change_variables,
        reconcile.starts("apply"),
    )


@pytest.mark.acceptance("RA28")
def test_destructive_apply_after_adoption_needs_approval(cluster_case: Case) -> None:
    retain(cluster_case, given.provisioned)
    run_steps(cluster_case, do.recreate, do.adopt_retained_state, do.change_variables, do.settle, do.settle)
    assert "--guard-deletes" in arguments_of(cluster_case.job("apply"))
    run_steps(
        cluster_case,
        do.block_job_on_destructive_plan,
        do.settle,
        check.condition("ApplyJobSucceeded", "False", "DestructivePlanBlocked"),
    )


@pytest.mark.acceptance("RA29")
def test_machine_keeps_the_adopted_records_image_and_identity(machine_case: Case) -> None:
    case = machine_case
    retain(case, given.provisioned)
    case.harness.add_identity("other")
    case.harness.add(
        case.kind, case.name, source={"image": "example.com/y:v9"}, identityRef={"name": "other"}
    )
    for scenario in (
        Scenario(
            do.adopt_retained_state, do.settle, do.settle, do.wait(delays.DRIFT_INTERVAL + 200), do.settle
        ),
        Scenario(do.succeed_job, do.delete, reconcile.starts("destroy")),
    ):
        run_steps(case, scenario)
        assert (image_of(case.job()), credentials_of(case.job())) == (
            f"example.com/modules/x@{DIGEST}",
            MIRROR,
        )
        assert names.credential_mirror("other") not in str(case.job())


@pytest.mark.acceptance("RA30")
def test_adopt_retained_state_is_not_inherited_and_not_cleared(case: Case) -> None:
    run_steps(case, given.retained_state_found)
    defaults = {"spec": {"defaults": {"adoptRetainedState": True}}}
    with pytest.raises(Invalid, match="adoptRetainedState: unknown field"):
        case.harness.patch("TerraformCluster", case.cluster, defaults)
    run_steps(
        case,
        reconcile.requeues(delays.POLL, "RetainedStateFound"),
        do.adopt_retained_state,
        do.settle,
        do.settle,
    )
    assert case.object["spec"]["adoptRetainedState"] is True
    case.spec(adoptRetainedState=None)
    run_steps(
        case, do.settle, check.condition("StateReadable", "True", "StateRead"), check.no_event("JobCreated")
    )


@pytest.mark.acceptance("RA31")
@scenarios(
    Scenario(do.delete_state_backups_and_inputs, do.recreate, do.settle),
    Scenario(do.recreate, do.settle, do.delete_state_backups_and_inputs, reconcile.starts("apply")),
)
def test_deleting_the_retained_secrets_starts_a_first_apply(case: Case, scenario: Scenario) -> None:
    retain(case, given.provisioned)
    run_steps(
        case,
        scenario,
        check.message_contains("JobCreated", "-apply-a1-"),
        check.condition("StateReadable", "Unknown", "StateNotFound"),
    )
    run_steps(case, do.succeed_job, do.settle, check.provisioned)


@pytest.mark.acceptance("RA32")
@pytest.mark.parametrize("policy", [None, "Destroy", "Retain"])
@scenarios(
    Scenario(do.delete),
    Scenario(do.delete, do.abandon),
    Scenario(do.settle, do.delete),
    Scenario(do.settle, do.delete, do.abandon),
)
def test_object_that_found_a_retained_state_is_released_without_changing_it(
    case: Case, policy: str | None, scenario: Scenario
) -> None:
    uid = retain(case, given.provisioned)
    with assert_secrets_unchanged(case):
        run_steps(case, do.recreate, reconcile.does_not_requeue())
        case.spec(deletionPolicy=policy)
        run_steps(
            case,
            scenario,
            reconcile.releases_without_destroy,
            check.message_contains("FinalizerRemoved", f"captf.io/retained-from-uid={uid}"),
        )
        run_steps(case, check.no_event("JobCreated"), do.remove_all_finalizers, do.collect_garbage)


@pytest.mark.acceptance("RA32")
def test_ownerless_object_reports_retained_inputs_when_it_is_released(case: Case) -> None:
    """Only the inputs of an apply that changed nothing are left, so no signal shows that anything was applied."""
    uid = retain(case, given.running_apply, do.fail_job_in_validation, do.settle)
    assert len(protected_secrets(case)) == 1
    with assert_secrets_unchanged(case):
        run_steps(
            case,
            do.recreate,
            do.settle,
            do.remove_owner_references,
            do.delete,
            reconcile.releases_without_destroy,
            check.message_contains("FinalizerRemoved", f"from-uid={uid}"),
        )


@pytest.mark.acceptance("RA32")
def test_object_that_found_a_retained_state_still_cleans_up_its_own_objects(case: Case) -> None:
    """Its plan key, leases and owner reference on the mirror are removed. The earlier object's Secrets are kept."""
    run_steps(
        case,
        given.retained_state_found,
        do.add_lock_and_plan_key,
        do.hold_run_lease_for_missing_job,
        do.wait(delays.OVER_A_MINUTE),
    )
    if mirror_owners(case.harness) is not None:
        mirror = case.harness.client.get(SECRET, MIRROR, TEAM)
        patch_metadata(
            case, [mirror], ownerReferences=[*mirror["metadata"]["ownerReferences"], reference_to(case)]
        )
    with assert_secrets_unchanged(case):
        run_steps(case, do.delete, reconcile.releases_without_destroy)
    assert not case.has_secret(names.plan_key_secret(case.kind, case.name))
    assert names.run_lease(case.suffix) not in case.harness.leases()
    assert case.name not in (mirror_owners(case.harness) or [])


@pytest.mark.acceptance("RA26")
def test_adopted_backups_get_an_owner_even_without_a_state_or_inputs(case: Case) -> None:
    retain(case, given.provisioned, inject.lost_state, inject.lost_inputs_secrets)
    run_steps(case, ADOPTED)
    assert owners(case) == {(case.uid,)}
    with assert_secrets_unchanged(case):
        run_steps(case, reconcile.requeues(delays.POLL, "StateLost"))


@pytest.mark.acceptance("RA26", "HD32")
def test_adopted_backups_are_deleted_with_an_abandoned_object(case: Case) -> None:
    retain(case, given.provisioned, inject.lost_state, inject.lost_inputs_secrets)
    run_steps(
        case,
        do.recreate,
        do.settle,
        do.adopt_retained_state,
        do.delete_without_extra_finalizer,
        do.abandon,
        reconcile.requeues(delays.LAG),
        reconcile.abandons,
        do.collect_garbage,
    )
    assert case.backups() == []


def test_backups_of_an_earlier_object_are_left_to_the_garbage_collector(case: Case) -> None:
    """If a new object with the same name owned these backups, they would hold it indefinitely."""
    run_steps(case, given.provisioned, inject.lost_state, inject.lost_inputs_secrets, do.abandon)
    earlier = case.uid
    run_steps(case, do.delete_without_extra_finalizer, reconcile.abandons, do.recreate, do.settle)
    assert owners(case) == {(earlier,)}
    run_steps(case, do.collect_garbage, reconcile.starts("apply"))
    assert case.backups() == []


@pytest.mark.acceptance("RA14")
def test_interrupted_retain_does_not_rewrite_secrets_that_are_already_labelled(case: Case) -> None:
    """The next reconcile finds the Secrets labelled and does not write them again, not even temporarily."""
    run_steps(
        case,
        given.provisioned,
        do.set_retain_policy,
        do.delete,
        inject.failing_object_patches,
        reconcile.raises(),
    )
    with assert_secrets_unchanged(case):
        run_steps(case, inject.clear_api_faults, reconcile.retains)


@pytest.mark.acceptance("RA14")
def test_interrupted_retain_is_undone_if_the_policy_changes_to_destroy(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.set_retain_policy,
        do.delete,
        inject.failing_object_patches,
        reconcile.raises(),
        inject.clear_api_faults,
    )
    assert retained_uids(case) == {case.uid}
    case.spec(deletionPolicy="Destroy")
    run_steps(case, reconcile.starts("destroy"))
    assert (retained_uids(case), owners(case)) == ({""}, {(case.uid,)})


def _retain_result(case: Case) -> dict[str, Any]:
    """Return the result of a Retain, without the values that differ between runs."""
    obj = case.object
    return {
        "secrets": {
            name: (labels_of(one), owner_references(one)) for name, one in protected_secrets(case).items()
        },
        "all": sorted(object_names(case.harness, SECRET)),
        "leases": case.harness.leases(),
        "finalizers": obj["metadata"]["finalizers"],
        "conditions": {
            item["type"]: (item["status"], item["reason"]) for item in obj["status"]["conditions"]
        },
    }


def is_exempt(case: Case) -> bool:
    return SKIP_REMEDIATION in annotations_of(case.harness.client.get(MACHINE, case.name, TEAM))


@pytest.mark.parametrize("adopts_cluster", [False, True], ids=["alone", "with its cluster"])
def test_no_health_check_replaces_an_adopted_machine_until_its_node_returns(
    captf: CommandLine, machine_case: Case, adopts_cluster: bool
) -> None:
    """Cluster API has deleted the Node with the earlier Machine, so the startup timeout would destroy the instance."""
    case, harness = machine_case, machine_case.harness
    retain(case, given.provisioned)
    if adopts_cluster:
        harness.patch("TerraformCluster", "prod", {"spec": {"deletionPolicy": "Retain"}})
        harness.delete("TerraformCluster", "prod")
        harness.settle("TerraformCluster", "prod")
        harness.step()
        harness.add("TerraformCluster", "prod", adoptRetainedState=True)
    run_steps(case, ADOPTED)
    assert is_exempt(case)
    status: dict[str, Any] = {"phase": "Provisioned"}
    harness.client.patch(MACHINE, case.name, {"status": status}, TEAM, subresource="status")
    assert "Restart its kubelet" in " ".join(one["message"] for one in captf.why(case)["findings"])
    status = {"nodeRef": {"name": case.name}}
    harness.client.patch(MACHINE, case.name, {"status": status}, TEAM, subresource="status")
    run_steps(case, do.settle)
    assert not is_exempt(case)


def test_machine_that_finds_no_state_to_adopt_keeps_its_health_check(machine_case: Case) -> None:
    machine_case.provision(adoptRetainedState=True)
    assert not is_exempt(machine_case)


def adopt_half_destroyed_state(case: Case, refreshed_outputs: dict[str, Any]) -> None:
    """Adopt a state whose outputs a destroy has removed, and let a refresh write these outputs."""
    case.provision()
    case.harness.write_state(case.kind, case.name, outputs={})
    retain(case)
    case.add(adoptRetainedState=True, remediation={"annotateMachine": True})
    run_steps(case, do.settle, do.settle)
    assert case.job("refresh")
    case.harness.write_state(case.kind, case.name, outputs=refreshed_outputs)
    run_steps(case, do.succeed_job, do.settle)


WITHOUT_INSTANCE = {"addresses": [], "interruptible": False}


@pytest.mark.parametrize(
    "outputs",
    [
        WITHOUT_INSTANCE | {"health": {"state": "terminated", "healthy": False}},
        WITHOUT_INSTANCE | {"health": {"state": "running", "healthy": True}},
        {},
    ],
    ids=["health of the VM", "constant health", "no outputs"],
)
def test_adopted_state_without_its_instance_is_reported_and_not_remediated(
    captf: CommandLine, machine_case: Case, outputs: dict[str, Any]
) -> None:
    adopt_half_destroyed_state(case := machine_case, outputs)
    run_steps(case, check.condition("InfrastructureHealthy", "False", "InstanceTerminated"))
    assert [finding["code"] for finding in captf.why(case)["findings"]] == ["InstanceTerminated"]
    assert is_exempt(case)
    assert REMEDIATION_REQUESTED not in annotations_of(case.harness.client.get(MACHINE, case.name, TEAM))
    run_steps(case, do.delete, reconcile.starts("destroy"))


def test_adopted_machine_is_refreshed_until_it_has_a_provider_id(machine_case: Case) -> None:
    case = machine_case
    adopt_half_destroyed_state(case, WITHOUT_INSTANCE | {"health": {"state": "running", "healthy": True}})
    run_steps(case, do.wait(seconds=30), do.settle)
    assert case.job("refresh")
    case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind])
    run_steps(case, do.succeed_job, do.settle, check.condition("Ready", "True", "Ready"))
    assert REMEDIATION_REQUESTED not in annotations_of(case.harness.client.get(MACHINE, case.name, TEAM))


def test_adopted_state_whose_destroy_has_spared_the_instance_becomes_provisioned(machine_case: Case) -> None:
    adopt_half_destroyed_state(machine_case, OUTPUTS[machine_case.kind])
    run_steps(machine_case, check.provisioned)


@pytest.mark.parametrize("state", ["pending", "stopped", "degraded", "unknown"])
def test_adopted_state_with_an_existing_instance_keeps_waiting(machine_case: Case, state: str) -> None:
    adopt_half_destroyed_state(
        machine_case, WITHOUT_INSTANCE | {"health": {"state": state, "healthy": False}}
    )
    run_steps(machine_case, check.condition("InfrastructureHealthy", "False", "Provisioning"))
