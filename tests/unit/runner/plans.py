"""Builds plans in Terraform's JSON format for the members of a pool, and asks the guard of applies about them."""

from __future__ import annotations

import json
from typing import Any

from captf_controllers.runner.plan.apply_guard import Review
from captf_controllers.runner.plan.summary import Plan, parse_plan

OLD, NEW, REMOVED = "workers-bbbbb", "workers-ccccc", "workers-ddddd"
VM, DISK, BOX = (f'{block}["{OLD}"]' for block in ("hv_vm.node", "hv_disk.data", "acme_box.node"))
REPLACE = "delete,create"

Item = dict[str, Any]


def change(address: str, actions: str, reason: str = "", **details: Any) -> Item:
    return {
        "address": address,
        "type": address.partition(".")[0],
        "action_reason": reason,
        "change": {"actions": actions.split(","), **details},
    }


def forced(address: str, value: str = "new", **details: Any) -> Item:
    """Return a replacement that the argument `content` forces."""
    return change(address, REPLACE, replace_paths=[["content"]], after={"content": value}, **details)


def plan(*items: Item) -> Plan:
    outputs = {"provider_id_list": {"actions": ["no-op"], "before": ["hv://100"], "after": ["hv://100"]}}
    document = {"format_version": "1.2", "resource_changes": items, "output_changes": outputs}
    return parse_plan(json.dumps(document).encode())


def verdict(found: Review) -> tuple[list[str], list[str]]:
    return [one.name for one in found.omitted], [one.name for one in found.ended]


JOINS = change(f'hv_vm.node["{NEW}"]', "create")
