"""The second plan of an apply contains each resource that a `replace_triggered_by` in it names."""

from __future__ import annotations

import json

import pytest
from tests.unit.runner.plans import JOINS, NEW, OLD, VM, Item, change, forced, plan, verdict

from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.triggers import Trigger, read_triggers

LEFT_OUT = change(VM, "update")


def block(name: str, triggers: str) -> str:
    type_, _, name = name.partition(".")
    return (
        f'resource "{type_}" "{name}" {{\n  lifecycle {{\n    replace_triggered_by = [{triggers}]\n  }}\n}}\n'
    )


def review(text: str, *items: Item) -> Review:
    guard = ApplyGuard(Keep.UNEDITED_MEMBERS, [OLD, NEW], triggers=read_triggers([text]))
    return guard.review(plan(LEFT_OUT, *items))


def test_triggers_are_read_from_both_syntaxes() -> None:
    items = '\n  a_b.c, # not x_y.z]\n  /* x_y.z, */ d_e.f[each.key].disk[0].id,\n  g_h.i["https://j"],\n'
    resource = {"hv_vm": {"node": {"lifecycle": {"replace_triggered_by": ["k_l.m[count.index]"]}}}}
    assert read_triggers([block("hv_vm.node", items), json.dumps({"resource": resource})]) == {
        "hv_vm.node": {Trigger("a_b.c", ""), Trigger("d_e.f", "each.key"), Trigger("g_h.i", '"https://j"')},
        "*": {Trigger("k_l.m", "count.index")},
    }


@pytest.mark.parametrize(
    ("trigger", "actions", "needed"),
    [
        ("hv_key.k", ("no-op", "no-op"), [OLD, NEW]),
        ("hv_key.k", ("no-op", "create"), []),
        ("hv_key.k[each.key]", ("no-op", "no-op"), [NEW]),
        (f'hv_key.k["{OLD}"]', ("no-op", "create"), [OLD]),
        ("hv_key.other", ("no-op", "no-op"), []),
    ],
)
def test_only_the_unchanged_instances_that_a_trigger_needs_are_planned(
    trigger: str, actions: tuple[str, str], needed: list[str]
) -> None:
    keys = (change(f'hv_key.k["{name}"]', action) for name, action in zip((OLD, NEW), actions, strict=True))
    found = review(block("hv_vm.node", trigger), JOINS, *keys)
    assert found.triggers == [f'hv_key.k["{name}"]' for name in needed]


def test_change_whose_trigger_is_left_out_is_left_out_too() -> None:
    text = block("hv_port.p", "hv_vm.node[each.key]") + block("hv_rule.r", "hv_port.p[each.key].id")
    added = [
        change(f'{name}["{key}"]', "create") for name in ("hv_port.p", "hv_rule.r") for key in (OLD, NEW)
    ]
    assert verdict(review(text, JOINS, *added)) == ([VM, f'hv_port.p["{OLD}"]', f'hv_rule.r["{OLD}"]'], [])


@pytest.mark.parametrize("adds_member", [False, True])
def test_replacement_of_a_new_members_trigger_cannot_be_postponed(adds_member: bool) -> None:
    found = review(block("hv_vm.node", "hv_vm.gateway"), forced("hv_vm.gateway"), *[JOINS] * adds_member)
    assert verdict(found) == (([VM], ["hv_vm.gateway"]) if adds_member else ([VM, "hv_vm.gateway"], []))


@pytest.mark.parametrize("trigger", ["hv_vm.gateway", "hv_vm.gateway[0].id", "terraform_data.route"])
def test_new_member_is_not_left_out_for_an_indexed_or_indirect_trigger(trigger: str) -> None:
    text = block("hv_vm.node", trigger) + block("terraform_data.route", "hv_vm.gateway")
    found = review(text, forced("hv_vm.gateway[0]"), change("terraform_data.route", "update"), JOINS)
    assert verdict(found) == ([VM], ["hv_vm.gateway[0]"])
