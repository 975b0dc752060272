"""Chooses the kinds and the objects that belong in a backup. All functions are pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from captf_controllers.api import labels
from captf_controllers.api.kinds import (
    ALL_KINDS,
    CAPI_GROUP,
    CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_PLAN,
    WORKLOAD_KINDS,
)
from captf_controllers.api.workspace import DEFAULT_SERVICE_ACCOUNT_NAME
from captf_controllers.json_paths import text_at
from captf_runtime.objects import (
    CONFIG_MAP,
    NAMESPACE,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    api_version_of,
    group_of,
    is_deleting,
    kind_name_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)

CLUSTER_CLASS: Final = Kind(CAPI_GROUP, CLUSTER.version, "ClusterClass", "clusterclasses")
#: The built-in kinds in a backup.
CORE_KINDS: Final = (NAMESPACE, SECRET, CONFIG_MAP, SERVICE_ACCOUNT)

#: These groups describe the installation of the providers, which the new management cluster has on its own.
_INSTALLATION_GROUPS: Final = frozenset(
    {f"clusterctl.{CAPI_GROUP}", f"operator.{CAPI_GROUP}", f"runtime.{CAPI_GROUP}"}
)
_CATEGORY: Final = "cluster-api"
_ROOT_CA: Final = "kube-root-ca.crt"
_TOKEN_TYPE: Final = "kubernetes.io/service-account-token"


class Key(NamedTuple):
    """Identifies an object in any management cluster and any API version. Its string form is for messages."""

    group: str
    kind: str
    namespace: str
    name: str

    @classmethod
    def of(cls, obj: Object) -> Key:
        """Return the key of an object."""
        return cls(group_of(api_version_of(obj)), kind_name_of(obj), namespace_of(obj), name_of(obj))

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"


def is_a(obj: Object, *kinds: Kind) -> bool:
    """Return whether the object has one of these kinds, in any API version."""
    return any(
        kind_name_of(obj) == kind.kind and group_of(api_version_of(obj)) == kind.group for kind in kinds
    )


def is_provider_kind(kind: Kind, categories: Collection[str]) -> bool:
    """Return whether a kind belongs to Cluster API or to one of its providers, and describes clusters."""
    if kind.group in _INSTALLATION_GROUPS:
        return False
    return kind.group == CAPI_GROUP or kind.group.endswith(f".{CAPI_GROUP}") or _CATEGORY in categories


def belongs_in_backup(obj: Object) -> bool:
    """Return whether to save and restore an object of a saved kind and namespace."""
    if is_a(obj, TERRAFORM_PLAN):
        return False  # An approval is valid only for the plan that a Job of the same object made.
    if labels.TRANSIENT.items() <= labels_of(obj).items():
        return False  # It belongs to a single Job.
    if is_a(obj, CONFIG_MAP):
        return name_of(obj) != _ROOT_CA
    if is_a(obj, SECRET):
        return obj.get("type") != _TOKEN_TYPE  # Only the old management cluster accepts the token.
    if is_a(obj, SERVICE_ACCOUNT):
        # `spec.jobs` can name no other ServiceAccount.
        return (
            name_of(obj) == DEFAULT_SERVICE_ACCOUNT_NAME or labels_of(obj).get(labels.RUNNER) == labels.TRUE
        )
    return True


def namespaces_in_use(objects: Iterable[Object]) -> set[str]:
    """Return the namespaces in which these objects include a Cluster, a ClusterClass or an object of CAPTF."""
    return {namespace_of(obj) for obj in objects if is_a(obj, CLUSTER, CLUSTER_CLASS, *ALL_KINDS)} - {""}


def identity_secrets(objects: Iterable[Object]) -> set[Key]:
    """Return the Secrets that the identities among these objects refer to."""
    references = (obj.get("spec") for obj in objects if is_a(obj, TERRAFORM_CLUSTER_IDENTITY))
    keys = {
        Key("", SECRET.kind, text_at(spec, "secretRef", "namespace"), text_at(spec, "secretRef", "name"))
        for spec in references
    }
    return {key for key in keys if key.namespace and key.name}


def is_state(obj: Object) -> bool:
    """Return whether the object is a Secret with a Terraform state of CAPTF, or with a chunk of one."""
    return is_a(obj, SECRET) and labels.TFSTATE in labels_of(obj) and labels.MANAGED in labels_of(obj)


def describes_infrastructure(obj: Object) -> bool:
    """Return whether the object makes a backup worth keeping. A new management cluster has no such object."""
    return is_a(obj, CLUSTER, *WORKLOAD_KINDS) or is_state(obj)


def home_of(obj: Object) -> str:
    """Return the namespace of an object, the name of a Namespace, or "" for any other cluster-scoped object."""
    return name_of(obj) if is_a(obj, NAMESPACE) else namespace_of(obj)


def terminating_namespaces(objects: Iterable[Object]) -> set[str]:
    """Return the names of the terminating Namespaces among these objects."""
    return {name_of(obj) for obj in objects if is_a(obj, NAMESPACE) and is_deleting(obj)}


def live_clusters(objects: Sequence[Object]) -> dict[str, dict[str, str]]:
    """Return each namespace with the names of its Clusters by UID. Terminating ones of both are left out."""
    namespaces = set(map(home_of, objects)) - terminating_namespaces(objects) - {""}
    live: dict[str, dict[str, str]] = {namespace: {} for namespace in sorted(namespaces)}
    for obj in objects:
        if is_a(obj, CLUSTER) and not is_deleting(obj) and namespace_of(obj) in live:
            live[namespace_of(obj)][uid_of(obj)] = name_of(obj)
    return live


def cluster_of(obj: Object) -> Key:
    """Return the Cluster that an object belongs to. Its name is "" if the object names none."""
    if is_a(obj, CLUSTER):
        return Key.of(obj)
    name = text_at(obj, "spec", "clusterName") or labels_of(obj).get(labels.CLUSTER_NAME, "")
    return Key(CLUSTER.group, CLUSTER.kind, namespace_of(obj), name)
