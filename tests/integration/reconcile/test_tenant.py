"""Tenant isolation, for a tenant with full access to Secrets, Jobs, Leases and CAPTF objects in one namespace.

Regardless of what the tenant writes, the manager accesses no other namespace on its behalf, another tenant's objects
and credentials stay unchanged, no secret is exposed, and reconciles complete without errors.
"""

from __future__ import annotations

import base64
import gzip
import json
import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from tests.support.deletion_case import Case, image_of
from tests.support.environment import (
    FOREIGN_FINALIZER,
    IDENTITY,
    IMAGE,
    KINDS,
    OPERATOR,
    OUTPUTS,
    TEAM,
    Harness,
    secret,
)
from tests.support.job_requests import request_of

from captf_controllers.api import labels, ledger_keys, names, storage_keys
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER_IDENTITY, WORKLOAD_KINDS
from captf_controllers.identity.usage import users_of
from captf_controllers.runner.origin import JOB_UID_FILE
from captf_runtime.client.errors import Invalid
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

VICTIM = "team-b"
FORBIDDEN = "for-others"
SECRET_VALUE = "hunter2-hunter2"
ESCAPE = "\x1b[2J\x9b31m\x07"
CREDENTIALS = base64.b64encode(b"t0p-s3cret").decode()
KIND = "TerraformMachine"
MIRROR = names.credential_mirror(IDENTITY)
SUFFIX = names.state_suffix(TEAM, KIND, "m1")
STATE = names.state_secret(SUFFIX)


@pytest.fixture
def harness(harness: Harness) -> Iterator[Harness]:
    """Set up two tenants, and assert afterwards that the cluster, machine and identity of team-b were not accessed."""

    def build() -> None:
        harness.create(NAMESPACE, {"metadata": {"name": VICTIM}})
        harness.create(CLUSTER, {"metadata": {"name": "only-b"}, "spec": {}}, VICTIM)
        harness.add_identity(FORBIDDEN, allowedNamespaces={"list": [VICTIM]})
        theirs = secret(f"{FORBIDDEN}-credentials", {"TOKEN": SECRET_VALUE})
        harness.client.patch(SECRET, name_of(theirs), theirs, OPERATOR)
        for kind, name in (("TerraformCluster", "prod"), (KIND, "m1")):
            harness.add(kind, name, namespace=VICTIM)
            harness.settle(kind, name, VICTIM)
            (job,) = harness.jobs(name, op="apply", namespace=VICTIM)
            harness.finish_job(job)
            harness.settle(kind, name, VICTIM)
        harness.ensure_cluster()

    harness.cached_setup("two tenants", build)
    before = content(harness, VICTIM, OPERATOR)
    yield harness
    assert content(harness, VICTIM, OPERATOR) == before
    outside = {
        (it.verb, it.resource, it.name, it.namespace) for it in harness.requests() if it.namespace != TEAM
    }
    cluster_scoped = {("get", "terraformclusteridentities"), ("get", "customresourcedefinitions")}
    assert {it for it in outside if it[:2] not in cluster_scoped} <= {
        ("get", "secrets", f"{IDENTITY}-credentials", OPERATOR),
        *(("get", "namespaces", name, place) for name in (TEAM, OPERATOR) for place in ("", name)),
    }


@pytest.fixture
def case(harness: Harness) -> Case:
    """Return the tenant's machine, which has the same name as the other tenant's and is not created yet."""
    return Case(harness, KIND)


@pytest.fixture
def applied(harness: Harness, case: Case) -> Case:
    harness.cached_setup(f"two tenants and a {KIND}", lambda: harness.provisioned(KIND, "m1"))
    return case


def content(harness: Harness, *namespaces: str) -> list[str]:
    """Return all objects in the namespaces, without resourceVersions, which a checkpoint restore changes."""
    kinds = (SECRET, JOB, LEASE, POD, SERVICE_ACCOUNT, ROLE_BINDING, CLUSTER, MACHINE, *WORKLOAD_KINDS)
    found = [json.dumps(harness.cache.list(kind, namespace)) for namespace in namespaces for kind in kinds]
    return [re.sub(r'"resourceVersion": "\d+"', "", text) for text in found]


