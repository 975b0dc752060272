"""Tests of Jobs, leases and credentials against a real API server, including concurrent starts."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support.captf_api import captf_api
from tests.support.job_objects import NOON
from tests.support.sample_jobs import CASES

from captf_controllers.api import labels
from captf_controllers.api.kinds import API_VERSION, TERRAFORM_CLUSTER_IDENTITY, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef
from captf_controllers.identity.credentials import CredentialsRequest, leave_mirror, prepare_credentials
from captf_controllers.identity.mirror import MirrorResult
from captf_controllers.identity.reconciler import IdentityReconciler
from captf_controllers.jobs.launch import launch
from captf_controllers.jobs.leases import Claim, Leases
from captf_controllers.jobs.outcomes import annotate_outcome, classify
from captf_controllers.jobs.podspec import build_job
from captf_controllers.jobs.views import delete_job, view_job
from captf_controllers.rbac.sweep import sweep_namespace
from captf_controllers.status.events import Events
from captf_runtime.client import Client
from captf_runtime.controller import Request
from captf_runtime.objects import (
    JOB,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    name_of,
    uid_of,
)
from captf_runtime.testing.clock import VirtualClock

pytestmark = pytest.mark.real_apiserver

_numbers = itertools.count()


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with captf_api() as made:
        yield made


@pytest.fixture
def namespace(client: Client) -> str:
    name = f"jobs-{next(_numbers)}"
    client.create(NAMESPACE, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
    return name


def machine(client: Client, namespace: str, name: str = "web", **spec: object) -> Object:
    obj: Object = {
        "apiVersion": API_VERSION,
        "kind": TERRAFORM_MACHINE.kind,
        "metadata": {"name": name, "namespace": namespace, "labels": {labels.CLUSTER_NAME: "prod"}},
        "spec": {"source": {"image": "registry.example/m:1"}, **spec},
    }
    return client.create(TERRAFORM_MACHINE, obj, namespace)


def run_concurrently(count: int, work: Callable[[int], object]) -> list[object]:
    barrier = threading.Barrier(count)

    def run(number: int) -> object:
        barrier.wait(60)
        return work(number)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


def job_in(case: str, namespace: str, owner: Object | None = None) -> Object:
    job = build_job(CASES[case])
    job["metadata"]["namespace"] = namespace
    if owner is not None:
        job["metadata"]["ownerReferences"][0] |= {"uid": uid_of(owner), "name": name_of(owner)}
        for metadata in (job["metadata"], job["spec"]["template"]["metadata"]):
            metadata["labels"][labels.OWNER_NAME] = name_of(owner)
    return job


@pytest.mark.parametrize("case", CASES)
def test_api_server_accepts_every_job_without_changing_its_containers(
    client: Client, namespace: str, case: str
) -> None:
    stored = client.create(JOB, job_in(case, namespace), namespace)
    built = build_job(CASES[case])
    assert stored["spec"]["backoffLimit"] == 0
    assert "ttlSecondsAfterFinished" not in stored["spec"]
    for index, container in enumerate(built["spec"]["template"]["spec"]["containers"]):
        kept = stored["spec"]["template"]["spec"]["containers"][index]
        for variable in container["env"]:
            if field_ref := variable.get("valueFrom", {}).get("fieldRef"):
                field_ref["apiVersion"] = "v1"  # The API server fills in this default.
        assert {key: kept[key] for key in container} == container


def test_concurrent_starts_acquire_one_lease_and_create_one_job(client: Client, namespace: str) -> None:
    owner = machine(client, namespace)
    job = job_in("machine-apply", namespace, owner)

    def claim(name: str) -> Claim:
        return Claim(Leases(client, Owner.of(owner), "prod", VirtualClock(NOON)), "apply", name, 3600)

    waits = run_concurrently(6, lambda n: claim(f"job-{n}").acquire())
    assert [wait.reason for wait in waits if wait] == ["WaitingForRunLease"] * 5
    claim("").leases.delete_all()
    assert claim(name_of(job)).acquire() is None
    launched = run_concurrently(4, lambda _: launch(claim(name_of(job)), job))
    assert sorted(one.adopted for one in launched) == [False, True, True, True]


def test_outcome_is_never_annotated_on_another_job_with_the_same_name(client: Client, namespace: str) -> None:
    job = job_in("machine-apply", namespace, machine(client, namespace))
    finished = classify(view_job(client.create(JOB, job, namespace)), [])
    assert annotate_outcome(client, finished)
    delete_job(client, finished.job)
    assert not annotate_outcome(client, finished)
    client.create(JOB, job, namespace)
    assert not annotate_outcome(client, finished)
    assert not view_job(client.get(JOB, finished.name, namespace)).is_recorded


class TestCredentials:
    @pytest.fixture
    def identity(self, client: Client, namespace: str) -> str:
        secret: Object = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "source"},
            "data": {"A": "MQ=="},
        }
        client.create(SECRET, secret, namespace)
        name = f"aws-{namespace}"
        client.create(
            TERRAFORM_CLUSTER_IDENTITY,
            {
                "apiVersion": API_VERSION,
                "kind": TERRAFORM_CLUSTER_IDENTITY.kind,
                "metadata": {"name": name},
                "spec": {
                    "secretRef": {"name": "source", "namespace": namespace},
                    "allowedNamespaces": {
                        "selector": {"matchExpressions": [{"key": "missing", "operator": "DoesNotExist"}]}
                    },
                },
            },
        )
        return name

    def prepare(self, client: Client, owner: Object, identity: str) -> object:
        request = CredentialsRequest(Owner.of(owner), IdentityRef(identity), "captf-runner")
        return prepare_credentials(client, request, Events(None, owner))

    def test_concurrent_first_uses_of_a_namespace_all_become_ready(
        self, client: Client, namespace: str, identity: str
    ) -> None:
        owners = [machine(client, namespace, f"m{n}", identityRef={"name": identity}) for n in range(5)]
        results = run_concurrently(5, lambda n: self.prepare(client, owners[n], identity))
        assert [result.first_not_true for result in results] == [None] * 5
        mirror = client.get(SECRET, results[0].secret_name, namespace)
        assert {owner["uid"] for owner in mirror["metadata"]["ownerReferences"]} == set(map(uid_of, owners))
        versions = [obj["metadata"]["resourceVersion"] for obj in self.managed_objects(client, namespace)]
        assert self.prepare(client, owners[0], identity).ready
        assert [
            obj["metadata"]["resourceVersion"] for obj in self.managed_objects(client, namespace)
        ] == versions

    def managed_objects(self, client: Client, namespace: str) -> list[Object]:
        return [
            obj
            for kind in (SECRET, SERVICE_ACCOUNT, ROLE_BINDING)
            for obj in client.list(kind, namespace, label_selector=f"{labels.MANAGED}=true")
        ]

    def test_mirror_and_rbac_are_deleted_with_their_last_user(
        self, client: Client, namespace: str, identity: str
    ) -> None:
        owners = [machine(client, namespace, f"m{n}", identityRef={"name": identity}) for n in range(2)]
        for owner in owners:
            assert self.prepare(client, owner, identity).ready
        reports = IdentityReconciler(lambda ctx: client, client, None)
        reports.reconcile(None, Request("", identity))
        status = client.get(TERRAFORM_CLUSTER_IDENTITY, identity)["status"]
        assert status["namespaces"] == [namespace]
        assert status["conditions"][0]["reason"] == "SecretFound"
        left = [
            leave_mirror(client, namespace, uid_of(owner), identity, Events(None, owner)) for owner in owners
        ]
        assert left == [MirrorResult.DROPPED, MirrorResult.DELETED]
        assert sweep_namespace(client, namespace) == []
        for owner in owners:
            client.delete(TERRAFORM_MACHINE, name_of(owner), namespace, propagation_policy="Background")
        assert len(sweep_namespace(client, namespace)) == 2
        assert self.managed_objects(client, namespace) == []
        reports.reconcile(None, Request("", identity))
        assert "namespaces" not in client.get(TERRAFORM_CLUSTER_IDENTITY, identity)["status"]
        assert list(client.list(POD, namespace)) == []
