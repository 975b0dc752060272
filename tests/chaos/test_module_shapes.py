"""No apply ends or restarts anything in use without an approval, whatever shape the module has.

The other simulations have one module. Here each sequence draws modules, and lets the real guard review their plans.
The checks know what each resource holds, which the guard can only guess from the plan. No user approves anything.
"""

from __future__ import annotations

import base64
import random
from dataclasses import replace
from typing import Literal, get_args

import pytest
from tests.chaos.planned_module import Block, Configuration, Resource, Workspace
from tests.chaos.profile import chaos_profile

from captf_controllers.runner.plan.apply_guard import ApplyGuard
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.second_plan import unexpected_changes
from captf_controllers.runner.plan.summary import Change, Plan

Kind = Literal["machine", "pool with Machines", "pool without Machines"]
MODULES_PER_SEQUENCE = 75
APPLIES_PER_MODULE = 10

VM_BLOCKS = "hv_vm.node", "hv_vm.cloud_init", "hv_network_instance.node", "acme_box.node"
SHARED_BLOCKS = [
    Block("hv_vm.gateway", "data", "single", ("user_data",)),
    Block("hv_vm.router", "data", "single", ("user_data", "image"), ("user_data", "image")),
    Block("hv_placement.zone", "nothing", "zone"),
    Block("hv_disk.shared", "data", "single", ("user_data",)),
    Block("hv_disk.of_leader", "data", "single", ("attached_to",)),
    Block("hv_disk.attached", "data", "lookup", ("attached_to",)),
    Block("hv_disk.of_team", "data", "lookup", ("image",)),
    Block("acme_group.spot", "data", "single", ("user_data",)),
    Block("acme_database.main", "data", "single", ("image",)),
    Block("acme_database.cache", "data", "single", ("trigger",)),
    Block("acme_object.join", "nothing", "single", ("user_data",)),
]


def draw_blocks(chance: random.Random, kind: Kind, *, reports_ids: bool) -> list[Block]:
    """Return a module whose plans can show what its resources are. A shared one of an unknown type cannot always."""
    repetition = chance.choice(["name", "index"])
    label = chance.choice([(), ("name",), ("tags",), ("name", "peers")])
    address = chance.choice(VM_BLOCKS)
    if kind == "pool with Machines":
        shows_member = repetition == "name" or bool(label)
    else:
        shows_member = reports_ids or address != "acme_box.node"
    # No guard can keep an update from a VM that it cannot assign to a member.
    updatable = chance.choice([(), ("user_data",), ("user_data", "image")]) if shows_member else ()
    if address == "acme_box.node":
        updatable = updatable[:1]  # Nor does a plan show that an unknown type is reinstalled.
    arguments = (*label, *chance.sample(["user_data", "image"], chance.randint(0, 2)))
    vm = Block(address, "node", repetition, arguments, (*updatable, "peers") if shows_member else ())
    data = Block("hv_disk.data", "data", repetition, (*label[:1], *chance.sample(["image", "trigger"], 1)))
    others = [
        data,
        Block("hv_disk.replica", "data", "followers"),
        Block("hv_disk.scratch", "data", "index"),
        Block("hv_disk.seed", "seed", "name" if kind == "pool with Machines" else repetition, ("user_data",)),
        Block("acme_object.seed", "seed", repetition, (*label[:1], "user_data")),
        *SHARED_BLOCKS,
    ]
    if kind == "pool with Machines":  # Without Machines, each VM with a key looks like a member.
        others.append(Block("hv_vm.zone_gateway", "data", "zone"))
    if kind == "machine":
        others.append(Block("acme_database.state", "data", "single", ("user_data",)))
    elif reports_ids:
        others.append(Block("acme_box.head", "node", "single", ("user_data",)))
    if kind != "machine" and chance.random() < 0.15:
        return [Block("acme_cluster.nodes", "data", "single", ("user_data",)), chance.choice(others[:2])]
    if chance.random() < 0.2:
        return [vm, chance.choice([block for block in others if block.content == "seed"])]
    return [vm, *chance.sample(others, chance.randint(1, 2))]