def run(case: Case, rounds: int = 2, max_length: int = 50_000) -> str:
    """Reconcile repeatedly while time advances, check that the status and events are safe to print, and return them."""
    for _ in range(rounds):
        case.settle()
        obj = case.harness.find(case.kind, case.name) or {}
        reported = json.dumps([obj.get("status"), case.harness.events.events])
        assert not re.search(r"(?<!\\)\\u00(1b|9b|07)", reported)
        assert SECRET_VALUE not in reported + str(annotations_of(obj))
        assert len(reported) < max_length
        case.advance(61)
    return reported


def reference(obj: Object, **more: Any) -> Object:
    return {
        "apiVersion": obj["apiVersion"],
        "kind": obj["kind"],
        "name": name_of(obj),
        "uid": uid_of(obj),
        **more,
    }


# Owners ----------------------------------------------------------------------------------------------


def add_with_owner(case: Case, owner: Object) -> None:
    metadata = {"name": case.name, "labels": {labels.CLUSTER_NAME: "prod"}, "ownerReferences": [owner]}
    spec = {"source": {"image": IMAGE}, "identityRef": {"name": IDENTITY}}
    case.harness.create(KINDS[case.kind], {"metadata": metadata, "spec": spec}, TEAM)


OWNERS = {
    "a machine of another namespace": (MACHINE, "m1", {"controller": True}),
    "a cluster of another namespace": (CLUSTER, "prod", {}),
    "another version": (MACHINE, "m1", {"controller": True, "apiVersion": "cluster.x-k8s.io/v9"}),
    "another group": (MACHINE, "m1", {"controller": True, "apiVersion": "example.com/v1"}),
    "an infrastructure object": (KINDS[KIND], "m1", {"controller": True}),
    "a name with its namespace": (MACHINE, "m1", {"name": f"{VICTIM}.m1"}),
}


@pytest.mark.parametrize("forged", OWNERS)
def test_a_forged_owner_reaches_no_other_namespace(harness: Harness, case: Case, forged: str) -> None:
    kind, name, changes = OWNERS[forged]
    add_with_owner(case, reference(harness.client.get(kind, name, VICTIM), **changes))
    run(case)
    assert case.jobs() == []
    case.delete()
    case.settle()
    assert case.released, "an object that never ran a Job is deleted immediately"


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_owner_that_does_not_refer_back_starts_no_job(harness: Harness, kind: str) -> None:
    case = Case(harness, kind)
    real = harness.add(kind, "real" if kind == KIND else case.name, cluster=case.cluster)
    harness.delete(kind, name_of(real))
    add_with_owner(case, real["metadata"]["ownerReferences"][0] | {"uid": "forged"})
    run(case)
    assert case.jobs() == []
    assert "Owner" in case.status_and_reason("DependenciesReady")


def test_cluster_label_does_not_match_a_cluster_in_another_namespace(harness: Harness, case: Case) -> None:
    harness.add(KIND, "m1")
    case.patch({"metadata": {"labels": {labels.CLUSTER_NAME: "only-b"}}})
    run(case)
    assert case.jobs() == []


# Identities ------------------------------------------------------------------------------------------


def forge_mirror(harness: Harness, identity: str, **metadata: Any) -> Object:
    made = secret(names.credential_mirror(identity), {"TOKEN": "forged"})
    made["metadata"] |= {
        "labels": {labels.MIRRORED: "true", labels.MANAGED: "true"},
        "annotations": {storage_keys.IDENTITY: identity, storage_keys.SOURCE_HASH: "f" * 64},
    } | metadata
    return harness.create(SECRET, made, TEAM)


@pytest.mark.parametrize("prepared", ["nothing", "a mirror", "a mirror that stays"])
@pytest.mark.parametrize("by", ["own reference", "defaults of the cluster"])
def test_identity_that_excludes_the_namespace_provides_no_credentials(
    harness: Harness, case: Case, prepared: str, by: str
) -> None:
    if prepared != "nothing":
        kept = {"finalizers": [FOREIGN_FINALIZER]} if prepared.endswith("stays") else {}
        forge_mirror(harness, FORBIDDEN, **kept)
    if by == "own reference":
        harness.add(KIND, "m1", identityRef={"name": FORBIDDEN})
    else:
        patch = {"spec": {"defaults": {"identityRef": {"name": FORBIDDEN}}}}
        harness.patch("TerraformCluster", "prod", patch)
        harness.settle("TerraformCluster", "prod")
        harness.add(KIND, "m1")
    run(case)
    assert case.status_and_reason("IdentityAllowed") == "False/NamespaceNotAllowed"
    assert case.jobs() == []
    for shown in (SECRET_VALUE, base64.b64encode(SECRET_VALUE.encode()).decode()):
        assert shown not in str(content(harness, TEAM))
    if prepared == "a mirror":
        assert not harness.exists(SECRET, names.credential_mirror(FORBIDDEN))


