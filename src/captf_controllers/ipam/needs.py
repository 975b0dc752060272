"""Determines which IPAddressClaims a machine needs, and whether a claim satisfies its need. All functions are pure."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import zip_longest

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.machine import MAX_ADDRESS_POOLS, TerraformMachineSpec
from captf_controllers.contract.inputs import ADDRESSES_INPUT
from captf_controllers.json_paths import at, optional_text_at
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.observe.evidence import Evidence
from captf_controllers.status.gate import Gate
from captf_runtime.objects import Object, is_deleting, labels_of


@dataclass(frozen=True, slots=True)
class Need:
    """One address of a machine.

    Attributes:
        claim: the name of the IPAddressClaim.
        pool: the entry of `spec.addressesFromPools`. It is None if only an adopted state has the address.
        in_use: whether an instance may have the address, so that no other address may be claimed.
        applied: the entry of `captf_addresses` that this instance was given, unless the stored inputs are lost.
    """

    claim: str
    pool: Object | None
    in_use: bool
    applied: Object | None

    def __str__(self) -> str:
        source = f" of {self.pool['kind']} {self.pool['name']}" if self.pool else ""
        return f"IPAddressClaim {self.claim}{source}"


def needs_of(evidence: Evidence) -> list[Need]:
    """Return the addresses that an object needs. Once it has applied, its stored inputs decide instead of its spec."""
    if not isinstance(evidence.spec, TerraformMachineSpec):
        return []
    ledger, state = evidence.ledger, evidence.state
    pools = msgspec.to_builtins(evidence.spec.addresses_from_pools or ())
    # A state from `captf state push` precedes the first apply, so its instance has no address from a claim yet.
    only_pushed = state is not None and state.pushed and ledger.to_reapply is None
    in_use = bool(ledger.ever_applied or ledger.unfinished) and not only_pushed
    applied = []
    if in_use and ledger.to_reapply is not None:
        applied = _addresses_in(ledger.to_reapply)
        pools = pools[: len(applied)]
    return [
        Need(names.address_claim(evidence.name, index), pool, in_use, address)
        for index, (pool, address) in enumerate(zip_longest(pools, applied))
    ]


def _addresses_in(inputs: RunInputs) -> list[Object]:
    # Saves parsing the inputs of every other machine.
    if ADDRESSES_INPUT.encode() not in inputs.files.tfvars:
        return []
    found = at(inputs.tfvars() or {}, ADDRESSES_INPUT)
    entries = found[:MAX_ADDRESS_POOLS] if isinstance(found, list) else []
    return [entry for entry in entries if optional_text_at(entry, "address")]


def address_for(need: Need, claim: Object | None, address: Object | None, uid: str) -> Object | Gate:
    """Return the entry of `captf_addresses` for a need, or the reason why there is none.

    Args:
        claim: the IPAddressClaim, if it exists.
        address: the IPAddress that the claim's status names, if it exists.
        uid: the UID of the machine.
    """
    if claim is None or is_deleting(claim):
        return _lost(need, "was deleted") if need.in_use else waiting(f"Waiting for the deletion of {need}")
    if gate := foreign_claim(need, claim, uid):
        return gate
    if address is None or at(address, "spec", "claimRef", "name") != need.claim:
        return _unfulfilled(need, claim)
    entry = {key: at(address, "spec", key) for key in ("address", "prefix", "gateway")}
    if need.applied is not None and need.applied["address"] != entry["address"]:
        return _lost(need, f"now has the address {entry['address']}")
    return need.applied or entry


def foreign_claim(need: Need, claim: Object, uid: str) -> Gate | None:
    """Return why the machine with this UID may neither use nor release an existing claim, or None if it may."""
    if need.in_use:
        return None
    if labels.NOT_FOUND in labels_of(claim):
        return unavailable(
            f"{need} is kept for an earlier machine with this name, whose resources may still exist and have "
            "the address. List them with captf state notes. If they no longer exist, delete the claim"
        )
    if labels_of(claim).get(labels.OWNER_UID, uid) != uid:
        return unavailable(
            f"{need} belongs to an earlier machine with this name, whose instance may still have the address. If "
            f"it does not, or if this machine imports it, remove the claim's label {labels.OWNER_UID}"
        )
    if at(claim, "spec", "poolRef") != need.pool:
        return unavailable(
            f"{need} cannot be created, because a claim with this name refers to another pool. Delete that claim "
            "if no instance has its address"
        )
    return None


def takes_over(need: Need, claim: Object, uid: str) -> bool:
    """Return whether the machine must label an existing claim with its UID."""
    if is_deleting(claim) or labels_of(claim).get(labels.OWNER_UID) == uid:
        return False
    # Without stored inputs, the evidence of an apply may be an annotation that a user removes to start fresh.
    return need.applied is not None if need.in_use else foreign_claim(need, claim, uid) is None


def unavailable(message: str) -> Gate:
    """Return the gate for an address that the machine does not get until something is corrected."""
    return Gate(types.FALSE, reasons.WAITING_FOR_IP_ADDRESS, message)


def waiting(message: str) -> Gate:
    """Return the gate for an address that the machine may get without a correction."""
    return Gate(types.UNKNOWN, reasons.WAITING_FOR_IP_ADDRESS, message)


def _unfulfilled(need: Need, claim: Object) -> Gate:
    for condition in at(claim, "status", "conditions") or ():
        if (condition.get("type"), condition.get("status")) == (types.READY, types.FALSE):
            report = ": ".join(filter(None, (condition.get("reason"), condition.get("message"))))
            # Metal3 never retries a claim that has failed.
            retry = (
                "" if need.in_use else ". If it does not retry, delete the claim, and CAPTF creates a new one"
            )
            return unavailable(f"{need} has no address. The IPAM provider reports {report}{retry}")
    # A provider need not set a condition, and none does for a pool of an unknown kind.
    return waiting(
        f"{need} has no address yet. Check that the pool exists and has a free address, and that its IPAM provider "
        "is running"
    )


def _lost(need: Need, what_happened: str) -> Gate:
    address = f"address {need.applied['address']}" if need.applied else "address"
    return Gate(
        types.FALSE,
        reasons.IP_ADDRESS_LOST,
        f"{need} {what_happened}, so the pool may give this machine's {address} to another machine. Restore the "
        "IPAddress and its claim, or delete the Machine to replace it, which erases its disks. Never delete the only "
        'control plane machine. For one without a Node, first follow "Remove an etcd member" in the manual',
    )
