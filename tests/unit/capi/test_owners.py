"""Looking up an object's owners, and verifying that they refer back to it."""

from __future__ import annotations

import copy

import pytest

from captf_controllers.api.kinds import CLUSTER, GROUP, MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.capi.owners import find_owners
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Kind, Object
from captf_runtime.testing.fake.objects import merge


class Objects:
    """A reader over a dictionary."""

    def __init__(self, *objects: Object) -> None:
        self.objects = {(obj["kind"], obj["metadata"]["name"]): obj for obj in objects}

    def get(self, kind: Kind, name: str, namespace: str = "") -> Object:
        try:
            return copy.deepcopy(self.objects[kind.kind, name])
        except KeyError:
            raise NotFound(f"{kind.plural} {name} not found") from None

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> list[Object]:
        return [copy.deepcopy(item) for (named, _), item in self.objects.items() if named == kind.kind]


def obj(kind: Kind, name: str, **changes: object) -> Object:
    made: Object = {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "metadata": {"name": name, "namespace": "team-a", "uid": f"uid-{kind.kind}-{name}"},
        "spec": {},
    }
    for path, value in changes.items():
        head, _, tail = path.partition("__")
        made[head] = {**made[head], tail: value}
    return made


def reference(kind: Kind, name: str, **changes: str) -> Object:
    return {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "name": name,
        "uid": f"uid-{kind.kind}-{name}",
        **changes,
    }


def infra(kind: Kind, name: str, **changes: str) -> Object:
    return {"apiGroup": GROUP, "kind": kind.kind, "name": name, **changes}


CAPI_CLUSTER = obj(CLUSTER, "prod", spec__infrastructureRef=infra(TERRAFORM_CLUSTER, "prod"))
CAPI_MACHINE = obj(MACHINE, "m1-x", spec__infrastructureRef=infra(TERRAFORM_MACHINE, "m1"))
CAPI_MACHINE["spec"]["clusterName"] = "prod"
TF_CLUSTER = obj(TERRAFORM_CLUSTER, "prod", metadata__ownerReferences=[reference(CLUSTER, "prod")])
LABEL = {"cluster.x-k8s.io/cluster-name": "prod"}
TF_MACHINE = obj(
    TERRAFORM_MACHINE, "m1", metadata__ownerReferences=[reference(MACHINE, "m1-x")], metadata__labels=LABEL
)
DEFAULT_OBJECTS = Objects(CAPI_CLUSTER, CAPI_MACHINE, TF_CLUSTER)


def test_terraform_cluster_finds_its_cluster() -> None:
    owners = find_owners(DEFAULT_OBJECTS, TERRAFORM_CLUSTER, TF_CLUSTER)
    assert owners.gate is None
    assert (owners.cluster_name, owners.terraform_cluster) == ("prod", TF_CLUSTER)


def test_a_machine_finds_machine_cluster_and_terraform_cluster() -> None:
    owners = find_owners(DEFAULT_OBJECTS, TERRAFORM_MACHINE, TF_MACHINE)
    assert owners.gate is None
    assert owners.owner == CAPI_MACHINE
    assert owners.cluster == CAPI_CLUSTER
    assert owners.terraform_cluster == TF_CLUSTER


def machine(**metadata: object) -> Object:
    return merge(TF_MACHINE, {"metadata": metadata})


def with_infrastructure_ref(owner: Object, **to: str) -> Objects:
    """Return the default objects, with the owner's `infrastructureRef` changed to refer to something else."""
    return Objects(*DEFAULT_OBJECTS.objects.values(), merge(owner, {"spec": {"infrastructureRef": to}}))


CONTROL_PLANE = reference(MACHINE, "x") | {"kind": "KubeadmControlPlane"}


