"""Accounts for a finished deletion. The preview names the resources, but only the records show what happened."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Final

import msgspec

from captf_controllers.api import labels, names
from captf_controllers.cli.delete.preview import Effect, Resource, listed
from captf_controllers.cli.delete.selection import Selection
from captf_controllers.cli.delete.stored import read_states, resources_in
from captf_controllers.state.not_found_notes import read_note
from captf_controllers.state.reader import fetch_state
from captf_runtime.client import Client
from captf_runtime.objects import SECRET, Object, labels_of

#: The reason for resources whose object was deleted without a record of a destroy, as by a removed finalizer.
UNCONFIRMED: Final = "Unconfirmed"


class Group(msgspec.Struct, frozen=True):
    """The resources of one object that have the same outcome. Only those that may remain have a `reason`."""

    kind: str
    name: str
    resources: tuple[Resource, ...]
    reason: str = ""


class Result(msgspec.Struct, frozen=True, rename="camel"):
    """The outcome of each resource. For a Cluster, it includes the retained states and notes of earlier deletions."""

    destroyed: tuple[Group, ...]
    retained: tuple[Group, ...]
    may_remain: tuple[Group, ...]


def read_result(
    client: Client, selection: Selection, effects: Sequence[Effect], confirmed: Set[str]
) -> Result:
    """Read the states and the notes that are left, and return `account_for` them."""
    if selection.member:
        confirmed = confirmed | {one.uid for one in effects if _has_left_state(client, selection, one)}
    retained = _read_retained(client, selection, effects)
    return account_for(effects, confirmed, retained, list(_read_notes(client, selection, effects)))


def account_for(
    effects: Iterable[Effect], confirmed: Set[str], retained: Mapping[str, Group], noted: Sequence[Group]
) -> Result:
    """Return the outcome of each resource. Pure.

    A resource counts as destroyed only if an event or the pool's state confirms that. For a cluster, the result
    includes the states and notes that earlier machines have left, but nothing that was destroyed before the command
    started.

    Args:
        confirmed: the UIDs of the objects whose destroy has succeeded.
        retained: the retained states by the UID of their object.
    """
    in_notes: defaultdict[tuple[str, str], set[tuple[str, str]]] = defaultdict(set)
    for note in noted:
        in_notes[note.kind, note.name].update((one.address, one.id) for one in note.resources)
    destroyed, may_remain = [], list(noted)
    for effect in effects:
        if effect.uid in retained:
            continue
        has_note = (effect.kind, effect.name) in in_notes
        known = in_notes.get((effect.kind, effect.name), ())
        others = [one for one in effect.resources if (one.address, one.id) not in known]
        if effect.uid in confirmed:
            gone = tuple(one for one in others if not one.left_by)
            if gone or not effect.resources:
                destroyed.append(Group(effect.kind, effect.name, gone))
            if left := tuple(one for one in others if one.left_by):
                may_remain.append(Group(effect.kind, effect.name, left, "KeptByArgument"))
        elif others or not (effect.complete or has_note):
            may_remain.append(Group(effect.kind, effect.name, tuple(others), UNCONFIRMED))
    return Result(tuple(destroyed), tuple(retained.values()), tuple(may_remain))


def _has_left_state(client: Client, selection: Selection, member: Effect) -> bool:
    """Return whether an apply of the pool has removed a member's resources. No event reports that."""
    suffix = names.state_suffix(selection.namespace, member.kind, member.name)
    chunks = fetch_state(client, selection.namespace, suffix)
    resources = resources_in(suffix, chunks) if chunks else None
    return resources is not None and not any(one.address in resources for one in member.resources)


def _read_retained(client: Client, selection: Selection, effects: Sequence[Effect]) -> dict[str, Group]:
    name_by_uid = {one.uid: one.name for one in effects}
    cluster = names.label_value(selection.name) if selection.is_cluster else None

    def is_wanted(secret: Object) -> bool:
        found = labels_of(secret)
        return found[labels.RETAINED_FROM_UID] in name_by_uid or found.get(labels.CLUSTER_NAME, "") == cluster

    groups = {}
    for suffix, chunks in read_states(
        client, selection.namespace, labels.RETAINED_FROM_UID, is_wanted
    ).items():
        found = labels_of(chunks[0])
        uid = found[labels.RETAINED_FROM_UID]
        name = name_by_uid.get(uid) or found.get(labels.OWNER_NAME, "")
        groups[uid] = Group(
            found.get(labels.OWNER_KIND, ""), name, listed(resources_in(suffix, chunks) or {})
        )
    return groups


def _read_notes(client: Client, selection: Selection, effects: Sequence[Effect]) -> Iterator[Group]:
    if selection.is_cluster:
        selector = f"{labels.NOT_FOUND},{selection.cluster_selector}"
    elif effects:
        # Unlike the UID, the suffix survives a move and a restore.
        suffix = names.state_suffix(selection.namespace, effects[0].kind, effects[0].name)
        selector = f"{labels.NOT_FOUND_SUFFIX}={suffix}"
    else:
        return
    member = selection.member
    for note in filter(
        None, map(read_note, client.list(SECRET, selection.namespace, label_selector=selector))
    ):
        resources = tuple(
            Resource(one.address, one.name, one.id, one.left_by)
            for one in note.resources
            if not member or member in names.member_names_in(note.name, one.address)
        )
        if resources or not note.resources:
            yield Group(note.kind, note.name, resources, note.reason)