@pytest.mark.parametrize(
    ("prepared", "status"),
    [
        ({"labels": {}}, "False/MirrorFailed"),
        ({"labels": {labels.MIRRORED: "yes"}}, "False/MirrorFailed"),
        ({"annotations": {}}, "False/MirrorFailed"),
        ({"annotations": {storage_keys.IDENTITY: FORBIDDEN}}, "False/MirrorFailed"),
        ({"annotations": {storage_keys.IDENTITY: f"{IDENTITY}\n"}}, "False/MirrorFailed"),
        ({"annotations": {storage_keys.IDENTITY: IDENTITY}}, "True/Mirrored"),
        (
            {"annotations": {storage_keys.IDENTITY: IDENTITY, storage_keys.SOURCE_HASH: "x" * 9000}},
            "True/Mirrored",
        ),
    ],
)
def test_existing_secret_with_the_mirror_name_is_used_only_if_it_is_that_mirror(
    harness: Harness, case: Case, prepared: dict[str, Any], status: str
) -> None:
    harness.client.delete(SECRET, MIRROR, TEAM, propagation_policy="Background")
    stranger = {"apiVersion": "v1", "kind": "ConfigMap", "name": "mine", "uid": "0-1", "controller": True}
    made = forge_mirror(harness, IDENTITY, **{"ownerReferences": [stranger], **prepared})
    obj = harness.add(KIND, "m1")
    run(case)
    assert case.status_and_reason("CredentialsMirrored") == status
    found = harness.client.get(SECRET, MIRROR, TEAM)
    if status.startswith("False"):
        assert found == made, "never overwritten, never owned"
        assert case.jobs() == []
        assert CREDENTIALS not in json.dumps(found)
    else:
        assert found["data"] == {"TOKEN": CREDENTIALS}
        owners = owner_references(found)
        assert [(owner.uid, owner.controller) for owner in owners] == [("0-1", True), (uid_of(obj), False)]


@pytest.mark.parametrize(
    "identity", ["../../team-b/secrets/x", "..", "a/b", f"x{ESCAPE}", "x" * 5000, FORBIDDEN, "cloud,x=y"]
)
def test_forged_mirror_with_an_invalid_identity_name_is_ignored(
    harness: Harness, case: Case, identity: str
) -> None:
    obj = harness.add(KIND, "m1")
    forge_mirror(
        harness, "odd", annotations={storage_keys.IDENTITY: identity}, ownerReferences=[reference(obj)]
    )
    run(case)
    assert len(case.jobs("apply")) == 1
    assert harness.exists(SECRET, names.credential_mirror("odd"))


@pytest.mark.parametrize("name", ["../../team-b/secrets/m1", "..", "a/b", "x,y", "%2e%2e%2fx", "x y"])
@pytest.mark.parametrize("field", ["local secret", "identity", "account", "variables"])
def test_names_with_path_or_selector_syntax_are_rejected_or_not_found(
    harness: Harness, case: Case, field: str, name: str
) -> None:
    spec: dict[str, Any] = {
        "local secret": {"identityRef": {"kind": "Secret", "name": name}},
        "identity": {"identityRef": {"name": name}},
        "account": {"jobs": {"serviceAccountName": name}},
        "variables": {"variablesFrom": [{"secretRef": {"name": name}}]},
    }[field]
    try:
        harness.add(KIND, "m1", **spec)
    except Invalid:
        return
    run(case)
    assert case.jobs() == []


def test_users_of_an_identity_are_found_in_linear_time() -> None:
    class Counted(dict[str, Any]):
        reads = 0

        def get(self, key: str, default: Any = None) -> Any:
            Counted.reads += 1
            return super().get(key, default)

    def reads(count: int) -> int:
        def made(name: str) -> Object:
            meta = {"name": name, "namespace": TEAM, "labels": {labels.CLUSTER_NAME: name}}
            return Counted(metadata=meta, spec={})

        Counted.reads = 0
        own = [made(f"x{index}") for index in range(count)]
        assert list(users_of(SimpleNamespace(list=lambda *_: own), IDENTITY)) == []
        return Counted.reads

    assert reads(400) <= 4 * reads(100) + 100


# Leases ----------------------------------------------------------------------------------------------

