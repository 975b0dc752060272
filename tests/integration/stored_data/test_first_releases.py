"""Objects that a released version stored are read correctly: they stay unchanged, and can be recovered.

The recording of v0.1.0 contains the objects that `tests/e2e/test_upgrade.py` finds in its namespace just before the
upgrade. The recording of v0.4.1 contains what its reconcilers stored in the simulation of `tests/chaos`, including a
rotated key and a missing disk. Unused data is removed, such as managed fields and most of each Job's pod template.
"""

from __future__ import annotations

import base64
import gzip
import json
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest
from tests.support import state_secrets
from tests.support.environment import Harness

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, ledger_keys, storage_keys
from captf_controllers.api.kinds import (
    ALL_KINDS,
    CLUSTER,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_PLAN,
    WORKLOAD_KINDS,
)
from captf_controllers.ledger.stored_inputs import VerifiedValues
from captf_controllers.migrations.missing_resources import converted_access
from captf_controllers.state.protection import discard
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    parse_time,
    uid_of,
)

RECORDINGS = sorted(Path(__file__).parent.glob("stored_by_*.json.gz"))
KINDS = {
    kind.kind: kind
    for kind in (
        *ALL_KINDS,
        CLUSTER,
        MACHINE,
        MACHINE_POOL,
        JOB,
        LEASE,
        ROLE_BINDING,
        SECRET,
        SERVICE_ACCOUNT,
    )
}
#: The conditions that the current version reports more precisely than the release that wrote the object.
CORRECTED = {"adopted": {"ApplyJobSucceeded": ("True", "ApplySucceeded")}}
#: That release has reported the unchanged inputs of an object with a lost state as a pending apply.
CORRECTED_IN = {"stored_by_v0.4.1.json.gz": {"state-lost": {"InputsApplied": ("True", "InputsApplied")}}}
#: The conditions whose cause was already gone when the release wrote the object.
STALE = {"retained": ("DependenciesReady", ("Unknown", "WaitingForOwner"))}


def load(harness: Harness, recording: Path) -> list[Object]:
    """Create each recorded object at its original creation time, and return the objects as they were recorded."""
    lines = gzip.decompress(recording.read_bytes()).decode().splitlines()
    recorded: list[Object] = [json.loads(line) for line in lines]
    uids: dict[str, str] = {}
    harness.create(NAMESPACE, {"metadata": {"name": max(map(namespace_of, recorded))}})
    for line in lines:
        for before, now in uids.items():
            line = line.replace(before, now)
        obj: Object = json.loads(line)
        kind, name, namespace = KINDS[obj["kind"]], name_of(obj), namespace_of(obj)
        harness.clock.set(parse_time(obj["metadata"]["creationTimestamp"]))
        uids[uid_of(obj)] = uid_of(harness.client.create(kind, obj, namespace))
        if obj.get("status"):
            patch = {"status": obj["status"]}
            harness.client.patch(kind, name, patch, namespace, subresource="status")
    for obj in filter(is_deleting, recorded):
        harness.clock.set(parse_time(obj["metadata"]["deletionTimestamp"]))
        kind, namespace = KINDS[obj["kind"]], namespace_of(obj)
        harness.client.delete(kind, name_of(obj), namespace, propagation_policy="Background")
    times = [
        parse_time(item["lastTransitionTime"])
        for obj in recorded
        for item in obj.get("status", {}).get("conditions", [])
    ]
    harness.clock.set(max(times) + timedelta(seconds=1))
    return recorded


def says(obj: Object) -> dict[str, tuple[str, str]]:
    """Return the status and reason of each condition, except the two summaries that no recorded release wrote."""
    conditions = (
        item for item in obj["status"]["conditions"] if item["type"] not in ("Reconciling", "Stalled")
    )
    return {item["type"]: (item["status"], item["reason"]) for item in conditions}


def stored_annotations(key: str) -> list[str]:
    objects = (
        json.loads(line) for path in RECORDINGS for line in gzip.decompress(path.read_bytes()).splitlines()
    )
    stored = [annotations_of(obj)[key] for obj in objects if key in annotations_of(obj)]
    assert stored
    return stored


def test_stored_settings_and_providers_are_read() -> None:
    for text in stored_annotations(ledger_keys.VERIFIED_VALUES):
        stored = json.loads(text)
        read = json.loads(msgspec.json.encode(msgspec.json.decode(text, type=VerifiedValues)))
        assert read == {name: stored[name] for name in ("salt", "settings", "providers") if name in stored}


