"""``captf why`` agrees with the controller, lists the recovery options, and changes nothing."""

from __future__ import annotations

import re
from typing import Any

import pytest
from tests.integration.cli.checks import inspect
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import KINDS, Case, arguments_of
from tests.support.environment import IDENTITY, OPERATOR, TEAM, secret
from tests.support.situations import DELETIONS, LIVE, LOCK_HOLDER, dependents, disallow_namespace
from tests.support.steps import Scenario, delays, do, given, inject, reconcile, run_steps

from captf_controllers.advice.catalog import options_for
from captf_controllers.advice.recovery import context_of
from captf_controllers.api import reasons
from captf_controllers.api.annotations import RETRY_REQUESTED_AT
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_PLAN
from captf_controllers.cli.captf import why as why_command
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.findings import next_step
from captf_controllers.deletion.decision import AdoptRetained, Cleanup, Start
from captf_controllers.deletion.waits import Wait
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import EVENTS_V1, LEASE, POD, SECRET, format_time, labels_of, name_of
from captf_runtime.testing.faults import Match, forbidden

OWN_CODES = set(
    re.findall(r"[A-Z]\w+", why_command.help.partition("condition reason, or one of")[2].partition(".")[0])
)


def first(captf: CommandLine, case: Case) -> dict[str, Any]:
    findings: list[dict[str, Any]] = captf.why(case)["findings"]
    return findings[0]


def commands(finding: dict[str, Any]) -> list[str]:
    return [command for option in finding["exits"] for command in option["commands"]]


def missing_options(step: Wait, found: Inspection, answer: list[str]) -> list[str]:
    """Return the options of a wait whose commands were not printed. A restore is printed only if a backup exists."""
    missing = []
    for option in options_for(step.conditions[0], context_of(found.owner, **step.context)):
        if "restore-state" in option.setting:
            restorable = bool(found.complete_serials)
            if restorable != any("captf.io/restore-state=" in command for command in answer):
                missing.append(option.purpose)
        elif not set(option.commands) <= set(answer):
            missing.append(option.purpose)
    return missing


@pytest.mark.parametrize("situation", DELETIONS)
def test_why_agrees_with_the_next_reconcile_and_prints_its_recovery_options(
    captf: CommandLine, case: Case, situation: str
) -> None:
    DELETIONS[situation](case)
    known = OWN_CODES | {text for text in vars(reasons).values() if isinstance(text, str)}
    diagnosis = captf.why(case)
    assert {finding["code"] for finding in diagnosis["findings"]} <= known
    assert "s3cret" not in str(diagnosis)
    answer = [command for finding in diagnosis["findings"] for command in commands(finding)]
    for command in answer:
        if re.match(r"kubectl (patch|(annotate|label) .*=)", command):
            assert command.endswith(" --field-manager=captf"), "Flux would undo it"
    assert {one.verb for one in case.harness.server.requests if "captf-cli" in one.user_agent} == {
        "get",
        "list",
    }
    found = inspect(captf, case)
    if found.active is not None:
        assert diagnosis["findings"][0]["code"] == "JobRunning"
        assert case.reconcile() == 60
        return
    assert found.facts is not None
    step = next_step(found, found.facts)
    requeue = case.reconcile()
    match step:
        case Wait():
            assert missing_options(step, found, answer) == []
            assert requeue == pytest.approx(step.requeue_after, abs=20)
            for seen in step.conditions:
                assert case.status_and_reason(seen.type) == f"{seen.status}/{seen.reason}"
                assert case.message(seen.type) == seen.message
        case Start(operation):
            assert case.job(operation)
        case Cleanup():
            assert case.released
        case AdoptRetained():
            assert requeue == 5
            assert not any("captf.io/retained-from-uid" in labels_of(item) for item in case.states())


def test_finding_reports_when_the_wait_began(captf: CommandLine, case: Case) -> None:
    began = format_time(case.harness.clock.now())
    DELETIONS["state lost"](case)
    case.advance(3600)
    case.reconcile()
    answer = captf.why(case)
    assert answer["findings"][0]["since"] == began
    assert answer["deletingSince"] == began