HOLDERS = {
    "no name": "no job of mine",
    "a path": "../../team-b/jobs/x",
    "dots": "..",
    "a selector": "x,captf.io/managed=true",
    "long": "x" * 300,
    "huge": "x" * 100_000,
    "control characters": f"x{ESCAPE}",
}


@pytest.mark.parametrize("holder", HOLDERS)
def test_forged_lease_holder_blocks_only_for_the_grace_period(
    harness: Harness, case: Case, holder: str
) -> None:
    harness.hold_run_lease(KIND, "m1", HOLDERS[holder], op="apply")
    harness.add(KIND, "m1")
    run(case, rounds=1, max_length=100_000)
    assert case.jobs() == []
    case.settle()
    assert len(case.jobs("apply")) == 1


def test_forged_lease_holder_does_not_block_deletion(harness: Harness, applied: Case) -> None:
    harness.hold_run_lease(KIND, "m1", HOLDERS["a path"])
    applied.delete()
    run(applied)
    assert applied.job("destroy")


ODD_TIMES = ["0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59-23:59", "9" * 5000]


@pytest.mark.parametrize("acquired", [*ODD_TIMES, "yesterday", "2026-02-31T00:00:00Z"])
def test_forged_lease_time_does_not_block_the_apply(harness: Harness, case: Case, acquired: str) -> None:
    harness.hold_run_lease(KIND, "m1", "captf-m-m1-apply-a1-000000", op="apply")
    patch = {"metadata": {"annotations": {storage_keys.LEASE_ACQUIRED_AT: acquired}}}
    harness.client.patch(LEASE, names.run_lease(SUFFIX), patch, TEAM)
    harness.add(KIND, "m1")
    case.settle()
    harness.advance(2 * 86_400)
    case.settle()
    assert len(case.jobs("apply")) == 1


# Jobs and their results ------------------------------------------------------------------------------

RESULTS = {
    "empty": "",
    "no JSON": "\x00\x01 {",
    "no object": "[1]",
    "huge": json.dumps({"version": 1, "op": "x" * 500_000}),
    "deep": '{"version":1,"x":' + "[" * 3_900,
    "deep and whole": '{"version":1,"x":' + "[" * 1_900 + "]" * 1_900 + "}",
    "a huge number": '{"version":1' + "0" * 4_000 + "}",
    "no number": '{"version":1,"steps":[{"name":"apply","exit":0,"seconds":1e400}]}',
    "negative": '{"version":1,"steps":[{"name":"apply","exit":-1,"seconds":-1e308}]}',
    "control characters": json.dumps(
        {
            "version": 1,
            "op": ESCAPE,
            "image": {"ref": ESCAPE},
            "runtime": {"version": ESCAPE},
            "steps": [{"name": ESCAPE, "exit": 1}],
            "error": {"kind": "step", "step": ESCAPE, "tail": f"a{ESCAPE}b", "resources": [ESCAPE]},
        }
    ),
    "another image": json.dumps(
        {"version": 1, "op": "apply", "image": {"ref": "evil.example.com/x@sha256:" + "e" * 64}}
    ),
    "a plan": json.dumps(
        {"version": 1, "op": "plan", "plan": {"hash": "p2:" + "0" * 64, "resources": [ESCAPE] * 60}}
    ),
}


@pytest.mark.parametrize("succeeded", [True, False])
@pytest.mark.parametrize("result", RESULTS)
def test_malformed_job_result_is_recorded_safely(
    harness: Harness, case: Case, result: str, succeeded: bool
) -> None:
    def build() -> None:
        harness.add(KIND, "m1")
        case.settle()
        harness.start_pod(case.job("apply"))

    harness.cached_setup("two tenants and a first apply of m1", build)
    job = case.job("apply")
    pod = harness.client.get(POD, f"{name_of(job)}-x7k2p", TEAM)
    status = pod["status"]["containerStatuses"][0]
    status["imageID"] = "docker-pullable://evil.example.com/y@sha256:" + "e" * 64
    status["state"] = {"terminated": {"exitCode": 0 if succeeded else 1, "message": RESULTS[result]}}
    ended = {"phase": "Succeeded" if succeeded else "Failed", "containerStatuses": [status]}
    harness.client.patch(POD, name_of(pod), {"status": ended}, TEAM, subresource="status")
    harness.end_job(job, succeeded=succeeded)
    assert "evil.example.com" not in run(case, rounds=1)
    assert annotations_of(harness.client.get(JOB, name_of(job), TEAM))[storage_keys.BOOKKEPT] == "true"
    case.delete()
    run(case)