@pytest.mark.parametrize(
    ("reader", "gated", "reason", "requeue"),
    [
        (DEFAULT_OBJECTS, machine(ownerReferences=None), "WaitingForOwner", 30),
        (DEFAULT_OBJECTS, machine(ownerReferences=[CONTROL_PLANE]), "WaitingForOwnerMachine", 30),
        (
            DEFAULT_OBJECTS,
            machine(ownerReferences=[reference(MACHINE, "m1-x", uid="earlier")]),
            "OwnerNotFound",
            0,
        ),
        (DEFAULT_OBJECTS, machine(labels={"cluster.x-k8s.io/cluster-name": "victim"}), "OwnerMismatch", 0),
        (DEFAULT_OBJECTS, machine(labels=None), "WaitingForOwner", 30),
        (Objects(CAPI_CLUSTER, TF_CLUSTER), TF_MACHINE, "OwnerNotFound", 0),
        (Objects(CAPI_MACHINE), TF_MACHINE, "WaitingForOwner", 30),
        (with_infrastructure_ref(CAPI_MACHINE, name="m2"), TF_MACHINE, "OwnerMismatch", 0),
        (with_infrastructure_ref(CAPI_MACHINE, uid="other"), TF_MACHINE, "OwnerMismatch", 0),
        (with_infrastructure_ref(CAPI_CLUSTER, kind="AWSCluster"), TF_MACHINE, "ClusterNotTerraform", 0),
    ],
)
def test_missing_or_mismatched_owner_blocks_the_object(
    reader: Objects, gated: Object, reason: str, requeue: float
) -> None:
    owners = find_owners(reader, TERRAFORM_MACHINE, gated)
    assert (owners.gate.reason, owners.recheck) == (reason, requeue)
    assert owners.gate.message


def test_forged_reference_resolves_to_no_owner() -> None:
    """The controller must not read from or write to an owner that does not refer back to the object."""
    forged = machine(name="m9")
    owners = find_owners(DEFAULT_OBJECTS, TERRAFORM_MACHINE, forged)
    assert owners.gate is not None
    assert (owners.owner, owners.cluster) == (None, None)


def test_machine_without_an_owner_still_finds_its_terraform_cluster() -> None:
    owners = find_owners(Objects(CAPI_CLUSTER, TF_CLUSTER), TERRAFORM_MACHINE, TF_MACHINE)
    assert owners.owner_gone
    assert owners.terraform_cluster == TF_CLUSTER


@pytest.mark.parametrize("reader", [Objects(TF_CLUSTER), Objects(CAPI_MACHINE, TF_CLUSTER)])
def test_paused_cluster_pauses_a_machine_with_or_without_its_owner(reader: Objects) -> None:
    """A TerraformMachine must not be destroyed because a move deleted its Machine."""
    paused = merge(CAPI_CLUSTER, {"spec": {"paused": True}})
    reader.objects["Cluster", "prod"] = paused
    owners = find_owners(reader, TERRAFORM_MACHINE, TF_MACHINE)
    assert owners.pausing_cluster == paused
    reader.objects["Cluster", "prod"] = CAPI_CLUSTER
    assert find_owners(reader, TERRAFORM_MACHINE, TF_MACHINE).pausing_cluster is None


def test_terraform_cluster_is_found_after_its_cluster_was_force_deleted() -> None:
    owners = find_owners(Objects(CAPI_MACHINE, TF_CLUSTER), TERRAFORM_MACHINE, TF_MACHINE)
    assert owners.cluster is None
    assert owners.terraform_cluster == TF_CLUSTER
    other = obj(TERRAFORM_CLUSTER, "other", metadata__ownerReferences=[reference(CLUSTER, "other")])
    assert find_owners(Objects(other), TERRAFORM_MACHINE, TF_MACHINE).terraform_cluster is None


def test_no_terraform_cluster_is_chosen_if_two_orphans_match() -> None:
    second = obj(TERRAFORM_CLUSTER, "second", metadata__ownerReferences=[reference(CLUSTER, "prod")])
    assert find_owners(Objects(TF_CLUSTER, second), TERRAFORM_MACHINE, TF_MACHINE).terraform_cluster is None
