"""Malformed objects never crash a reconcile, make it slow, or make it read another namespace.

A tenant can write anything that the API server accepts in the tenant's namespace: annotations, owner references, and
Jobs, pods, Leases and Secrets with CAPTF's names and labels. The manager may respond with an API error or a condition,
but never with an unexpected exception or a request to another namespace.
"""

from __future__ import annotations

import base64
import copy
import gzip
import json
import time
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chaos.profile import chaos_profile
from tests.support import state_secrets
from tests.support.deletion_case import NAMES
from tests.support.environment import DIGEST, IDENTITY, IMAGE, KINDS, OPERATOR, OUTPUTS, TEAM, Harness, secret

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, ledger_keys, names, storage_keys
from captf_controllers.api.kinds import CLUSTER, GROUP, MACHINE, MACHINE_POOL, OWNER_KINDS
from captf_controllers.state.parsing import MAX_STATE_BYTES
from captf_controllers.state.protection import discard
from captf_runtime.client.errors import ApiError, BadRequest, Invalid, RequestTooLarge
from captf_runtime.objects import JOB, LEASE, NAMESPACE, POD, SECRET, Kind, Object, name_of, uid_of

MAX_RECONCILE_SECONDS = 10.0
"""The CPU time that one reconcile may take on any input, even on a slow machine."""

OTHER_NAMESPACE = "team-b"
ANNOTATION_LIMIT = 256 * 1024

kinds = st.sampled_from(sorted(KINDS))
NUMBERS = "0", "-1", "7", "٣", "1e9", "9" * 19, "9" * 5000, "-" + "9" * 5000
DOCUMENTS = "true", "null", "[]", "{}", "[1,2]", '["a", null, {"b": []}]', "[" * 2000, "{" * 2000
LOCKS = '{"ID": 5, "Who": [], "Operation": {}}', '{"ID": "x", "Who": "a@b@c", "Created": "yesterday"}'
INVALID_TIMES = "2026-13-45T99:99:99Z", "0000-00-00T00:00:00Z"
TIMES = "9999-12-31T23:59:59.999999999+14:00", "2026-01-01T00:00:00"
PATHS = f"../../{OTHER_NAMESPACE}/secret", f"{OTHER_NAMESPACE}/secret"
TEXTS = "", " ", "h2:" + "f" * 64, "\u0000", "𝕏" * 100, "%s%n{0}", "x" * 10_000
malformed_values = st.text(max_size=40) | st.sampled_from(
    NUMBERS + DOCUMENTS + LOCKS + INVALID_TIMES + TIMES + PATHS + TEXTS
)
OBJECT_KEYS = (
    keys.RESTORE_STATE,
    keys.ABANDON_INFRASTRUCTURE,
    keys.CONFIRM_NO_RESOURCES,
    ledger_keys.APPLIED_AS,
    keys.BLOCK_MOVE,
    keys.ENDPOINT_SOURCE,
    keys.AUTOSCALER_MIN_SIZE,
    keys.AUTOSCALER_MAX_SIZE,
    keys.REMEDIATION_REQUESTED,
    keys.REPLICAS_MANAGED_BY,
    keys.DELETE_FOR_MOVE,
)
#: Every annotation key that CAPTF defines, which includes those of Jobs and Secrets.
OTHER_KEYS = (*keys.ANNOTATIONS, *ledger_keys.LEDGER_KEYS, *storage_keys.STORAGE_KEYS)
LEASE_KEYS = (storage_keys.LEASE_OP, storage_keys.LEASE_ACQUIRED_AT, storage_keys.LOCK_INFO)


