"""Finds the Nodes, objects and states that still use the resources of a retained state."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    MACHINE,
    OWNER_KINDS,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.api.owner import Owner
from captf_controllers.backup import workload
from captf_controllers.capi.owners import refers_to
from captf_controllers.cli.connection import permission
from captf_controllers.cli.inventory import resource_line
from captf_controllers.cli.watching import warn_once
from captf_controllers.contract.outputs import read_provider_ids
from captf_controllers.json_paths import text_at
from captf_controllers.observe.retained_states import retained_keys
from captf_controllers.runner.redaction import REPLACEMENT
from captf_controllers.state.addresses import type_in_address
from captf_controllers.state.descriptions import Resources, managed_resources
from captf_controllers.state.parsing import State, StateUnreadable
from captf_runtime.client import Client, Forbidden, NotFound
from captf_runtime.objects import NODE, SECRET, Kind, Object, labels_of, name_of, namespace_of


@dataclass(frozen=True, slots=True)
class UserSearch:
    """The search for the users of one retained state. Each method yields a clause for each user, with the next step.

    Attributes:
        owner: the deleted object.
        cluster: the value of its cluster-name label, or "".
    """

    client: Client
    owner: Owner
    cluster: str
    state: State
    resources: Resources

    def in_management_cluster(self) -> Iterator[str]:
        yield from self._cluster_api_owners()
        yield from self._dependents()
        yield from self._machines_and_nodes()
        yield from self._other_states()

    def in_workload_cluster(self) -> Iterator[str]:
        """Search the Nodes of the state's Cluster, if its kubeconfig still exists.

        Raises:
            BackupError: the Nodes cannot be read.
        """
        provider_ids = read_provider_ids(self.state.outputs)
        if not (provider_ids and self.cluster):
            return
        cluster = {"metadata": {"namespace": self.owner.namespace, "name": self.cluster}}
        if (kubeconfig := workload.read_kubeconfig(self.client, cluster)) is None:
            return
        with workload.connect(cluster, kubeconfig) as client:
            nodes = workload.list_nodes(client)
        for node in nodes:
            if text_at(node, "spec", "providerID") in provider_ids:
                yield (
                    f"Node {name_of(node)} of Cluster {self.cluster} runs on one of them. Drain the Node, stop its "
                    "kubelet, and delete it"
                )

    def _cluster_api_owners(self) -> Iterator[str]:
        kind, owner_kind = workload_kind(self.owner.kind), OWNER_KINDS[self.owner.kind]
        deleted = {"metadata": {"name": self.owner.name}}
        for one in self._list(owner_kind, self.owner.namespace):
            if refers_to(one, owner_kind, kind, deleted):
                yield f"{_title(one)} names the {kind.kind} in its infrastructureRef. Delete it, or adopt the state"

    def _dependents(self) -> Iterator[str]:
        """Yield the machines and pools of a cluster, and their retained states."""
        if self.owner.kind != TERRAFORM_CLUSTER.kind or not self.cluster:
            return
        namespace, selector = self.owner.namespace, f"{labels.CLUSTER_NAME}={self.cluster}"
        for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
            for one in self.client.list(kind, namespace, label_selector=selector, metadata_only=True):
                yield f"{kind.kind} {name_of(one)} belongs to Cluster {self.cluster}. Delete it first"
        for key in retained_keys(self.client, namespace, selector):
            if key.kind != TERRAFORM_CLUSTER.kind:
                yield (
                    f"the retained state of {key.kind} {key.name_label} belongs to Cluster {self.cluster}. "
                    "Destroy it first"
                )

    def _machines_and_nodes(self) -> Iterator[str]:
        """Yield the Machines on the state's instances, and the Nodes of a cluster that manages itself."""
        if not (provider_ids := read_provider_ids(self.state.outputs)):
            return
        found = self._list_everywhere(MACHINE)
        try:
            found += self._list(NODE, "")
        except Forbidden as error:
            warn_once(f"you may not {permission(error)} to check them.")
        for one in found:
            if text_at(one, "spec", "providerID") in provider_ids:
                yield f"{_title(one)} runs on one of them. Drain and delete it, or keep the resources"

    def _other_states(self) -> Iterator[str]:
        """Yield each state that has a resource with the same type and ID.

        Another namespace may use another platform with the same short IDs, so the name must match there too.
        """
        own = _by_type_and_id(self.resources)
        if not own:
            return
        states: defaultdict[tuple[str, str], list[Object]] = defaultdict(list)
        for secret in self._list_everywhere(SECRET, f"{labels.TFSTATE}={labels.TRUE}"):
            states[namespace_of(secret), labels_of(secret).get(labels.TFSTATE_SECRET_SUFFIX, "")].append(
                secret
            )
        states.pop((self.owner.namespace, self.owner.suffix), None)
        for (namespace, suffix), chunks in sorted(states.items()):
            secret_name = names.state_secret(suffix)
            try:
                other = managed_resources(secret_name, chunks)
            except StateUnreadable:
                warn_once(f"the state in Secret {namespace}/{secret_name} is unreadable.")
                continue
            for key, address in _by_type_and_id(other).items():
                if key not in own:
                    continue
                description = self.resources[own[key]]
                if namespace == self.owner.namespace or other[address].name == description.name:
                    yield (
                        f"the state of {_owner_of(chunks[0])} also has {resource_line(own[key], description)}. "
                        "If the resource belongs there, delete the retained state without a destroy"
                    )
                    break

    def _list_everywhere(self, kind: Kind, selector: str = "") -> list[Object]:
        try:
            return self._list(kind, "", selector)
        except Forbidden:
            warn_once(f"you may not list {kind.plural} in other namespaces to check them.")
            return self._list(kind, self.owner.namespace, selector)

    def _list(self, kind: Kind, namespace: str, selector: str = "") -> list[Object]:
        with suppress(NotFound):  # The kind is not installed.
            return self.client.list(kind, namespace, label_selector=selector).items
        return []


def _by_type_and_id(resources: Resources) -> dict[tuple[str, str], str]:
    """Return the address of each resource that has a visible ID. The ID of a local file is a hash of its content."""
    found = {(type_in_address(address), one.id): address for address, one in resources.items()}
    return {
        (type_, id_): address
        for (type_, id_), address in found.items()
        if id_ not in ("", REPLACEMENT) and not type_.startswith("local_")
    }


def _owner_of(secret: Object) -> str:
    found = labels_of(secret)
    if labels.OWNER_KIND not in found:
        return _title(secret)
    return f"{found[labels.OWNER_KIND]} {namespace_of(secret)}/{found.get(labels.OWNER_NAME, '')}"


def _title(obj: Object) -> str:
    return f"{obj['kind']} {'/'.join(filter(None, (namespace_of(obj), name_of(obj))))}"