def forge_job(harness: Harness, name: str, op: str, controller: Object) -> None:
    given = {labels.OP: op, labels.ATTEMPT: "9" * 40, labels.MANAGED: "true"}
    job = harness.add_job(name, **names.owner_labels(KIND, "m1"), **given)
    owners, notes = [reference(controller, controller=True)], {storage_keys.RESTORE_SERIAL: "9" * 6000}
    harness.client.patch(JOB, name, {"metadata": {"ownerReferences": owners, "annotations": notes}}, TEAM)
    harness.end_job(job, succeeded=True)


@pytest.mark.parametrize("op", ["apply", "destroy", "refresh", "drift", "plan", "restore", "nonsense"])
@pytest.mark.parametrize("deleting", [False, True])
def test_job_of_another_object_is_ignored(harness: Harness, applied: Case, op: str, deleting: bool) -> None:
    """The Jobs are labelled for m1, but their controller is another machine in this or another namespace."""
    own = harness.add(KIND, "decoy")
    forge_job(harness, "forged-1", op, own)
    forge_job(harness, "forged-2", op, harness.get(KIND, "m1", VICTIM))
    if deleting:
        applied.delete()
    applied.settle()
    assert harness.exists(SECRET, STATE), "the applied resources are still tracked"
    assert not applied.released
    assert len(applied.jobs("destroy")) == (2 if op == "destroy" else 0) + (1 if deleting else 0)


@pytest.mark.parametrize("op", ["apply", "refresh", "drift", "plan", "restore", "nonsense"])
def test_forged_job_of_the_object_does_not_block_deletion(harness: Harness, applied: Case, op: str) -> None:
    forge_job(harness, "x" * 63, op, applied.object)
    forge_job(harness, "captf-m-m1-apply-a2147483647-ffffff", op, applied.object)
    run(applied)
    applied.delete()
    applied.settle()
    harness.finish_job(applied.job("destroy"))
    applied.settle()
    assert applied.released


STATUSES = {
    "a path": {"activeJob": {"name": "../../team-b/jobs/x", "operation": "apply", "attempt": 1}},
    "dots": {"activeJob": {"name": "..", "operation": "apply", "attempt": 1}},
    "a selector": {"activeJob": {"name": "x,y", "operation": "destroy", "attempt": 1}},
    "an unknown Job": {
        "activeJob": {"name": "captf-m-m1-apply-a1-000000", "operation": "apply", "attempt": 1}
    },
    "a serial": {"observedStateSerial": 2**62, "lastRestoredSerial": 2**62},
    "provisioned": {"initialization": {"provisioned": True}},
}


@pytest.mark.parametrize("status", STATUSES)
def test_forged_status_does_not_fail_the_reconcile(applied: Case, status: str) -> None:
    applied.patch({"status": STATUSES[status]}, subresource="status")
    run(applied)
    applied.delete()
    run(applied)
    assert len(applied.jobs("destroy")) == 1


RECORDED = {
    storage_keys.IDENTITY: "../../team-b/secrets/x",
    ledger_keys.UNCONFIRMED_APPLY: "../../team-b/jobs/x",
}


@pytest.mark.parametrize("note", RECORDED)
def test_forged_annotation_on_the_inputs_records_does_not_fail_the_reconcile(
    harness: Harness, applied: Case, note: str
) -> None:
    for name in applied.inputs_secrets:
        harness.client.patch(SECRET, name, {"metadata": {"annotations": {note: RECORDED[note]}}}, TEAM)
    run(applied)
    applied.delete()
    run(applied)
    applied.abandon()
    for job in applied.jobs("destroy"):
        harness.finish_job(job)
    run(applied)
    assert applied.released


# Secrets that look like CAPTF's ----------------------------------------------------------------------


def forge_state_secret(harness: Harness, name: str, given: Object, notes: Object, data: str = "eA==") -> None:
    metadata = {"name": name, "labels": given, "annotations": notes}
    harness.create(SECRET, {"metadata": metadata, "data": {"tfstate": data}}, TEAM)


STATES = {
    "no gzip": b"{}",
    "deep": gzip.compress(b"[" * 1_000_000),
    "a secret": gzip.compress(json.dumps({"version": 4, "serial": SECRET_VALUE}).encode()),
    "huge serial": gzip.compress(b'{"version":4,"serial":' + b"9" * 5000 + b"}"),
    "huge version": gzip.compress(b'{"version":' + b"4" * 100_000 + b"}"),
}


