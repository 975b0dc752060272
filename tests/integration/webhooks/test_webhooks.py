"""Tests of the webhooks behind a real API server: requesters, lookups, and the behaviour while no manager responds.

The edge cases of each rule are tested in `tests/unit/webhooks/test_rules.py`, and CRD validation in `test_crds.py`.
"""

from __future__ import annotations

import io
import json
import socket
import time
from contextlib import suppress
from itertools import product
from typing import Any

import msgspec
import pytest
from tests.integration.webhooks.environment import (
    RUNNERS,
    AdmissionEnvironment,
    delete_as_cluster_api,
    denied,
    kind_named,
)
from tests.support.admission_reviews import ALICE, MANAGER, PHASE, PLAN, SHARED, by, review, spec
from tests.support.captf_api import with_empty_collections
from tests.support.environment import FOREIGN_FINALIZER as KEEP
from tests.support.manifests import of_kind, rendered

from captf_controllers.api import kinds
from captf_controllers.api.annotations import (
    ALLOW_DELETION,
    BLOCK_MOVE,
    DELETE_FOR_MOVE,
    DESTROY_IMAGE,
    SKIP_DRAIN,
    SKIP_VOLUME_DETACH,
)
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE, TERRAFORM_PLAN
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY as IDENTITY
from captf_controllers.api.labels import CLUSTER_NAME, RUNNER
from captf_controllers.jobs.own_cluster import CONTROL_PLANE_ROLE
from captf_controllers.ledger.marks import START_FRESH
from captf_controllers.rbac.runner_access import ensure_runner_access
from captf_controllers.webhooks import validators
from captf_controllers.webhooks.configuration import DRAINED, TIMEOUT_SECONDS
from captf_runtime import log, objects
from captf_runtime.client import ApiError, Client, Invalid, NotFound, TransportError
from captf_runtime.client.config import ClientConfig
from captf_runtime.client.transport import READ_TIMEOUT
from captf_runtime.objects import Kind, Object, name_of
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.real_apiserver
each_workload = pytest.mark.parametrize("kind", kinds.WORKLOAD_KINDS, ids=lambda kind: kind.kind)


@each_workload
def test_every_map_and_list_may_be_empty(admission: AdmissionEnvironment, kind: Kind) -> None:
    """ClusterClass patches need empty parent fields, and some tools never omit empty fields."""
    empty = spec(**with_empty_collections(kind.kind))
    admission.patch(admission.create(kind, empty), status=with_empty_collections(kind.kind, "status"))
    admission.create(kind_named(f"{kind.kind}Template"), {"template": {"spec": empty, "metadata": {}}})


def test_impossible_cluster_is_accepted_with_a_warning_whenever_its_spec_changes(
    admission: AdmissionEnvironment,
) -> None:
    def spec_of(class_name: str, group: str) -> Object:
        workers = {"machineDeployments": [{"name": group}]}
        return {"topology": {"classRef": {"name": class_name}, "workers": workers}}

    admission.warnings.clear()
    admission.create(CLUSTER, {})
    admission.create(CLUSTER, spec_of("other", "v1.33"))
    cluster = admission.create(CLUSTER, spec_of("terraform-vms", "v1.34"))
    admission.patch(cluster, metadata={"labels": {"team": "a"}})
    admission.patch(cluster, spec=spec_of("terraform-vms", "v1.35"))
    admission.patch(cluster, spec=spec_of("terraform-vms", "workers"))
    assert [warning.partition(" has a dot")[0].split()[-1] for warning in admission.warnings] == [
        "v1.34",
        "v1.35",
    ]


def test_identity_and_plan_accept_empty_lists(admission: AdmissionEnvironment) -> None:
    admission.create(IDENTITY, with_empty_collections("TerraformClusterIdentity") | SHARED)
    admission.create(TERRAFORM_PLAN, PLAN | {"summary": with_empty_collections("TerraformPlan")["summary"]})


@each_workload
def test_all_violations_are_reported_at_once(admission: AdmissionEnvironment, kind: Kind) -> None:
    jobs = {"securityContext": {"privileged": True}, "env": [{"name": "TF_WORKSPACE"}]}
    bad = spec(source={"image": "NOT VALID"}, jobs=jobs, variables={"captf_x": 1})
    paths = ("source.image", "jobs.securityContext.privileged", "jobs.env[0].name", "variables[captf_x]")
    with denied(*(f"spec.{path}" for path in paths), message="holds cloud credentials"):
        admission.create(kind, bad)
    with denied(*(f"spec.template.spec.{path}" for path in paths), message="TF_, KUBE_ and KUBERNETES_"):
        admission.create(kind_named(f"{kind.kind}Template"), {"template": {"spec": bad}})


