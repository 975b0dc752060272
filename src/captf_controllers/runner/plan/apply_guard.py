"""Decides what an apply of a machine or pool leaves out, and what needs an approval. All functions are pure.

A running member of a pool keeps the values with which it was created, because an update can restart or reinstall its
VM, or detach a volume. Anything else that the plan would end needs an approval that lists it.

A member's resources have its name in their `for_each` key. In a pool without Machines, they have the key or index of a
VM. When a pool with Machines only adds or removes members, the replacement of a shared resource is postponed too, for
example if a gateway VM would get a newer OS image. A change that is left out invokes no `action`.
"""

from __future__ import annotations

import base64
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.runner.plan.ended_vms import Keep, ended_vms
from captf_controllers.runner.plan.members import (
    Member,
    is_named_by,
    member_pattern,
    members_of,
    names_in,
    provider_ids,
)
from captf_controllers.runner.plan.provider_table import holds_nothing, is_group, is_storage
from captf_controllers.runner.plan.resource_types import is_state_only, without_keys
from captf_controllers.runner.plan.summary import Change, Plan, normalise_marker
from captf_controllers.runner.plan.triggers import TriggerGraph, Triggers


@dataclass(frozen=True, slots=True)
class Review:
    """The verdict on a plan.

    Attributes:
        plan: the plan to apply, in which the omitted changes have no effect.
        omitted: the changes that the apply leaves out.
        ended: the changes that need an approval, because they end a resource that may be in use.
        triggers: the unchanged instances that a plan without the omitted changes must contain. See `plan.triggers`.
        left_out: the addresses of the members that the apply does not even read, because they miss a resource.
    """

    plan: Plan
    omitted: Sequence[Change]
    ended: Sequence[Change]
    triggers: Sequence[str] = ()
    left_out: Collection[str] = ()

    @property
    def needs_second_plan(self) -> bool:
        return bool(self.omitted or self.left_out)


