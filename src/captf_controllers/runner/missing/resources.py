"""Recognizes the resources of a state: their IDs and names, the VMs, and their machines. All functions are pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from captf_controllers.json_paths import at, list_at, mapping_at, text_at
from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry
from captf_controllers.runner.plan.members import members_named_by, prefix_pattern
from captf_controllers.runner.plan.provider_table import (
    holds_nothing,
    is_accessory,
    is_inventory_record,
    is_vm,
    may_be_vm,
    serials_of,
)
from captf_controllers.runner.plan.refresh_result import RefreshResult, State, instances_in
from captf_controllers.runner.plan.resource_types import block_of, without_keys
from captf_controllers.runner.protocol.verification import VerificationRequest

_NAME_ATTRIBUTES = ("name", "hostname")  # A Proxmox container has no `name`.


def describe_resources(refreshed: RefreshResult, request: VerificationRequest) -> dict[str, Entry]:
    """Return an unconfirmed entry for each resource of the state before a refresh, by address."""
    instances = _instances(refreshed.before)
    attributes = {address: mapping_at(instances[address], "attributes") for address in refreshed.types}
    vms = _vms(attributes, _provider_ids(refreshed.before), has_instances=request.has_instances)
    machines = dict.fromkeys(attributes, request.machine)
    if request.member_prefix:
        machines = _members(attributes, vms, request.member_prefix)
    return {
        address: Entry(
            address,
            id=_id(one),
            since=request.now,
            machine=machines[address],
            is_vm=address in vms,
            holds_nothing=address not in vms and holds_nothing(*block_of(address)[:2]),
        )
        for address, one in attributes.items()
    }


def ids_in(state: State) -> dict[str, str]:
    """Return the `Entry.id` of each resource of a state, by address."""
    return {address: _id(mapping_at(one, "attributes")) for address, one in _instances(state).items()}


def _id(attributes: Mapping[str, Any]) -> str:
    return text_at(attributes, "uuid") or text_at(attributes, "id")


def _vms(
    attributes: Mapping[str, Mapping[str, Any]], provider_ids: set[str], *, has_instances: bool
) -> set[str]:
    """Return the resources that may be VMs. If no provider ID names a resource, only the accessories are none."""
    types = {address: block_of(address)[0] for address in attributes}
    candidates = {address for address, type_ in types.items() if not _is_known_accessory(type_)}
    by_type = {one for one in candidates if is_vm(types[one], attributes[one]) or may_be_vm(types[one])}
    named = {one for one in candidates if not provider_ids.isdisjoint(_identifiers(attributes[one]))}
    # The outputs of a pool may lack a VM that an earlier check has missed, but name another one of its block.
    blocks = set(map(without_keys, named))
    named = {one for one in candidates if without_keys(one) in blocks}
    return by_type | named if named or not has_instances else candidates


def _is_known_accessory(type_: str) -> bool:
    return is_inventory_record(type_) or (not is_vm(type_) and (is_accessory(type_) or holds_nothing(type_)))


def _identifiers(attributes: Mapping[str, Any]) -> set[str]:
    return {last_part(text_at(attributes, name)) for name in ("id", "uuid", *_NAME_ATTRIBUTES)}


def _provider_ids(state: State) -> set[str]:
    values = list_at(state, "outputs", "provider_id_list", "value")
    values = values or [text_at(state, "outputs", "provider_id", "value")]
    return {last_part(value) for value in values if isinstance(value, str)} - {""}


def last_part(identifier: str) -> str:
    """Return the part of an ID by which it is compared with a provider ID, such as `123` of `hcloud://123`."""
    return identifier.rpartition("/")[2]


def _members(attributes: Mapping[str, Mapping[str, Any]], vms: set[str], prefix: str) -> dict[str, str]:
    """Return the pool's member of each resource, or "" for a shared one."""
    pattern = prefix_pattern(prefix)
    named = {address: members_named_by(address, one, pattern) for address, one in attributes.items()}
    members = {address: min(names) if len(names) == 1 else "" for address, names in named.items()}
    if not any(members[address] for address in vms):
        members |= dict.fromkeys(vms, ANY_MEMBER)
    return members


def with_other_name(refreshed: RefreshResult) -> dict[str, str]:
    """Return the found resources that have another name, and no UUID or MAC address of the stored resource.

    Some platforms reuse IDs, so such a resource may be someone else's. Each value describes the change for users.
    """
    before, after = _instances(refreshed.before), _instances(refreshed.after)
    return {
        address: f"{_shown_name(before[address])} is now {_shown_name(after[address])}"
        for address, type_ in refreshed.types.items()
        if address in after
        and _name(before[address]) != _name(after[address])
        and _serials(type_.name, before[address]).isdisjoint(_serials(type_.name, after[address]))
    }


def has_new_name_or_serial(refreshed: RefreshResult) -> bool:
    """Return whether a found resource has a name, a UUID or a MAC address that the state does not have yet.

    A check must store them. Otherwise, a new network interface and a much later rename would look like a reused ID.
    """
    before, after = _instances(refreshed.before), _instances(refreshed.after)
    return any(
        _name(before[address]) != _name(after[address])
        or _serials(type_.name, after[address]) - _serials(type_.name, before[address])
        for address, type_ in refreshed.types.items()
        if address in after
    )


def _instances(state: State) -> dict[str, object]:
    return {address: instance for address, _, instance in instances_in(state)} if state else {}


def _serials(type_: str, instance: object) -> set[str]:
    return serials_of(type_, mapping_at(instance, "attributes"))


def _name(instance: object) -> str:
    return next(filter(None, (text_at(instance, "attributes", one) for one in _NAME_ATTRIBUTES)), "")


def _shown_name(instance: object) -> str:
    paths = map(list_at, list_at(instance, "sensitive_attributes"))
    if any(not path or at(path[0], "value") in _NAME_ATTRIBUTES for path in paths):
        return "(sensitive)"
    # The redaction would no longer recognize a secret in a name that is escaped or shortened.
    return f'"{_name(instance)}"'
