"""A real runner with a fake runtime and an API server, and the progress record that it writes."""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from hack.sidecar_api import api_access
from tests.support.fake_runtime import FakeImage

from captf_controllers.api import ledger_keys
from captf_controllers.ledger.unfinished import Progress, encode_progress, parse_progress
from captf_runtime.client import Client
from captf_runtime.objects import LEASE, NAMESPACE, SECRET, Object, annotations_of, name_of
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.fake import FakeApiServer

TEAM = "team-a"
SUFFIX = "70ab80533a3bae34-m"
BASE = f"tfstate-default-{SUFFIX}"
OWN_LABELS = {"captf.io/managed": "true", "clusterctl.cluster.x-k8s.io/move": ""}
BACKEND_LABELS = {"tfstate": "true", "tfstateSecretSuffix": SUFFIX, "tfstateWorkspace": "default"}
CONFIG = (f"--state-suffix={SUFFIX}", f"--namespace={TEAM}", f"--state-labels={json.dumps(OWN_LABELS)}")
LINEAGE = "6e1f0c5a-1f0b-4f0a-8f8e-2f6f0a1b9c3d"
STATE = gzip.compress(json.dumps({"version": 4, "serial": 7, "resources": []}).encode(), mtime=0)
JOB, RECORD = "captf-m-web-apply-a1-abc123", "captf-inputs-m-web"
FLAGS = (f"--progress-record={RECORD}", f"--job-name={JOB}")
WAIT = 'while [ ! -e "$FAKE/go" ]; do sleep 0.05; done\n'


def state(serial: int = 7, lineage: str = LINEAGE) -> bytes:
    document = {"version": 4, "serial": serial, "lineage": lineage, "resources": []}
    return gzip.compress(json.dumps(document).encode(), mtime=0)


@dataclass(slots=True)
class Pod:
    """A simulated pod with a fake runtime and access to an API server."""

    server: ApiServer | FakeApiServer
    client: Client
    image: FakeImage

    def restore(self, *pieces: bytes, flags: tuple[str, ...] = ()) -> Any:
        return self.image.run("restore", *CONFIG, self.image.backup(*pieces), *flags)

    def put(self, name: str, payload: bytes | None) -> Object:
        data = {} if payload is None else {"tfstate": base64.b64encode(payload).decode()}
        metadata = {"name": name, "labels": BACKEND_LABELS, "annotations": {"captf.io/inputs-hash": "h2:a"}}
        return self.client.create(SECRET, {"metadata": metadata, "data": data}, TEAM)

    def stored(self) -> dict[str, bytes]:
        return {
            name_of(secret): base64.b64decode((secret.get("data") or {}).get("tfstate", ""))
            for secret in self.client.list(SECRET, TEAM).items
        }

    def lock(self, holder: str) -> None:
        self.client.create(
            LEASE, {"metadata": {"name": f"lock-{BASE}"}, "spec": {"holderIdentity": holder}}, TEAM
        )

    def called(self) -> list[str]:
        path = self.image.directory / "fake" / "calls"
        return [line.split("\x1f")[0] for line in path.read_text().splitlines()] if path.exists() else []


@pytest.fixture
def pod(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Pod]:
    kind = ApiServer if request.node.get_closest_marker("real_apiserver") else FakeApiServer
    with kind(tls=True) as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        client.create(NAMESPACE, {"metadata": {"name": TEAM}})
        account = tmp_path / "account"
        account.mkdir()
        (tmp_path / "image").mkdir()
        image = FakeImage(tmp_path / "image")
        image.api_access = api_access(server, account)
        yield Pod(server, client, image)
        image.stop_sidecar()


def record(pod: Pod, job: str = JOB) -> None:
    pod.image.fields["namespace"] = TEAM
    annotations = {
        ledger_keys.APPLY_PROGRESS: encode_progress(Progress(job)),
        ledger_keys.JOB: job,
        ledger_keys.APPLIED: "true",
    }
    secret = {"metadata": {"name": RECORD, "annotations": annotations}, "data": {"main.tf.json": "e30="}}
    pod.client.create(SECRET, secret, TEAM)


def recorded_progress(pod: Pod) -> Progress:
    found = pod.client.get(SECRET, RECORD, TEAM)
    assert annotations_of(found)[ledger_keys.APPLIED] == "true"
    assert found["data"] == {"main.tf.json": "e30="}
    progress = parse_progress(annotations_of(found)[ledger_keys.APPLY_PROGRESS], JOB)
    assert progress is not None
    return progress


def ui_line(kind: str, address: str, action: str = "create", provider: str = "aws") -> str:
    """Return a shell command that prints one line of the runtime's machine-readable UI."""
    about = {"resource": {"addr": address, "implied_provider": provider}, "action": action}
    line = json.dumps({"type": kind, "change" if kind == "planned_change" else "hook": about})
    return f"echo '{line}'\n"


CREATED = (
    ui_line("apply_start", "aws_a.x")
    + ui_line("apply_complete", "aws_a.x")
    + ui_line("apply_start", "aws_b.y")
)
