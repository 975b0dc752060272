"""The pure decisions of a backup and a restore."""

from __future__ import annotations

import json

import pytest
from tests.unit.backup.objects import TERMINATING, make

from captf_controllers.api import annotations as keys
from captf_controllers.api import kinds, labels, ledger_keys
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_TEMPLATE,
)
from captf_controllers.backup import manifests, statuses
from captf_controllers.backup.conflicts import find_conflict, unused_config_maps
from captf_controllers.backup.contents import CLUSTER_CLASS, Key, is_provider_kind
from captf_controllers.backup.deletions import find_deletions
from captf_controllers.backup.images import module_images, pinned_digests
from captf_runtime.objects import (
    CONFIG_MAP,
    NAMESPACE,
    SECRET,
    Kind,
    Object,
    name_of,
)


def kinds_of(objects: list[Object]) -> list[str]:
    return [obj["kind"] for obj in objects]


# Contents


@pytest.mark.parametrize(
    ("group", "categories", "expected"),
    [
        ("ipam.cluster.x-k8s.io", [], True),
        ("ipam.metal3.io", ["cluster-api"], True),
        ("clusterctl.cluster.x-k8s.io", ["cluster-api"], False),
        ("multicluster.x-k8s.io", [], False),
    ],
)
def test_kinds_of_providers_are_saved(group: str, categories: list[str], expected: bool) -> None:
    assert is_provider_kind(Kind(group, "v1", "Thing", "things"), categories) == expected


def test_images_include_those_that_only_the_ledger_or_a_template_names() -> None:
    def template(image: str, *owners: Object) -> Object:
        return make(
            TERRAFORM_MACHINE_TEMPLATE,
            image,
            *owners,
            spec={"template": {"spec": {"source": {"image": image}}}},
        )

    applied = {ledger_keys.IMAGE: "applied:v1", ledger_keys.IMAGE_DIGEST: "applied@sha256:1"}
    objects = [
        make(
            TERRAFORM_CLUSTER,
            "a",
            spec={"source": {"image": "spec:v2"}},
            annotations={keys.DESTROY_IMAGE: "fix:v1"},
        ),
        make(SECRET, "inputs", labels={labels.OWNER_KIND: "TerraformCluster"}, annotations=applied),
        template("template:v1"),
        template("patched", make(CLUSTER_CLASS, "class")),
    ]
    assert module_images(objects) == ["applied:v1", "fix:v1", "spec:v2", "template:v1"]
    assert pinned_digests(objects) == ["applied@sha256:1"]


# Creation


def test_class_and_cluster_precede_other_objects_and_owners_precede_dependents() -> None:
    cluster_class, cluster = make(CLUSTER_CLASS, "class"), make(CLUSTER, "prod")
    machine = make(MACHINE, "machine", cluster)
    expected = [
        make(NAMESPACE, "team"),
        cluster_class,
        make(TERRAFORM_MACHINE_TEMPLATE, "template", cluster_class),
        cluster,
        machine,
        make(SECRET, "bootstrap", machine),
        make(SECRET, "copy", labels={labels.REFERENCE_COPY: "true"}),
    ]
    assert manifests.creation_order(expected[::-1]) == expected


def test_cycle_of_owner_references_loses_no_object() -> None:
    first = make(SECRET, "first", make(SECRET, "second"))
    objects = [first, make(SECRET, "second", first), make(CLUSTER, "prod")]
    assert list(map(name_of, manifests.creation_order(objects))) == ["prod", "first", "second"]


@pytest.mark.parametrize("by_captf", [True, False])
def test_only_a_remediation_request_of_a_user_is_restored(by_captf: bool) -> None:
    request = {keys.REMEDIATE_MACHINE: ""}
    cause = {keys.REMEDIATION_REQUESTED: "the instance is terminated"} if by_captf else {}
    manifest = manifests.manifest_of(make(MACHINE, "m1", annotations=request | cause), {}, "print")
    assert manifest["metadata"].get("annotations") == (None if by_captf else request)


@pytest.mark.parametrize("was_deleted", [False, True])
def test_override_of_a_terminating_object_is_not_restored(was_deleted: bool) -> None:
    override = {keys.ALLOW_DELETION: "true"}
    saved = make(NAMESPACE, "team", annotations=override, **(TERMINATING if was_deleted else {}))
    expected = None if was_deleted else override
    assert manifests.manifest_of(saved, {}, "print")["metadata"].get("annotations") == expected
    assert manifests.missing_metadata(saved, make(NAMESPACE, "team")).get("annotations") == expected


