"""The runner and the real runtime, with a sidecar that stores the state as in a Job."""

from __future__ import annotations

import base64
import gzip
import json
import signal
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from hack.sidecar_api import api_access
from tests.support.fake_runtime import RunnerResult
from tests.system.module_image import ModuleImage

from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_runtime.client import Client
from captf_runtime.objects import LEASE, NAMESPACE, SECRET, Object
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, forbidden, too_many_requests
from captf_runtime.testing.waiting import eventually

NAMESPACE_NAME = "team-a"
SUFFIX = "0123456789abcdef-c"
STATE = f"tfstate-default-{SUFFIX}"
LOCK = f"lock-{STATE}"
BACKEND = [f"--state-suffix={SUFFIX}", f"--namespace={NAMESPACE_NAME}"]


@dataclass(slots=True)
class Cluster:
    """An API server and a module image that stores its state there."""

    server: ApiServer
    client: Client
    image: ModuleImage

    def run(self, op: str, *flags: str, **options: Any) -> RunnerResult:
        return self.image.run(op, *BACKEND, *flags, **options)

    def terraform(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run the Terraform CLI on the same state through the `kubernetes` backend, as a user would."""
        folder = self.image.directory / "user"
        folder.mkdir(exist_ok=True)
        settings = {
            "secret_suffix": SUFFIX,
            "namespace": NAMESPACE_NAME,
            "config_path": str(self.server.kubeconfig()),
        }
        (folder / "main.tf.json").write_text(json.dumps({"terraform": {"backend": {"kubernetes": settings}}}))
        command = [self.image.runtime, *arguments]
        return subprocess.run(command, cwd=folder, env=self.image.environ, capture_output=True, text=True)

    def secret(self) -> Object:
        return self.client.get(SECRET, STATE, NAMESPACE_NAME)

    def state(self) -> dict[str, Any]:
        data = base64.b64decode(self.secret()["data"]["tfstate"])
        state: dict[str, Any] = json.loads(gzip.decompress(data))
        return state

    def lock(self) -> Object:
        return self.client.get(LEASE, LOCK, NAMESPACE_NAME)

    @property
    def holder(self) -> str:
        holder: str | None = self.lock()["spec"].get("holderIdentity")
        return holder or ""

    def leave_a_lock(self) -> str:
        """Kill a run during its apply, and return the ID of the lock that it leaves behind."""
        self.image.configure(sleep_seconds=60)
        self.run("apply", until="delay[0]: Creating", signals=[signal.SIGKILL])
        self.image.configure()
        assert self.holder
        return self.holder


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with ApiServer(tls=True) as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        client.create(NAMESPACE, {"metadata": {"name": NAMESPACE_NAME}})
        image = ModuleImage(tmp_path)
        image.api_access = api_access(server, tmp_path)
        yield Cluster(server, client, image)
        image.stop_sidecar()


def test_job_and_terraform_cli_share_the_state_and_the_lock(cluster: Cluster) -> None:
    assert cluster.terraform("init").returncode == 0
    lineage = cluster.state()["lineage"]
    applied = cluster.run("apply", f"--state-lineage={lineage}")
    assert applied.exit == 0, applied.log
    assert (
        json.loads(cluster.terraform("state", "pull").stdout)["resources"]
        == cluster.state()["resources"]
        != []
    )
    lock_id = cluster.leave_a_lock()
    assert lock_id in cluster.terraform("plan").stderr

    # A run waits for a foreign lock, and releases only the lock whose ID is in --force-unlock.
    other = "11111111-2222-3333-4444-555555555555"
    cluster.server.requests.clear()
    failed = cluster.run("apply", f"--force-unlock={other}", "--lock-timeout=3")
    assert (failed.error["step"], cluster.holder) == ("apply", lock_id)
    assert "Error acquiring the state lock" in failed.error["tail"]
    assert len(cluster.server.requests.select(verb="get", resource="leases")) > 3, "Terraform must retry"
    ran = cluster.run("apply", f"--force-unlock={lock_id}", "--lock-timeout=1")
    assert (ran.exit, cluster.holder) == (0, "")


def test_state_is_uploaded_after_the_backend_write_fails(cluster: Cluster) -> None:
    cluster.run("apply")
    cluster.image.configure(extra_resources=1)
    # The runtime updates an existing state once, at the end of the apply, with three attempts.
    cluster.server.faults.add(Match(verb="update,patch", resource="secrets"), forbidden(), times=3)
    failed = cluster.run("apply")
    assert failed.steps[-2:] == [("apply", 1), ("state-push", 0)], failed.log
    assert (failed.error["kind"], failed.error["step"]) == ("step", "apply")
    kinds = {resource["name"] for resource in cluster.state()["resources"]}
    assert "extra" in kinds, "the stored state must list the new resource"


def test_backend_works_with_terminating_secrets(cluster: Cluster) -> None:
    """A finalizer keeps both the deleted state Secret and a surplus chunk that the backend deletes."""
    cluster.run("apply")
    kept = {"finalizers": [STATE_PROTECTION], "labels": cluster.secret()["metadata"]["labels"]}
    surplus = {"metadata": {"name": f"{STATE}-part-1", **kept}, "data": {"tfstate": "cmVzdCBvZiBhIHN0YXRl"}}
    cluster.client.create(SECRET, surplus, NAMESPACE_NAME)
    cluster.client.patch(SECRET, STATE, {"metadata": kept}, NAMESPACE_NAME)
    cluster.client.delete(SECRET, STATE, NAMESPACE_NAME, propagation_policy="Background")
    destroyed = cluster.run("destroy")
    assert (destroyed.exit, destroyed.result["changes"]["destroy"]) == (0, 1), destroyed.log
    assert cluster.state()["resources"] == []


@pytest.mark.long
def test_state_is_saved_after_the_sidecar_is_killed_during_an_apply(cluster: Cluster) -> None:
    image = cluster.image
    image.configure(sleep_seconds=3)
    process = image.start("apply", *BACKEND)
    assert process.stdout is not None
    assert any("delay[0]: Creating" in line for line in process.stdout)
    image.stop_sidecar()
    eventually((image.directory / "work" / "root" / "errored.tfstate").exists, timeout=120)
    assert cluster.holder
    image.start_sidecar("apply", *BACKEND, restart=True)
    output = process.communicate(timeout=200)
    ran = image.ran(process.returncode, *output)
    assert (ran.steps[-1], cluster.holder) == (("state-push", 0), ""), ran.log
    assert "delay" in {resource["name"] for resource in cluster.state()["resources"]}


def test_proxy_of_the_module_is_not_used_for_the_state(cluster: Cluster) -> None:
    with socket.socket() as proxy:  # It does not listen, so a request through it would fail.
        proxy.bind(("127.0.0.1", 0))
        address = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        cluster.image.environ |= dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "http_proxy"), address)
        ran = cluster.run("apply")
    assert ran.exit == 0, ran.log
    assert cluster.state()["resources"]


def test_rejected_lock_is_reported_with_its_cause(cluster: Cluster) -> None:
    cluster.run("refresh")
    cluster.server.faults.add(Match(verb="update", resource="leases"), forbidden("needs a cost center"))
    assert "needs a cost center" in cluster.run("apply").error["tail"].splitlines()[0]


def test_throttled_job_succeeds(cluster: Cluster) -> None:
    faults = cluster.server.faults
    at_start = faults.add(Match(resource="secrets"), too_many_requests(1), times=1)
    at_unlock = faults.add(Match(verb="update", resource="leases"), too_many_requests(1), times=3, after=2)
    ran = cluster.run("apply")
    assert (ran.exit, at_start.hits, at_unlock.hits, cluster.holder) == (0, 1, 3, "")


def test_requests_of_a_clean_drift_check(cluster: Cluster) -> None:
    cluster.run("apply")
    lineage = cluster.state()["lineage"]
    cluster.server.requests.clear()
    assert not cluster.run("drift", f"--state-lineage={lineage}").result["drift"]["detected"]
    assert [f"{entry.verb} {entry.resource}" for entry in cluster.server.requests] == [
        "list secrets",
        "get leases",
        "update leases",
        "list secrets",
        "update leases",
    ]
