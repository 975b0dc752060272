"""Finds the owner reference because of which the garbage collector may have deleted a Cluster API owner.

Cluster API passes such a deletion on to the infrastructure object, whose own reference is valid.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_OWNER_KINDS, TERRAFORM_MACHINE
from captf_controllers.api.names import is_valid_object_name, label_value
from captf_controllers.capi.node_health import node_name
from captf_controllers.capi.owners import owner_reference
from captf_controllers.jobs.views import list_jobs
from captf_controllers.json_paths import at
from captf_controllers.observe.evidence import Evidence
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Kind, Object, is_deleting, labels_of, namespace_of, owner_references, uid_of


def find_outdated_reference(client: Verbs, evidence: Evidence) -> str:
    """Return the kind and name in a reference above the object's owner whose UID may no longer exist, or "".

    Only a terminating owner is checked.
    """
    owner, cluster = evidence.owners.owner, evidence.owners.cluster
    if owner is None or cluster is None or not is_deleting(owner):
        return ""
    if is_deleting(cluster):
        return _reference_of_restored_cluster(client, evidence, cluster)
    if any(owner_reference(owner, kind) for kind in (CLUSTER, *MACHINE_OWNER_KINDS)):
        return _follow_references(client, owner, cluster, MACHINE_OWNER_KINDS)
    if evidence.kind == TERRAFORM_MACHINE:
        return _unconfirmed_reference(client, evidence, owner)
    return ""


def _reference_of_restored_cluster(client: Verbs, evidence: Evidence, cluster: Object) -> str:
    """Check the reference of a terminating Cluster to the object of another tool, such as Rancher or Crossplane.

    An ordinary deletion of that owner leaves the reference outdated too. After a restore, however, the garbage
    collector deletes the Cluster before it is provisioned again, although an earlier object has applied.
    """
    references = owner_references(cluster)
    if not references or at(cluster, "status", "initialization", "infrastructureProvisioned"):
        return ""
    if not evidence.ledger.is_annotated or _has_own_apply(client, evidence):
        return ""
    return f"{references[0].kind} {references[0].name}"


def _follow_references(client: Verbs, obj: Object, cluster: Object, kinds: Sequence[Kind]) -> str:
    """Follow the owner references of terminating objects upwards, and return the first outdated one, or "".

    Cluster API deletes a MachineSet, MachineDeployment or control plane only after its Machines, so an ordinary
    deletion leaves every reference valid.

    Args:
        kinds: the kinds to look up. Each is followed once, which ends a cycle of references.
    """
    if not is_deleting(obj):
        return ""
    if (reference := owner_reference(obj, CLUSTER)) and reference.uid != uid_of(cluster):
        return f"{CLUSTER.kind} {reference.name}"
    for kind in kinds:
        reference = owner_reference(obj, kind)
        if reference is None or not is_valid_object_name(reference.name):
            continue
        try:
            above = client.get(kind, reference.name, namespace_of(obj), metadata_only=True)
        except Forbidden:
            continue  # A user of `captf why` gets the manager's result from the status.
        except NotFound:
            above = None
        if above is None or uid_of(above) != reference.uid:
            return f"{kind.kind} {reference.name}"
        return _follow_references(client, above, cluster, [other for other in kinds if other != kind])
    return ""


def _unconfirmed_reference(client: Verbs, evidence: Evidence, machine: Object) -> str:
    """Check the reference to an owner that the manager may not read, such as a control plane of k3s or Talos.

    The garbage collector deletes all Machines that have an outdated reference, but a rollout or a remediation deletes
    one at a time. Another Machine that has the same reference and is not terminating therefore confirms it.
    """
    references = owner_references(machine)
    if not references or _has_never_joined(client, evidence, machine):
        return ""
    uids = {reference.uid for reference in references}
    selector = f"{labels.CLUSTER_NAME}={label_value(evidence.cluster_name)}"
    if labels.CONTROL_PLANE in labels_of(machine):
        selector += f",{labels.CONTROL_PLANE}"
    pages = client.pages(MACHINE, evidence.namespace, label_selector=selector, metadata_only=True)
    for other in chain.from_iterable(pages):
        if not is_deleting(other) and any(reference.uid in uids for reference in owner_references(other)):
            return ""
    return f"{references[0].kind} {references[0].name}"


def _has_never_joined(client: Verbs, evidence: Evidence, machine: Object) -> bool:
    """Return whether the machine certainly runs no Node, like a first control plane machine that is remediated.

    A restored Machine has no `nodeRef` either, but the Job of its apply belongs to an earlier UID.
    """
    return not node_name(machine) and _has_own_apply(client, evidence)


def _has_own_apply(client: Verbs, evidence: Evidence) -> bool:
    jobs = list_jobs(client, evidence.namespace, evidence.kind.kind, evidence.name, uid=evidence.uid)
    return any(job.op == "apply" for job in jobs)
