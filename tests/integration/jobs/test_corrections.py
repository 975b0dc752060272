"""Tests that settings changes take effect immediately, and that stuck Jobs and sidecars do not block progress."""

from __future__ import annotations

import json

import pytest
from tests.support.deletion_case import Case, image_of
from tests.support.environment import DIGEST, IMAGE, OPERATOR, TEAM, Harness, Outcome, secret

from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.api.owner import Owner
from captf_controllers.controllers.setup import Caches, workload_controllers
from captf_runtime.cache import Cache
from captf_runtime.objects import JOB, POD, SECRET, Object, name_of

APPLY = "ApplyJobSucceeded"
OTHER = "example.com/modules/x:v2"
POLICY = {"imagePullSecrets": [{"name": "registry"}]}
UNSCHEDULABLE = {"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available."}
UNMOUNTED = {"type": "PodReadyToStartContainers", "status": "False"}


def variables_of(case: Case) -> Object:
    return dict(json.loads(case.run_files(case.job())["terraform.tfvars.json"]))


@pytest.mark.parametrize("op", ["apply", "drift", "destroy"])
def test_changed_job_policy_ends_the_backoff_once(machine_case: Case, op: str) -> None:
    case = machine_case
    {"apply": case.add, "drift": case.provision, "destroy": case.destroying}[op]()
    case.advance(2000 if op == "drift" else 0)
    case.settle()
    for jobs in (1, 2):
        case.advance(1)
        case.end("failed")
        case.settle()
        assert len(case.jobs(op)) == jobs
        case.spec(jobs=POLICY)
        case.settle()
        assert len(case.jobs(op)) == 2


def test_changed_variables_or_credentials_end_the_backoff(cluster_case: Case) -> None:
    case = cluster_case
    case.add(variables={"size": "hgue"})
    case.settle()
    case.end("failed")
    case.spec(variables={"size": "huge"})
    case.settle()
    assert variables_of(case)["size"] == "huge"
    for token, wait in (("new", 0), ("rotated-again", 60)):
        case.advance(1)
        case.end("failed")
        case.harness.client.patch(
            SECRET, "cloud-credentials", secret("cloud-credentials", {"TOKEN": token}), OPERATOR
        )
        case.settle()
        assert len(case.jobs()) == 3
        case.advance(wait)
        case.settle()
        assert case.job("apply")


def test_changed_credentials_end_the_backoff_of_a_destroy(cluster_case: Case) -> None:
    case = cluster_case
    case.destroying()
    case.fail()
    assert len(case.jobs("destroy")) == 1
    case.harness.client.patch(SECRET, "cloud-credentials", {"data": {"TOKEN": "bmV3"}}, OPERATOR)
    case.settle()
    assert case.job("destroy")


def test_a_job_that_never_started_is_replaced_and_then_deleted_without_a_destroy(case: Case) -> None:
    case.add()
    case.settle()
    case.block_pod()
    assert case.settle() == 10
    assert case.status_and_reason(APPLY) == "False/ImagePullFailed"
    assert not case.stopped
    case.spec(jobs=POLICY)
    case.end_stopped()
    assert case.job()["spec"]["template"]["spec"]["imagePullSecrets"]
    assert case.status_and_reason(APPLY) != "False/ImagePullFailed"
    case.block_pod()
    case.delete()
    case.end_stopped()
    assert case.released
    assert not case.jobs("destroy")


@pytest.mark.parametrize(
    ("waiting", "conditions", "seconds", "expected"),
    [
        ("ErrImagePull", (), 300, IMAGE),
        ("CreateContainerConfigError", (), 300, "CreateContainerConfigError"),
        ("PodInitializing", (UNSCHEDULABLE,), 300, "0/3 nodes are available"),
        ("PodInitializing", (UNMOUNTED,), 300, "is waiting for a volume"),
        ("PodInitializing", (), 900, "has not started"),
    ],
)
def test_job_that_cannot_start_is_stopped_and_its_cause_is_reported(
    cluster_case: Case, waiting: str, conditions: tuple[Object, ...], seconds: int, expected: str
) -> None:
    case = cluster_case
    case.add()
    case.settle()
    case.block_pod(waiting, *conditions, seconds=seconds - 1)
    case.settle()
    assert not case.stopped
    case.advance(1)
    assert case.end_stopped() == 60
    assert expected in case.message(APPLY)
    assert len(case.jobs()) == 1