@pytest.mark.acceptance("RA2")
@each_workload
def test_deletion_policy_is_mutable_even_while_terminating(
    admission: AdmissionEnvironment, kind: Kind
) -> None:
    created = admission.create(kind, spec(), finalizers=[KEEP])
    for policy in ("Retain", "Destroy", None):
        admission.patch(created, ALICE, spec={"deletionPolicy": policy}, metadata={"labels": {"a": policy}})
        admission.delete(created)
    with pytest.raises(Invalid):
        admission.patch(created, spec={"deletionPolicy": "Keep"})


@pytest.mark.parametrize("kind", [TERRAFORM_CLUSTER, kinds.TERRAFORM_MACHINE_POOL])
def test_cluster_and_pool_inputs_are_mutable(admission: AdmissionEnvironment, kind: Kind) -> None:
    created = admission.create(kind, spec(providerID="a", providerIDList=["a"]))
    admission.patch(created, ALICE, spec={"source": {"image": "x:v2"}, "identityRef": {"name": "other"}})
    admission.patch(
        created, ALICE, spec={"variables": {"a": 1}, "variablesFrom": [{"secretRef": {"name": "s"}}]}
    )
    admission.patch(created, ALICE, spec={"providerID": "b", "providerIDList": ["b"]})


def test_machine_variables_are_immutable_and_only_the_manager_sets_provider_id(
    admission: AdmissionEnvironment,
) -> None:
    created = admission.create(TERRAFORM_MACHINE, spec(variables={"a": 1}))
    with pytest.raises(Invalid, match=r"spec.variables is immutable. create a new"):
        admission.patch(created, MANAGER, spec={"variables": {"a": True}})
    with denied("spec.providerID", message="only the provider's controller may set it"):
        admission.patch(created, ALICE, spec={"providerID": "p"})
    admission.patch(created, MANAGER, spec={"providerID": "p"})
    admission.patch(created, ALICE, spec={"providerID": None})


def machine_of(target: Object, **reference: str) -> Object:
    given = {"apiGroup": kinds.GROUP, "kind": "TerraformMachine", "name": name_of(target), **reference}
    return {"clusterName": "prod", "bootstrap": {}, "infrastructureRef": given}


def test_machine_deletion_is_denied_until_its_owner_is_terminating(admission: AdmissionEnvironment) -> None:
    created = admission.create(TERRAFORM_MACHINE, spec())
    for stranger in ({"name": "another"}, {"kind": "Else"}, {"apiGroup": "example.com"}):
        admission.create(MACHINE, machine_of(created, **stranger))
    owner = admission.create(MACHINE, machine_of(created), finalizers=[KEEP])
    with denied("metadata", message=f"delete the Machine {name_of(owner)} instead"):
        admission.delete(created)
    admission.delete(owner)
    admission.delete(created)


def test_machine_deletion_is_denied_while_a_second_machine_names_the_object(
    admission: AdmissionEnvironment,
) -> None:
    created, owner = draining(admission, TERRAFORM_MACHINE)
    second = admission.create(MACHINE, machine_of(created))
    report_deleting(admission, owner, "WaitingForInfrastructureDeletion")
    with denied("metadata", message=f"delete the Machine {name_of(second)} instead"):
        admission.delete(created)
    admission.delete(second)
    admission.delete(created)


def test_pool_member_deletion_is_denied_until_its_machine_is_terminating(
    admission: AdmissionEnvironment,
) -> None:
    created = admission.create(kinds.TERRAFORM_MACHINE_POOL_MACHINE, {"poolName": "workers"})
    owner = admission.create(MACHINE, machine_of(created, kind=created["kind"]), finalizers=[KEEP])
    with denied("metadata", message=f"delete the Machine {name_of(owner)} instead"):
        admission.delete(created)
    admission.delete(owner)
    admission.delete(created)