def test_why_falls_back_to_conditions_without_access_to_secrets(captf: CommandLine, case: Case) -> None:
    DELETIONS["state lost"](case)
    case.harness.server.faults.add(Match(resource="secrets"), forbidden())
    answer = captf.why(case)
    assert f"list secrets in namespace {TEAM}" in answer["notRead"]
    (finding,) = answer["findings"]
    assert finding["code"] == "StateLost"
    assert f"captf.io/abandon-infrastructure={case.uid}" in " ".join(commands(finding))
    assert "captf.io/restore-state=<serial>" in " ".join(commands(finding))


def test_forbidden_object_is_reported_in_one_line(captf: CommandLine, case: Case) -> None:
    case.provision()
    case.harness.server.faults.add(Match(resource=KINDS[case.kind].plural), forbidden())
    answer = captf.on(case, "why")
    assert answer.code == 1
    assert answer.text.count("\n") == 1
    assert f"you may not get {KINDS[case.kind].resource} {case.name} in namespace {TEAM}" in answer.text


def test_missing_object_is_an_error(captf: CommandLine) -> None:
    answer = captf.run("why", "tfm", "nobody")
    assert answer.code == 1
    assert answer.text == f'Error: terraformmachine "nobody" not found in namespace {TEAM}\n'


def test_dependents_are_named(captf: CommandLine, cluster_case: Case) -> None:
    dependents(cluster_case)
    finding = first(captf, cluster_case)
    assert finding["code"] == "DependentsExist"
    assert "2 TerraformMachines (a, b)" in finding["message"]


def test_image_pull_failure_of_the_pod_is_shown(captf: CommandLine, case: Case) -> None:
    case.destroying()
    case.block_pod("ImagePullBackOff")
    assert "Container source is waiting: ImagePullBackOff" in first(captf, case)["message"]


@pytest.mark.parametrize(
    ("scenario", "codes"),
    [
        (Scenario(situations.locked), ["DestroyDue", "StateLocked"]),
        (
            Scenario(situations.abandoned, do.wait(delays.OVER_A_MINUTE), do.wait(delays.OVER_A_MINUTE)),
            ["Abandoned"],
        ),
        (
            Scenario(
                situations.abandoned,
                do.wait(delays.OVER_A_MINUTE),
                do.wait(delays.OVER_A_MINUTE),
                do.wait(delays.OVER_A_MINUTE),
            ),
            ["NotReconciled", "Abandoned"],
        ),
        (Scenario(given.running_apply, do.crash_job, do.settle), ["ApplyOutcomeUnknown", "ApplyFailed"]),
        (
            Scenario(given.running_apply, do.fail_job, reconcile.requeues(delays.FIRST_BACKOFF), do.pause),
            ["Paused", "ApplyFailed"],
        ),
    ],
)
def test_findings_without_a_scheduled_retry_have_no_next_attempt(
    captf: CommandLine, case: Case, scenario: Scenario, codes: list[str]
) -> None:
    run_steps(case, scenario)
    assert [(one["code"], one["nextLook"]) for one in captf.why(case)["findings"]] == [
        (code, None) for code in codes
    ]


def test_labelled_cluster_pauses_an_object_without_an_owner(captf: CommandLine, case: Case) -> None:
    case.provision()
    case.delete()
    if case.kind != "TerraformCluster":
        case.remove_owner()
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    assert case.reconcile() == 0
    assert case.status_and_reason("Paused") == "True/Paused"
    finding = first(captf, case)
    assert finding["title"] == "the deletion is waiting: the object is paused"
    assert f"Cluster {case.cluster} has spec.paused" in finding["message"]
    assert [command.split(" --type")[0] for command in commands(finding)] == [
        f"kubectl patch clusters.cluster.x-k8s.io -n {TEAM} {case.cluster}"
    ]


def test_why_shows_the_identity_that_the_jobs_use(captf: CommandLine, machine_case: Case) -> None:
    """A machine keeps its recorded identity, even if its cluster now refers to another one."""
    case = machine_case
    case.provision()
    case.harness.add_identity("another")
    case.harness.patch("TerraformCluster", "prod", {"spec": {"identityRef": {"name": "another"}}})
    disallow_namespace(case.harness)
    case.delete()
    assert case.reconcile() == 30
    assert f"TerraformClusterIdentity {IDENTITY}" in case.message("ApplyJobSucceeded")
    assert f"kubectl get terraformclusteridentity {IDENTITY} -o yaml" in commands(first(captf, case))