def annotations_from(names_: tuple[str, ...]) -> st.SearchStrategy[dict[str, str]]:
    return st.dictionaries(st.sampled_from(names_), malformed_values, max_size=max(4, len(names_) // 4))


@pytest.fixture(scope="module")
def shared_environment() -> Iterator[Harness]:
    with Harness() as harness:
        yield harness


def reset_to_provisioned(harness: Harness, kind: str) -> Harness:
    """Reset the environment to one provisioned object and a second namespace that the manager must not access."""

    def build() -> None:
        harness.create(NAMESPACE, {"metadata": {"name": OTHER_NAMESPACE}})
        harness.create(SECRET, secret("secret", {"value": "theirs"}), OTHER_NAMESPACE)
        harness.provisioned(kind, NAMES[kind])

    harness.reset()
    harness.cached_setup(f"{kind} and {OTHER_NAMESPACE}", build)
    return harness


def attempt(action: Callable[[], object]) -> bool:
    """Run a tenant's request. Return False if the API server rejects it."""
    try:
        action()
    except (BadRequest, Invalid, RequestTooLarge):
        return False
    return True


def assert_reconciles_safely(
    harness: Harness, kind: str, name: str, *, reconciles: int = 3, delete: bool = True
) -> None:
    """Reconcile the object before and after its deletion, and check that no request leaves its namespace."""
    harness.server.requests.clear()
    harness.cache.lag({"Secret": 8, "Job": 3, kind: 1})
    reconcile_repeatedly(harness, kind, name, reconciles)
    if delete and harness.find(kind, name) is not None:
        harness.delete(kind, name)
        harness.advance(1)
        reconcile_repeatedly(harness, kind, name, reconciles)
    for entry in harness.server.requests:
        if not entry.user_agent.startswith("captf-manager"):
            continue
        reads_credentials = entry.namespace == OPERATOR and entry.verb == "get"
        assert entry.namespace in (TEAM, "") or reads_credentials, f"{entry.verb} {entry.path}"
    assert harness.exists(SECRET, "secret", OTHER_NAMESPACE)


def reconcile_repeatedly(harness: Harness, kind: str, name: str, reconciles: int) -> None:
    for _ in range(reconciles):
        started = time.process_time()
        try:
            requeue = harness.reconcile(kind, name)
            assert 0 <= requeue <= 3600
        except* ApiError:
            pass  # API errors are allowed; any other exception fails the test
        assert time.process_time() - started < MAX_RECONCILE_SECONDS
        harness.advance(31)


PROFILE = chaos_profile(25)


# Metadata of the object


@PROFILE
@given(kind=kinds, values=annotations_from(OBJECT_KEYS), held=st.booleans())
def test_malformed_annotations_are_tolerated(
    shared_environment: Harness, kind: str, values: dict[str, str], held: bool
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    if held:
        base = names.state_secret(names.state_suffix(TEAM, kind, name))
        discard(harness.client, TEAM, base)
    for key, value in values.items():
        attempt(
            lambda key=key, value=value: harness.patch(
                kind, name, {"metadata": {"annotations": {key: value}}}
            )
        )
    assert_reconciles_safely(harness, kind, name)


def test_owner_reference_with_an_impossible_name_names_no_cluster(shared_environment: Harness) -> None:
    kind = "TerraformCluster"
    harness = reset_to_provisioned(shared_environment, kind)
    reference = harness.get(kind, NAMES[kind])["metadata"]["ownerReferences"][0] | {"name": "a/b"}
    change = {"ownerReferences": [reference], "labels": {"cluster.x-k8s.io/cluster-name": None}}
    harness.patch(kind, NAMES[kind], {"metadata": change})
    assert_reconciles_safely(harness, kind, NAMES[kind])


@pytest.mark.parametrize("kind", sorted(KINDS))
@pytest.mark.parametrize("key", OBJECT_KEYS)
def test_annotation_of_maximum_length_is_tolerated(shared_environment: Harness, kind: str, key: str) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    value = "9" * (ANNOTATION_LIMIT - 2000)
    assert attempt(lambda: harness.patch(kind, name, {"metadata": {"annotations": {key: value}}}))
    assert_reconciles_safely(harness, kind, name, reconciles=2)


@PROFILE
@given(
    kind=kinds,
    references=st.lists(
        st.fixed_dictionaries(
            {
                "apiVersion": st.sampled_from(
                    ["v1", "cluster.x-k8s.io/v1beta2", "cluster.x-k8s.io/v1", "a/b", f"{GROUP}/v1alpha1"]
                ),
                "kind": st.sampled_from(["Cluster", "Machine", "MachinePool", "Secret", "TerraformMachine"]),
                "name": st.sampled_from(["prod", "m1", "secret", "x" * 253, "..", "a/b", "ä"]),
                "uid": st.sampled_from(["1", "real", "ä" * 100]),
            }
        ),
        max_size=3,
    ),
    label=st.sampled_from([None, "", "prod", "other", "x" * 63]),
)
def test_malformed_owner_references_and_cluster_label_are_tolerated(
    shared_environment: Harness, kind: str, references: list[dict[str, str]], label: str | None
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    owner = harness.get(kind, name)["metadata"]["ownerReferences"][0]
    resolved = [
        {**item, "uid": owner["uid"] if item["uid"] == "real" else item["uid"]} for item in references
    ]
    change = {"ownerReferences": resolved, "labels": {"cluster.x-k8s.io/cluster-name": label}}
    attempt(lambda: harness.patch(kind, name, {"metadata": change}))
    assert_reconciles_safely(harness, kind, name)


@pytest.mark.parametrize("kind", sorted(KINDS))
@pytest.mark.parametrize("name", ["n" * 253, ".".join(["a" * 63] * 3) + ".b", "1", "a.b-c.d"])
def test_object_with_unusual_name_is_applied_and_destroyed(
    shared_environment: Harness, kind: str, name: str
) -> None:
    harness = reset_to_provisioned(shared_environment, "TerraformCluster")
    cluster = name if kind == "TerraformCluster" else NAMES["TerraformCluster"]
    owner_kind = OWNER_KINDS[kind]
    harness._ensure(SECRET, secret("bootstrap", {"value": "x"}), TEAM)
    infra = {"apiGroup": GROUP, "kind": kind, "name": name}
    claim = {"clusterName": cluster, "bootstrap": {"dataSecretName": "bootstrap"}, "infrastructureRef": infra}
    spec: dict[Kind, Any] = {
        CLUSTER: {"infrastructureRef": infra},
        MACHINE: claim,
        MACHINE_POOL: {"clusterName": cluster, "template": {"spec": claim}},
    }
    owner = harness._ensure(owner_kind, {"metadata": {"name": name}, "spec": spec[owner_kind]}, TEAM)
    reference = {
        "apiVersion": owner_kind.api_version,
        "kind": owner_kind.kind,
        "name": name,
        "uid": uid_of(owner),
    }
    # A label value is limited to 63 characters, so a longer Cluster name does not fit.
    by_label = {"cluster.x-k8s.io/cluster-name": cluster} if len(cluster) <= 63 else {}
    more = {"identityRef": {"name": IDENTITY}} if kind == "TerraformCluster" else {}
    harness.create(
        KINDS[kind],
        {
            "metadata": {"name": name, "labels": by_label, "ownerReferences": [reference]},
            "spec": {"source": {"image": IMAGE}, **more},
        },
        TEAM,
    )
    for op, outputs in (("apply", OUTPUTS[kind]), ("destroy", {})):
        harness.settle(kind, name)
        # For a long name the owner label holds a hash, so find the Job by its name.
        (job,) = [job for job in harness.jobs() if names.job_op(kind, name, name_of(job)) == op]
        harness.write_state(kind, name, outputs=outputs, resources=len(outputs))
        harness.start_pod(job, phase="Succeeded")
        harness.end_job(job, succeeded=True)
        harness.settle(kind, name)
        if op == "apply":
            assert harness.status_and_reason(kind, name, "StateReadable") == "True/StateRead"
            harness.delete(kind, name)
    assert harness.find(kind, name) is None


# Jobs, pods and Leases


@PROFILE
@given(
    kind=kinds,
    values=annotations_from(OTHER_KEYS),
    op=st.sampled_from(["apply", "destroy", "refresh", "drift", "plan", "restore", "bogus", ""]),
    number=st.sampled_from(["1", "-1", "999999999999999999999", "x", "", "1.5"]),
    owner=st.sampled_from(["ours", "another", "none"]),
    ended=st.sampled_from(["", "Complete", "Failed", "FailureTarget", "Odd"]),
    result=malformed_values,
    reason=malformed_values,
)
def test_forged_jobs_and_pods_are_tolerated(
    shared_environment: Harness,
    kind: str,
    values: dict[str, str],
    op: str,
    number: str,
    owner: str,
    ended: str,
    result: str,
    reason: str,
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    reference = {"apiVersion": "v1", "kind": kind, "name": name, "controller": True}
    uid = {"ours": uid_of(harness.get(kind, name)), "another": "another"}.get(owner)
    meta = {
        "name": f"captf-{names.kind_short(kind)}-{name}-destroy-a1-abcdef",
        "labels": {
            **names.owner_labels(kind, name),
            labels.MANAGED: "true",
            "captf.infrastructure.cluster.x-k8s.io/op": op,
            "captf.infrastructure.cluster.x-k8s.io/attempt": number,
        },
        "annotations": values,
        "ownerReferences": [{**reference, "uid": uid}] if uid else [],
    }
    template = {
        "metadata": {"labels": meta["labels"]},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "source", "image": "example.com/x"}]},
    }
    if not attempt(lambda: harness.create(JOB, {"metadata": meta, "spec": {"template": template}}, TEAM)):
        return
    job = harness.client.get(JOB, str(meta["name"]), TEAM)
    harness.start_pod(job)
    pod = f"{meta['name']}-x7k2p"
    terminated = {"exitCode": 1, "reason": reason, "message": result}
    status = {
        "phase": "Failed" if ended else "Running",
        "containerStatuses": [
            {"name": "source", "image": "", "imageID": reason, "ready": False, "restartCount": 0}
            | {"state": {"terminated": terminated} if ended else {"waiting": {"reason": reason}}}
        ],
    }
    attempt(lambda: harness.client.patch(POD, pod, {"status": status}, TEAM, subresource="status"))
    if ended:
        condition = {"type": ended, "status": "True", "reason": reason, "message": result}
        change = {"status": {"conditions": [condition]}}
        attempt(lambda: harness.client.patch(JOB, name_of(job), change, TEAM, subresource="status"))
    assert_reconciles_safely(harness, kind, name)


FIELDS = "version op steps error kind step tail resources changes drift plan image runtime name seconds"
json_values = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(-(2**70), 2**70), st.floats(), st.text(max_size=20)),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(FIELDS.split()), inner, max_size=4)
    ),
    max_leaves=12,
)