@pytest.mark.parametrize("stuck_kind", ["TerraformMachine", "TerraformCluster"])
def test_stuck_job_releases_the_gate_only_after_its_pod_has_ended(harness: Harness, stuck_kind: str) -> None:
    cluster, machine = Case(harness, "TerraformCluster"), Case(harness, "TerraformMachine")
    cluster.provision()
    cluster.spec(variables={"size": 2})
    harness.add(machine.kind, machine.name, cluster=cluster.name)
    stuck, other = (cluster, machine) if stuck_kind == cluster.kind else (machine, cluster)
    stuck.settle()
    job, pod, before = stuck.job(), stuck.block_pod(), len(other.jobs())
    assert other.settle() == 5
    assert stuck.stopped
    # The container starts at the same moment, and the Job controller fails the Job before the pod has ended.
    harness.client.patch(POD, pod, {"status": {"phase": "Running"}}, TEAM, subresource="status")
    harness.end_job(job, succeeded=False, deadline=True)
    stuck.settle()
    other.settle()
    assert len(other.jobs()) == before
    harness.client.patch(POD, pod, {"status": {"phase": "Failed"}}, TEAM, subresource="status")
    other.settle()
    assert other.job("apply")


def test_next_job_waits_for_the_pod_of_a_deleted_job(machine_case: Case) -> None:
    case = machine_case
    job = case.destroying()
    case.harness.start_pod(job)
    case.harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    case.settle()
    assert not case.jobs("destroy")
    case.harness.step()
    case.settle()
    assert case.job("destroy")


@pytest.mark.parametrize("runs", [False, True])
@pytest.mark.parametrize("event", ["InfrastructureAbandoned", "InfrastructureRetained"])
def test_retain_or_abandon_stops_a_failing_destroy(case: Case, event: str, runs: bool) -> None:
    case.destroying()
    if runs:
        case.advance(case.fail()[0])
        case.settle()
        case.harness.start_pod(case.job())
        case.advance(10)
    else:
        case.block_pod()
    if event == "InfrastructureAbandoned":
        case.abandon()
    else:
        case.spec(deletionPolicy="Retain")
    case.settle()
    assert not case.released
    case.end_stopped()
    assert event in case.reasons()


def test_destroy_image_annotation_replaces_an_unpullable_image(case: Case) -> None:
    case.destroying()
    case.block_pod()
    case.settle()
    assert "captf.io/destroy-image" in case.message(APPLY)
    case.annotate(destroy_image=OTHER)
    case.end_stopped()
    assert image_of(case.job("destroy")) == OTHER


def test_corrected_image_is_kept_and_unapplied_variables_are_not_used(cluster_case: Case) -> None:
    case = cluster_case
    case.provision(variables={"region": "north", "typo": 1})
    case.spec(variables={"region": "south", "typo": None})
    case.delete()
    case.settle()
    case.advance(case.fail()[0])
    case.settle()
    case.end("failed")
    case.spec(source={"image": OTHER})
    for _ in range(2):
        case.advance(1)
        case.settle()
        assert variables_of(case).items() >= {"region": "north", "typo": 1}.items()
        assert image_of(case.job()) == OTHER
        assert case.fail() == [600]
        case.advance(600)


def destroy_after_a_partly_applied_upgrade(case: Case) -> None:
    case.provision()
    case.spec(source={"image": OTHER})
    case.settle()
    case.advance(1)
    case.end("failed")
    case.delete()
    case.settle()
    assert image_of(case.job("destroy")).endswith(DIGEST)


def fail_destroy(case: Case, *steps: str, outcome: Outcome = "failed") -> None:
    case.advance(1)
    case.end(outcome, steps=steps)
    case.settle()


@pytest.mark.parametrize("step", ["init", "validate", "plan"])
def test_destroy_that_fails_before_a_change_tries_the_other_image_next(cluster_case: Case, step: str) -> None:
    case = cluster_case
    destroy_after_a_partly_applied_upgrade(case)
    fail_destroy(case, step)
    assert image_of(case.job("destroy")) == OTHER
    for expected in (DIGEST, OTHER):
        fail_destroy(case, step)
        assert case.unfinished_jobs() == [], "only the first switch skips the backoff"
        case.advance(700)
        case.settle()
        assert image_of(case.job("destroy")).endswith(expected)


