"""The second plan of an apply contains each resource that a `replace_triggered_by` in it names."""

from __future__ import annotations

import json

import pytest
from tests.unit.runner.plans import JOINS, NEW, OLD, VM, Item, change, forced, plan, verdict

from captf_controllers.runner.plan import triggers
from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.triggers import Trigger, TriggerGraph, read_triggers

LEFT_OUT = change(VM, "update")


def block(name: str, items: str) -> str:
    type_, _, name = name.partition(".")
    return f'resource "{type_}" "{name}" {{\n  lifecycle {{\n    replace_triggered_by = [{items}]\n  }}\n}}\n'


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


def test_file_without_triggers_is_not_scanned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(triggers, "resource_bodies")
    assert read_triggers(['resource "hv_vm" "node" {}']) == {}


KEY = change("hv_key.k[0]", "no-op")


def graph(*items: Item, key: str = "") -> TriggerGraph:
    """Return the graph of a JSON configuration, in which any resource may have the trigger `hv_key.k`."""
    return TriggerGraph(plan(*items), {"*": [Trigger("hv_key.k", key)]})


@pytest.mark.parametrize(
    ("item", "is_evaluated"),
    [
        (change("hv_net.main", "update"), True),
        (change("hv_net.main", "no-op", importing={"id": "1"}), True),
        (change("hv_net.main", "no-op"), False),
        (change("hv_net.main", "delete"), False),
        (change("hv_net.main", "read"), False),
    ],
)
def test_trigger_is_needed_only_if_terraform_evaluates_it(item: Item, is_evaluated: bool) -> None:
    assert graph(item, KEY).unchanged_triggers([]) == ["hv_key.k[0]"] * is_evaluated


def test_instance_that_is_deposed_or_left_out_does_not_satisfy_a_trigger() -> None:
    update = change("hv_net.main", "update")
    deposed = change("hv_key.k[0]", "delete") | {"deposed": "abc"}
    other = change("hv_key.k[1]", "update")
    assert graph(update, KEY, deposed).unchanged_triggers([]) == ["hv_key.k[0]"]
    assert graph(update, KEY, other).unchanged_triggers(["hv_key.k[1]"]) == ["hv_key.k[0]"]
    assert graph(update, KEY, other, key="count.index").unchanged_triggers([]) == []


def test_import_is_never_left_out() -> None:
    imported = change("hv_net.main", "update", importing={"id": "1"})
    assert graph(imported, change("hv_key.k", "update")).unplannable(["hv_key.k"]) == []


def test_resource_is_not_its_own_trigger() -> None:
    assert graph(change("hv_key.k", "create")).needed_by_creations() == set()


def test_trigger_that_is_not_in_the_plan_leaves_nothing_out() -> None:
    found = graph(change("hv_net.main", "create"))
    assert (found.needed_by_creations(), found.unplannable([])) == (set(), [])
