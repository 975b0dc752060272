"""Looks up and verifies the Cluster API owners of a Terraform object.

Cluster API sets the owner reference. A machine or pool finds its Cluster through its cluster-name label, and its
TerraformCluster through that Cluster's `infrastructureRef`. The owner must refer back to the object. Otherwise a forged
owner reference could affect another user's infrastructure.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.api.annotations import RESCUED_FROM
from captf_controllers.api.catalog import Is
from captf_controllers.api.commands import kubectl
from captf_controllers.api.kinds import CLUSTER, GROUP, OWNER_KINDS, TERRAFORM_CLUSTER
from captf_controllers.api.labels import CLUSTER_NAME
from captf_controllers.api.names import is_valid_object_name
from captf_controllers.api.references import infrastructure_reference, reference_group
from captf_controllers.status.gate import Gate
from captf_runtime.client import Reader
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import (
    Kind,
    Object,
    OwnerReference,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)

#: The reasons that `Owners.gate` can have.
GATE_REASONS = reasons.REASONS.that(Is.OWNER_GATE)


@dataclass(frozen=True, slots=True)
class Owners:
    """The owners of an object. An owner that is missing or could not be verified is None."""

    #: The Cluster, Machine or MachinePool that the owner reference names.
    owner: Object | None = None
    cluster: Object | None = None
    #: The object's TerraformCluster. For a TerraformCluster, this is the object itself.
    terraform_cluster: Object | None = None
    #: The TerraformClusters that a machine or pool without `terraform_cluster` may belong to. A restore drops their
    #: owner references, and a label may be left from another Cluster of the same name. They can only prevent a destroy.
    possible_clusters: tuple[Object, ...] = ()
    has_reference: bool = False
    #: No object has the UID that the owner reference names.
    owner_gone: bool = False
    #: The owner is gone, but a non-terminating object with its name refers to this object, as after a restore.
    owner_replaced: bool = False
    #: The reason why a non-terminating object cannot be reconciled yet.
    gate: Gate | None = None
    #: The Cluster named by the cluster-name label, unverified. It is only used to pause, so forging it is harmless.
    labelled_cluster: Object | None = None
    #: The value of the cluster-name label. A TerraformCluster without the label uses the name in its owner
    #: reference, even if that Cluster is deleted, because its machines may still exist.
    cluster_name: str = ""

    @property
    def recheck(self) -> float:
        """The seconds until an object that waits for its owners is requeued.

        It is 0 for a wrong owner, whose fix triggers a watch event.
        """
        return delays.GATE if self.gate and (self.gate.status == "Unknown" or not self.has_reference) else 0

    @property
    def pausing_cluster(self) -> Object | None:
        """The Cluster whose `spec.paused` pauses the object: its verified Cluster or the one that its label names."""
        return next(filter(is_cluster_paused, (self.cluster, self.labelled_cluster)), None)


def is_cluster_paused(cluster: Object | None) -> bool:
    """Return whether the Cluster exists and has `spec.paused: true`."""
    return cluster is not None and (cluster.get("spec") or {}).get("paused") is True


def find_owners(reader: Reader, kind: Kind, obj: Object) -> Owners:
    """Look up the owners of ``obj`` and check that they refer to it.

    ``owner`` and ``cluster`` are set only when the back-reference matches, so the controller never reads from or
    writes to an object that a forged reference names. The TerraformCluster of a machine or pool is resolved by the
    cluster-name label even when the owner is not usable, because a terminating object still inherits from it. Errors
    other than NotFound are raised.
    """
    label, expected = labels_of(obj).get(CLUSTER_NAME, ""), OWNER_KINDS[kind.kind]
    cluster = _get(reader, CLUSTER, label, namespace_of(obj)) if label else None
    is_cluster, reference = kind == TERRAFORM_CLUSTER, owner_reference(obj, expected)
    terraform_cluster, possible_clusters = (
        (obj, ()) if is_cluster else _infrastructure(reader, namespace_of(obj), label, cluster)
    )
    found = partial(
        Owners,
        terraform_cluster=terraform_cluster,
        possible_clusters=possible_clusters,
        has_reference=reference is not None,
        labelled_cluster=cluster,
        cluster_name=label,
    )
    if reference is None:
        others = ", ".join(sorted({other.kind for other in owner_references(obj)}))
        if others and not is_cluster:
            message = (
                f"Waiting for Cluster API to set an owner reference to a {expected.kind}; the object is only owned "
                f"by {others}"
            )
            is_machine = expected.kind == "Machine"
            reason = (
                reasons.WAITING_FOR_OWNER_MACHINE if is_machine else reasons.WAITING_FOR_OWNER_MACHINE_POOL
            )
            return found(gate=Gate("False", reason, message))
        message = f"Waiting for Cluster API to set an owner reference to a {expected.kind}"
        return found(gate=Gate("Unknown", reasons.WAITING_FOR_OWNER, message))
    owner = _get(reader, expected, reference.name, namespace_of(obj))
    names_cluster = is_cluster and is_valid_object_name(reference.name)
    name = label or (reference.name if names_cluster else "")
    if owner is None or uid_of(owner) != reference.uid:
        replaced = owner is not None and not is_deleting(owner) and refers_to(owner, expected, kind, obj)
        message = f"The owning {expected.kind} {reference.name} no longer exists"
        if replaced:
            change = """--type merge -p '{"metadata":{"ownerReferences":null}}'"""
            command = kubectl("patch", kind.kind.lower(), namespace_of(obj), name_of(obj), change)
            message = (
                f"The owner reference names an earlier UID of {expected.kind} {reference.name}, as after a restore "
                f"from a backup. Remove it, and Cluster API sets it again: {command}"
            )
        gate = Gate("False", reasons.OWNER_NOT_FOUND, message)
        return found(owner_gone=True, owner_replaced=replaced, gate=gate, cluster_name=name)
    if mismatch := _mismatch(kind, obj, owner, expected):
        return found(gate=Gate("False", reasons.OWNER_MISMATCH, mismatch))
    if is_cluster:
        return found(owner=owner, cluster=owner, cluster_name=name)
    if cluster is None:
        detail = f"Cluster {label} was not found" if label else f"The object has no {CLUSTER_NAME} label"
        return found(owner=owner, gate=Gate("Unknown", reasons.WAITING_FOR_OWNER, detail))
    return found(owner=owner, cluster=cluster, gate=_not_terraform(cluster))


def refers_to(owner: Object, owner_kind: Kind, kind: Kind, obj: Object) -> bool:
    """Return whether the owner's infrastructureRef names the object, whatever UID it carries."""
    reference = infrastructure_reference(owner, owner_kind)
    named = reference_group(reference), reference.get("kind"), reference.get("name")
    return named == (GROUP, kind.kind, name_of(obj))