def test_manifest_keeps_only_references_to_restored_owners() -> None:
    saved = make(
        TERRAFORM_MACHINE,
        "m1",
        make(MACHINE, "m1"),
        make(MACHINE, "gone"),
        finalizers=["foregroundDeletion", "own"],
        annotations={keys.DELETE_FOR_MOVE: "", keys.ABANDON_INFRASTRUCTURE: "TerraformMachine/m1"},
        **TERMINATING,
    )
    manifest = manifests.manifest_of(saved | {"status": {"ready": True}}, {"Machine/m1": "new"}, "print")
    assert "status" not in manifest
    assert manifest["metadata"] == {
        "name": "m1",
        "namespace": "team",
        "annotations": {keys.ABANDON_INFRASTRUCTURE: "TerraformMachine/m1"},
        "finalizers": ["own"],
        "ownerReferences": [
            {"apiVersion": MACHINE.api_version, "kind": "Machine", "name": "m1", "uid": "new"}
        ],
    }


def test_field_managers_own_the_references_to_the_new_owners() -> None:
    def entry(*uids: str) -> Object:
        owners = {f'k:{{"uid":{json.dumps(uid)}}}': {} for uid in uids}
        return {"manager": "topology", "fieldsV1": {"f:metadata": {"f:ownerReferences": {".": {}, **owners}}}}

    saved = make(
        MACHINE, "m1", managedFields=[entry("old", "gone"), {"manager": "x", "subresource": "status"}]
    )
    assert manifests.field_managers(saved, {"old": "new"}) == [entry("new")]


@pytest.mark.parametrize(
    ("existing", "is_continued", "conflict"),
    [
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1}]}), False, ""),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1}]}, **TERMINATING), False, "is terminating"),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1, "default": 2}]}), False, "its spec differs"),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1, "default": 2}]}), True, ""),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 2}]}), True, "its spec differs"),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1}, {"a": 1}]}), True, "its spec differs"),
        (make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1}]}) | {"data": {"a": ""}}, True, "its data differs"),
    ],
)
def test_existing_object_must_equal_the_saved_one(
    existing: Object, is_continued: bool, conflict: str
) -> None:
    saved = make(CLUSTER_CLASS, "a", spec={"list": [{"a": 1}]})
    found = find_conflict(saved, existing, "print", is_continued=is_continued)
    assert found.endswith(conflict) if conflict else not found


def test_restore_does_not_continue_in_a_cluster_that_was_resumed_too_early() -> None:
    saved = make(CLUSTER, "a")
    existing = manifests.manifest_of(saved, {}, "print")
    assert find_conflict(saved, existing, "print", is_continued=True) == ""
    existing["spec"]["paused"] = False
    assert "was resumed before" in find_conflict(saved, existing, "print", is_continued=True)


def test_only_a_config_map_that_no_cluster_needs_may_differ() -> None:
    objects = [
        make(CONFIG_MAP, "istio-ca-root-cert", labels={"istio.io/config": "true"}),
        make(CONFIG_MAP, "variables", labels={labels.VARIABLES: "true"}),
        make(CONFIG_MAP, "init-lock", labels={labels.CLUSTER_NAME: "prod"}),
        make(CONFIG_MAP, "volume"),
        make(TERRAFORM_CLUSTER, "a", spec={"jobs": {"volumes": [{"configMap": {"name": "volume"}}]}}),
        make(SECRET, "credentials"),
    ]
    assert [key.name for key in unused_config_maps(objects)] == ["istio-ca-root-cert"]


# Status

OTHER_CONTROL_PLANE = Kind("controlplane.example.com", "v1beta1", "OtherControlPlane", "othercontrolplanes")
NODE_REF = {"nodeRef": {"name": "a"}}
INITIALIZED = {"initialization": {"controlPlaneInitialized": True}}
OUTDATED = {"conditions": [{"type": "NodeReady", "status": "True"}], "observedGeneration": 7}
STATUSES = {
    "Machine": (MACHINE, NODE_REF | {"phase": "Running"}, {}, NODE_REF),
    "Machine without a Node": (MACHINE, {}, {}, {}),
    "repeated": (MACHINE, NODE_REF, NODE_REF, {}),
    "pool": (MACHINE_POOL, {"nodeRefs": [{"name": "a"}], "replicas": 1}, {}, {"nodeRefs": [{"name": "a"}]}),
    "kubeadm": (
        kinds.KUBEADM_CONTROL_PLANE,
        INITIALIZED | {"deprecated": {"v1beta1": OUTDATED}},
        {},
        INITIALIZED,
    ),
    "zero value of a paused provider": (
        kinds.KUBEADM_CONTROL_PLANE,
        INITIALIZED,
        {"initialization": {"controlPlaneInitialized": False}},
        INITIALIZED,
    ),
    "other provider": (
        OTHER_CONTROL_PLANE,
        {"initialized": True, "bootstrapped": True, "ready": False, "replicas": 1},
        {"initialized": False, "ready": False, "replicas": 3},
        {"initialized": True, "bootstrapped": True},
    ),
}


