"""Finds the resources of a plan that belong to each member of a pool. All functions are pure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from captf_controllers.json_paths import list_at, text_at
from captf_controllers.runner.plan.provider_table import holds_nothing, is_accessory, is_group
from captf_controllers.runner.plan.resource_types import INDEX, is_state_only, without_keys
from captf_controllers.runner.plan.summary import Change, Plan

#: The end of a name from `api.names.new_member_name`. It has no vowel, so `workers-cache` is no member of `workers`.
_SUFFIX = "-[bcdfghjklmnpqrstvwxz2456789]{5}(?![a-z0-9])"
#: A longer value is no name. It may be user data that lists other members.
_MAX_NAME_LENGTH = 253


@dataclass(frozen=True, slots=True)
class Member:
    """The planned changes of one member's resources, including those without an effect.

    Attributes:
        instances: the changes of the resources that may run its Node. These are its VMs or, if it has no resource
            that is recognized as one, all resources of an unknown type.
    """

    changes: list[Change]
    instances: list[Change]

    @property
    def is_running(self) -> bool:
        """Whether the member may have a Node. It has none if the plan is about to create its instance."""
        return not self.instances or any(one.exists and not one.tainted for one in self.instances)

    @property
    def loses_instance(self) -> bool:
        """Whether the module no longer has the address of an instance, as after the renaming of its block."""
        return any(one.is_removal and not one.deposed for one in self.instances)


def members_of(plan: Plan, names: Collection[str] | None) -> list[Member]:
    """Return the members that the pool keeps. `names` are the keys of `captf_members`, or None without Machines."""
    ids = provider_ids(plan, "provider_id_list")
    changes = [change for change in plan.resources if change.is_managed]
    groups = _by_key(changes, ids) if names is None else _by_name(changes, names)
    return [Member(group, _instances(group, ids)) for group in groups.values()]


def _instances(changes: list[Change], ids: Collection[str]) -> list[Change]:
    vms = [change for change in changes if is_instance(change, ids)]
    return vms or [change for change in changes if _has_unknown_type(change)]


def _has_unknown_type(change: Change) -> bool:
    is_known = (
        change.is_job_file or is_accessory(change.type) or holds_nothing(change.type, change.block_name)
    )
    return not (is_known or is_state_only(change.name))


def _by_name(changes: list[Change], names: Collection[str]) -> Mapping[str, list[Change]]:
    """Group the resources of a pool with Machines. With `count`, only a name or a tag shows the member."""
    pattern = member_pattern(names)
    groups = defaultdict(list)
    for change in changes:
        found = names_in(change, "before", pattern)
        # If another member takes over an index, the resource belongs to neither of them.
        if len(found) == 1 and found == names_in(change, "after", pattern) and (name := found.pop()) in names:
            groups[name].append(change)
    return groups


def _by_key(changes: list[Change], ids: Collection[str]) -> Mapping[str, list[Change]]:
    """Group the resources of a pool without Machines. A member's blocks have the same keys as a block of VMs."""
    blocks: dict[str, list[tuple[str, Change]]] = defaultdict(list)
    for change in changes:
        if key := INDEX.search(change.name):
            blocks[without_keys(change.name)].append((key[0], change))
    keys = {name: _key_sets(block) for name, block in blocks.items()}
    vm_blocks = {
        without_keys(one.name) for one in changes if INDEX.search(one.name) and is_instance(one, ids)
    }
    of_vms = {key_set for name in vm_blocks for key_set in keys[name]}
    groups = defaultdict(list)
    for name, block in blocks.items():
        if keys[name] & of_vms:
            for index, change in block:
                groups[index].append(change)
    return groups


def _key_sets(block: list[tuple[str, Change]]) -> set[frozenset[str]]:
    """Return all keys of a block, and those that remain. A removed member's resource has no change if it is gone."""
    remaining = frozenset(key for key, change in block if not change.is_removal)
    return {frozenset(key for key, _ in block), remaining} - {frozenset()}


def member_pattern(names: Collection[str]) -> re.Pattern[str]:
    """Return a pattern that matches the name of each member of the pool, also of a removed one."""
    return prefix_pattern(next(iter(names), "").rpartition("-")[0])


def prefix_pattern(prefix: str) -> re.Pattern[str]:
    """Return `member_pattern` for the part of a member's name that precedes its last hyphen."""
    return re.compile(re.escape(prefix) + _SUFFIX)


def names_in(change: Change, side: str, pattern: re.Pattern[str]) -> set[str]:
    """Return the members that a resource names `before` or `after` a change."""
    return members_named_by(change.name, change.details.get(side), pattern)


def members_named_by(address: str, attributes: object, pattern: re.Pattern[str]) -> set[str]:
    """Return the members that a resource's address names or, with `count`, its attributes."""
    if (found := pattern.findall(address)) or not INDEX.search(address):
        return set(found)
    return {name for text in _short_texts(attributes) for name in pattern.findall(text)}


def _short_texts(attributes: object) -> Iterator[str]:
    """Yield the values that may be the name of a VM: its short strings, and those in a map such as `tags`."""
    for attribute in attributes.values() if isinstance(attributes, dict) else ():
        values = attribute.values() if isinstance(attribute, dict) else (attribute,)
        yield from (value for value in values if isinstance(value, str) and len(value) <= _MAX_NAME_LENGTH)


def provider_ids(plan: Plan, output: str) -> set[str]:
    """Return the last part of each provider ID that an output has before the plan, such as `123` of `hcloud://123`."""
    path = ("output_changes", output, "before")
    values = list_at(plan.document, *path) or [text_at(plan.document, *path)]
    return {value.rpartition("/")[2] for value in values if isinstance(value, str)} - {""}


def is_named_by(change: Change, ids: Collection[str]) -> bool:
    """Return whether one of the `provider_ids` is the ID, the UUID or the name of an existing resource."""
    values = (text_at(change.details, "before", attribute) for attribute in ("id", "uuid", "name"))
    return any(value.rpartition("/")[2] in ids for value in values)


def is_instance(change: Change, ids: Collection[str]) -> bool:
    """Return whether a resource is one VM, according to its type or to the pool's provider IDs."""
    if is_group(change.type) or holds_nothing(change.type):
        return False
    return change.has_vm_type or (_has_unknown_type(change) and is_named_by(change, ids))