def test_newest_accepted_credentials_count_as_tested() -> None:
    for text in stored_annotations(ledger_keys.ACCEPTED_ACCESS):
        newest = json.loads(text)[0]
        tested = converted_access(text, None)[newest["source"]]
        assert {tested[name] for name in newest["providers"]} == {(newest["salt"], newest["credentials"])}


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: path.name)
def test_objects_stored_by_a_release_stay_unchanged_and_can_be_recovered(
    harness: Harness, recording: Path
) -> None:
    recorded = load(harness, recording)
    workloads = [obj for obj in recorded if KINDS[obj["kind"]] in WORKLOAD_KINDS]
    assert {obj["kind"] for obj in workloads} == {kind.kind for kind in WORKLOAD_KINDS}
    namespace = namespace_of(workloads[0])

    def stored() -> list[str]:
        return [
            name_of(obj)
            for kind in (JOB, SECRET, LEASE)
            for obj in harness.client.list(kind, namespace).items
        ]

    before = stored()
    corrected = CORRECTED | CORRECTED_IN.get(recording.name, {})
    for obj in workloads:
        kind, name = obj["kind"], name_of(obj)
        harness.settle(kind, name, namespace)
        expected = dict(item for item in says(obj).items() if item != STALE.get(name)) | corrected.get(
            name, {}
        )
        assert says(harness.get(kind, name, namespace)) == expected, name
    assert stored() == before

    plans = {
        plan["spec"]["targetRef"]["name"]: plan for plan in recorded if plan["kind"] == TERRAFORM_PLAN.kind
    }
    for plan in plans.values():
        approval = {"spec": {"approved": True, "approvedBy": "alice"}}
        harness.client.patch(TERRAFORM_PLAN, name_of(plan), approval, namespace)
    unknown = harness.get("TerraformCluster", "outcome-unknown", namespace)
    job = annotations_of(unknown)[ledger_keys.UNCONFIRMED_APPLY]
    asked: dict[str, tuple[Object, str]] = {
        "state-lost": ({keys.RESTORE_STATE: "2"}, "restore"),
        "outcome-unknown": ({keys.CONFIRM_NO_RESOURCES: job}, "apply"),
        "paused": ({keys.PAUSED: None}, "apply"),
        **{name: ({}, "apply") for name in plans},
    }
    for name, (noted, operation) in asked.items():
        ran = len(harness.jobs(name, namespace=namespace))
        harness.patch("TerraformCluster", name, {"metadata": {"annotations": noted}}, namespace)
        harness.settle("TerraformCluster", name, namespace)
        (started,) = harness.jobs(name, namespace=namespace)[ran:]
        assert labels_of(started)[labels.OP] == operation, name
        if name in plans:
            assert annotations_of(started)[storage_keys.APPROVED_PLAN] == plans[name]["spec"]["planHash"]


def finish_next_job(harness: Harness, obj: Object, operation: str) -> None:
    kind, name, namespace = obj["kind"], name_of(obj), namespace_of(obj)
    harness.advance(1)
    harness.settle(kind, name, namespace)
    job = harness.client.get(
        JOB, harness.get(kind, name, namespace)["status"]["activeJob"]["name"], namespace
    )
    assert labels_of(job)[labels.OP] == operation
    harness.finish_job(job)


def check_restore_and_destroy(harness: Harness, obj: Object) -> None:
    kind, name, namespace = obj["kind"], name_of(obj), namespace_of(obj)

    def run(operation: str, annotations: Object) -> None:
        harness.patch(kind, name, {"metadata": {"annotations": annotations}}, namespace)
        finish_next_job(harness, obj, operation)
        harness.settle(kind, name, namespace)
        assert says(harness.get(kind, name, namespace))["StateReadable"] == ("True", "StateRead")

    run("refresh", {keys.REFRESH_REQUESTED_AT: "after the upgrade"})

    (secret,) = harness.state_secrets(kind, name, namespace)
    state = json.loads(gzip.decompress(base64.b64decode(secret["data"]["tfstate"])))
    discard(harness.client, namespace, name_of(secret))
    run("restore", {keys.RESTORE_STATE: str(state["serial"])})

    harness.delete(kind, name, namespace)
    finish_next_job(harness, obj, "destroy")
    emptied = state_secrets.document(serial=state["serial"] + 1, resources=0, lineage=state["lineage"])
    harness.write_state(kind, name, namespace=namespace, payload=state_secrets.payload(emptied))
    harness.settle(kind, name, namespace)
    assert harness.find(kind, name, namespace) is None


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: path.name)
def test_ready_cluster_of_a_release_is_checked_restored_and_destroyed(
    harness: Harness, recording: Path
) -> None:
    recorded = load(harness, recording)
    (machine,) = (obj for obj in recorded if obj["kind"] == "TerraformMachine")
    (pool,) = (obj for obj in recorded if obj["kind"] == "TerraformMachinePool")
    cluster = harness.get("TerraformCluster", labels_of(pool)[labels.CLUSTER_NAME], namespace_of(pool))
    for obj in (machine, pool, cluster):
        check_restore_and_destroy(harness, obj)
