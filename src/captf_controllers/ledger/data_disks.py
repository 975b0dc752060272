"""Determines from the stored inputs which instances have data disks. All functions are pure.

A member of a pool keeps its disks after an edit has removed the variable. The durable inputs list such members, because
an adoption gives every member a new object and a new Machine.
"""

from __future__ import annotations

from dataclasses import dataclass

from captf_controllers.api.names import member_suffix
from captf_controllers.capi.health_checks import DISK_VARIABLES, has_data_disks
from captf_controllers.contract.inputs import MEMBERS_INPUT
from captf_controllers.json_paths import mapping_at
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs


def adds_data_disks(*applies: RunInputs | None) -> bool:
    """Return whether the inputs of one of these applies add a data disk.

    Pass the last successful apply and the latest started one, because a failed apply can create instances too.
    """
    # The search saves parsing the inputs of every other machine.
    return any(
        has_data_disks(inputs.tfvars())
        for inputs in applies
        if inputs is not None and any(name.encode() in inputs.files.tfvars for name in DISK_VARIABLES)
    )


@dataclass(frozen=True, slots=True)
class MembersWithDisks:
    """The members of a pool that may have data disks: either all of them, or those with the given name suffixes."""

    has_all: bool = False
    suffixes: frozenset[str] = frozenset()

    @classmethod
    def of(cls, ledger: Ledger) -> MembersWithDisks:
        """Return the members with data disks according to a pool's ledger."""
        listed = ledger.durable.members_with_disks if ledger.durable is not None else ()
        return cls(adds_data_disks(ledger.applied, ledger.durable), frozenset(listed))

    def __contains__(self, member: str) -> bool:
        return self.has_all or member_suffix(member) in self.suffixes


def members_that_keep_disks(ledger: Ledger, inputs: RunInputs) -> tuple[str, ...]:
    """Return `DurableInputs.members_with_disks` for an apply that starts with `inputs`."""
    listed = ledger.durable.members_with_disks if ledger.durable is not None else ()
    if not (listed or adds_data_disks(ledger.applied, ledger.durable)) or adds_data_disks(inputs):
        return ()
    found: set[str] = set()
    for earlier in filter(None, (ledger.applied, ledger.durable)):
        members = set(map(member_suffix, mapping_at(earlier.tfvars(), MEMBERS_INPUT)))
        found |= members if adds_data_disks(earlier) else members.intersection(listed)
    return tuple(sorted(found))