def draining(
    admission: AdmissionEnvironment, kind: Kind, policy: Any = "Foreground"
) -> tuple[Object, Object]:
    """Return an infrastructure object and its Machine, which is deleted with `policy` and is being drained."""
    body = spec() if kind == TERRAFORM_MACHINE else {"poolName": "workers"}
    created = admission.create(kind, body, finalizers=[KEEP])
    cluster = admission.create(CLUSTER, {"paused": False}, finalizers=[KEEP])
    body = machine_of(created, kind=kind.kind) | {"clusterName": name_of(cluster)}
    owner = admission.create(MACHINE, body, finalizers=["machine.cluster.x-k8s.io"])
    reference = {"apiVersion": MACHINE.api_version, "kind": MACHINE.kind, "name": name_of(owner)}
    admission.patch(created, metadata={"ownerReferences": [reference | {"uid": objects.uid_of(owner)}]})
    admission.admin.delete(*admission.address(owner), propagation_policy=policy)
    report_deleting(admission, owner, "DrainingNode")
    return created, owner


def report_deleting(admission: AdmissionEnvironment, machine: Object, reason: str, message: str = "") -> None:
    condition = {"type": "Deleting", "status": "True", "reason": reason, "message": message}
    admission.patch(
        machine, status={"conditions": [condition | {"lastTransitionTime": "2026-01-01T00:00:00Z"}]}
    )


def collect(admission: AdmissionEnvironment, obj: Object, user: str = "admin") -> None:
    """Send the request of the garbage collector."""
    admission.users[user].delete(
        *admission.address(obj), propagation_policy="Foreground", uid=objects.uid_of(obj)
    )


each_drained = pytest.mark.parametrize("kind", DRAINED, ids=lambda kind: kind.kind)


@each_drained
@pytest.mark.parametrize("policy", ["Foreground", "Background"])
def test_only_cluster_api_can_delete_a_machine_during_its_drain(
    admission: AdmissionEnvironment, kind: Kind, policy: str
) -> None:
    created, owner = draining(admission, kind, policy)
    for reason in ("NotDeleting", "DrainingNode", "InternalError", "WaitingForPreTerminateHook"):
        report_deleting(admission, owner, reason)
        with denied("metadata", message=f"has not finished draining Machine {name_of(owner)}"):
            collect(admission, created)
    with denied("metadata", message="exclude-node-draining"):
        admission.delete(created)
    delete_as_cluster_api(admission, created)
    assert objects.is_deleting(admission.admin.get(*admission.address(created)))
    collect(admission, created)


@pytest.mark.parametrize(
    ("reason", "present", "advised"),
    [
        ("DrainingNode", [], [SKIP_DRAIN, SKIP_VOLUME_DETACH]),
        ("WaitingForVolumeDetach", [], [SKIP_VOLUME_DETACH]),
        ("WaitingForVolumeDetach", [SKIP_DRAIN], [SKIP_VOLUME_DETACH]),
        ("WaitingForPreTerminateHook", [SKIP_DRAIN, SKIP_VOLUME_DETACH], []),
    ],
)
def test_denial_during_a_drain_names_only_the_annotations_that_help_and_their_risk(
    admission: AdmissionEnvironment, reason: str, present: list[str], advised: list[str]
) -> None:
    created, owner = draining(admission, TERRAFORM_MACHINE, "Background")
    admission.patch(owner, metadata={"annotations": dict.fromkeys(present, "")})
    report_deleting(admission, owner, reason)
    with pytest.raises(ApiError, match="has not finished draining") as denial:
        admission.delete(created)
    assert [key for key in (SKIP_DRAIN, SKIP_VOLUME_DETACH) if key in denial.value.message] == advised
    assert ("with its volumes attached" in denial.value.message) == bool(advised)


@pytest.mark.parametrize(
    "event", ["drained", "request denied", "forced", "cluster terminating", "cluster gone", "move", "manager"]
)
def test_drain_does_not_block_a_deletion_after(admission: AdmissionEnvironment, event: str) -> None:
    created, owner = draining(admission, TERRAFORM_MACHINE)
    cluster = admission.admin.get(CLUSTER, owner["spec"]["clusterName"], "default")
    if event == "drained":
        report_deleting(admission, owner, "WaitingForInfrastructureDeletion")
    elif event == "request denied":
        report_deleting(admission, owner, "InternalError", "Failed to delete TerraformMachine, please check")
    elif event == "forced":
        admission.patch(owner, metadata={"finalizers": ["foregroundDeletion"]})
    elif event == "move":
        admission.patch(cluster, spec={"paused": True})
        marks = {"labels": {CLUSTER_NAME: name_of(cluster)}, "annotations": {DELETE_FOR_MOVE: ""}}
        admission.patch(created, metadata=marks)
    elif event != "manager":
        admission.delete(cluster)
        if event == "cluster gone":
            admission.patch(cluster, metadata={"finalizers": None})
    collect(admission, created, MANAGER if event == "manager" else "admin")