def test_rejected_cleanup_step_is_a_finding(captf: CommandLine, case: Case) -> None:
    DELETIONS["destroyed"](case)
    fault = forbidden("policy says no")
    state = name_of(case.states()[0])
    added = case.harness.server.faults.add(Match(verb="delete", resource="secrets", name=state), fault)
    with pytest.raises(ApiError):
        case.reconcile()
    added.remove()
    codes = {finding["code"]: finding for finding in captf.why(case)["findings"]}
    assert list(codes) == ["Destroyed", "Deleting"]
    assert "policy says no" in codes["Deleting"]["message"]


def test_recent_user_request_is_not_reported_as_overdue(captf: CommandLine, case: Case) -> None:
    DELETIONS["state lost"](case)
    case.advance(600)
    case.abandon()
    noted = {"manager": "kubectl-annotate", "time": format_time(case.harness.clock.now())}
    case.patch({"metadata": {"managedFields": [noted]}})  # as a real server does
    assert first(captf, case)["code"] == "Abandoned"
    case.advance(181)
    assert first(captf, case)["code"] == "NotReconciled"


def test_destroy_is_not_overdue_right_after_its_backoff(captf: CommandLine, case: Case) -> None:
    case.destroying()
    waits = case.fail(4)
    case.advance(waits[-1])
    assert first(captf, case)["code"] == "DestroyDue"
    case.advance(181)
    assert first(captf, case)["code"] == "NotReconciled"


def test_unreconciled_object_reports_the_election_lease(captf: CommandLine, case: Case) -> None:
    case.add()
    case.patch({"metadata": {"labels": {"cluster.x-k8s.io/watch-filter": "blue"}}})
    assert captf.why(case)["summary"] == "the object is new and has not been reconciled yet"
    spec = {"holderIdentity": "one_1", "renewTime": "2026-01-01T00:00:26.000000Z"}
    case.harness.create(LEASE, {"metadata": {"name": "controller-leader-election-captf"}, "spec": spec}, TEAM)
    for expected in (
        "one_1 is the leader in namespace",
        f"one_1 in namespace {TEAM} has not renewed its Lease for 36s",
    ):
        case.advance(31)
        assert re.search(f"{expected}.*cluster.x-k8s.io/watch-filter=blue", first(captf, case)["message"])


@pytest.mark.parametrize(
    ("scenario", "expected"),
    [
        (Scenario(given.provisioned), "no problems found; Ready since 2026-01-01T00:00:00Z"),
        (
            Scenario(given.retained_state_found, do.adopt_retained_state, do.settle),
            "no problems found; Ready since",
        ),
        (Scenario(given.provisioned, do.abandon), "captf.io/abandon-infrastructure is set"),
        (
            Scenario(given.provisioned, do.set_retain_policy, do.settle),
            "the effective deletionPolicy is Retain",
        ),
    ],
)
def test_healthy_object_has_no_findings(
    captf: CommandLine, machine_case: Case, scenario: Scenario, expected: str
) -> None:
    run_steps(machine_case, scenario)
    answer = captf.why(machine_case)
    assert (answer["healthy"], answer["findings"], expected in str(answer)) == (True, [], True)


@pytest.mark.parametrize(
    ("situation", "code", "says"),
    [
        ("found retained", "RetainedStateFound", "the state of an earlier object"),
        ("held", "StateLost", "the state is lost"),
        ("unconfirmed", "ApplyOutcomeUnknown", "an interrupted apply may have created resources"),
        ("first apply failed", "ApplyFailed", "the last apply failed"),
        ("paused by annotation", "Paused", "the object is paused"),
        ("paused by cluster", "Paused", "the object is paused"),
        ("locked", "StateLocked", "the state is locked by another process"),
        ("identity refused", "NamespaceNotAllowed", "the identity does not allow this namespace"),
        ("restore failed", "RestoreFailed", "the requested restore failed"),
        ("restore not found", "RestoreBackupNotFound", "does not exist or is damaged"),
    ],
)
def test_blocked_live_object_reports_its_blocker(
    captf: CommandLine, case: Case, situation: str, code: str, says: str
) -> None:
    LIVE[situation](case)
    answer = captf.why(case)
    finding = next(item for item in answer["findings"] if item["code"] == code)
    assert answer["healthy"] is False
    assert says in finding["title"]
    assert finding["since"] is not None
    assert finding["ends"]


