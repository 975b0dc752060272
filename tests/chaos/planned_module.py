"""A module of any shape, its state, and the plan that Terraform makes for both. No API server takes part.

A plan has the fields of `terraform show -json` that the guard of applies reads.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from captf_controllers.runner.plan.summary import Plan, parse_plan

#: What the end of a resource loses. A seed is only needed by a VM that has booted from it.
Content = Literal["node", "data", "seed", "nothing"]
#: The instances of a block: one, one for each member by its name or its index, one for each member but the first,
#: one for each zone that has a member, or one for each result of a lookup.
Repetition = Literal["single", "name", "index", "followers", "zone", "lookup"]
_OF_MEMBERS = "name", "index", "followers"


class Block(NamedTuple):
    """A resource block.

    Attributes:
        arguments: those of `name`, `tags`, `user_data`, `image`, `peers`, `attached_to` and `trigger` that it sets.
            `trigger` stands for `replace_triggered_by`.
        updatable: the arguments that its provider changes in place.
    """

    address: str
    content: Content
    repetition: Repetition
    arguments: tuple[str, ...] = ()
    updatable: tuple[str, ...] = ()


class Resource(NamedTuple):
    """An instance of a block. `member` is "" if the members share it."""

    block: Block
    member: str
    values: dict[str, Any]
    id: str = ""
    is_tainted: bool = False


@dataclass(frozen=True)
class Configuration:
    """A module with its inputs, and with the results of its data sources."""

    blocks: tuple[Block, ...]
    members: tuple[str, ...]
    token: str = "#cloud-config 0"
    image: str = "image 0"
    trigger: str = "trigger 0"
    lookup: tuple[str, ...] = ("a", "b", "c")

    def resources(self) -> dict[str, Resource]:
        return {
            block.address + key: Resource(block, member, self._values(block, member))
            for block in self.blocks
            for key, member in self._instances(block)
        }

    def _instances(self, block: Block) -> Iterator[tuple[str, str]]:
        if block.repetition == "single":
            yield "", ""
        elif block.repetition in _OF_MEMBERS:
            for index, name in enumerate(self.members):
                if index > 0 or block.repetition != "followers":
                    yield f"[{index}]" if block.repetition == "index" else f'["{name}"]', name
        else:
            keys = self.lookup if block.repetition == "lookup" else {name[-1] for name in self.members}
            yield from ((f'["{key}"]', "") for key in sorted(keys))

    def _values(self, block: Block, member: str) -> dict[str, Any]:
        values = {
            "name": member,
            "tags": {"Name": member},
            "user_data": self.token,
            "image": self.image,
            "peers": "#" * 300 + " ".join(self.members),
            "attached_to": self.members[0],
            "trigger": self.trigger,
        }
        return {name: values[name] for name in block.arguments}


@dataclass
class Workspace:
    """The resources that exist, by address.

    Attributes:
        reports_ids: whether the provider IDs of the module end with the IDs of its resources.
    """

    reports_ids: bool
    state: dict[str, Resource] = field(default_factory=dict)
    _ids: Iterator[int] = field(default_factory=itertools.count)

    def plan(self, configuration: Configuration) -> Plan:
        wanted = configuration.resources()
        blocks = {block.address for block in configuration.blocks}
        changes = [
            _planned(address, self.state.get(address), wanted.get(address), blocks)
            for address in sorted(self.state.keys() | wanted.keys())
        ]
        nodes = (one for one in self.state.values() if one.block.content == "node")
        ids = [f"hv://{one.id}" for one in nodes] if self.reports_ids else []
        outputs = {"provider_id_list": {"actions": ["no-op"], "before": ids, "after": ids}}
        document = {"format_version": "1.2", "resource_changes": changes, "output_changes": outputs}
        return parse_plan(json.dumps(document).encode())

    def apply(self, plan: Plan, configuration: Configuration) -> None:
        wanted = configuration.resources()
        for change in plan.resources:
            if "create" in change.actions:
                self.state[change.name] = wanted[change.name]._replace(id=f"id-{next(self._ids)}")
            elif change.actions == ("update",):
                self.state[change.name] = self.state[change.name]._replace(values=wanted[change.name].values)
            elif change.actions == ("delete",):
                del self.state[change.name]


def _planned(address: str, old: Resource | None, new: Resource | None, blocks: set[str]) -> dict[str, Any]:
    change: dict[str, Any] = {"before": old and old.values | {"id": old.id}, "after": new and new.values}
    reason = ""
    if old is None:
        actions = ["create"]
    elif new is None:
        actions = ["delete"]
        reason = _reason_of_deletion(old.block, blocks)
    else:
        changed = {name for name in new.values if new.values[name] != old.values[name]}
        change["replace_paths"] = [[name] for name in sorted(changed - {*new.block.updatable, "trigger"})]
        if old.is_tainted or "trigger" in changed:
            reason = "replace_because_tainted" if old.is_tainted else "replace_by_triggers"
        if reason or change["replace_paths"]:
            actions = ["delete", "create"]
        else:
            actions = ["update" if changed else "no-op"]
            change["after"] = new.values | {"id": old.id}
    type_ = address.partition(".")[0]
    return {
        "address": address,
        "type": type_,
        "action_reason": reason,
        "change": change | {"actions": actions},
    }


def _reason_of_deletion(block: Block, blocks: set[str]) -> str:
    if block.address not in blocks:
        return "delete_because_no_resource_config"
    return "delete_because_count_index" if block.repetition == "index" else "delete_because_each_key"
