"""Provisions a machine that has an address from an IPAM pool."""

from __future__ import annotations

from tests.support.deletion_case import Case
from tests.support.ipam import Allocator, pool_ref

CLAIM = "captf-ip0-m1"
POOLS = [pool_ref("nodes")]

RESERVED = {CLAIM: "10.0.0.10"}


def settle(case: Case, ipam: Allocator) -> None:
    """Let the machine, the garbage collector and the IPAM provider react to each other."""
    for _ in range(2):
        case.settle()
        case.harness.step()
        ipam.step()
    case.settle()


def start_apply(case: Case, ipam: Allocator) -> None:
    case.add(addressesFromPools=POOLS)
    settle(case, ipam)


def provision(case: Case, ipam: Allocator) -> None:
    def build() -> None:
        start_apply(case, ipam)
        case.end()
        case.settle()

    case.harness.cached_setup("a machine with an address", build)
