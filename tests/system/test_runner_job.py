"""The Jobs that the manager builds, run by Kubernetes' Job controller and the local kubelet with the real runtime."""

from __future__ import annotations

import base64
import gzip
import json
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from tests.system.module_image import EXAMPLES, REPOSITORY, contract_inputs

from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import JobPolicy, Operation
from captf_controllers.contract.rendering import BACKEND_ONLY, Files, render
from captf_controllers.jobs.outcomes import FinishedJob, classify
from captf_controllers.jobs.podspec import Guard, JobRequest, JobTarget, Restore, build_job
from captf_controllers.jobs.policy import merge_policies
from captf_controllers.jobs.views import list_pods, view_job
from captf_controllers.ledger import storage, transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.localenv.environment import find_runtime, write_runtime
from captf_controllers.state.parsing import assemble
from captf_controllers.state.reader import fetch_state
from captf_runtime.client import Client
from captf_runtime.objects import (
    EVENTS_V1,
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    name_of,
)
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.kubelet import Image, Kubelet
from captf_runtime.testing.waiting import eventually

NAMESPACE_NAME = "team-a"
MODULE_IMAGE = "registry.invalid/module:1"
RUNNER_IMAGE = "registry.invalid/manager:1"
SERVICE_ACCOUNT_DIR = "/var/run/secrets/kubernetes.io/serviceaccount"


@dataclass(slots=True)
class Node:
    """An API server with a Job controller and a kubelet, and one object to run Jobs for."""

    server: ApiServer
    client: Client
    kubelet: Kubelet
    target: JobTarget
    attempts: int = 0

    def secret(self, name: str, data: dict[str, bytes]) -> Object:
        return self.client.create(
            SECRET,
            {
                "metadata": {"name": name, "namespace": NAMESPACE_NAME},
                "data": {key: base64.b64encode(value).decode() for key, value in data.items()},
            },
        )

    def start(self, op: Operation, files: Files, policy: JobPolicy | None = None, **details: Any) -> str:
        """Create a Job and its Secret, and return the name of the Job."""
        self.attempts += 1
        request = JobRequest(
            target=self.target,
            op=op,
            attempt=self.attempts,
            inputs_hash="h1:abc",
            tick="",
            policy=merge_policies(policy),
            image=MODULE_IMAGE,
            runner_image=RUNNER_IMAGE,
            credentials_secret="credentials",
            service_account="captf-runner",
            **details,
        )
        self.client.create(JOB, build_job(request))
        if op == "apply":
            attempt = RunInputs(files, "h1:abc", MODULE_IMAGE, "", "", request.name)
            ledger = storage.load(self.client, Ledger(self.owner))
            storage.store(self.client, ledger, transitions.apply_started(ledger, attempt), {}.update)
        self.client.create(
            SECRET,
            {
                "metadata": {"name": names.per_run_secret(request.name), "namespace": NAMESPACE_NAME},
                "data": files.secret_data(),
            },
        )
        return request.name

    @property
    def owner(self) -> Owner:
        return Owner(self.target.kind, NAMESPACE_NAME, self.target.name, self.target.uid)

    def finished(self, job: str) -> FinishedJob:
        """Wait for a Job to finish, and return its outcome as the manager classifies it."""
        eventually(lambda: view_job(self.client.get(JOB, job, NAMESPACE_NAME)).is_finished, timeout=180)
        return classify(
            view_job(self.client.get(JOB, job, NAMESPACE_NAME)), list_pods(self.client, NAMESPACE_NAME, job)
        )

    def run(
        self, op: Operation, files: Files, policy: JobPolicy | None = None, **details: Any
    ) -> FinishedJob:
        return self.finished(self.start(op, files, policy, **details))

    def log(self, job: str) -> str:
        pods = [pod for pod in self.client.list(POD, NAMESPACE_NAME).items if name_of(pod).startswith(job)]
        logs = [self.kubelet.log(NAMESPACE_NAME, name_of(pod), "source") or () for pod in pods]
        statuses = [json.dumps(pod.get("status")) for pod in pods]
        return "\n".join([*(piece.decode() for log in logs for piece in log), *statuses])

    def take_requests(self) -> list[str]:
        """Return the sidecar's requests since the last call."""
        own = [one for one in self.server.requests if one.user_agent.startswith("captf-runner")]
        self.server.requests.clear()
        return [f"{one.verb} {one.resource}" for one in own]

    def state(self) -> bytes:
        suffix = names.state_suffix(NAMESPACE_NAME, self.target.kind, self.target.name)
        secrets = fetch_state(self.client, NAMESPACE_NAME, suffix)
        return b"".join(assemble(names.state_secret(suffix), secrets).chunks)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    image = tmp_path / "image"
    shutil.copytree(EXAMPLES / "cluster", image / "captf" / "module")
    write_runtime(image / "captf" / "runtime", find_runtime())
    runner = [
        "/usr/bin/env",
        f"PYTHONPATH={REPOSITORY / 'src'}",
        sys.executable,
        "-m",
        "captf_controllers.runner",
    ]
    images = {
        MODULE_IMAGE: Image(image, f"sha256:{'1' * 64}"),
        RUNNER_IMAGE: Image(None, f"sha256:{'2' * 64}", executables={"/runner": runner}),
    }
    environment = {
        "CAPTF_SERVICE_ACCOUNT_DIR": SERVICE_ACCOUNT_DIR,
        "CAPTF_RESULT": "/dev/termination-log",
    }
    with ApiServer(tls=True) as server:
        client = Client.from_config(kubeconfig=str(server.kubeconfig()))
        try:
            client.create(NAMESPACE, {"metadata": {"name": NAMESPACE_NAME}})
            client.create(
                SERVICE_ACCOUNT, {"metadata": {"name": "captf-runner", "namespace": NAMESPACE_NAME}}
            )
            target = JobTarget("TerraformCluster", NAMESPACE_NAME, "my-cluster", "0000-1111", "prod")
            with Kubelet(client, images=images, environment=environment) as kubelet:
                node = Node(server, client, kubelet, target)
                node.secret("credentials", {"CLOUD_TOKEN": b"hunter2-token"})
                node.secret(names.plan_key_secret(target.kind, target.name), {"key": bytes(range(32))})
                yield node
        finally:
            client.close()