def test_missing_dependency_hides_its_consequences(captf: CommandLine, machine_case: Case) -> None:
    case = machine_case
    case.add()
    case.harness.client.delete(SECRET, "m1-bootstrap", TEAM, propagation_policy="Background")
    case.settle()
    assert [finding["code"] for finding in captf.why(case)["findings"]] == ["WaitingForBootstrapData"]


def test_machine_waiting_for_its_cluster_suggests_why_on_the_cluster(
    captf: CommandLine, machine_case: Case
) -> None:
    case = machine_case
    case.add()
    case.harness.client.patch(
        CLUSTER, "prod", {"status": {"initialization": None}}, TEAM, subresource="status"
    )
    case.settle()
    finding = first(captf, case)
    assert finding["code"] == "WaitingForClusterInfrastructure"
    assert commands(finding) == [f"captf why terraformcluster prod -n {TEAM}"]


def test_an_approval_names_its_plan(captf: CommandLine, cluster_case: Case) -> None:
    run_steps(
        case := cluster_case,
        given.provisioned,
        do.change_variables,
        reconcile.starts("apply"),
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("apply"),
    )
    case.end("blocked", plan={"hash": "p2:" + "1" * 64, "create": 0, "update": 0, "replace": 1, "delete": 0})
    case.settle()
    finding = first(captf, case)
    assert (finding["code"], finding["nextLook"]) == ("DestructivePlanBlocked", None)
    (plan_object,) = case.harness.client.list(TERRAFORM_PLAN, TEAM)
    where = f"{name_of(plan_object)} -n {TEAM}"
    assert commands(finding)[:2] == [f"captf plan show {where}", f"captf plan approve {where}"]


def test_failed_drift_check_reports_its_next_attempt(captf: CommandLine, cluster_case: Case) -> None:
    cluster_case.provision(drift={"intervalSeconds": 300})
    cluster_case.advance(600)
    run_steps(cluster_case, do.settle, do.fail_job, do.settle)
    finding = first(captf, cluster_case)
    assert (finding["code"], finding["nextLook"]) == ("DriftJobFailed", "2026-01-01T00:11:00Z")


def test_deleted_owner_is_reported(captf: CommandLine, machine_case: Case) -> None:
    case = machine_case
    case.add()
    case.reconcile()
    case.harness.client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    case.settle()
    assert first(captf, case)["code"] == "OwnerNotFound"


def test_logs_are_offered_only_while_a_started_pod_exists(captf: CommandLine, case: Case) -> None:
    def offered() -> bool:
        return any("kubectl logs" in command for command in captf.commands(case))

    job = case.destroying()
    assert not offered()
    pod = case.harness.start_pod(job)
    assert offered()
    case.end("failed")
    case.reconcile()
    assert offered()
    case.harness.client.delete(POD, name_of(pod), TEAM, propagation_policy="Background")
    assert not offered()


def test_long_running_job_shows_its_latest_progress_line(captf: CommandLine, case: Case) -> None:
    job, harness = case.destroying(), case.harness
    for minutes in (2, 4):
        harness.advance(120)
        event = {
            "metadata": {"name": f"said-{minutes}", "labels": {"job-name": name_of(job)}},
            "eventTime": harness.clock.now().strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            "regarding": {"namespace": TEAM},
            "type": "Normal",
            "reason": "RunWaiting",
            "note": f"net.a: Still destroying... [{minutes}m0s elapsed]",
        }
        source = dict.fromkeys(("action", "reportingController", "reportingInstance"), "runner")
        harness.create(EVENTS_V1, event | source, TEAM)
    assert "net.a: Still destroying... [4m0s elapsed]" in first(captf, case)["message"]


