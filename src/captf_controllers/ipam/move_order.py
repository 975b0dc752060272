"""Makes `clusterctl move` delete a claim on the source while its paused Cluster still exists.

clusterctl deletes dependents before their owners, and other objects in random order. The Cluster therefore owns the
claim. The garbage collector deletes a dependent only when all its owners are gone or terminating, so the claim has a
second owner: an empty ConfigMap, which moves with the namespace and which CAPTF never deletes.

The pool cannot be that owner. If the target already has a cluster-scoped object, clusterctl gives its dependents the
UID from the source, and the garbage collector deletes them.
"""

from __future__ import annotations

from contextlib import suppress

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS_CLAIM
from captf_controllers.ipam.providers import outlives_move
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    CONFIG_MAP,
    Kind,
    Object,
    OwnerReference,
    is_deleting,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)

_OWNER_KINDS = {CLUSTER.kind, CONFIG_MAP.kind}


def ensure_move_order(client: Verbs, claim: Object, cluster: Object) -> None:
    """Give a claim its two owners, if a move could otherwise release its address."""
    if not outlives_move(claim["spec"]["poolRef"]) or is_deleting(claim) or is_deleting(cluster):
        return
    references = owner_references(claim)
    # The garbage collector removes the reference to an owner that is gone, as long as the other owner exists.
    if {reference.kind for reference in references} >= _OWNER_KINDS:
        return
    anchor = _ensure_anchor(client, namespace_of(claim))
    if is_deleting(anchor):
        return
    others = [reference for reference in references if reference.kind not in _OWNER_KINDS]
    wanted = [*others, _reference_to(CLUSTER, cluster), _reference_to(CONFIG_MAP, anchor)]
    patch = {"metadata": {"ownerReferences": [reference.to_dict() for reference in wanted]}}
    with suppress(NotFound):
        client.patch(IP_ADDRESS_CLAIM, name_of(claim), patch, namespace_of(claim))


def _ensure_anchor(client: Verbs, namespace: str) -> Object:
    with suppress(NotFound):
        return client.get(CONFIG_MAP, names.CLAIM_OWNER, namespace, metadata_only=True)
    metadata = {"name": names.CLAIM_OWNER, "namespace": namespace, "labels": {labels.MOVE: ""}}
    try:
        return client.create(CONFIG_MAP, {"metadata": metadata})
    except AlreadyExists:
        return client.get(CONFIG_MAP, names.CLAIM_OWNER, namespace, metadata_only=True)


def _reference_to(kind: Kind, owner: Object) -> OwnerReference:
    return OwnerReference(kind.api_version, kind.kind, name_of(owner), uid_of(owner))
