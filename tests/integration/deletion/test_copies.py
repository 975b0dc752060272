"""A destroy works after the Secrets and ConfigMaps that its pod references were deleted."""

from __future__ import annotations

import json
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support.deletion_case import Case, credentials_of
from tests.support.environment import HEALTHY, OUTPUTS, RUNNER_IMAGE, TEAM, Harness

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import ALL_KINDS
from captf_controllers.controllers.setup import Caches, emptied_namespace_controller
from captf_controllers.manager.options import ManagerOptions
from captf_controllers.manager.wiring import build_manager
from captf_controllers.rbac.sweep import sweep_all
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind, Object, finalizers_of, labels_of, name_of
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually

PULL_TYPE = "kubernetes.io/dockerconfigjson"
ORIGINALS = [(SECRET, name) for name in ("keys", "proxy", "pull")] + [(CONFIG_MAP, "roots")]
SPEC: Object = {
    "identityRef": {"kind": "Secret", "name": "keys"},
    "jobs": {
        "env": [
            {"name": "PROXY", "valueFrom": {"secretKeyRef": {"name": "proxy", "key": "url"}}},
            {"name": "CA", "valueFrom": {"configMapKeyRef": {"name": "roots", "key": "pem"}}},
            {"name": "X", "valueFrom": {"secretKeyRef": {"name": "absent", "key": "x", "optional": True}}},
        ],
        "volumes": [{"name": "ca", "configMapRef": {"name": "roots"}}],
        "imagePullSecrets": [{"name": "pull"}],
    },
}


def create_secret(harness: Harness, name: str, data: dict[str, str], type_: str = "Opaque") -> None:
    encoded = {key: b64encode(text.encode()).decode() for key, text in data.items()}
    harness.create(SECRET, {"metadata": {"name": name}, "type": type_, "data": encoded}, TEAM)


def create_originals(harness: Harness) -> None:
    create_secret(harness, "keys", {"TOKEN": "first"})
    create_secret(harness, "proxy", {"url": "proxy:3128"})
    create_secret(harness, "pull", {".dockerconfigjson": "{}"}, PULL_TYPE)
    roots = {"metadata": {"name": "roots"}, "data": {"pem": "é"}, "binaryData": {"der": "/w=="}}
    harness.create(CONFIG_MAP, roots, TEAM)


def prune(harness: Harness, *names: str) -> None:
    for kind, name in ORIGINALS:
        if name in names or not names:
            harness.client.delete(kind, name, TEAM, propagation_policy="Background")
            assert not harness.exists(kind, name), "no finalizer delays the deletion"


def provision(case: Case) -> None:
    case.add(**SPEC)
    create_originals(case.harness)
    case.harness.provision(case.kind, case.name)


def copies(harness: Harness) -> list[str]:
    found = harness.client.list(SECRET, TEAM, label_selector=labels.REFERENCE_COPY)
    return sorted(name_of(secret).rpartition("-")[2] for secret in found)


def assert_destroy_can_start(case: Case) -> None:
    job = case.job("destroy")
    pod = job["spec"]["template"]["spec"]
    env = {item["name"]: item.get("valueFrom") for item in pod["containers"][0]["env"]}
    keys = [env[name]["secretKeyRef"] for name in ("PROXY", "CA")]
    assert [case.files_of(key["name"])[key["key"]].decode() for key in keys] == ["proxy:3128", "é"]
    assert env["X"] == SPEC["jobs"]["env"][2]["valueFrom"]
    (volume,) = [item for item in pod["volumes"] if item["name"] == "extra-ca"]
    assert case.files_of(volume["secret"]["secretName"]) == {"pem": "é".encode(), "der": b"\xff"}
    (pull,) = pod["imagePullSecrets"]
    assert case.harness.client.get(SECRET, pull["name"], TEAM)["type"] == PULL_TYPE
    assert case.files_of(credentials_of(job)) == {"TOKEN": b"first"}


@pytest.mark.parametrize("job_first", [True, False])
def test_destroy_can_start_after_a_prune(case: Case, job_first: bool) -> None:
    provision(case)
    case.delete(keep=False)
    if job_first:
        case.settle()
    prune(case.harness)
    sweep_all(case.harness.client)
    case.settle()
    assert_destroy_can_start(case)
    case.end()
    case.settle()
    sweep_all(case.harness.client)
    assert copies(case.harness) == []