def test_destroy_that_would_forget_resources_waits_for_the_annotation(captf: CommandLine, case: Case) -> None:
    assert "--allow-forget" not in arguments_of(case.destroying())
    case.end("blocked", steps=("init", "plan"), tail="the module would forget disk.a")
    case.settle()
    assert not case.released
    assert "disk.a" in first(captf, case)["message"]
    assert "captf.io/allow-forget=true" in captf.commands(case)[0]
    case.advance(1)
    case.annotate(allow_forget="true")
    case.settle()
    job = case.job("destroy")
    assert "--allow-forget" in arguments_of(job)
    case.end()
    (pod,) = case.harness.client.list(POD, TEAM, label_selector=f"job-name={name_of(job)}")
    pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"] = (
        '{"version":1,"forgotten":"disk.a"}'
    )
    case.harness.client.update(POD, pod, subresource="status")
    case.settle()
    assert case.released
    assert "disk.a" in case.event_messages("ResourcesForgotten")[0]


@pytest.mark.parametrize(
    ("scenario", "code", "words"),
    [
        (
            Scenario(given.held_deletion),
            "StateLost",
            "the deletion is held: the state is lost|m1 captf.io/restore-state=1 --overwrite",
        ),
        (Scenario(given.held_deletion), "StateLost", "keep the state for a later object"),
        (
            Scenario(given.held_deletion, do.delete_namespace),
            "StateLost",
            "retain its state in another namespace",
        ),
        (
            Scenario(given.held_deletion, do.abandon_with_wrong_value, reconcile.requeues(delays.POLL)),
            "StateLost",
            "abandon-infrastructure is ignored",
        ),
        (
            Scenario(
                given.held_deletion,
                do.request_restore,
                reconcile.starts("restore"),
                do.fail_job,
                reconcile.requeues(delays.FIRST_BACKOFF),
            ),
            "StateLost",
            "names a backup whose restore already ran",
        ),
        (
            Scenario(given.running_destroy, do.start_job_pod, do.lock_state),
            "JobRunning",
            f"locked by {LOCK_HOLDER}|release the lock",
        ),
        (
            Scenario(
                given.running_destroy,
                do.fail_job,
                reconcile.requeues(delays.FIRST_BACKOFF),
                do.request_restore,
            ),
            "DestroyFailed",
            "captf.io/restore-state is ignored",
        ),
        (
            Scenario(
                given.running_destroy, do.fail_job_on_image_pull, reconcile.requeues(delays.FIRST_BACKOFF)
            ),
            "ImagePullFailed",
            "captf.io/destroy-image=",
        ),
        (
            Scenario(
                given.provisioned,
                do.hold_run_lease_for_missing_job,
                do.delete,
                reconcile.requeues(delays.BLOCKED),
            ),
            "WaitingForRunLease",
            "captf-gone",
        ),
        (
            Scenario(given.provisioned, do.pause, do.delete, reconcile.does_not_requeue()),
            "Paused",
            "the deletion is waiting|m1 cluster.x-k8s.io/paused-",
        ),
        (
            Scenario(given.provisioned, do.abandon, do.delete),
            "DestroyDue",
            "takes effect only if the destroy fails or cannot start",
        ),
        (
            Scenario(given.provisioned, do.delete, inject.exceeded_job_quota, reconcile.raises()),
            "DestroyDue",
            'exceeded quota|"deletionPolicy":"Retain"',
        ),
        (
            Scenario(given.provisioned, do.mark_externally_managed, do.delete),
            "ExternallyManaged",
            "will be removed without a destroy",
        ),
        (
            Scenario(given.new_object, do.delete, reconcile.releases_without_destroy),
            "OtherFinalizers",
            "tests.example.com/keep",
        ),
        (
            Scenario(given.provisioned, do.mark_externally_managed),
            "ExternallyManaged",
            "CAPTF does not reconcile it",
        ),
        (
            Scenario(
                given.provisioned, inject.lost_state, inject.lost_backups, reconcile.requeues(delays.POLL)
            ),
            "StateLost",
            "no complete backup exists|held until you run",
        ),
        (
            Scenario(given.provisioned, inject.lost_identity, do.settle),
            "IdentityNotFound",
            "kubectl get terraformclusteridentities",
        ),
        (
            Scenario(given.provisioned, inject.lost_credentials, do.settle),
            "SecretNotFound",
            f"{IDENTITY}-credentials -o yaml on the source cluster",
        ),
        (Scenario(given.held_deletion, inject.lost_backups), "StateLost", "no complete backup exists"),
        (Scenario(situations.failed_destroy), "DestroyFailed", "boom|'nextLook': '2026-01-01T00:01:00Z'"),
        (
            Scenario(situations.failed_destroy, inject.forbidden_secret_lists),
            "DestroyFailed",
            "abandon-infrastructure=",
        ),
        (
            Scenario(situations.identity_not_allowed, inject.forbidden_secret_lists),
            "IdentityNotAllowed",
            "abandon-infrastructure=",
        ),
        (
            Scenario(situations.run_lease_held, inject.forbidden_secret_lists),
            "WaitingForRunLease",
            '"deletionPolicy":"Retain"',
        ),
        (
            Scenario(situations.credentials_missing, inject.forbidden_secret_lists),
            "Deleting",
            "the Job waits for its credentials|abandon-infrastructure=",
        ),
        (Scenario(situations.slots_taken), "WaitingForJobSlot", "--max-active-jobs"),
        (
            Scenario(given.running_destroy, do.start_job_pod),
            "JobRunning",
            "the destroy Job is running|-c source --follow",
        ),
        (Scenario(situations.deleted, do.wait(seconds=20)), "DestroyDue", "a destroy Job is due"),
        (
            Scenario(situations.deleted, do.wait(delays.OVER_A_MINUTE)),
            "NotReconciled",
            "observed the deletion|No manager with leader election|has no label",
        ),
        (
            Scenario(given.provisioned, do.set_retain_policy),
            "NotReconciled",
            "no manager has reconciled the latest spec",
        ),
        (Scenario(given.running_apply), "JobRunning", "the apply Job is running"),
        (
            Scenario(given.running_apply, do.fail_job, reconcile.requeues(delays.FIRST_BACKOFF)),
            "ApplyFailed",
            "'nextLook': '2026-01-01T00:01:00Z'",
        ),
        (
            Scenario(given.new_object, do.remove_owner_references, reconcile.requeues(delays.BLOCKED)),
            "WaitingForOwner",
            "waiting for an owner reference",
        ),
        (
            Scenario(
                given.new_object,
                do.hold_run_lease_for_missing_job,
                reconcile.requeues(delays.BLOCKED),
                do.wait(delays.OVER_A_MINUTE),
            ),
            "WaitingForRunLease",
            "captf-gone|the lease is free now",
        ),
    ],
)
def test_first_finding_describes_the_situation(
    captf: CommandLine, machine_case: Case, scenario: Scenario, code: str, words: str
) -> None:
    run_steps(machine_case, scenario)
    answer = captf.why(machine_case)
    assert answer["findings"][0]["code"] == code
    assert not (code == "DestroyFailed" and "Recovery options" in str(answer)), "they are shown as commands"
    for part in words.split("|"):
        assert part in str([answer["findings"][0], answer["notes"]])


