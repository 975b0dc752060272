"""The true resources and Nodes of one object, and the states in which Terraform stores what it reads of them."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal

from tests.chaos.cloud import PROVIDER
from tests.chaos.simulated_module import STRANGER, TERMINATED, TYPE_WITH_MAC
from tests.support.environment import HEALTHY
from tests.support.pool_machines import pool_outputs

from captf_runtime.objects import Object

#: A known type with serials, one whose name shows that it is a VM, and one of which CAPTF knows nothing.
VM_TYPES = TYPE_WITH_MAC, "hv_vm", "acme_box"
UNKNOWN_TYPE = VM_TYPES[-1]
DISK = "hv_disk.data"
POOL = "workers"
START = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Module:
    """The shape of the object. A cluster has a VM and a disk, but no Node.

    Attributes:
        reads_vm: whether a machine's outputs follow its VM. Otherwise they are generated from its name.
        has_gateway: whether a machine has a second VM, which runs no Node.
        is_exempt: whether a pool's Machines are exempt from health checks, because of data disks or by a user.
    """

    kind: Literal["cluster", "machine", "pool"]
    vm_type: str
    reads_vm: bool = True
    has_gateway: bool = False
    is_exempt: bool = False


@dataclass
class Node:
    """A Node as Cluster API reports it.

    Attributes:
        down_since: None while it is Ready.
        ready_until: when Cluster API notices that its VM has stopped, or None while the VM runs.
    """

    name: str
    down_since: datetime | None = None
    ready_until: datetime | None = None

    @property
    def is_ready(self) -> bool:
        return self.down_since is None


@dataclass
class Resource:
    """A resource that an apply has created.

    Attributes:
        node: the Node of its machine or member.
        is_hidden: whether the platform responds with "not found", as during a fault or after a migration.
        is_reused: whether it was deleted, and someone else's resource has its ID.
    """

    block: str
    key: str
    node: Node | None
    id: str
    name: str
    mac: str
    exists: bool = True
    is_hidden: bool = False
    is_reused: bool = False

    @property
    def address(self) -> str:
        return f'{self.block}["{self.key}"]' if self.key else self.block

    @property
    def type(self) -> str:
        return self.block.partition(".")[0]

    @property
    def is_instance(self) -> bool:
        return self.block.endswith(".node")

    def read(self) -> Object | None:
        """Return the attributes that the provider reads for the ID in the right account, or None for "not found"."""
        if self.is_hidden or not (self.exists or self.is_reused):
            return None
        attributes: Object = {"id": self.id, "name": STRANGER if self.is_reused else self.name}
        if self.type == TYPE_WITH_MAC:
            attributes["network_device"] = [{"mac_address": STRANGER if self.is_reused else self.mac}]
        return attributes


class Platform:
    """The newest resource of each address, whether or not the state still has it."""

    def __init__(self, module: Module) -> None:
        self.module = module
        self.now = START
        self.resources: dict[str, Resource] = {}
        self._numbers = itertools.count(100)
        self._member_names = (f"{POOL}-{letter * 5}" for letter in "bcdfghjklmnpqrstvwxz")
        self.nodes: dict[str, Node] = {}
        if module.kind == "pool":
            self.add_member()
            self.add_member()
        else:
            self._create_all(Node("m1") if module.kind == "machine" else None)

    def add_member(self) -> list[Resource]:
        return self._create_all(Node(next(self._member_names)))

    def _create_all(self, node: Node | None) -> list[Resource]:
        if node:
            self.nodes[node.name] = node
        blocks = [f"{self.module.vm_type}.node", DISK]
        if self.module.has_gateway:
            blocks.append(f"{self.module.vm_type}.gateway")
        return [self.create(block, node) for block in blocks]

    def new_value(self) -> str:
        return str(next(self._numbers))

    def create(self, block: str, node: Node | None) -> Resource:
        key = node.name if node and self.module.kind == "pool" else ""
        number = self.new_value()
        resource = Resource(block, key, node, id=number, name=f"name-{number}", mac=f"mac-{number}")
        self.resources[resource.address] = resource
        return resource

    def first_state(self) -> Object:
        attributes = {address: one.read() for address, one in self.resources.items()}
        return self.state_with({"version": 4, "serial": 1}, attributes)

    def state_with(self, state: Object, attributes: Mapping[str, Object | None]) -> Object:
        """Return a state that has only the resources with attributes, and the outputs that follow from them."""
        found = {address: one for address, one in attributes.items() if one is not None}
        instances: dict[str, list[Object]] = {}
        for address in found:
            resource = self.resources[address]
            instance = {"attributes": found[address], "dependencies": [DISK] if resource.is_instance else []}
            if resource.key:
                instance["index_key"] = resource.key
            instances.setdefault(resource.block, []).append(instance)
        resources = [_resource_of_state(block, items) for block, items in instances.items()]
        outputs = {name: {"value": value, "type": "dynamic"} for name, value in self._outputs(found).items()}
        return state | {"resources": resources, "outputs": outputs}

    def _outputs(self, found: Collection[str]) -> dict[str, Any]:
        vms = [one for address in found if (one := self.resources[address]).is_instance]
        if self.module.kind == "pool":
            return pool_outputs(vm.key for vm in vms)
        if not self.module.reads_vm:
            return {"health": HEALTHY, "provider_id": "hv://m1"}
        return {"health": HEALTHY, "provider_id": f"hv://{vms[0].id}"} if vms else {"health": TERMINATED}


def attributes_in(state: Object) -> dict[str, Object]:
    """Return the stored attributes of each resource, by address."""
    attributes = {}
    for resource in state["resources"]:
        for instance in resource["instances"]:
            key = f'["{instance["index_key"]}"]' if "index_key" in instance else ""
            attributes[f"{resource['type']}.{resource['name']}{key}"] = instance["attributes"]
    return attributes


def _resource_of_state(block: str, instances: list[Object]) -> Object:
    type_, name = block.split(".")
    provider = f'provider["example.com/{PROVIDER}"]'
    return {"mode": "managed", "type": type_, "name": name, "provider": provider, "instances": instances}