@pytest.mark.real_apiserver
def test_shared_copies_stay_for_a_machine_that_inherits_them(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    create_originals(harness)
    harness.provisioned("TerraformCluster", "prod", **SPEC)
    harness.add(case.kind, case.name, cluster="prod", identityRef=SPEC["identityRef"])
    harness.provision(case.kind, case.name)
    prune(harness)
    case.delete()
    sweep_all(harness.client)
    case.settle()
    assert_destroy_can_start(case)


def test_copies_do_not_change_the_verified_settings(cluster_case: Case) -> None:
    case = cluster_case
    provision(case)
    prune(case.harness)
    case.delete()
    case.settle()
    assert_destroy_can_start(case)
    files = case.files_of(names.per_run_secret(name_of(case.job("destroy"))))
    request = json.loads(files[REQUEST_FILE])
    assert (request["has_resources"], request["changed"], request["allow_missing"]) == (True, [], False)


@pytest.mark.real_apiserver
def test_copy_of_a_service_account_token_is_an_opaque_secret(cluster_case: Case) -> None:
    case = cluster_case
    case.add(identityRef=SPEC["identityRef"])
    metadata = {"name": "keys", "annotations": {"kubernetes.io/service-account.name": "builder"}}
    token = {"metadata": metadata, "type": "kubernetes.io/service-account-token", "data": {"token": "dA=="}}
    case.harness.create(SECRET, token, TEAM)
    case.settle()
    copy = case.harness.client.get(SECRET, "captf-copy-secret-keys", TEAM)
    assert (copy["type"], copy["data"]) == ("Opaque", token["data"])


def test_only_a_terminating_object_uses_the_copies(cluster_case: Case) -> None:
    case = cluster_case
    provision(case)
    case.harness.forget_requests()
    case.settle()
    assert case.harness.requests() == []
    case.spec(variables={"size": 2})
    case.settle()
    assert "captf-copy-" not in str(case.job()["spec"])
    prune(case.harness, "keys")
    case.settle()
    assert case.status_and_reason("IdentityAllowed") == "False/SecretNotFound"


def test_copy_follows_a_rotation_before_and_during_the_destroy(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    provision(case)
    prune(harness, "keys")
    create_secret(harness, "keys", {"NEW": "second"})
    case.settle()
    prune(harness, "keys", "pull")
    create_secret(harness, "pull", {".dockercfg": "{}"}, "kubernetes.io/dockercfg")
    case.delete()
    case.settle()
    assert case.files_of(credentials_of(case.job("destroy"))) == {"NEW": b"second"}
    assert harness.client.get(SECRET, "captf-copy-secret-pull", TEAM)["type"] == "kubernetes.io/dockercfg"
    create_secret(harness, "keys", {"NEW": "third"})
    case.reconcile()
    assert case.files_of(credentials_of(case.job("destroy"))) == {"NEW": b"third"}


def test_copy_of_a_removed_reference_stays_until_the_removal_is_applied(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    provision(case)
    case.spec(jobs=None)
    for name in case.inputs_secrets:  # As after a restore by Velero.
        harness.client.patch(SECRET, name, {"metadata": {"ownerReferences": None}}, TEAM)
    sweep_all(harness.client)
    assert copies(harness) == ["keys", "proxy", "roots"]
    case.settle()
    case.end()
    case.settle()
    sweep_all(harness.client)
    assert copies(harness) == ["keys"]


def test_copies_of_a_deleted_cluster_do_not_wait_for_the_periodic_sweep(cluster_case: Case) -> None:
    """The periodic sweep could delete them after `clusterctl move` has listed them, and the move would fail."""
    case, harness = cluster_case, cluster_case.harness
    provision(case)
    harness.provisioned("TerraformCluster", "other", identityRef=SPEC["identityRef"])
    with RunningManager(harness.manager_client) as manager:
        caches = Caches(main=manager.cache, variables=manager.cache)
        manager.add(emptied_namespace_controller(harness.env, caches))
        manager.start()
        case.delete(keep=False)
        case.settle()
        assert copies(harness) == ["keys", "proxy", "pull", "roots"]
        case.end()
        case.settle()
        eventually(lambda: copies(harness) == ["keys"])


def test_sweep_of_a_namespace_without_objects_lists_its_secrets_once(harness: Harness) -> None:
    harness.server.requests.clear()
    sweep_all(harness.manager_client, TEAM)
    lists = harness.server.requests.select(verb="list", resource="secrets")
    assert len(lists) == 3, (
        "one list each for the copies, for Secrets with the finalizer of earlier releases, and for per-run Secrets"
    )


def test_unrelated_secret_with_the_name_of_a_copy_is_neither_changed_nor_used(cluster_case: Case) -> None:
    case = cluster_case
    create_secret(case.harness, "captf-copy-secret-keys", {"TOKEN": "unrelated"})
    provision(case)
    case.delete()
    case.settle()
    assert credentials_of(case.job("destroy")) == "keys"
    assert case.files_of("captf-copy-secret-keys") == {"TOKEN": b"unrelated"}


def test_finalizer_of_an_earlier_release_is_removed_once_the_secret_has_a_copy(cluster_case: Case) -> None:
    case, harness, mark = cluster_case, cluster_case.harness, labels.LOCAL_CREDENTIALS

    def marks_after_sweep() -> list[str]:
        sweep_all(harness.client)
        secret = harness.client.get(SECRET, "keys", TEAM)
        return [*finalizers_of(secret), *labels_of(secret)]

    provision(case)
    for copy in harness.client.list(SECRET, TEAM, label_selector=labels.REFERENCE_COPY):
        harness.client.patch(SECRET, name_of(copy), {"metadata": {"finalizers": None}}, TEAM)
        case.remove_secret(name_of(copy))
    harness.client.patch(SECRET, "keys", {"metadata": {"finalizers": [mark], "labels": {mark: "true"}}}, TEAM)
    harness.restart()
    jobs = case.created_jobs()
    assert marks_after_sweep() == [mark, mark]
    case.settle()
    assert marks_after_sweep() == []
    case.settle()
    assert case.created_jobs() == jobs


def test_terminating_secret_keeps_the_finalizer_of_an_earlier_release_until_the_destroy_ends(
    cluster_case: Case,
) -> None:
    case, harness, mark = cluster_case, cluster_case.harness, labels.LOCAL_CREDENTIALS
    provision(case)
    harness.client.patch(SECRET, "keys", {"metadata": {"finalizers": [mark], "labels": {mark: "true"}}}, TEAM)
    case.remove_secret("keys")
    case.delete(keep=False)
    case.settle()
    sweep_all(harness.client)
    assert case.has_secret("keys")
    assert_destroy_can_start(case)
    case.end()
    case.settle()
    assert not case.has_secret("keys")


def test_finalizer_of_a_restored_copy_is_added_again(cluster_case: Case) -> None:
    case, client, copy = cluster_case, cluster_case.harness.client, "captf-copy-secret-keys"
    provision(case)
    client.patch(SECRET, copy, {"metadata": {"finalizers": None}}, TEAM)
    case.settle()
    assert list(finalizers_of(client.get(SECRET, copy, TEAM))) == [labels.REFERENCE_COPY]


def test_recreated_credentials_end_the_backoff_of_a_destroy_that_used_the_copy(cluster_case: Case) -> None:
    case = cluster_case
    provision(case)
    prune(case.harness)
    case.delete()
    case.settle()
    case.fail()
    assert len(case.jobs("destroy")) == 1
    create_secret(case.harness, "keys", {"TOKEN": "second"})
    case.settle()
    assert len(case.jobs("destroy")) == 2
    assert case.files_of(credentials_of(case.job("destroy"))) == {"TOKEN": b"second"}


@pytest.mark.parametrize(("kind", "name"), ORIGINALS[1:])
def test_change_of_a_referenced_source_ends_the_backoff(cluster_case: Case, kind: Kind, name: str) -> None:
    case = cluster_case
    provision(case)
    case.delete()
    case.settle()
    case.fail()
    assert not case.unfinished_jobs()
    case.harness.client.patch(kind, name, {"data": {"url": "bmV3"}}, TEAM)
    case.settle()
    assert case.job("destroy")


def test_pruned_credentials_are_redacted_in_the_health_message(cluster_case: Case) -> None:
    case, key = cluster_case, "marker-of-a-key"
    case.add(identityRef=SPEC["identityRef"])
    create_secret(case.harness, "keys", {"TOKEN": key})
    case.settle()
    prune(case.harness, "keys")
    health = {**HEALTHY, "healthy": False, "message": f"login with {key}"}
    case.end(state={**OUTPUTS[case.kind], "health": health})
    case.settle()
    assert case.message("InfrastructureHealthy") == "login with (sensitive)"


@pytest.mark.real_apiserver
def test_running_manager_copies_a_rotation_before_the_next_resync(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    provision(case)
    case.patch({"metadata": {"annotations": {PAUSED: ""}}})  # No reconcile of the object updates the copies.
    options = ManagerOptions(
        kubeconfig=str(harness.server.kubeconfig()),
        runner_image=RUNNER_IMAGE,
        webhook_port=0,
        concurrency=dict.fromkeys((kind.kind.lower() for kind in ALL_KINDS), 1),
        health_addr="0",
        diagnostics_address="0",
    )

    def rotate(kind: Kind, name: str, key: str, value: str) -> None:
        harness.client.patch(kind, name, {"stringData" if kind == SECRET else "data": {key: value}}, TEAM)
        copy = names.reference_copy(kind.kind, name)
        eventually(lambda: case.files_of(copy)[key] == value.encode(), timeout=60)

    stop = threading.Event()
    with ThreadPoolExecutor(1) as threads:
        exit_status = threads.submit(build_manager(options).run, stop)
        try:
            for value in ("during the start", "while it runs"):
                rotate(SECRET, "keys", "TOKEN", value)
                rotate(CONFIG_MAP, "roots", "pem", value)
        finally:
            stop.set()
    assert exit_status.result() == 0