def test_cluster_survives_the_deletion_of_only_its_terraform_cluster(
    captf: CommandLine, cluster_case: Case
) -> None:
    """A GitOps tool has pruned or replaced the TerraformCluster, and the Cluster and its machines still run."""
    dependents(case := cluster_case)
    assert "The Cluster is not being deleted. To keep it" in case.message("DeletionBlocked")
    assert "Delete their" not in case.message("DeletionBlocked") + first(captf, case)["message"]
    (annotation,) = re.findall(
        r"annotate terraformcluster .* c1 (\S+)=captf ", "\n".join(captf.commands(case))
    )
    state = [secret["data"] for secret in case.states()]
    case.patch({"metadata": {"finalizers": [case.finalizer], "annotations": {annotation: "captf"}}})
    case.settle()
    assert case.harness.find(case.kind, case.name) is None
    case.add(adoptRetainedState=True)
    case.settle()
    case.settle()
    assert (case.status_and_reason("Ready"), case.jobs()) == ("True/Ready", case.jobs("apply"))
    assert [secret["data"] for secret in case.states()] == state


def test_machine_without_an_owner_is_to_be_deleted_directly(captf: CommandLine, cluster_case: Case) -> None:
    run_steps(case := cluster_case, given.provisioned, do.add_machine)
    case.harness.patch("TerraformMachine", "m9", {"metadata": {"ownerReferences": None}})
    run_steps(case, do.delete, do.settle)
    for message in (case.message("DeletionBlocked"), first(captf, case)["message"]):
        assert "Without an owner, 1 TerraformMachine (m9) must be deleted directly" in message
        assert "Delete their Machines" not in message
    assert f"kubectl delete terraformmachine -n {TEAM} m9 --wait=false" in captf.commands(case)


