"""The resources and outputs that the modules of the simulated cloud have in a Terraform state."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from typing import Any

from tests.chaos.cloud import PARTS, PROVIDER, Cloud, Run, address_of
from tests.support import state_secrets
from tests.support.environment import HEALTHY, OUTPUTS
from tests.support.pool_machines import pool_outputs

from captf_runtime.objects import Object

#: Secret values: an attribute of the resource, and a sensitive output of the cluster.
STATE_MARKER = "st4te-s3cret"
OUTPUT_MARKER = "0utput-s3cret"
#: The name of a server that has got the ID of a deleted one.
STRANGER = "another-customer"
#: The type of server that has a MAC address, by which CAPTF can recognize it.
TYPE_WITH_MAC = "proxmox_virtual_environment_vm"

TERMINATED = HEALTHY | {"state": "terminated", "healthy": False}
STOPPED = HEALTHY | {"state": "stopped", "healthy": False}
DEGRADED = HEALTHY | {"state": "degraded", "healthy": False}


def applied_resources(cloud: Cloud, run: Run, ids: Sequence[str]) -> list[Object]:
    """Return the resources of the state after an apply. A member's name is the `for_each` key of its resources."""
    assert run.values is not None
    module = cloud.modules[run.ref]
    dependencies = {
        "server": [address_of("disk")] if "disk" in module.types else [],
        "haproxy_server": [address_of(module.server_type)],
    }
    entries = [(cloud.existing[id_].type, id_, cloud.existing[id_].member) for id_ in ids]
    entries += [(part, part, "") for part in module.parts if ids]
    instances: dict[str, list[Object]] = {}
    for type_, id_, member in entries:
        attributes: Object = {
            "id": id_,
            "name": member or run.ref.name,
            "key": STATE_MARKER,
            "account": run.values.account,
        }
        if module.resource_type(type_) == TYPE_WITH_MAC:
            attributes["network_device"] = _interfaces(cloud, id_)
        instance = {"attributes": attributes, "dependencies": dependencies.get(type_, [])}
        instances.setdefault(type_, []).append(instance | ({"index_key": member} if member else {}))
    return [
        {
            "module": "module.role",
            "mode": "managed",
            "type": module.resource_type(type_),
            "provider": f'provider["example.com/{PARTS.get(type_, PROVIDER)}"]',
            "name": "main",
            "instances": items,
        }
        for type_, items in instances.items()
    ]


def applied_outputs(cloud: Cloud, run: Run) -> dict[str, Any]:
    """Return the outputs after an apply, which are all sensitive. The health message quotes a secret variable."""
    assert run.values is not None
    outputs = OUTPUTS[run.ref.kind] | ({} if run.members is None else pool_outputs(run.members))
    outputs["health"] = HEALTHY | {"message": f"logged in with {run.values.password}"}
    if run.ref.kind == "TerraformMachine":
        outputs["provider_id"] = f"noop:///{run.ref.name}"
    host = {"uri": cloud.exported_uri} if cloud.exported_uri else {}
    return outputs | ({"exports": {"network_id": OUTPUT_MARKER, **host}} if "exports" in outputs else {})


def refreshed_state(cloud: Cloud, run: Run) -> Object:
    """Return the run's state after a refresh, without the resources that the provider does not find."""
    resources = []
    for resource in run.state.document["resources"]:
        found = [
            one for one in resource["instances"] if cloud.finds(run, resource["type"], one["attributes"])
        ]
        if found:
            resources.append(resource | {"instances": [_read(cloud, one) for one in found]})
    document = state_secrets.document(outputs=_refreshed_outputs(cloud, run, resources))
    return run.state.document | {"resources": resources, "outputs": json.loads(document)["outputs"]}


def servers_in(cloud: Cloud, run: Run, resources: Sequence[Object]) -> dict[str, Object]:
    """Return the attributes of each server by the name of its pool member. Any other server has the key ""."""
    return {
        instance.get("index_key", ""): instance["attributes"]
        for resource in resources
        if resource["type"] == cloud.modules[run.ref].server_type
        for instance in resource["instances"]
    }


def attributes_in(state: Object) -> dict[str, Object]:
    """Return the attributes of each resource of a state, by its address."""
    return {
        address_of(resource["type"], instance.get("index_key", "")): instance["attributes"]
        for resource in state["resources"]
        for instance in resource["instances"]
    }


def is_recognizable(stored: Object, found: Object | None) -> bool:
    """Return whether a resource was found, and has kept its name or its MAC address."""
    if found is None:
        return False
    has_same_mac = "network_device" in stored and stored["network_device"] == found["network_device"]
    return has_same_mac or stored["name"] == found["name"]


def _interfaces(cloud: Cloud, id_: str) -> list[Object]:
    """Return the interfaces of the server that has this ID now."""
    seed = f"{id_} {id_ in cloud.reused_ids} {cloud.new_interfaces.get(id_)}"
    return [{"mac_address": "02:" + hashlib.sha256(seed.encode()).digest()[:5].hex(":")}]


def _read(cloud: Cloud, instance: Object) -> Object:
    """Return an instance as the provider reads it. A renamed server, or one with a reused ID, has another name."""
    attributes = dict(instance["attributes"])
    id_ = attributes["id"]
    if name := STRANGER if id_ in cloud.reused_ids else cloud.new_names.get(id_):
        attributes["name"] = name
    if "network_device" in attributes and (id_ in cloud.reused_ids or id_ in cloud.new_interfaces):
        attributes["network_device"] = _interfaces(cloud, id_)
    return instance | {"attributes": attributes}


def _refreshed_outputs(cloud: Cloud, run: Run, resources: Sequence[Object]) -> dict[str, Any]:
    module, outputs = cloud.modules[run.ref], applied_outputs(cloud, run)
    # The outputs of another module read an address that the state does not have.
    servers = {} if run.has_other_module else servers_in(cloud, run, resources)
    stopped = {member for member, server in servers.items() if server["id"] in cloud.stopped}
    if run.members is not None:
        outputs |= pool_outputs(member for member in run.members if member in servers)
        for instance in outputs["instances"]:
            if module.reads_health and instance["member"] in stopped:
                instance["state"] = "stopped"
        return outputs
    if module.reads_health and stopped:
        outputs["health"] = STOPPED
    if module.reads_disk and all(one["type"] != "disk" for one in resources):
        outputs["health"] = DEGRADED
    if module.reads_health and module.types and not servers:
        outputs["health"] = TERMINATED
    return outputs