def test_drain_does_not_block_a_terminating_namespace(admission: AdmissionEnvironment) -> None:
    client, namespace = admission.admin, "leaving"
    client.create(objects.NAMESPACE, {"metadata": {"name": namespace}})
    client.create(CLUSTER, {"metadata": {"name": "prod"}, "spec": {"paused": False}}, namespace)
    created = client.create(TERRAFORM_MACHINE, {"metadata": {"name": "m"}, "spec": spec()}, namespace)
    metadata = {"name": "m", "finalizers": ["machine.cluster.x-k8s.io"]}
    client.create(MACHINE, {"metadata": metadata, "spec": machine_of(created)}, namespace)
    client.delete(MACHINE, "m", namespace, propagation_policy="Foreground")
    with denied("metadata"):
        admission.delete(created)
    client.delete(objects.NAMESPACE, namespace, propagation_policy="Background")
    admission.delete(created)


@each_drained
def test_only_a_namespace_deletion_can_delete_a_machine_without_a_manager(
    admission: AdmissionEnvironment, kind: Kind
) -> None:
    (first, _), (second, _) = draining(admission, kind), draining(admission, kind)
    admission.stop()
    try:
        with pytest.raises(ApiError, match="failed calling webhook"):
            collect(admission, first)
        with pytest.raises(ApiError, match="failed calling webhook"):
            admission.delete(first)
        delete_as_cluster_api(admission, first)
        assert not objects.is_deleting(admission.admin.get(*admission.address(first)))
        selector = f"metadata.name={name_of(second)}"  # The namespace controller deletes collections.
        admission.admin.delete_collection(
            kind, "default", propagation_policy="Background", field_selector=selector
        )
        assert objects.is_deleting(admission.admin.get(*admission.address(second)))
        admission.delete(second)  # A repeated deletion ends no drain.
    finally:
        admission.start()


def test_machine_deletion_for_a_move_requires_a_paused_cluster(admission: AdmissionEnvironment) -> None:
    def delete(cluster: str | None, announced: str | None = "") -> None:
        notes = {"clusterctl.cluster.x-k8s.io/delete-for-move": announced}
        admission.patch(
            created, metadata={"labels": {"cluster.x-k8s.io/cluster-name": cluster}, "annotations": notes}
        )
        admission.delete(created)

    created = admission.create(TERRAFORM_MACHINE, spec())
    admission.create(MACHINE, machine_of(created))
    paused, running = (name_of(admission.create(CLUSTER, {"paused": value})) for value in (True, False))
    for wrong in ((running,), ("absent",), (None,), (paused, None)):
        with denied("metadata"):
            delete(*wrong)
    delete(paused)


def add_cluster(admission: AdmissionEnvironment, namespace: str, **on_node: str) -> Object:
    """Create a Cluster with one object of each kind, and a control plane Node that names its Machine."""
    client, metadata = admission.admin, {"name": "demo", "labels": {CLUSTER_NAME: "demo"}}
    client.create(objects.NAMESPACE, {"metadata": {"name": namespace}})
    for kind in kinds.WORKLOAD_KINDS:
        client.create(kind, {"metadata": metadata, "spec": spec()}, namespace)
    client.create(MACHINE, {"metadata": metadata, "spec": {"clusterName": "demo"}}, namespace)
    written = {"cluster-namespace": namespace, "cluster-name": "demo", "machine": "demo"} | on_node
    annotations = {f"cluster.x-k8s.io/{key}": value for key, value in written.items()}
    node = {"name": namespace, "labels": {CONTROL_PLANE_ROLE: ""}, "annotations": annotations}
    client.create(objects.NODE, {"metadata": node})
    reference = {"apiGroup": kinds.GROUP, "kind": TERRAFORM_CLUSTER.kind, "name": "demo"}
    return client.create(CLUSTER, {"metadata": metadata, "spec": {"infrastructureRef": reference}}, namespace)


def assert_manages_itself(admission: AdmissionEnvironment, cluster: Object) -> None:
    with denied("metadata", message="this Cluster manages itself"):
        admission.delete(cluster)