@dataclass(frozen=True, slots=True)
class ApplyGuard:
    """The facts by which the plans of one Job are judged.

    Attributes:
        members: the keys of the input `captf_members`.
        bootstrap_data: the input of that name, in base64.
        destroyers: the blocks with a provisioner that runs when they are destroyed.
        triggers: the items of each `replace_triggered_by` in the module.
    """

    keep: Keep
    members: Collection[str] = ()
    bootstrap_data: str = field(default="", repr=False)
    destroyers: Collection[str] = ()
    triggers: Triggers = field(default_factory=dict)

    def review_without(self, plan: Plan, members: Collection[str]) -> Review:
        """Review a plan in which some members, whose names are in their addresses, have no changes."""
        pattern = member_pattern(members)
        drifted = (text_at(one, "address") for one in list_at(plan.document, "resource_drift"))
        addresses = {*drifted, *(change.name for change in plan.resources if change.can_be_target)}
        left_out = {one for one in addresses if any(name in members for name in pattern.findall(one))}
        resources = (
            replace(one, actions=("no-op",)) if one.name in left_out else one for one in plan.resources
        )
        review = self.review(replace(plan, resources=tuple(resources)))
        triggers = TriggerGraph(plan, self.triggers).unchanged_triggers(
            left_out | {one.name for one in review.omitted}
        )
        return replace(review, triggers=triggers, left_out=left_out)

    def review(self, plan: Plan) -> Review:
        ended = ended_vms(plan, self.keep, self.members, self.destroyers)
        if not self.keep.is_pool:
            return Review(plan, (), ended)
        members = members_of(plan, self.members if self.keep.has_machines else None)
        carriers = _keys(self._carriers(plan, ended, members))
        ended = [change for change in ended if change.key not in carriers]
        # After `captf state push`, the plan shows what the user's own state would undergo.
        if not self.keep.leaves_members_out or plan.is_pushed:
            return Review(plan, (), ended)
        guarded = _keys(ended)
        omitted = [change for member in members for change in self._changes_to_omit(member, guarded)]
        graph = TriggerGraph(plan, self.triggers)
        if self.keep is Keep.UNEDITED_MEMBERS:
            # No plan can create a new member without its triggers.
            needed = graph.needed_by_creations()
            omitted += (one for one in self._shared_replacements(plan, ended) if one.name not in needed)
        omitted += graph.unplannable({change.name for change in omitted})
        names = {change.name for change in omitted}
        resources = (replace(one, actions=("no-op",)) if one.name in names else one for one in plan.resources)
        remaining = [change for change in ended if change.name not in names]
        triggers = graph.unchanged_triggers(names)
        return Review(replace(plan, resources=tuple(resources)), omitted, remaining, triggers)

    def _changes_to_omit(self, member: Member, guarded: Collection[tuple[str, str]]) -> list[Change]:
        changes = [one for one in member.changes if not (one.noop or one.tainted or one.deposed)]
        ending = [one for one in changes if one.key in guarded]
        replacements = [one for one in changes if one.is_replacement]
        updates = [one for one in changes if one.actions == ("update",)]
        # An import cannot be left out. Neither can the removal of an instance: the outputs would no longer list it.
        if any(one.imported for one in member.changes) or member.loses_instance:
            return []
        if not member.is_running:
            return [one for one in ending if one.is_replacement]
        if self.keep.has_machines and any(one.is_removal for one in ending):
            return changes  # A member that keeps a resource does not get its successor either.
        if ending or replacements or any(map(_may_disturb, updates)):
            # A creation may finish a failed apply.
            return [one for one in changes if one.is_replacement or one.actions == ("update",)]
        return []

    def _shared_replacements(self, plan: Plan, ended: Sequence[Change]) -> list[Change]:
        """Return the replacements of shared resources that can wait, so that they do not stop a change of members."""
        pattern = member_pattern(self.members)
        sizes = Counter(without_keys(change.name) for change in plan.resources)
        return [
            change
            for change in ended
            if sizes[without_keys(change.name)] == 1
            and not names_in(change, "before", pattern)
            and _can_wait(change)
        ]

    def _carriers(self, plan: Plan, ended: Sequence[Change], members: Sequence[Member]) -> Iterator[Change]:
        """Yield the resources that are replaced only to hand new bootstrap data to instances that do not exist yet."""
        forms = self._bootstrap_forms()
        carriers = [change for change in ended if not change.has_vm_type and _is_forced_by(change, forms)]
        of_members = _keys(change for member in members for change in member.changes)
        unused = _keys(change for member in members if not member.is_running for change in member.changes)
        # Otherwise a shared resource of an unknown type may be the one that runs the members.
        known = [member for member in members if member.instances]
        knows_members = len(known) == len(self.members) if self.keep.has_machines else bool(known)
        ids = provider_ids(plan, "provider_id") | provider_ids(plan, "provider_id_list")
        for change in carriers:
            may_be_in_use = is_group(change.type) or is_storage(change.type) or is_named_by(change, ids)
            is_shared = knows_members and change.key not in of_members
            if change.key in unused or (is_shared and not may_be_in_use):
                yield change

    def _bootstrap_forms(self) -> list[str]:
        forms = [self.bootstrap_data]
        with suppress(ValueError):
            forms.append(base64.b64decode(self.bootstrap_data).decode())
        return [form for form in forms if form]


def _keys(changes: Iterable[Change]) -> set[tuple[str, str]]:
    return {change.key for change in changes}


def _may_disturb(update: Change) -> bool:
    """Return whether an update may affect a running member. Some platforms stop a VM to change its disk or its port."""
    return update.has_vm_type or not (
        holds_nothing(update.type, update.block_name) or is_state_only(update.name)
    )


def _is_forced_by(change: Change, forms: Sequence[str]) -> bool:
    """Return whether each argument that forces a replacement gets a value that contains one of these texts."""
    values = [text_at(change.details, "after", name) for name in change.forcing_arguments]
    return bool(values) and all(any(form in value for form in forms) for value in values)


def _can_wait(change: Change) -> bool:
    """Return whether a shared resource still works without its replacement.

    An unknown value follows from another replacement, so the resource would keep a reference to one that is gone. A
    sensitive value may be the bootstrap data, which a new member needs.
    """
    markers = (
        at(change.details, marker, name)
        for marker in ("after_unknown", "after_sensitive")
        for name in change.forcing_arguments
    )
    has_cause = change.forcing_arguments or change.rebuilt_by
    return bool(has_cause) and not any(map(normalise_marker, markers))