def duration(job: FinishedJob) -> float:
    return (job.finished_at - job.job.created).total_seconds()


def periodic_saves(job: FinishedJob) -> float:
    """Return the number of extra requests of a slow run, which stores its state and its progress periodically."""
    return 6 * (duration(job) // 19)


@pytest.mark.long
def test_every_operation_runs_within_its_request_budget(node: Node) -> None:
    files = render("cluster", contract_inputs("cluster"))
    job = node.start("apply", files, guard=Guard(hash="h1:abc"))
    applied = node.finished(job)
    assert applied.succeeded, node.log(job)
    assert [step.name for step in applied.result.steps] == ["init", "plan", "show-json", "apply"]
    assert applied.result.changes.add == 1
    requests = node.take_requests()
    assert requests.count("create events") == 1
    assert len(requests) <= 34 + periodic_saves(applied), requests
    assert node.run("plan", files).result.plan.create == 0
    assert "hunter2-token" not in node.log(job)
    backup = node.state()
    wanted, state = (
        names.state_labels(node.target.kind, node.target.name, "prod"),
        names.state_secret(node.owner.suffix),
    )
    for kind, name in ((SECRET, state), (LEASE, f"lock-{state}")):
        assert wanted.items() <= node.client.get(kind, name, NAMESPACE_NAME)["metadata"]["labels"].items()
    replacing = render("cluster", contract_inputs("cluster"), {"replace_when_changed": "now"})
    blocked = node.run("apply", replacing, guard=Guard(hash="h1:abc"))
    assert (blocked.blocked, blocked.result.plan.replace) == (True, 1)

    drift = node.run("drift", files)
    assert not drift.result.drift.detected
    assert node.run("refresh", files).succeeded

    node.take_requests()
    destroyed = node.run("destroy", files, state_lineage=json.loads(gzip.decompress(backup))["lineage"])
    assert destroyed.result.changes.destroy == 1
    requests = node.take_requests()
    assert [*requests[:2], requests[-1]] == ["create events", *["list secrets"] * 2], "two lineage checks"
    assert len(requests) <= 21 + periodic_saves(destroyed), requests

    # A backup in two chunks repairs a corrupt state.
    node.client.patch(SECRET, state, {"stringData": {"tfstate": "noise"}}, NAMESPACE_NAME)
    node.secret("backup-0", {"tfstate": backup[:100]})
    node.secret("backup-1", {"tfstate": backup[100:]})
    restored = node.run("restore", BACKEND_ONLY, restore=Restore(1, ("backup-0", "backup-1"), 1))
    assert restored.succeeded
    before, after = (json.loads(gzip.decompress(state)) for state in (backup, node.state()))
    assert all(before[part] == after[part] for part in ("lineage", "resources", "outputs"))

    reasons = {event["reason"] for event in node.client.list(EVENTS_V1, NAMESPACE_NAME).items}
    from_job_controller = {"SuccessfulCreate", "Completed", "BackoffLimitExceeded"}
    # The per-run Secret is created after its Job, so the kubelet may see the pod first and report FailedMount.
    assert reasons - from_job_controller - {"FailedMount"} == {"RunStarted"}


def test_job_at_its_deadline_saves_its_state_and_frees_the_lock(node: Node) -> None:
    files = render("cluster", contract_inputs("cluster"), {"sleep_seconds": 60})
    started = node.start("apply", files, JobPolicy(lock_timeout_seconds=1))
    # A deadline set from the beginning might pass before anything is built.
    eventually(lambda: "delay[0]: Creating" in node.log(started), timeout=180)
    node.client.patch(JOB, started, {"spec": {"activeDeadlineSeconds": 1}}, NAMESPACE_NAME)
    job = node.finished(started)
    assert job.deadline
    assert not job.interrupted, "a deadline counts as a failure"
    suffix = names.state_suffix(NAMESPACE_NAME, node.target.kind, node.target.name)
    lock = f"lock-tfstate-default-{suffix}"
    eventually(lambda: not node.client.get(LEASE, lock, NAMESPACE_NAME)["spec"].get("holderIdentity"))
    built = {resource["name"] for resource in json.loads(gzip.decompress(node.state()))["resources"]}
    assert "load_balancer" in built
