"""Finds the Cluster API object that the user names, and the Terraform objects that are deleted with it."""

from __future__ import annotations

from dataclasses import dataclass

import click

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    CLUSTER,
    OWNER_KINDS,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.api.references import infrastructure_reference, pool_member_of
from captf_controllers.capi.owners import is_cluster_paused
from captf_controllers.cli.connection import Connection
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.target import Target
from captf_controllers.json_paths import text_at
from captf_controllers.observe.lookup import find
from captf_runtime.client import Client
from captf_runtime.objects import Kind, Object, annotations_of, name_of, namespace_of, uid_of

_KINDS = {kind.kind: kind for kind in OWNER_KINDS.values()}


@dataclass(frozen=True, slots=True)
class Selection:
    """A Cluster, Machine or MachinePool, as the command has first read it.

    Attributes:
        infrastructure: the object that its `infrastructureRef` names, or the pool of a member. None if it has none yet.
    """

    kind: Kind
    owner: Object
    infrastructure: Target | None

    @property
    def name(self) -> str:
        return name_of(self.owner)

    @property
    def namespace(self) -> str:
        return namespace_of(self.owner)

    @property
    def is_cluster(self) -> bool:
        return self.kind == CLUSTER

    @property
    def member(self) -> str:
        """The name of the pool's member that a Machine stands for, or ""."""
        return pool_member_of(self.owner)

    @property
    def cluster_selector(self) -> str:
        """The label selector for the objects of the selected Cluster."""
        return f"{labels.CLUSTER_NAME}={names.label_value(self.name)}"

    def read_owner(self, client: Client) -> Object | None:
        """Return the current version of the object, or None if it was deleted or created again."""
        found = find(client, self.kind, self.name, self.namespace)
        return found if found and uid_of(found) == uid_of(self.owner) else None

    def read_objects(self, client: Client) -> list[Object]:
        """Return the Terraform objects in the order of their deletion. For a member, that is its pool."""
        found: list[Object] = []
        if self.is_cluster:
            for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
                found += client.list(kind, self.namespace, label_selector=self.cluster_selector)
        if target := self.infrastructure:
            own = find(client, workload_kind(target.kind), target.name, self.namespace)
            found += [own] if own else []
        return found

    def find_pause(self, client: Client, owner: Object) -> str:
        """Return the pause that keeps Cluster API from deleting the current version of the object, or ""."""
        if keys.PAUSED in annotations_of(owner):
            return f"{self.kind.kind} {self.name} has the annotation {keys.PAUSED}"
        name = self.name if self.is_cluster else text_at(owner, "spec", "clusterName")
        cluster = owner if self.is_cluster else find(client, CLUSTER, name, self.namespace)
        return f"Cluster {name} has spec.paused: true" if is_cluster_paused(cluster) else ""


def select(connection: Connection, target: Target) -> Selection:
    """Read the Cluster, Machine or MachinePool that the command line names.

    Raises:
        click.ClickException: the object does not exist, or belongs to another infrastructure provider.
    """
    kind = _KINDS[target.kind]
    owner = find(connection.client, kind, target.name, connection.namespace)
    if owner is None:
        left = connection.resolve(target)
        command = pasteable_text(f"captf why {left.short} -n {connection.namespace}")
        raise click.ClickException(
            f"{kind.kind} {target.name} is already deleted, but {left.kind} {left.name} still exists. Run {command}"
        )
    if not infrastructure_reference(owner, kind):
        return Selection(kind, owner, None)
    return Selection(kind, owner, connection.resolve(target, accepts_member=True))
