"""Finds the resources that a plan must contain because `replace_triggered_by` names them. All functions are pure.

Terraform looks each trigger up among the changes of the plan, and fails if it finds none, not even an unchanged one.
The JSON plan does not show the triggers, so they are read from the text of the configuration.

A resource whose trigger is left out of a plan is therefore left out too. The trigger of a new member's resource cannot
be left out, so its replacement needs an approval instead of being postponed.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from captf_controllers.runner.plan.resource_types import ANY_RESOURCE, INDEX, resource_bodies
from captf_controllers.runner.plan.summary import Change, Plan

_COMMENT = re.compile(r'("(?:[^"\\\n]|\\.)*")|(?:#|//)[^\n]*|/\*(?s:.*?)(?:\*/|\Z)')
_LIST = re.compile(r'\breplace_triggered_by"?\s*[=:]\s*\[((?:[^\[\]]|\[[^\[\]]*\])*)\]')
_REFERENCE = re.compile(r"(?<![\w.-])([A-Za-z_][\w-]*\.[\w-]+)(?:\[([^\[\]]*)\])?")
_OWN_KEY = ("each.key", "count.index")
_ADDRESS = re.compile(rf"((?:module\.[\w-]+(?:{INDEX.pattern})?\.)*)([^\[]+)(.*)", re.DOTALL)


class Trigger(NamedTuple):
    """One item of `replace_triggered_by`: a block such as `terraform_data.os`, and the expression of its key or ""."""

    block: str
    key: str


#: The triggers of each `<type>.<name>`, or of `ANY_RESOURCE` where a file does not show which resource has them.
Triggers = Mapping[str, Collection[Trigger]]


def read_triggers(configuration: Iterable[str]) -> Triggers:
    """Return the triggers in the texts of these configuration files."""
    found: dict[str, set[Trigger]] = defaultdict(set)
    for text in configuration:
        if "replace_triggered_by" not in text:
            continue
        for block, body in resource_bodies(_COMMENT.sub(r"\1", text)):
            for items in _LIST.findall(body):
                found[block].update(Trigger(name, key.strip()) for name, key in _REFERENCE.findall(items))
    return dict(found)


class TriggerGraph:
    """Resolves the triggers of a configuration to the instances in one plan."""

    def __init__(self, plan: Plan, triggers: Triggers) -> None:
        self._triggers = triggers
        self._changes = [one for one in plan.resources if one.is_managed and not one.deposed]
        #: The instances under their own address, and under the address of their resource.
        self._instances: dict[str, list[Change]] = {}
        for change in self._changes if triggers else ():
            module, block, _ = _split(change.name)
            for address in {change.name, module + block}:
                self._instances.setdefault(address, []).append(change)

    def needed_by_creations(self) -> set[str]:
        """Return the instances that are triggers of a resource which the plan creates, or triggers of these."""
        seen: set[str] = set()
        pending = [one for one in self._changes if not one.exists]
        while pending:
            for address in {address for address, _ in self._named_by(pending.pop())} - seen:
                seen.add(address)
                pending += self._instances[address]
        return {one.name for address in seen for one in self._instances[address]}

    def unplannable(self, omitted: Collection[str]) -> list[Change]:
        """Return the changes that must be left out too, because all instances of one of their triggers are."""
        left_out = set(omitted)
        remaining = {change.name: change for change in self._planned(omitted) if not change.imported}
        found: list[Change] = []
        while names := self._lacking_a_trigger(remaining.values(), left_out):
            found += map(remaining.pop, names)
            left_out.update(names)
        return found

    def unchanged_triggers(self, omitted: Collection[str]) -> list[str]:
        """Return the addresses of the unchanged instances that a plan without the omitted changes needs."""
        found: set[str] = set()
        seen: set[tuple[str, bool]] = set()
        pending = list(self._planned(omitted))
        while pending:
            for address, needs_all in set(self._named_by(pending.pop())) - seen:
                seen.add((address, needs_all))
                instances = [one for one in self._instances[address] if one.name not in omitted]
                if needs_all or all(one.noop for one in instances):
                    needed = [one for one in instances if one.noop]
                    found.update(one.name for one in needed)
                    pending += needed
        return sorted(found)

    def _lacking_a_trigger(self, changes: Iterable[Change], left_out: Collection[str]) -> list[str]:
        """Return the names of the changes that have a trigger whose instances are all left out."""
        absent = {
            address
            for address, instances in self._instances.items()
            if all(one.name in left_out for one in instances)
        }
        return [one.name for one in changes if any(address in absent for address, _ in self._named_by(one))]

    def _planned(self, omitted: Collection[str]) -> Iterator[Change]:
        """Yield the remaining changes for which Terraform evaluates the triggers."""
        for change in self._changes:
            if (change.imported or not change.noop) and not change.is_removal and change.name not in omitted:
                yield change

    def _named_by(self, change: Change) -> Iterator[tuple[str, bool]]:
        """Yield the address of each trigger of an instance, and whether it may mean any one of several instances."""
        module, block, key = _split(change.name)
        for trigger in (*self._triggers.get(block, ()), *self._triggers.get(ANY_RESOURCE, ())):
            has_own_key = trigger.key in _OWN_KEY
            address = module + trigger.block + (key if has_own_key else "")
            if address in self._instances and trigger.block != block:
                yield address, bool(trigger.key) and not has_own_key


def _split(address: str) -> tuple[str, str, str]:
    """Return the module instance with its final dot, the block and the key of a resource instance."""
    found = _ADDRESS.fullmatch(address)
    return (found[1], found[2], found[3]) if found else ("", address, "")