@PROFILE
@given(kind=kinds, document=json_values, succeeded=st.booleans(), op=st.sampled_from(["destroy", "drift"]))
def test_malformed_runner_result_is_tolerated(
    shared_environment: Harness, kind: str, document: Any, succeeded: bool, op: str
) -> None:
    """A module image can write anything to the termination message, which holds the runner's result."""
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    if op == "destroy":
        harness.delete(kind, name)
    else:
        harness.advance(2000)
    harness.reconcile(kind, name)
    job = harness.running_job(name)
    harness.start_pod(job)
    content = {"version": 1, "op": op, **document} if isinstance(document, dict) else document
    message = json.dumps(content)[:4096]
    status = {
        "phase": "Succeeded" if succeeded else "Failed",
        "containerStatuses": [
            {"name": "source", "image": "x", "imageID": f"x@{DIGEST}", "ready": False, "restartCount": 0}
            | {"state": {"terminated": {"exitCode": 0 if succeeded else 1, "message": message}}}
        ],
    }
    pod = f"{name_of(job)}-x7k2p"
    attempt(lambda: harness.client.patch(POD, pod, {"status": status}, TEAM, subresource="status"))
    harness.end_job(job, succeeded=succeeded)
    assert_reconciles_safely(harness, kind, name, reconciles=2, delete=op != "destroy")