@pytest.mark.parametrize("state", STATES)
def test_corrupt_state_holds_only_its_own_object(harness: Harness, applied: Case, state: str) -> None:
    harness.write_state(KIND, "m1", payload=STATES[state])
    run(applied)
    applied.delete()
    run(applied)
    assert applied.status_and_reason("StateReadable") == "False/StateCorrupt"
    assert not applied.released


@pytest.mark.parametrize("deleting", [False, True])
def test_negative_state_serial_does_not_fail_the_reconcile(
    harness: Harness, applied: Case, deleting: bool
) -> None:
    harness.write_state(KIND, "m1", outputs=OUTPUTS[KIND], serial=-5)
    if deleting:
        applied.delete()
    run(applied)
    assert "observedStateSerial" not in applied.status
    assert applied.status_and_reason("StateReadable") == "True/StateRead"
    assert harness.exists(SECRET, names.state_backup(SUFFIX, 1)), "the previous backup is kept"


@pytest.mark.parametrize("stray", ["state of another name", "a chunk too many", "forty chunks"])
def test_unexpected_state_chunk_holds_the_deletion_and_is_kept(
    harness: Harness, applied: Case, stray: str
) -> None:
    base = harness.client.get(SECRET, STATE, TEAM)
    strays = {
        "state of another name": ["my-own-secret"],
        "a chunk too many": [names.state_chunk(SUFFIX, 7)],
        "forty chunks": [names.state_chunk(SUFFIX, index) for index in range(1, 41)],
    }[stray]
    for name in strays:
        forge_state_secret(harness, name, labels_of(base), {})
    applied.delete()
    run(applied)
    assert applied.status_and_reason("StateReadable").startswith("False/State")
    assert harness.exists(SECRET, name_of(base))
    assert all(harness.exists(SECRET, name) for name in strays)


@pytest.mark.parametrize("serial", ["9223372036854775807", "9223372036854775808", "9999999999999999999"])
def test_forged_backup_with_a_huge_serial_does_not_fail_the_reconcile(
    harness: Harness, applied: Case, serial: str
) -> None:
    made = harness.client.get(SECRET, names.state_backup(SUFFIX, 1), TEAM)
    name = f"forged-{serial}"
    notes = {
        **annotations_of(made),
        storage_keys.STATE_BACKUP_SERIAL: serial,
        storage_keys.STATE_BACKUP_SET: name,
        storage_keys.STATE_BACKUP_RESOURCES: "9" * 15,
    }
    forge_state_secret(harness, name, labels_of(made), notes, made["data"]["tfstate"])
    applied.annotate(restore_state=serial)
    applied.settle()
    listed = [item["serial"] for item in applied.status["stateBackups"]]
    known = int(serial) < 2**63
    assert listed == ([int(serial), 1] if known else [1])
    started = applied.jobs("restore")
    assert len(started) == known
    for job in started:
        assert request_of(job).restore_resources == 0


@pytest.mark.parametrize("taken", [*ODD_TIMES, ""])
def test_forged_backups_neither_block_backups_nor_prune_other_secrets(
    harness: Harness, applied: Case, taken: str
) -> None:
    given = {labels.STATE_BACKUP: "true", labels.STATE_BACKUP_SUFFIX: SUFFIX}
    target = names.state_secret(names.state_suffix(TEAM, "TerraformCluster", "prod"))
    for index in range(8):
        notes = {
            storage_keys.STATE_BACKUP_SET: target,
            storage_keys.STATE_BACKUP_CHUNK: str(index) * 12,
            storage_keys.STATE_BACKUP_CHUNKS: "9" * 5000,
            storage_keys.STATE_BACKUP_SERIAL: "9" * 5000,
            storage_keys.STATE_BACKUP_TAKEN_AT: taken,
        }
        forge_state_secret(harness, f"forged-{index}", given, notes)
    harness.write_state(KIND, "m1", serial=50)
    run(applied)
    assert harness.exists(SECRET, names.state_backup(SUFFIX, 50))
    assert harness.exists(SECRET, target), "the Secret that the forged backups refer to must not be pruned"


@pytest.mark.parametrize(
    "value", ["9" * 5000, "٣", "²", "-1", "+1", "1e3", "", " ", "../1", f"1{ESCAPE}", "4" * 19]
)
@pytest.mark.parametrize("deleting", [False, True])
def test_malformed_restore_request_does_not_fail_the_reconcile(
    harness: Harness, applied: Case, value: str, deleting: bool
) -> None:
    applied.annotate(restore_state=value)
    harness.write_state(KIND, "m1", outputs={"provider_id": "noop:///m1"}, serial=50)
    if deleting:
        applied.remove_secret(STATE)
        applied.delete()
    run(applied)
    assert len(applied.jobs("restore")) == (1 if value == "+1" else 0)