def test_destroy_returns_to_the_applied_image_if_the_other_cannot_be_pulled(cluster_case: Case) -> None:
    case = cluster_case
    destroy_after_a_partly_applied_upgrade(case)
    fail_destroy(case, "plan")
    assert image_of(case.job("destroy")) == OTHER
    case.block_pod(seconds=300)
    case.end_stopped()
    case.advance(700)
    case.settle()
    assert image_of(case.job("destroy")).endswith(DIGEST)


@pytest.mark.parametrize(
    ("outcome", "step"), [("failed", "apply"), ("blocked", "plan"), ("interrupted", "plan")]
)
@pytest.mark.parametrize("image", [DIGEST, OTHER], ids=["applied", "upgrade"])
def test_destroy_keeps_an_image_that_has_not_failed_early(
    cluster_case: Case, outcome: Outcome, step: str, image: str
) -> None:
    case = cluster_case
    destroy_after_a_partly_applied_upgrade(case)
    if image == OTHER:
        fail_destroy(case, "plan")
    fail_destroy(case, "init", step, outcome=outcome)
    case.advance(700)
    case.settle()
    assert image_of(case.job("destroy")).endswith(image)


@pytest.mark.parametrize(
    ("applies", "padding", "destroyed"),
    [
        ("a succeeded, b failed, c blocked, d invalid", 0, "b"),
        ("a succeeded, b failed, a blocked", 0, "b"),
        ("a succeeded, b vanished, c unstarted", 0, "b"),
        ("a failed, b invalid", 0, "a"),
        ("a failed, b invalid, c failed", 0, "c"),
        ("a failed, b succeeded, c blocked", 0, "b"),
        ("a succeeded, b failed, b invalid", 600_000, "b"),
        ("a succeeded, b failed, c blocked", 600_000, "a"),  # Both attempts do not fit in one Secret.
    ],
)
def test_destroy_ignores_inputs_that_were_never_applied(
    cluster_case: Case, applies: str, padding: int, destroyed: str
) -> None:
    case = cluster_case
    case.add(variables={"padding": "x" * padding})
    for region, end in map(str.split, applies.split(", ")):
        case.spec(variables={"region": region})
        case.advance(case.settle() + 1)
        case.settle()
        assert variables_of(case)["region"] == region
        if end in ("vanished", "unstarted"):
            case.lose_apply(begun=end == "vanished")
        elif end in ("blocked", "invalid"):
            case.end("blocked" if end == "blocked" else "failed", steps=("init", "validate"))
        else:
            case.harness.write_state(case.kind, case.name, cluster=case.cluster)
            case.end(end)
    case.delete()
    case.settle()
    assert case.job("destroy")
    assert variables_of(case)["region"] == destroyed
    warned = any("too large to keep" in event["note"] for event in case.harness.events.events)
    assert warned == (padding > 0 and destroyed == "a")


def test_destroy_keeps_the_values_of_a_deleted_source(cluster_case: Case) -> None:
    case = cluster_case
    source = secret("values", {"region": "north"})
    source["metadata"]["labels"] = {"captf.io/variables": "true"}
    case.harness.create(SECRET, source, TEAM)
    case.destroying(variablesFrom=[{"secretRef": {"name": "values"}, "optional": True}])
    case.remove_secret("values")
    case.fail()
    assert len(case.jobs("destroy")) == 1
    case.spec(variables={"force": True})
    case.settle()
    assert variables_of(case).items() >= {"region": "north", "force": True}.items()
    assert json.loads(case.run_files(case.job())["main.tf.json"])["variable"]["region"] == {"sensitive": True}