def test_own_cluster_can_be_deleted_by_a_move(admission: AdmissionEnvironment) -> None:
    cluster = add_cluster(admission, "own-moved")
    assert_manages_itself(admission, cluster)
    for paused, announced in ((True, None), (False, "")):
        admission.patch(
            cluster, spec={"paused": paused}, metadata={"annotations": {DELETE_FOR_MOVE: announced}}
        )
        assert_manages_itself(admission, cluster)
    admission.patch(cluster, spec={"paused": True})
    admission.delete(cluster)


def test_own_cluster_can_be_deleted_if_everything_is_retained(admission: AdmissionEnvironment) -> None:
    def set_policy(kind: Kind, policy: str | None) -> None:
        admission.admin.patch(kind, "demo", {"spec": {"deletionPolicy": policy}}, "own-retained")

    cluster = add_cluster(admission, "own-retained")
    for destroyed in kinds.WORKLOAD_KINDS:
        for kind in kinds.WORKLOAD_KINDS:
            set_policy(kind, "Destroy" if kind == destroyed else "Retain")
        assert_manages_itself(admission, cluster)
    for kind in kinds.WORKLOAD_KINDS:  # The machine and the pool inherit the policy.
        set_policy(kind, "Retain" if kind == TERRAFORM_CLUSTER else None)
    admission.delete(cluster)


def test_own_cluster_can_be_deleted_with_the_annotation(admission: AdmissionEnvironment) -> None:
    cluster = add_cluster(admission, "own-allowed")
    admission.patch(cluster, metadata={"annotations": {ALLOW_DELETION: "false"}})
    assert_manages_itself(admission, cluster)
    admission.patch(cluster, metadata={"annotations": {ALLOW_DELETION: "true"}})
    admission.delete(cluster)


def test_own_cluster_does_not_block_a_terminating_namespace(admission: AdmissionEnvironment) -> None:
    cluster = add_cluster(admission, "own-leaving")
    assert_manages_itself(admission, cluster)
    admission.admin.delete(objects.NAMESPACE, "own-leaving", propagation_policy="Background")
    admission.delete(cluster)


def test_child_cluster_with_the_names_of_its_parent_can_be_deleted(admission: AdmissionEnvironment) -> None:
    admission.delete(add_cluster(admission, "child", machine="demo-of-parent"))