@pytest.mark.parametrize(("kind", "saved", "existing", "patch"), STATUSES.values(), ids=STATUSES)
def test_status_that_needs_the_workload_cluster_is_kept(
    kind: Kind, saved: Object, existing: Object, patch: Object
) -> None:
    obj = make(kind, "a")
    assert statuses.missing_status(obj | {"status": saved | OUTDATED}, obj | {"status": existing}) == patch


def test_later_machine_with_the_same_name_does_not_get_the_saved_node() -> None:
    saved = make(MACHINE, "a", spec={"providerID": "1"}) | {"status": NODE_REF}
    assert statuses.missing_status(saved, make(MACHINE, "a", spec={"providerID": "2"})) == {}


@pytest.mark.parametrize(
    "version", [{"apiGroup": OTHER_CONTROL_PLANE.group}, {"apiVersion": OTHER_CONTROL_PLANE.api_version}]
)
def test_control_plane_is_the_object_that_the_cluster_names(version: Object) -> None:
    cluster = make(
        CLUSTER, "prod", spec={"controlPlaneRef": version | {"kind": "OtherControlPlane", "name": "a"}}
    )
    assert statuses.control_plane_of(cluster) == Key.of(make(OTHER_CONTROL_PLANE, "a"))


# Deletions


def deleted(
    kind: Kind, *owners: Object, seen: bool = True, paused: bool = False, **metadata: object
) -> Object:
    obj = make(kind, "a", *owners, finalizers=[finalizer_of(kind.kind)], **TERMINATING, **metadata)
    deletion = {"uid": obj["metadata"]["uid"], "observedAt": "2026-01-01T00:00:00Z"} if seen else None
    return obj | {"status": {"lastObserved": {}, "deletion": deletion, "pause": {"paused": paused}}}


def machine_of_a(**metadata: object) -> Object:
    reference = {"apiGroup": TERRAFORM_MACHINE.group, "kind": TERRAFORM_MACHINE.kind, "name": "a"}
    return make(MACHINE, "a", spec={"infrastructureRef": reference}, **metadata)


OLD_CLUSTER = make(CLUSTER, "a", **TERMINATING)
OLD_MACHINE = make(MACHINE, "a", **TERMINATING)
DELETIONS = {
    "accepted": ([OLD_MACHINE, deleted(TERRAFORM_MACHINE, OLD_MACHINE)], ["Machine"], []),
    "cluster": ([OLD_CLUSTER, deleted(TERRAFORM_CLUSTER, OLD_CLUSTER)], ["Cluster", "TerraformCluster"], []),
    "owner is gone": ([deleted(TERRAFORM_MACHINE, OLD_MACHINE)], ["TerraformMachine"], []),
    "owner is live": (
        [make(MACHINE, "a"), deleted(TERRAFORM_MACHINE, OLD_MACHINE)],
        [],
        ["TerraformMachine"],
    ),
    "owner has another UID": (
        [machine_of_a(uid="new", **TERMINATING), deleted(TERRAFORM_MACHINE, OLD_MACHINE)],
        [],
        ["Machine", "TerraformMachine"],
    ),
    "owner reference is lost": ([machine_of_a(), deleted(TERRAFORM_MACHINE)], [], ["TerraformMachine"]),
    "Machine of another namespace": (
        [machine_of_a(namespace="other"), deleted(TERRAFORM_MACHINE)],
        ["TerraformMachine"],
        [],
    ),
    "draining": ([OLD_MACHINE, make(TERRAFORM_MACHINE, "a", OLD_MACHINE)], [], ["Machine"]),
    "manager was down": ([OLD_MACHINE, deleted(TERRAFORM_MACHINE, OLD_MACHINE, seen=False)], [], ["Machine"]),
    "side effect": ([deleted(TERRAFORM_MACHINE, paused=True)], [], ["TerraformMachine"]),
    "move": ([deleted(TERRAFORM_MACHINE, annotations={keys.DELETE_FOR_MOVE: ""})], [], ["TerraformMachine"]),
    "namespace": (
        [make(NAMESPACE, "team", **TERMINATING), deleted(TERRAFORM_CLUSTER)],
        [],
        ["TerraformCluster"],
    ),
    "one machine does not vouch for its Cluster": (
        [OLD_CLUSTER, OLD_MACHINE, deleted(TERRAFORM_MACHINE, OLD_MACHINE)],
        ["Machine"],
        ["Cluster"],
    ),
    "state": ([make(SECRET, "state", **TERMINATING)], [], []),
}


@pytest.mark.parametrize(("objects", "repeated", "undecided"), DELETIONS.values(), ids=DELETIONS)
def test_only_an_accepted_deletion_is_repeated(
    objects: list[Object], repeated: list[str], undecided: list[str]
) -> None:
    found = find_deletions(objects)
    assert (kinds_of(found.repeated), kinds_of(found.undecided)) == (repeated, undecided)
