"""The manager predicts the fingerprint of a pod's credentials, so that it can have them tested before a first apply."""

from __future__ import annotations

import json
from pathlib import Path

from tests.support.environment import TEAM, Harness, secret

from captf_controllers.api.workspace import JobVolume, LocalReference
from captf_controllers.identity.pod_credentials import read_pod_credentials
from captf_controllers.ledger.access import JobEnvironment
from captf_controllers.runner.missing.verification import read_verification
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_runtime.objects import CONFIG_MAP, SECRET


def test_manager_and_runner_compute_the_same_fingerprint(harness: Harness, tmp_path: Path) -> None:
    harness.create(SECRET, secret("key", {"TOKEN": "abc"}), TEAM)
    harness.create(CONFIG_MAP, {"metadata": {"name": "cloud"}, "data": {"region": "east"}}, TEAM)
    environment = JobEnvironment(
        env=(
            {"name": "REGION", "valueFrom": {"configMapKeyRef": {"name": "cloud", "key": "region"}}},
            {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        ),
        volumes=(JobVolume(name="settings", config_map_ref=LocalReference(name="cloud")),),
    )
    predicted = read_pod_credentials(harness.client, TEAM, "key", environment)
    request = {
        "salt": "other",
        "tested": {"a/b": ["s", predicted.fingerprint("s")]},
        "variables": predicted.variables,
    }
    files = {
        REQUEST_FILE: json.dumps(request),
        "var/run/captf/credentials/TOKEN": "abc",
        "captf/volumes/settings/region": "east",
        "captf/volumes/settings/..data/region": "east",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    for region, matched in (("east", ("a/b",)), ("west", ())):
        environ = {"TOKEN": "abc", "REGION": region, "POD": "pod-1"}
        assert read_verification(tmp_path, tmp_path / "captf/config", environ).matched == matched