def test_own_cluster_is_not_deleted_if_its_deletion_policies_cannot_be_read(
    admission: AdmissionEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = add_cluster(admission, "own-unsure")
    # The API server does not serve this kind, so its list fails.
    monkeypatch.setattr(kinds, "WORKLOAD_KINDS", [Kind("example.com", "v1", "Absent", "absents")])
    assert_manages_itself(admission, cluster)


@pytest.mark.acceptance("RA5")
@each_workload
def test_template_spec_is_immutable_and_metadata_is_mutable(
    admission: AdmissionEnvironment, kind: Kind
) -> None:
    created = admission.create(kind_named(f"{kind.kind}Template"), {"template": {"spec": spec()}})
    changed = {"template": {"spec": {"deletionPolicy": "Retain"}}}
    topology = {"annotations": {"topology.cluster.x-k8s.io/dry-run": ""}}
    for how in ({}, {"dry_run": True}, {"metadata": topology}):
        with denied("spec.template.spec"):
            admission.patch(created, spec=changed, **how)
    admission.patch(created, spec=changed, metadata=topology, dry_run=True)
    metadata = {"labels": {"example.com/a": "b"}, "annotations": {"example.com/Note": "any text"}}
    admission.patch(created, spec={"template": {"metadata": metadata}})
    admission.delete(created)


def test_sharing_a_secret_requires_permission_to_read_it(admission: AdmissionEnvironment) -> None:
    log.configure("info", "json", written := io.StringIO())
    try:
        with denied("spec.secretRef", message="alice may not read Secret captf-system/keys"):
            admission.create(IDENTITY, SHARED, ALICE)
    finally:
        log.configure("warning", "text")
    (line,) = [json.loads(line) for line in written.getvalue().splitlines() if '"subject"' in line]
    assert (line["user"], line["subject"], "reason" in line) == (ALICE, "captf-system/keys", True)
    created = admission.create(IDENTITY, SHARED | {"allowedNamespaces": {"list": ["a", "b"]}})
    fewer, more = ({"allowedNamespaces": {"list": list(names)}} for names in ("a", "abc"))
    for change in (fewer, more, {"secretRef": {"name": "others"}}):
        with denied("spec.secretRef"):
            admission.patch(created, ALICE, spec=change)
    admission.patch(created, ALICE, spec={"requiredKeys": ["K"]}, metadata={"labels": {"a": "b"}})
    admission.patch(created, spec=fewer)
    admission.grant_alice(
        "reader", apiGroups=[""], resources=["secrets"], resourceNames=["keys"], verbs=["get"]
    )
    eventually(lambda: admission.try_create_as_alice(IDENTITY, SHARED) == "created", timeout=120)


SHARED_WITH_DEFAULT = SHARED | {"allowedNamespaces": {"list": ["default"]}}


def test_identity_in_use_cannot_be_deleted(admission: AdmissionEnvironment) -> None:
    created = admission.create(IDENTITY, SHARED_WITH_DEFAULT)
    user = admission.create(
        TERRAFORM_CLUSTER, spec(identityRef={"name": name_of(created)}), finalizers=[KEEP]
    )
    admission.delete(user)  # its destroy needs the credentials
    with denied("metadata", message=f"TerraformCluster default/{name_of(user)}"):
        admission.delete(created)
    admission.patch(user, metadata={"finalizers": None})
    admission.create(TERRAFORM_MACHINE, spec(identityRef={"name": name_of(created), "kind": "Secret"}))
    admission.delete(created)
    admission.patch(
        mirrored := admission.create(IDENTITY, SHARED), status={"namespaces": ["team-a", "team-b"]}
    )
    with denied("status.namespaces", message="team-a, team-b"):
        admission.delete(mirrored)


@pytest.mark.parametrize("allowed", [{"list": ["other"]}, {"selector": {"matchLabels": {"team": "other"}}}])
def test_namespace_that_is_not_allowed_cannot_block_the_deletion_of_an_identity(
    admission: AdmissionEnvironment, allowed: Object
) -> None:
    created = admission.create(IDENTITY, SHARED | {"allowedNamespaces": allowed})
    admission.create(TERRAFORM_CLUSTER, spec(identityRef={"name": name_of(created)}), ALICE)
    admission.delete(created)


def test_deeply_nested_object_is_denied_and_does_not_affect_identities_if_it_is_stored(
    admission: AdmissionEnvironment,
) -> None:
    used, unused = (admission.create(IDENTITY, SHARED_WITH_DEFAULT) for _ in range(2))
    deep = admission.create(TERRAFORM_CLUSTER, spec(identityRef={"name": name_of(used)}), finalizers=[KEEP])
    admission.delete(deep)
    variables = {"v": msgspec.Raw(b"[" * 2000 + b"]" * 2000)}
    # Python 3.11 cannot decode this object. Newer versions can, and reach the rule for variables.
    with pytest.raises(ApiError, match=r"denied the request: .* nested (too deeply|deeper than)"):
        admission.patch(deep, ALICE, spec={"variables": variables})
    admission.stop()
    try:
        with suppress(TransportError):  # The patch is stored, but the client may not decode the response.
            admission.patch(deep, ALICE, spec={"variables": variables})
    finally:
        admission.start()
    path = f"/apis/{TERRAFORM_CLUSTER.api_version}/namespaces/default/terraformclusters/{name_of(deep)}"
    assert b"[" * 2000 in admission.admin.raw("GET", path).data
    admission.delete(unused)
    with denied("metadata", message=f"TerraformCluster default/{name_of(deep)}"):
        admission.delete(used)
    with suppress(TransportError):
        admission.patch(deep, ALICE, metadata={"finalizers": None})
    admission.delete(used)


def test_approver_must_be_the_requester_even_for_a_terminating_plan(admission: AdmissionEnvironment) -> None:
    created = admission.create(TERRAFORM_PLAN, PLAN, ALICE, finalizers=[KEEP])
    for _ in ("live", "deleting"):
        with denied("spec.approvedBy", f"metadata.labels[{PHASE}]"):
            admission.patch(created, ALICE, spec=by("bob"), metadata={"labels": {PHASE: "Approved"}})
        admission.delete(created)
    admission.patch(created, ALICE, spec=by(ALICE), metadata={"labels": {"free": "label"}})
    admission.patch(created, MANAGER, metadata={"labels": {PHASE: "Applied"}})


REQUEST_OBJECT = {"metadata": {"name": "x", "namespace": "default"}, "spec": SHARED}


@pytest.mark.parametrize(
    "arguments",
    [(TERRAFORM_MACHINE, None, REQUEST_OBJECT), (IDENTITY, None, REQUEST_OBJECT), (IDENTITY, REQUEST_OBJECT)],
)
def test_failed_or_slow_lookup_returns_an_internal_error(
    admission: AdmissionEnvironment, arguments: Any
) -> None:
    assert validators.LOOKUP_SECONDS < TIMEOUT_SECONDS
    # This user cannot list Machines or create access reviews.
    forbidden = review(*arguments, client=admission.users[ALICE])
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.MonkeyPatch.context() as patch:
        patch.setattr(validators, "LOOKUP_SECONDS", 0.3)
        with Client(ClientConfig(f"http://127.0.0.1:{silent.getsockname()[1]}")) as client:
            before = time.monotonic()
            late = review(*arguments, client=client)
            assert time.monotonic() - before < READ_TIMEOUT - 5, "the lookup must end before the read timeout"
    for response in (forbidden, late):
        assert (response.allowed, response.code, response.reason) == (False, 500, "InternalError")


def test_runner_accounts_cannot_write_token_secrets(admission: AdmissionEnvironment) -> None:
    admin, runners = admission.admin, [admission.users[user] for user in RUNNERS]
    install = rendered("default")
    for kind in ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding", "ClusterRole"):
        obj = of_kind(install, kind, "captf-runner" if kind == "ClusterRole" else "captf-runner-tokens")
        admin.create(admin.kind(obj["apiVersion"], kind), obj)
    admin.create(
        objects.SERVICE_ACCOUNT, {"metadata": {"name": "own", "labels": {RUNNER: "true"}}}, "default"
    )
    for account in ("captf-runner", "own"):
        ensure_runner_access(admin, "default", account)
    admission.grant_alice("secret-writer", apiGroups=[""], resources=["secrets"], verbs=["create"])

    def token(name: str) -> Object:
        metadata = {"name": name, "annotations": {"kubernetes.io/service-account.name": "gitops"}}
        return {"metadata": metadata, "type": "kubernetes.io/service-account-token"}

    def outcome(client: Client, secret: Object) -> str:
        try:
            client.create(objects.SECRET, secret, "default", dry_run=True)
        except ApiError as error:
            return error.message
        return "created"

    denial = "may not create or update token Secrets"
    eventually(lambda: all(denial in outcome(runner, token("new")) for runner in runners), timeout=120)
    eventually(lambda: outcome(admission.users[ALICE], token("new")) == "created", timeout=120)
    existing = admin.create(objects.SECRET, token("existing"), "default")
    for runner in runners:
        assert denial in outcome(runner, token("new") | {"type": "bootstrap.kubernetes.io/token"})
        with pytest.raises(ApiError, match=denial):
            runner.update(objects.SECRET, existing | {"data": {"token": ""}})
        state = runner.create(objects.SECRET, {"metadata": {"generateName": "tfstate-"}}, "default")
        runner.update(objects.SECRET, state | {"data": {"tfstate": "e30="}})


def test_only_terminating_objects_can_be_updated_without_a_manager(admission: AdmissionEnvironment) -> None:
    left = [
        admission.create(kind, spec(), finalizers=[KEEP]) for kind in (TERRAFORM_MACHINE, TERRAFORM_CLUSTER)
    ]
    admission.delete(left[0])
    admission.stop()
    try:
        assert "failed calling webhook" in admission.try_create_as_alice(TERRAFORM_CLUSTER, spec())
        with pytest.raises(ApiError, match="failed calling webhook"):
            admission.patch(left[1], metadata={"finalizers": None})
        for created in left:
            admission.delete(created)
            admission.patch(created, metadata={"finalizers": None})
            with pytest.raises(NotFound):
                admission.admin.get(*admission.address(created))
    finally:
        admission.start()  # other tests of the module may run after this one


#: The metadata that controllers add to a manifest. A machine whose first apply has failed has only its owner.
ADDED_METADATA: dict[str, Object] = {
    "owner": {"ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": "1"}]},
    "annotation": {"annotations": {START_FRESH: "suffix"}},
    "started apply": {"annotations": {"captf.io/started-apply": "job/suffix/uid"}},
}