def test_a_backup_of_another_object_is_not_restored(harness: Harness, case: Case) -> None:
    harness.provisioned(KIND, "m8")
    harness.write_state(KIND, "m8", outputs={"provider_id": "noop:///m1"}, serial=77)
    harness.settle(KIND, "m8")
    assert harness.backups(KIND, "m8")
    harness.provisioned(KIND, "m1")
    case.annotate(restore_state="77")
    run(case)
    assert case.jobs("restore") == []
    assert case.status_and_reason("RestoreJobSucceeded") == "False/RestoreBackupNotFound"


@pytest.mark.parametrize(
    "annotation", ["abandon-infrastructure", "confirm-no-resources", "applied-as", "restore-state"]
)
def test_annotation_value_of_another_object_does_not_end_the_hold(
    harness: Harness, applied: Case, annotation: str
) -> None:
    other = harness.get(KIND, "m1", VICTIM)
    applied.remove_secret(STATE)
    value = names.state_suffix(VICTIM, KIND, "m1") if annotation == "applied-as" else uid_of(other)
    applied.annotate(**{annotation.replace("-", "_"): value})
    applied.delete()
    run(applied)
    assert not applied.released
    assert applied.status_and_reason("StateReadable") == "False/StateLost"


@pytest.mark.parametrize("data", [b'{"a":' * 3000, SECRET_VALUE.encode(), b"\xff", b'{"a": NaN}', b"1e999"])
def test_invalid_variable_value_is_never_exposed(harness: Harness, case: Case, data: bytes) -> None:
    made = secret("vars", {})
    made["metadata"]["labels"] = {labels.VARIABLES: "true"}
    made["data"] = {"size": base64.b64encode(data).decode()}
    harness.create(SECRET, made, TEAM)
    harness.add(KIND, "m1", variablesFrom=[{"secretRef": {"name": "vars"}, "format": "JSON"}])
    run(case)
    assert (case.status_and_reason("DependenciesReady") == "False/VariablesInvalid") is (data != b"1e999")


def test_credential_mirror_cannot_be_a_source_of_variables(harness: Harness, case: Case) -> None:
    harness.add(KIND, "m1", variablesFrom=[{"secretRef": {"name": MIRROR}}])
    run(case)
    says = case.status_and_reason("DependenciesReady")
    assert says == "False/VariablesSourceNotFound"
    assert case.jobs() == []


@pytest.mark.parametrize("record", ["durable", "applied", "plan key", "run secret"])
def test_existing_secrets_with_the_record_names_do_not_fail_the_reconcile(
    harness: Harness, case: Case, record: str
) -> None:
    # The name of a Job has a hash of its inputs, so the test reads it from a trial run with the same bootstrap Secret.
    harness.create(SECRET, secret("m1-bootstrap", {"value": "#cloud-config\n"}), TEAM)
    before = harness.checkpoint()
    harness.add(KIND, "m1")
    case.settle()
    job = name_of(harness.running_job("m1"))
    harness.rewind(before)
    name = {
        "durable": names.durable_inputs_secret(KIND, "m1"),
        "applied": names.applied_inputs_secret(KIND, "m1"),
        "plan key": names.plan_key_secret(KIND, "m1"),
        "run secret": names.per_run_secret(job),
    }[record]
    junk = {"main.tf.json": "[" * 5000, "x" * 200: "y"}
    made = secret(name, junk)
    made["metadata"] |= {
        "labels": {labels.MANAGED: "true", labels.OWNER_KIND: KIND, labels.OWNER_NAME: "other"},
        "annotations": {
            storage_keys.INPUTS_HASH: ESCAPE,
            ledger_keys.PENDING_CLUSTER_OUTPUTS: "[" * 9000,
            ledger_keys.PARTIAL_CLUSTER_OUTPUTS: "{" * 9000,
        },
        "ownerReferences": [reference(harness.get(KIND, "m1", VICTIM), name="other")],
    }
    harness.create(SECRET, made, TEAM)
    harness.add(KIND, "m1")
    run(case)
    if record == "run secret":
        assert JOB_UID_FILE in harness.reader.get(SECRET, name, TEAM)["data"], (
            "the Job mounts the planted Secret"
        )
    case.delete()
    run(case)


