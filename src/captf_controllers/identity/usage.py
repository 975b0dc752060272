"""Find the objects that use a TerraformClusterIdentity. They block its deletion and fill `status.namespaces`.

Objects are read as plain JSON, because an object that this version cannot decode still uses its identity.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import chain
from typing import Any, Final

import msgspec

from captf_controllers.api import labels
from captf_controllers.api.identity import TerraformClusterIdentitySpec
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.api.references import infrastructure_reference, reference_group
from captf_controllers.identity.allowed import namespace_allowed
from captf_controllers.json_paths import at
from captf_controllers.ledger.storage import inputs_in_secret
from captf_runtime.client import NotFound, Reader
from captf_runtime.client.nesting import cut, is_deep
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    SECRET,
    Kind,
    Object,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)
from captf_runtime.resources import spec_of

#: The number of nesting levels from an object down to `spec.defaults.identityRef` and its owner references.
_LEVELS: Final = 4


def allowed_users(reader: Reader, identity: Object) -> Iterator[Object]:
    """Yield the objects that use the identity in the namespaces that it allows.

    Any tenant can name any identity, so an object in another namespace must have no effect on the identity.
    """
    is_allowed = cache(partial(namespace_allowed, reader, spec_of(identity, TerraformClusterIdentitySpec)))
    return (user for user in users_of(reader, name_of(identity)) if is_allowed(namespace_of(user)))


def users_of(reader: Reader, identity: str, namespace: str = "") -> Iterator[Object]:
    """Yield each object that uses the identity once. Requests are made only as far as the iterator is consumed.

    Objects whose spec names or inherits the identity come first: clusters, then machines, then pools. They are followed
    by objects whose durable or applied inputs name the identity, which their destroy needs. Of those, only the kind,
    namespace and name are returned. Terminating objects count. A reference of kind Secret does not, even if the Secret
    has the same name as the identity.
    """
    clusters = sorted(_list_objects(reader, TERRAFORM_CLUSTER, namespace), key=name_of)
    others: set[str] = set()
    for cluster in clusters:
        if _identity(at(cluster, "spec")) == identity:
            yield cluster
        elif uid := uid_of(cluster):
            others.add(uid)
    inheriting_clusters = {
        key
        for key, cluster in _by_cluster_name(reader, namespace, clusters)
        if _identity(at(cluster, "spec", "defaults"), at(cluster, "spec")) == identity
    }
    for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
        for obj in _list_objects(reader, kind, namespace):
            own = _identity(at(obj, "spec"))
            if own == identity or (own is None and _cluster_name(obj) in inheriting_clusters):
                yield obj
            elif uid := uid_of(obj):
                others.add(uid)
    if others:
        yield from _users_by_record(reader, identity, namespace, others)


def _users_by_record(reader: Reader, identity: str, namespace: str, uids: set[str]) -> Iterator[Object]:
    """Yield the objects with these UIDs whose stored apply inputs (a Secret that they own) name the identity."""
    selector = f"{labels.MANAGED}={labels.TRUE},{labels.OWNER_KIND}"
    if isinstance(reader, Verbs):
        pages = reader.pages(SECRET, namespace, label_selector=selector, metadata_only=True)
        secrets: Iterable[Object] = chain.from_iterable(pages)
    else:
        secrets = reader.list(SECRET, namespace, label_selector=selector)
    for secret in secrets:
        if any(
            (one.identity_kind, one.identity) == ("", identity) for one in inputs_in_secret(reader, secret)
        ):
            for owner in owner_references(secret):
                if owner.uid in uids:
                    uids.remove(owner.uid)
                    yield {
                        "kind": owner.kind,
                        "metadata": {"namespace": namespace_of(secret), "name": owner.name},
                    }


def _by_cluster_name(
    reader: Reader, namespace: str, clusters: Sequence[Object]
) -> Iterator[tuple[tuple[str, str], Object]]:
    """Yield each TerraformCluster with the namespace and name of its Cluster.

    A TerraformCluster belongs to the Cluster in its label, and to any Cluster whose `infrastructureRef` names it.
    """
    # If several have the same label, the one with the lowest name is used.
    yield from {key: one for one in reversed(clusters) if (key := _cluster_name(one))[1]}.items()
    named = {(namespace_of(one), name_of(one)): one for one in clusters}
    with suppress(NotFound):  # the Cluster CRD is not installed
        for owner in _list_objects(reader, CLUSTER, namespace):
            to = infrastructure_reference(owner, CLUSTER)
            ours = (reference_group(to), to.get("kind")) == (TERRAFORM_CLUSTER.group, TERRAFORM_CLUSTER.kind)
            if ours and (cluster := named.get((namespace_of(owner), str(to.get("name"))))):
                yield (namespace_of(owner), name_of(owner)), cluster


def _list_objects(reader: Reader, kind: Kind, namespace: str) -> Iterable[Object]:
    """Iterate over objects, using paginated lists on the API server so that a large fleet fits in memory."""
    if isinstance(reader, Verbs):
        return (
            _decode(bytes(item), kind) for page in reader.raw_pages(kind, namespace) for item in page.items
        )
    return reader.list(kind, namespace)


def _decode(item: bytes, kind: Kind) -> Object:
    """Decode a list item.

    An object may be nested too deeply to be decoded. Only its top levels, which name its identity, are then decoded.
    """
    obj: Object = msgspec.json.decode(cut(item, _LEVELS)[0] if is_deep(item) else item)
    return obj | {"kind": kind.kind}


def _cluster_name(obj: Object) -> tuple[str, str]:
    return namespace_of(obj), labels_of(obj).get(labels.CLUSTER_NAME, "")


def _identity(*levels: Any) -> str | None:
    """Return the name in the first `identityRef` that has one: "" if its kind is Secret, None if there is none."""
    for reference in (at(level, "identityRef") for level in levels):
        if at(reference, "name"):
            return "" if reference.get("kind") == "Secret" else str(reference["name"])
    return None