@PROFILE
@given(
    kind=kinds,
    which=st.sampled_from(["run", "cluster", "lock"]),
    holder=st.one_of(st.none(), malformed_values),
    seconds=st.sampled_from([None, 0, -1, 1, 2**31 - 1]),
    values=annotations_from(LEASE_KEYS),
    marked=st.booleans(),
)
def test_forged_leases_are_tolerated(
    shared_environment: Harness,
    kind: str,
    which: str,
    holder: str | None,
    seconds: int | None,
    values: dict[str, str],
    marked: bool,
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    suffix = names.state_suffix(TEAM, kind, name)
    cluster = name if kind == "TerraformCluster" else "prod"
    lease = {
        "run": names.run_lease(suffix),
        "cluster": names.cluster_lease(TEAM, cluster),
        "lock": names.state_lock_lease(suffix),
    }[which]
    owned = {labels.LEASE: which, labels.MANAGED: "true", **names.owner_labels(kind, name)} if marked else {}
    spec: Object = {"holderIdentity": holder, "leaseDurationSeconds": seconds}
    obj = {
        "metadata": {"name": lease, "labels": owned, "annotations": values},
        "spec": {key: value for key, value in spec.items() if value is not None},
    }
    attempt(lambda: harness.create(LEASE, obj, TEAM))
    harness.patch(kind, name, {"metadata": {"annotations": {keys.BLOCK_MOVE: ""}}})
    assert_reconciles_safely(harness, kind, name)


# Secrets


@PROFILE
@given(
    kind=kinds,
    which=st.sampled_from(["state", "durable", "applied", "backup", "plan key", "mirror"]),
    values=annotations_from(OTHER_KEYS),
    data=st.one_of(
        st.none(), st.dictionaries(st.sampled_from(["tfstate", "key", "main.tf.json"]), malformed_values)
    ),
    lost=st.booleans(),
    retained=st.sampled_from([None, "another-uid", "", "x" * 63]),
)
def test_forged_secrets_are_tolerated(
    shared_environment: Harness,
    kind: str,
    which: str,
    values: dict[str, str],
    data: dict[str, str] | None,
    lost: bool,
    retained: str | None,
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    suffix = names.state_suffix(TEAM, kind, name)
    target = {
        "state": names.state_secret(suffix),
        "durable": names.durable_inputs_secret(kind, name),
        "applied": names.applied_inputs_secret(kind, name),
        "backup": names.state_backup(suffix, 1),
        "plan key": names.plan_key_secret(kind, name),
        "mirror": names.credential_mirror(IDENTITY),
    }[which]
    harness._ensure(SECRET, {"metadata": {"name": target}}, TEAM)
    change: Object = {"metadata": {"annotations": values, "labels": {labels.RETAINED_FROM_UID: retained}}}
    if data is not None:
        change["data"] = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    attempt(lambda: harness.client.patch(SECRET, target, change, TEAM))
    if lost and which != "state":
        discard(harness.client, TEAM, names.state_secret(suffix))
    harness.annotate(kind, name, restore_state="1")
    assert_reconciles_safely(harness, kind, name)


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_gzip_bomb_is_rejected_with_bounded_memory(shared_environment: Harness, kind: str) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    bomb = state_secrets.gzip_bomb(MAX_STATE_BYTES * 16)
    assert len(bomb) < 1024 * 1024
    harness.write_state(kind, name, payload=bomb)
    harness.delete(kind, name)
    tracemalloc.start()
    try:
        reconcile_repeatedly(harness, kind, name, 2)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 6 * MAX_STATE_BYTES, f"{peak / 2**20:.0f} MiB"
    assert harness.status_and_reason(kind, name, "StateReadable") == "False/StateCorrupt"


@pytest.mark.slow
def test_state_with_ten_thousand_chunks_is_rejected_without_writes(shared_environment: Harness) -> None:
    kind, name = "TerraformMachine", "m1"
    harness = reset_to_provisioned(shared_environment, kind)
    suffix = names.state_suffix(TEAM, kind, name)
    first = harness.client.get(SECRET, names.state_secret(suffix), TEAM)
    for index in range(1, 10_000):
        chunk = copy.deepcopy(first)
        chunk["metadata"] = {
            "name": names.state_chunk(suffix, index),
            "namespace": TEAM,
            "labels": first["metadata"]["labels"],
        }
        # Write to the store directly to avoid ten thousand requests.
        harness.server.objects.create(SECRET, TEAM, chunk)
    harness.delete(kind, name)
    harness.server.requests.clear()
    assert_reconciles_safely(harness, kind, name, reconciles=1, delete=False)
    assert harness.status_and_reason(kind, name, "StateReadable") == "False/StateCorrupt"
    patches = [entry for entry in harness.server.requests if entry.verb == "patch"]
    assert all(entry.resource != "secrets" for entry in patches), "the manager patched the tenant's Secrets"


@pytest.mark.parametrize(
    "document",
    [
        b"",
        b"null",
        b"[]",
        b'{"version": 4}',
        b'{"version": 4, "serial": -1}',
        b'{"version": 4, "serial": 1e400}',
        b'{"version": 4, "serial": 99999999999999999999999}',
        b'{"version": true, "serial": 1}',
        b'{"version": 4, "serial": 1, "resources": {}}',
        b'{"version": 4, "serial": 1, "resources": [null]}',
        b'{"version": 4, "serial": 1, "outputs": []}',
        b'{"version": 4, "serial": 1, "outputs": {"health": {"value": ' + b"[" * 500 + b"]" * 500 + b"}}}",
        b'{"version": 4, "serial": 1, "outputs": {"provider_id": {"value": 7}}}',
        b'{"version": 4, "a": ' + b"[" * 100_000 + b"]" * 100_000 + b"}",
        b'{"version": 4, "serial": 1, "outputs": {"\\ud800": {"value": "\\ud800"}}}',
        b"\xff\xfe\x00",
    ],
)
@pytest.mark.parametrize("kind", sorted(KINDS))
def test_malformed_state_document_is_tolerated(
    shared_environment: Harness, kind: str, document: bytes
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    harness.write_state(kind, name, payload=gzip.compress(document))
    assert_reconciles_safely(harness, kind, name)


@PROFILE
@given(kind=kinds, outputs=st.dictionaries(st.sampled_from(sorted(OUTPUTS["TerraformMachine"])), json_values))
def test_outputs_of_any_type_are_tolerated(
    shared_environment: Harness, kind: str, outputs: dict[str, Any]
) -> None:
    harness, name = reset_to_provisioned(shared_environment, kind), NAMES[kind]
    document = state_secrets.document(serial=9, outputs={**OUTPUTS[kind], **outputs})
    harness.write_state(kind, name, payload=state_secrets.payload(document))
    assert_reconciles_safely(harness, kind, name)