def create_managed(admission: AdmissionEnvironment, kind: Kind, added: str) -> Object:
    metadata = ADDED_METADATA[added]
    annotations = metadata.get("annotations", {}) | {BLOCK_MOVE: ""}
    obj = admission.create(
        kind, spec(), finalizers=[finalizer_of(kind.kind)], **metadata | {"annotations": annotations}
    )
    admission.patch(obj, status={"stateSecretSuffix": "suffix"})
    return obj


def replace_with_manifest(admission: AdmissionEnvironment, obj: Object) -> None:
    """Send the request of `kubectl replace`."""
    kind, name, namespace = admission.address(obj)
    live = admission.admin.get(kind, name, namespace)
    metadata = {"name": name, "namespace": namespace, "resourceVersion": objects.resource_version_of(live)}
    admission.admin.update(kind, live | {"metadata": metadata})


@each_workload
@pytest.mark.parametrize("added", ADDED_METADATA)
def test_terminating_object_cannot_be_replaced(
    admission: AdmissionEnvironment, kind: Kind, added: str
) -> None:
    replace_with_manifest(admission, create_managed(admission, kind, added))
    terminating = create_managed(admission, kind, added)
    admission.delete(terminating)
    with denied("metadata.finalizers", message="Use kubectl apply"):
        replace_with_manifest(admission, terminating)
    edited = admission.admin.get(*admission.address(terminating))
    del edited["metadata"]["finalizers"]
    admission.admin.update(kind, edited)
    with pytest.raises(NotFound):
        admission.admin.get(*admission.address(terminating))


