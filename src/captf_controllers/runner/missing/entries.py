"""The list of missing resources, which is the output `captf_missing` of a state. It is the only memory of a miss."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NamedTuple

from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.runner.plan.resource_types import block_of

#: The `machine` of a pool's VM if nothing shows which member runs on it.
ANY_MEMBER = "*"


class Entry(NamedTuple):
    """One missing resource. It applies only while the state has a resource with this ID. See `MissingList.applied_to`.

    Attributes:
        since: the manager's time when it created the first Job that missed the resource.
        machine: the name of the TerraformMachine or the pool's member that the resource belongs to, or "".
        is_confirmed: whether a Job has missed it without a doubt.
        is_renamed: whether its ID has returned with another name, and may be someone else's.
        holds_nothing: whether nothing is lost with it, as with a DNS record.
        misses_everything: whether it belongs to a TerraformCluster of which the Job has found nothing.
    """

    address: str
    id: str = ""
    since: str = ""
    machine: str = ""
    is_confirmed: bool = False
    is_renamed: bool = False
    is_vm: bool = False
    holds_nothing: bool = False
    misses_everything: bool = False

    @property
    def digest(self) -> str:
        """A hash of all fields, so that a release covers the entry only while it is unchanged."""
        return sha256(ascii(tuple(self)).encode()).hexdigest()[:16]


_TERRAFORM_TYPES = {bool: "bool", str: "string"}
_ENTRY_TYPE = {name: _TERRAFORM_TYPES[type(value)] for name, value in Entry("")._asdict().items()}
_TEXTS = ["list", "string"]


class MissingList(NamedTuple):
    """The value of the output.

    Attributes:
        reported: the resources without which a check has computed the state's other outputs. A Job that stops stores
            only this list, so the outputs can still lack a resource that it has found again.
        unread: the resources that the failed refresh of a destroy has not read. The next destroy gets a note of them.
    """

    entries: tuple[Entry, ...] = ()
    reported: tuple[str, ...] = ()
    unread: tuple[str, ...] = ()

    @classmethod
    def of(cls, value: object) -> MissingList:
        """Read the output's value. A member of the wrong type counts as absent."""
        reported = _texts(value, "addresses")
        entries = tuple(map(_entry, list_at(value, "entries")))
        if at(value, "entries") is None:  # Releases up to 0.12.0 have stored only addresses.
            in_state = sorted({*reported}.difference(_texts(value, "removed")))
            entries = tuple(Entry(address, is_confirmed=True) for address in in_state)
        return cls(entries, reported, _texts(value, "unread"))

    @property
    def addresses(self) -> frozenset[str]:
        """The resources that are missing, or that the outputs treat as missing."""
        return frozenset(entry.address for entry in self.entries).union(self.reported)

    def applied_to(self, ids: Mapping[str, str]) -> dict[str, Entry]:
        """Return the entries that apply to a state with these IDs, by address.

        After `state mv` or a `moved` block, an entry follows the resource with its type and ID. The new address may
        name another member of a pool, so that entry has no `machine`.
        """
        in_place = {one.address: one for one in self.entries if ids.get(one.address) == one.id}
        displaced = {
            (block_of(one.address)[0], one.id): one
            for one in self.entries
            if one.id and one.address not in in_place
        }
        moved = {
            address: entry._replace(address=address, machine="")
            for address, id_ in ids.items()
            if (entry := displaced.get((block_of(address)[0], id_)))
        }
        return moved | in_place

    def to_output(self) -> dict[str, Any] | None:
        """Return the output for a state, or None if the state needs none."""
        if not any(self):
            return None
        return {
            "value": {
                "entries": [entry._asdict() for entry in self.entries],
                "addresses": list(self.reported),
                "unread": list(self.unread),
            },
            "type": [
                "object",
                {"entries": ["list", ["object", _ENTRY_TYPE]], "addresses": _TEXTS, "unread": _TEXTS},
            ],
        }


def _entry(value: object) -> Entry:
    fields: dict[str, Any] = {
        name: at(value, name) is True if type_ == "bool" else text_at(value, name)
        for name, type_ in _ENTRY_TYPE.items()
    }
    return Entry(**fields)


def _texts(value: object, name: str) -> tuple[str, ...]:
    return tuple(item for item in list_at(value, name) if isinstance(item, str))