class Sequence:
    """The applies of one object."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.kind: Kind = chance.choice(get_args(Kind))
        self.workspace = Workspace(reports_ids=chance.random() < 0.5)
        blocks = draw_blocks(chance, self.kind, reports_ids=self.workspace.reports_ids)
        members: list[str] = []
        for _ in range(1 if self.kind == "machine" else 3):
            members.append(self._new_name(members))
        self.applied = Configuration(tuple(blocks), tuple(members))
        self.workspace.apply(self.workspace.plan(self.applied), self.applied)
        print(self.kind, *blocks, sep="\n  ")

    def _new_name(self, members: list[str]) -> str:
        """Return an unused name, because the checks identify members by name. Its last letter is its zone."""
        while True:
            name = "workers-" + "".join(self.chance.choices("bcdfghjklm", k=4)) + self.chance.choice("xz")
            if name not in members:
                return name

    def play(self) -> None:
        """Apply a random request after a random change of the surroundings. The user withdraws a blocked one."""
        is_edit = self.chance.random() < 0.3
        wanted = self._change_members(self.applied)
        is_scale_in = len(wanted.members) < len(self.applied.members)
        if is_edit:
            wanted = self._edit(wanted)
        # The request for a scale-in also covers the keys that a lookup has lost at the same time.
        wanted = self._change_surroundings(wanted, may_lose_keys=not is_scale_in)
        keep = self._keep(is_edit=is_edit, is_scale_in=is_scale_in)
        members = wanted.members if keep.has_machines else ()
        # A pool without bootstrap data has an empty input.
        token = self.chance.choice([wanted.token] * 9 + [""])
        guard = ApplyGuard(keep, members, base64.b64encode(token.encode()).decode())
        review = guard.review(plan := self.workspace.plan(wanted))
        print(keep, wanted.members, *(change for change in plan.resources if not change.noop))
        if review.ended:
            return
        if review.omitted:
            for change in review.omitted:
                is_node = self._before(change) and self._before(change).block.content == "node"
                assert not (is_node and change.is_removal), f"the outputs no longer list {change.name}"
            wanted, plan = self._plan_again(wanted, {change.name for change in review.omitted})
            if unexpected_changes(review, plan, guard.review(plan)):
                return
        for change in plan.resources:
            self._check(change, wanted, may_restart=keep in (Keep.ALL, Keep.EDITED))
        self.workspace.apply(plan, wanted)
        self.applied = wanted

    def _keep(self, *, is_edit: bool, is_scale_in: bool) -> Keep:
        if self.kind == "machine":
            return Keep.ALL
        if self.kind == "pool with Machines":
            return Keep.MEMBERS if is_edit else Keep.UNEDITED_MEMBERS
        if is_edit:
            return Keep.EDITED
        return Keep.REMAINING if is_scale_in else Keep.EXISTING

    # Events

    def _change_members(self, current: Configuration) -> Configuration:
        members = [*current.members]
        step = 0 if self.kind == "machine" else self.chance.choice([-1, 0, 1])
        if step > 0:
            members.append(self._new_name(members))
        elif step < 0 and len(members) > 1:
            members.pop(self.chance.randrange(len(members)) if self.kind == "pool with Machines" else -1)
        return replace(current, members=tuple(members))

    def _edit(self, current: Configuration) -> Configuration:
        """Rename a block, remove one, or remove a key from a list."""
        block = self.chance.choice(current.blocks)
        others = tuple(other for other in current.blocks if other != block)
        if block.repetition == "lookup":
            return replace(current, lookup=current.lookup[:-1]) if block.arguments == ("image",) else current
        if block.content == "node" or not others:
            return replace(current, blocks=(*others, block._replace(address=f"{block.address}_2")))
        return replace(current, blocks=others)

    def _change_surroundings(self, current: Configuration, *, may_lose_keys: bool) -> Configuration:
        number = self.chance.randrange(10**9)
        state = self.workspace.state
        vms = [address for address, one in state.items() if one.block.content == "node" and one.member]
        match self.chance.choice(["token", "token", "image", "trigger", "lookup", "taint", "loss", "none"]):
            case "token":
                return replace(current, token=f"#cloud-config {number}")
            case "image":
                return replace(current, image=f"image {number}")
            case "trigger":
                return replace(current, trigger=f"trigger {number}")
            case "lookup" if may_lose_keys:
                return replace(current, lookup=current.lookup[:-1])
            case "taint" if vms:
                address = self.chance.choice(vms)
                state[address] = state[address]._replace(is_tainted=True)
            case "loss" if vms:
                del state[self.chance.choice(vms)]
        return current

    def _plan_again(self, wanted: Configuration, omitted: set[str]) -> tuple[Configuration, Plan]:
        """Make the second plan. Sometimes a lookup finds a newer image, or Terraform disregards the targets."""
        if self.chance.random() < 0.3:
            wanted = replace(wanted, image=f"{wanted.image}.1")
        plan = self.workspace.plan(wanted)
        if self.chance.random() < 0.2:
            return wanted, plan
        return wanted, replace(
            plan, resources=tuple(one for one in plan.resources if one.name not in omitted)
        )

    # The invariant

    def _before(self, change: Change) -> Resource | None:
        return self.workspace.state.get(change.name)

    def _check(self, change: Change, wanted: Configuration, *, may_restart: bool) -> None:
        resource = self._before(change)
        if resource is None or change.noop or not self._is_in_use(resource, wanted):
            return
        assert change.actions == ("update",), f"the apply ends {change.name}, which is in use"
        is_reinstalled = resource.values.get("image") != change.details["after"].get("image")
        assert not is_reinstalled, f"the apply reinstalls {change.name}, which is in use"
        assert may_restart or resource.block.content != "node", f"the apply restarts {change.name}"

    def _is_in_use(self, resource: Resource, wanted: Configuration) -> bool:
        if resource.block.content == "nothing" or resource.member not in ("", *wanted.members):
            return False
        if resource.block.content == "seed":
            others = (one for one in self.workspace.state.values() if one.member == resource.member)
            return any(one.block.content == "node" and not one.is_tainted for one in others)
        # A machine's VM may have joined etcd although its creation has failed.
        return not resource.is_tainted or self.kind == "machine"


@pytest.mark.parametrize("seed", range(chaos_profile(16).max_examples))
def test_random_modules_lose_nothing_in_use(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(MODULES_PER_SEQUENCE):
        sequence = Sequence(chance)
        for _ in range(APPLIES_PER_MODULE):
            sequence.play()