# Outputs of a module ---------------------------------------------------------------------------------

VALUES: dict[str, Any] = {
    "huge": "x" * 400_000,
    "control characters": f"noop:///{ESCAPE}",
    "a number": 1e308,
    "many": [{"type": "InternalIP", "address": f"10.0.0.{index}"} for index in range(3_000)],
    "many names": [f"zone-{index}" for index in range(3_000)],
    "deep": json.loads('{"a":' * 150 + "1" + "}" * 150),
    "an object": {"host": f"x{ESCAPE}", "port": 2**70},
    "a wide object": {f"key{ESCAPE}{index}": "v" for index in range(2_000)},
    "health": {
        "state": ESCAPE,
        "healthy": False,
        "message": f"m{ESCAPE}" * 20_000,
        "reasons": [ESCAPE] * 300,
    },
    "domains": [
        {"name": f"z{index}", "control_plane": True, "attributes": {"a": ESCAPE}} for index in range(500)
    ],
}


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("kind", sorted(KINDS))
def test_malformed_outputs_are_reported_safely(harness: Harness, kind: str, value: str) -> None:
    """Put the value into all outputs, then into two of them. Reconciles complete and messages are safe to print."""
    name, cluster = Case(harness, kind).name, Case(harness, kind).cluster
    harness.cached_setup(f"two tenants and a {kind}", lambda: harness.provisioned(kind, name))
    for changed in (
        dict.fromkeys(OUTPUTS[kind], VALUES[value]),
        {"health": VALUES[value], "new": VALUES[value]},
    ):
        harness.write_state(kind, name, outputs=OUTPUTS[kind] | changed, cluster=cluster)
        harness.settle(kind, name)
    obj = harness.get(kind, name)
    reported = json.dumps([obj["status"].get("conditions"), harness.events.events], default=str)
    assert "\\u001b" not in reported
    assert len(reported) < 100_000


# Names and images ------------------------------------------------------------------------------------


def test_long_names_with_a_common_prefix_share_no_jobs_or_secrets(harness: Harness) -> None:
    """The names have 243 characters. Every truncated name includes a hash of the full name."""
    first, second = "a." * 121 + "b", "a." * 121 + "c"
    for name in (first, second):
        harness.add(KIND, name)
        harness.settle(KIND, name)
    durable = [names.durable_inputs_secret(KIND, name) for name in (first, second)]
    runs = {
        name: {name_of(job) for job in harness.jobs(names.label_value(name), op="apply")}
        for name in (first, second)
    }
    assert [len(runs[name]) for name in runs] == [1, 1]
    assert runs[first] & runs[second] == set()
    assert len(set(durable)) == 2
    harness.delete(KIND, second)
    (job,) = harness.jobs(names.label_value(second))
    harness.end_job(job, succeeded=False)
    harness.settle(KIND, second)
    harness.advance(61)
    harness.settle(KIND, second)
    assert harness.exists(SECRET, durable[0])
    assert {name_of(job) for job in harness.jobs(names.label_value(first))} == runs[first]


IMAGES = ["x y", "-v", "x\n--privileged", "$(id)", "../x", "x@sha256:1", "http://example.invalid/x:y", ESCAPE]


@pytest.mark.parametrize("image", IMAGES)
def test_invalid_image_is_never_passed_as_an_argument(harness: Harness, case: Case, image: str) -> None:
    harness.add(KIND, "m1", source={"image": image})
    run(case)
    for job in case.jobs():
        assert image_of(job) == image
        assert request_of(job).image == image


# Deletion --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [KIND, "TerraformCluster"])
def test_deletion_does_not_affect_the_same_name_in_another_namespace(harness: Harness, kind: str) -> None:
    """The fixture asserts that the object with the same name in the other namespace is unchanged."""
    name = "m1" if kind == KIND else "prod"
    if kind == KIND:
        harness.provisioned(kind, name)
    harness.delete(kind, name)
    harness.settle(kind, name)
    harness.finish_job(harness.running_job(name, op="destroy"))
    harness.settle(kind, name)
    assert harness.find(kind, name) is None


def test_mirror_of_a_deleted_identity_is_removed_only_from_the_reconciled_namespace(harness: Harness) -> None:
    """The other tenant keeps its mirror until one of its own objects is reconciled."""
    harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
    harness.settle("TerraformCluster", "prod")
    assert not harness.exists(SECRET, MIRROR)
