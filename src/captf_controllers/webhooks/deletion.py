"""The facts that the guards need about a request to delete a Cluster or one of its parts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final, cast

from captf_controllers.api import kinds, labels, names
from captf_controllers.api.annotations import (
    ALLOW_DELETION,
    DELETE_FOR_MOVE,
    DELETION_PROTECTION,
    MANAGED_BY,
    TRUE,
)
from captf_controllers.api.commands import kubectl
from captf_controllers.api.definitions import RESOURCES
from captf_controllers.api.references import infrastructure_reference, pool_member_of
from captf_controllers.api.workspace import WorkspaceSpec, WorkspaceStatus
from captf_controllers.capi.owners import is_cluster_paused, owner_reference
from captf_controllers.json_paths import text_at
from captf_controllers.observe.config import resolve_config
from captf_controllers.observe.lookup import find
from captf_controllers.observe.observer import is_namespace_terminating
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    Kind,
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources import spec_of, status_of
from captf_runtime.webhook import AdmissionRequest

#: The garbage collector's user name, with and without `--use-service-account-credentials`.
GARBAGE_COLLECTOR: Final = (
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:kube-controller-manager",
)
#: Matches the ServiceAccounts of Cluster API and of its kubeadm control plane provider, in any namespace. An
#: installation may have other names, so no rollout and no deletion that a manager checks depends on this pattern.
CLUSTER_API_USER: Final = "^system:serviceaccount:[^:]+:capi(-kubeadm-control-plane)?-manager$"
#: The label with which Cluster API marks the infrastructure of a group's Machines, by the kind of the group.
_GROUP_LABELS: Final = {
    kinds.MACHINE_DEPLOYMENT.kind: labels.DEPLOYMENT_NAME,
    kinds.MACHINE_SET.kind: "cluster.x-k8s.io/set-name",
}


def is_protected(cluster: Object) -> bool:
    """Return whether a user has protected the Cluster. A mistyped value protects it too."""
    return annotations_of(cluster).get(DELETION_PROTECTION, "false") != "false"


def is_overridden(obj: Object) -> bool:
    """Return whether a user has turned the guards off for this object.

    A protected Cluster ignores the override, which may be left from another denial.
    """
    if obj.get("kind") == kinds.CLUSTER.kind and is_protected(obj):
        return False
    return annotations_of(obj).get(ALLOW_DELETION) == TRUE


def cluster_name_of(part: Object) -> str:
    """Return the name of the Cluster that an object belongs to, or ""."""
    owner = owner_reference(part, kinds.CLUSTER)
    named = text_at(part, "spec", "clusterName") or (owner.name if owner else "")
    return named or labels_of(part).get(labels.CLUSTER_NAME, "")


@dataclass(frozen=True)
class Deletion:
    """One request. Its lookups raise `ApiError` or `ReconcileTimeout`."""

    client: Verbs
    request: AdmissionRequest

    @property
    def obj(self) -> Object:
        return self.request.old_object or {}

    @property
    def namespace(self) -> str:
        return namespace_of(self.obj)

    @property
    def is_by_cluster_api(self) -> bool:
        """Whether the sender is known to be Cluster API.

        The options do not show that. Cluster API sends none, but neither do Terraform and most client libraries.
        """
        return re.match(CLUSTER_API_USER, self.request.user.username) is not None

    def is_a(self, *candidates: Kind) -> bool:
        return any((one.group, one.kind) == (self.request.group, self.request.kind) for one in candidates)

    @cached_property
    def cluster(self) -> Object:
        """The object's Cluster, which may be the object itself. It is empty if there is none."""
        if self.is_a(kinds.CLUSTER):
            return self.obj
        return find(self.client, kinds.CLUSTER, cluster_name_of(self.obj), self.namespace) or {}

    def is_exempt(self) -> bool:
        """Return whether no guard applies: the request is overridden, repeated, or sent by `clusterctl move`."""
        if is_overridden(self.obj) or is_deleting(self.obj):
            return True
        return DELETE_FOR_MOVE in annotations_of(self.obj) and is_cluster_paused(self.cluster)

    def continues_another(self) -> bool:
        """Return whether the object's Cluster, namespace or owner is terminating or deleted.

        Only the owners that the manager may read count, so a control plane other than kubeadm's does not.
        """
        if not self.cluster or is_deleting(self.cluster):
            return True
        for kind in (*kinds.MACHINE_OWNER_KINDS, kinds.MACHINE_POOL):
            if reference := owner_reference(self.obj, kind):
                owner = find(self.client, kind, reference.name, self.namespace)
                if owner is None or is_deleting(owner) or uid_of(owner) != reference.uid:
                    return True
        return is_namespace_terminating(self.client, self.namespace)

    def destroys(self) -> bool:
        """Return whether the deletion leads to a destroy, because some of its infrastructure is not retained."""
        if pool_member_of(self.obj):
            return True  # An apply of the pool removes the member, whatever the deletion policy is.
        name = text_at(self.cluster, "spec", "infrastructureRef", "name")
        terraform_cluster = find(self.client, kinds.TERRAFORM_CLUSTER, name, self.namespace)
        return any(not _is_retained(kind, obj, terraform_cluster) for kind, obj in self._infrastructure())

    def override_command(self) -> str:
        """Return the command that allows this deletion."""
        resource = f"{self.request.resource}.{self.request.group}"
        return kubectl("annotate", resource, self.namespace, name_of(self.obj), f"{ALLOW_DELETION}={TRUE}")

    def _infrastructure(self) -> Iterator[tuple[Kind, Object]]:
        """Yield the clusters, machines and pools that Cluster API deletes with the object."""
        for kind in (kinds.TERRAFORM_MACHINE, kinds.TERRAFORM_MACHINE_POOL):
            if self.is_a(owner_kind := kinds.OWNER_KINDS[kind.kind]):
                name = text_at(infrastructure_reference(self.obj, owner_kind), "name")
                if obj := find(self.client, kind, name, self.namespace):
                    yield kind, obj
                return
        selector = f"{labels.CLUSTER_NAME}={names.label_value(name_of(self.cluster))}"
        if label := _GROUP_LABELS.get(self.request.kind):
            selector += f",{label}={names.label_value(name_of(self.obj))}"
        elif not self.is_a(kinds.CLUSTER):
            selector += f",{labels.CONTROL_PLANE}"
        for kind in kinds.WORKLOAD_KINDS:
            for page in self.client.pages(kind, self.namespace, label_selector=selector):
                yield from ((kind, obj) for obj in page)


def _is_retained(kind: Kind, obj: Object, terraform_cluster: Object | None) -> bool:
    spec = cast(WorkspaceSpec, spec_of(obj, RESOURCES[kind.kind].spec))
    config = resolve_config(spec, status_of(obj, WorkspaceStatus), terraform_cluster, drift_default=0.0)
    return config.deletion_policy == "Retain" or MANAGED_BY in annotations_of(obj)
