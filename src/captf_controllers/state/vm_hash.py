"""Identifies the VM in a state, so that the controller notices two machines that have the same one. No I/O.

A provider ID cannot show that, because most modules derive it from the machine's name. Two hosts may each have a
VM with the same ID, so the serials count too. The name does not, because the other machine may have changed it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

import msgspec

from captf_controllers.json_paths import at, list_at, members, text_at
from captf_controllers.runner.plan.provider_table import is_inventory_record, is_vm, may_be_vm, serials_of
from captf_controllers.runner.state.sensitive_attributes import marked_texts

_HASH_LENGTH: Final = 32
#: The size of the largest resource that is decoded. A VM has at most a few copies of its user data.
_MAX_RESOURCE_BYTES: Final = 512 * 1024


def hash_vm(resources: Iterable[tuple[str, msgspec.Raw]]) -> str:
    """Return a hash of the first VM's type, ID and serials.

    The result is "" if there is no VM, or if one of these values is sensitive, because a hash would confirm a guess.

    Args:
        resources: the type of each managed resource, and the JSON list of its instances.
    """
    for type_, instances in resources:
        if (is_vm(type_) or may_be_vm(type_)) and not is_inventory_record(type_):
            return _hash_instance(type_, _first_instance(instances))
    return ""


def _first_instance(instances: msgspec.Raw) -> object:
    if len(instances) > _MAX_RESOURCE_BYTES:
        return None
    try:
        return members(msgspec.json.decode(instances)).get(0)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None


def _hash_instance(type_: str, instance: object) -> str:
    attributes = members(at(instance, "attributes"))
    # The `id` of a domain in libvirt's provider 0.9 changes with each boot.
    id_ = text_at(attributes, "uuid") or text_at(attributes, "id")
    serials = sorted(serials_of(type_, attributes))
    values = [id_, *serials]
    sensitive = {text.lower() for text in marked_texts(attributes, list_at(instance, "sensitive_attributes"))}
    if not id_ or any(value.lower() in sensitive for value in values):
        return ""
    return sha256(json.dumps([type_, *values]).encode()).hexdigest()[:_HASH_LENGTH]