@pytest.mark.parametrize("record", ["failed-creations", "losses", "restored", "unconfirmed-apply"])
def test_object_with_the_only_copy_of_a_record_cannot_be_replaced(
    admission: AdmissionEnvironment, record: str
) -> None:
    key = f"captf.io/{record}"
    obj = create_managed(admission, TERRAFORM_CLUSTER, "annotation")
    admission.patch(obj, metadata={"annotations": {key: "true"}})
    with denied("metadata.annotations", message=key):
        replace_with_manifest(admission, obj)
    admission.patch(obj, metadata={"annotations": {key: None}})
    replace_with_manifest(admission, obj)


def test_object_whose_state_is_lost_keeps_the_sign_of_its_apply(admission: AdmissionEnvironment) -> None:
    obj = create_managed(admission, TERRAFORM_CLUSTER, "annotation")
    lost = {
        "type": "StateReadable",
        "status": "False",
        "reason": "StateLost",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    admission.patch(obj, status={"conditions": [lost]})
    with denied("metadata.annotations", message=START_FRESH):
        replace_with_manifest(admission, obj)
    admission.patch(obj, status={"conditions": [lost | {"status": "True"}]})
    replace_with_manifest(admission, obj)


def test_no_object_loses_its_finalizer_in_a_replacement_without_a_manager(
    admission: AdmissionEnvironment,
) -> None:
    cases = list(product(kinds.WORKLOAD_KINDS, ADDED_METADATA))
    live = [create_managed(admission, kind, added) for kind, added in cases]
    terminating = [create_managed(admission, kind, added) for kind, added in cases]
    for obj in terminating:
        admission.delete(obj)
    admission.stop()
    try:
        for obj in (*live, *terminating):
            with pytest.raises(ApiError, match="failed calling webhook"):
                replace_with_manifest(admission, obj)
        for obj in terminating:
            admission.patch(obj, metadata={"finalizers": None})
            with pytest.raises(NotFound):
                admission.admin.get(*admission.address(obj))
    finally:
        admission.start()


def test_webhook_is_not_called_if_only_the_block_of_a_move_changes(admission: AdmissionEnvironment) -> None:
    created = admission.create(TERRAFORM_MACHINE, spec(), annotations={"a": "b"})
    blocked = {"annotations": {BLOCK_MOVE: ""}}
    without_other_annotations = admission.create(TERRAFORM_MACHINE, spec(), **blocked)
    admission.stop()
    try:
        admission.patch(without_other_annotations, metadata={"annotations": {BLOCK_MOVE: None}})
        admission.patch(created, metadata=blocked)
        admission.patch(created, metadata={"annotations": {BLOCK_MOVE: None}})
        for patch in (
            {"metadata": blocked, "spec": {"deletionPolicy": "Retain"}},
            {"metadata": {"annotations": {BLOCK_MOVE: "", DESTROY_IMAGE: "no image"}}},
            {"metadata": {"annotations": {BLOCK_MOVE: "", "a": "c"}}},
        ):
            with pytest.raises(ApiError, match="failed calling webhook"):
                admission.patch(created, **patch)
    finally:
        admission.start()