def test_first_apply_that_waits_for_a_test_names_that_machine(captf: CommandLine, machine_case: Case) -> None:
    harness = machine_case.harness
    harness.add("TerraformCluster", "prod")
    harness.settle("TerraformCluster", "prod")
    without_resources = {"credentials": "aa", "providers": [], "knows_providers": True}
    harness.finish_job(harness.running_job("prod", op="apply"), verification=without_resources)
    harness.settle("TerraformCluster", "prod")
    harness.add("TerraformMachine", "older")
    harness.settle("TerraformMachine", "older")
    with_older_key = {"credentials": "aa", "providers": ["example/cloud"], "knows_providers": True}
    harness.finish_job(harness.running_job("older", op="apply"), verification=with_older_key)
    harness.settle("TerraformMachine", "older")
    harness.client.patch(SECRET, f"{IDENTITY}-credentials", {"data": {"TOKEN": "bmV3"}}, OPERATOR)
    harness.add(machine_case.kind, machine_case.name)
    machine_case.settle()
    finding = first(captf, machine_case)
    assert "captf why terraformmachine older -n " in finding["message"]
    assert "at most two minutes" in str(finding)
    assert "terraformcluster" not in str(finding).lower()


def test_destroy_that_cannot_find_its_resources_gets_only_the_matching_confirmation(
    captf: CommandLine, case: Case
) -> None:
    case.destroying()
    verification = {"credentials": "ab", "stop": "settings"}
    case.end("blocked", steps=("init", "plan"), tail="cannot find aws_vpc.this", verification=verification)
    case.settle()
    finding = first(captf, case)
    assert "cannot find aws_vpc.this" in finding["message"]
    assert f"captf.io/destroy-infrastructure={case.uid}/allow-missing" in str(commands(finding))
    assert "allow-forget" not in str(finding)


def test_retry_that_is_blocked_is_not_reported_as_a_backoff(captf: CommandLine, case: Case) -> None:
    case.destroying()
    case.fail()
    do.fill_job_slots(case)
    case.patch({"metadata": {"annotations": {RETRY_REQUESTED_AT: "now"}}})
    case.settle()
    assert case.status_and_reason("ApplyJobSucceeded") == "Unknown/WaitingForJobSlot"
    assert first(captf, case)["code"] == "WaitingForJobSlot"


def test_failed_job_of_a_machine_with_secret_variables_names_the_keys_of_the_credentials(
    captf: CommandLine, case: Case
) -> None:
    values = secret("values", {"password": "hunter2"})
    values["metadata"]["labels"] = {"captf.io/variables": "true"}
    case.add(variables={"size": 1}, variablesFrom=[{"secretRef": {"name": "values"}}])
    case.harness.create(SECRET, values, TEAM)
    case.harness.provision(case.kind, case.name)
    assert captf.why(case)["notes"] == []
    run_steps(case, do.delete, do.settle)
    case.fail()
    keys = re.findall(r"TF_VAR_\w+|hunter2", str(captf.why(case)["notes"]))
    assert keys == (["TF_VAR_password"] if case.kind == "TerraformMachine" else [])
    case.advance(60)
    case.settle()
    case.fail(outcome="blocked")
    assert "TF_VAR_" not in str(captf.why(case)["notes"])
