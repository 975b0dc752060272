"""Who uses an identity: what keeps it from being deleted, and what `status.namespaces` lists.

Read from the stored objects as they are, not through the typed specs: an object that this version cannot read
still uses its identity. A machine or pool finds its TerraformCluster in two ways, and either counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from captf_controllers.api import labels
from captf_controllers.api.kinds import (
    CLUSTER,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_controllers.api.references import infrastructure_reference, reference_group
from captf_controllers.inputs.contract import at
from captf_runtime.client import NotFound, Reader
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Kind, Object, labels_of, name_of, namespace_of


def users_of(reader: Reader, identity: str, namespace: str = "") -> Iterator[Object]:
    """The objects that use the identity: clusters, then machines, then pools, read no further than they are asked for.

    Deleting objects count: their destroy needs the credentials. A reference of kind Secret never does, even
    when that Secret shares the identity's name.
    """
    clusters = sorted(reader.list(TERRAFORM_CLUSTER, namespace), key=name_of)
    yield from (cluster for cluster in clusters if _identity(at(cluster, "spec")) == identity)
    bequeathing = {
        key
        for key, cluster in _by_cluster_name(reader, namespace, clusters)
        if _identity(at(cluster, "spec", "defaults"), at(cluster, "spec")) == identity
    }
    for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
        for obj in _each(reader, kind, namespace):
            own = _identity(at(obj, "spec"))
            if own == identity or (own is None and _cluster_name(obj) in bequeathing):
                yield obj


def _by_cluster_name(
    reader: Reader, namespace: str, clusters: Sequence[Object]
) -> Iterator[tuple[tuple[str, str], Object]]:
    """Each TerraformCluster under the Cluster that it is labelled with, and under the one that refers to it."""
    # Of several with the same label the one with the lowest name counts.
    yield from {key: one for one in reversed(clusters) if (key := _cluster_name(one))[1]}.items()
    named = {(namespace_of(one), name_of(one)): one for one in clusters}
    with suppress(NotFound):  # where Clusters are not served, nothing refers by them
        for owner in _each(reader, CLUSTER, namespace):
            to = infrastructure_reference(owner, CLUSTER)
            ours = (reference_group(to), to.get("kind")) == (TERRAFORM_CLUSTER.group, TERRAFORM_CLUSTER.kind)
            if ours and (cluster := named.get((namespace_of(owner), str(to.get("name"))))):
                yield (namespace_of(owner), name_of(owner)), cluster


def _each(reader: Reader, kind: Kind, namespace: str) -> Iterable[Object]:
    """Of the API server a page at a time: a whole fleet, decoded, would not fit the manager's memory."""
    if isinstance(reader, Verbs):
        return chain.from_iterable(reader.pages(kind, namespace))
    return reader.list(kind, namespace)


def _cluster_name(obj: Object) -> tuple[str, str]:
    return namespace_of(obj), labels_of(obj).get(labels.CLUSTER_NAME, "")


def _identity(*levels: Any) -> str | None:
    """What the first `identityRef` with a name says: "" for a Secret. None without one."""
    for reference in (at(level, "identityRef") for level in levels):
        if at(reference, "name"):
            return "" if reference.get("kind") == "Secret" else str(reference["name"])
    return None