@pytest.mark.parametrize("pod_stays", [False, True])
@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_result_is_recorded_while_a_sidecar_is_still_running(
    cluster_case: Case, monkeypatch: pytest.MonkeyPatch, outcome: Outcome, pod_stays: bool
) -> None:
    case, client = cluster_case, cluster_case.harness.client
    case.add()
    case.settle()
    case.advance(10)
    monkeypatch.setattr(case.harness, "end_job", lambda *_, **__: None)
    case.end(outcome)
    (pod,) = client.list(POD, TEAM).items
    (source,) = pod["status"]["containerStatuses"]
    status = {
        "phase": "Running",
        "containerStatuses": [source, source | {"name": "proxy", "state": {"running": {}}}],
    }
    client.patch(POD, name_of(pod), {"status": status}, TEAM, subresource="status")
    case.reconcile()
    assert case.stopped
    if not pod_stays:
        client.delete(POD, name_of(pod), TEAM, propagation_policy="Background")
    case.settle()
    assert not case.own_leases()
    if outcome == "succeeded":
        assert case.status_and_reason("Ready").startswith("True")
        assert case.status["source"]["imageDigest"].endswith(DIGEST)
    else:
        assert (case.status_and_reason(APPLY), "boom" in case.message(APPLY)) == ("False/ApplyFailed", True)


def test_a_job_deleted_before_its_module_started_has_changed_nothing(case: Case) -> None:
    case.add()
    case.settle()
    case.lose_apply(begun=False)
    case.delete()
    case.settle()
    assert case.released


def test_a_pod_gets_only_the_keys_that_the_manager_allows(cluster_case: Case) -> None:
    case = cluster_case
    placement = {
        "nodeSelector": {"pool": "infra"},
        "tolerations": [{"key": "example.com/infra", "operator": "Exists"}],
    }
    pod_metadata = {"example.com/team": "a"}
    volumes = [
        {"name": "ca", "configMapRef": {"name": "roots"}},
        {"name": "creds", "secretRef": {"name": "ssh"}},
    ]
    case.add(
        jobs={**placement, "podLabels": pod_metadata, "podAnnotations": pod_metadata, "volumes": volumes}
    )
    case.settle()
    assert (case.status_and_reason(APPLY), case.jobs()) == ("False/JobPolicyInvalid", [])
    assert "jobs.podLabels[example.com/team]" in case.message(APPLY)

    case.harness.restart(job_pod_keys=("example.com/*",))
    case.settle()
    pod = case.job()["spec"]["template"]
    assert {name: pod["spec"][name] for name in placement} == placement
    assert all(pod["metadata"][part]["example.com/team"] == "a" for part in ("labels", "annotations"))
    by_name = {item["name"]: item for item in pod["spec"]["volumes"]}
    mounted = {
        item["mountPath"]: by_name[item["name"]] for item in pod["spec"]["containers"][0]["volumeMounts"]
    }
    assert mounted["/captf/volumes/ca"]["configMap"]["name"] == "roots"
    assert mounted["/captf/volumes/creds"]["secret"]["secretName"] == "ssh"

    case.end()
    case.harness.restart(job_pod_keys=())
    case.delete()
    case.settle()
    assert not any(key in str(case.job("destroy")) for key in ("example.com/team", "example.com/infra"))


def test_simultaneous_failures_are_retried_with_jitter(harness: Harness) -> None:
    kind, machines = "TerraformMachine", [f"m{n}" for n in range(4)]
    harness.ensure_cluster()
    for name in machines:
        harness.add(kind, name, cluster="prod")
        harness.settle(kind, name)
        harness.finish_job(harness.running_job(name), "failed", steps=("init",))
    waits = [harness.settle(kind, name) for name in machines]
    assert len(set(waits)) == 4
    assert 60 == min(waits) < max(waits) < 66
    harness.advance(10)
    assert [harness.reconcile(kind, name) + 10 for name in machines] == pytest.approx(waits)


def test_free_slot_enqueues_the_waiting_object(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.add()
    harness.restart(max_active_jobs=1)
    harness.take_slot("other")
    case.settle()
    assert case.status_and_reason(APPLY) == "Unknown/WaitingForJobSlot"
    caches = Caches(Cache(harness.client), Cache(harness.client))
    controllers = workload_controllers(harness.env, caches, dict.fromkeys(WORKLOAD_KINDS, 1))
    harness.env.slots.job_deleted(TEAM, "other")
    assert [len(controller.queue) for controller in controllers] == [1, 0, 0]
    late = Owner("TerraformMachine", TEAM, "late", "uid")
    assert harness.env.slots.request(late, "apply", "", 1, 0)
    case.patch({"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
    case.settle()
    assert [len(controller.queue) for controller in controllers] == [1, 1, 0], "the next object gets the slot"