def owner_reference(obj: Object, to: Kind) -> OwnerReference | None:
    """Return the object's owner reference to an object of the given kind."""
    return next((one for one in owner_references(obj) if (one.group, one.kind) == (to.group, to.kind)), None)


def _infrastructure(
    reader: Reader, namespace: str, label: str, cluster: Object | None
) -> tuple[Object | None, tuple[Object, ...]]:
    """Return `Owners.terraform_cluster` and `Owners.possible_clusters` of a machine or pool, with at most one list.

    The TerraformCluster is the one of the Cluster that the label names. A Cluster that was deleted by force can leave
    its TerraformCluster behind. That one is used if there is exactly one. A rescued TerraformCluster has no owner and
    is matched by its label.
    """
    if cluster is not None:
        name = "" if _not_terraform(cluster) else infrastructure_reference(cluster, CLUSTER).get("name")
        named = _get(reader, TERRAFORM_CLUSTER, str(name), namespace) if name else None
        return (named, ()) if named else (None, _possible_clusters(reader, namespace, label))
    possible = _possible_clusters(reader, namespace, label)
    orphans = [
        one for one in possible if _refers_to_cluster(one, label) or RESCUED_FROM in annotations_of(one)
    ]
    return (orphans[0], ()) if len(orphans) == 1 else (None, possible)


def _possible_clusters(reader: Reader, namespace: str, label: str) -> tuple[Object, ...]:
    """Return the TerraformClusters that name a Cluster in their owner reference or their cluster-name label."""
    clusters: list[Object] = []
    with suppress(NotFound):  # The CRD was deleted.
        clusters = list(reader.list(TERRAFORM_CLUSTER, namespace)) if label else []
    return tuple(
        one for one in clusters if _refers_to_cluster(one, label) or labels_of(one).get(CLUSTER_NAME) == label
    )


def _refers_to_cluster(terraform_cluster: Object, name: str) -> bool:
    reference = owner_reference(terraform_cluster, CLUSTER)
    return reference is not None and reference.name == name


def _not_terraform(cluster: Object) -> Gate | None:
    reference = infrastructure_reference(cluster, CLUSTER)
    kind = reference.get("kind")
    if not reference or (reference_group(reference), kind) == (GROUP, TERRAFORM_CLUSTER.kind):
        return None
    message = f"The infrastructureRef of Cluster {name_of(cluster)} is a {kind}, not a TerraformCluster"
    return Gate("False", reasons.CLUSTER_NOT_TERRAFORM, message)


def _mismatch(kind: Kind, obj: Object, owner: Object, expected: Kind) -> str:
    """Return why the owner does not refer back to the object, or "" if it does."""
    reference = infrastructure_reference(owner, expected)
    named = f"{expected.kind} {name_of(owner)}"
    if not reference:
        return f"{named} has no infrastructureRef"
    if reference_group(reference) != GROUP or reference.get("kind") != kind.kind:
        return f"The infrastructureRef of {named} refers to another kind ({reference.get('kind')})"
    if reference.get("name") != name_of(obj):
        return f"The infrastructureRef of {named} refers to {reference.get('name')}, not to this object"
    uid = reference.get("uid")
    if uid and uid != uid_of(obj):
        return f"The infrastructureRef of {named} has a UID that differs from this object's UID"
    label = labels_of(obj).get(CLUSTER_NAME, "")
    if kind == TERRAFORM_CLUSTER:
        owner_cluster = name_of(owner)
    else:
        owner_cluster = str(
            (owner.get("spec") or {}).get("clusterName") or labels_of(owner).get(CLUSTER_NAME, "")
        )
    if label and owner_cluster and label != owner_cluster:
        return f"The object's {CLUSTER_NAME} label is {label}, but {named} belongs to Cluster {owner_cluster}"
    return ""


def _get(reader: Reader, kind: Kind, name: str, namespace: str) -> Object | None:
    try:
        return reader.get(kind, name, namespace)
    except NotFound:
        return None
