"""What the manager has concluded from a machine's Node about the resources that earlier Jobs missed.

The manager keeps this history in `ledger.losses`, because a Job that a Ready Node contradicts writes no state.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import NamedTuple

from captf_controllers.runner.text import encoded, list_at

#: The number of losses that a Job reports and a machine records. Possible instances come first.
MAX_LOSSES = 16


class LossHistory(NamedTuple):
    """Sets of `loss_id`s. They are empty for a cluster or pool.

    Attributes:
        missed: the resources that the previous Job missed.
        renamable: those that are still the machine's own if they return with another name.
        outlived: those without which the Node has stayed Ready for ten minutes.
        contradicted: those that may be the instance, and that a Job missed although the Node was Ready.
    """

    missed: frozenset[str] = frozenset()
    renamable: frozenset[str] = frozenset()
    outlived: frozenset[str] = frozenset()
    contradicted: frozenset[str] = frozenset()

    @classmethod
    def parse(cls, value: object) -> LossHistory:
        return cls(*(frozenset(map(str, list_at(value, name))) for name in cls._fields))

    @property
    def moved(self) -> frozenset[str]:
        """The instances that still run in a place where no Job finds them."""
        return self.outlived & self.contradicted


NO_HISTORY = LossHistory()


def loss_id(address: str) -> str:
    """Return a short ID for a resource address, which may be long and may contain a secret."""
    return sha256(encoded(address)).hexdigest()[:8]


def among(addresses: Iterable[str], ids: Collection[str]) -> set[str]:
    """Return the addresses that have one of the IDs."""
    return {address for address in addresses if loss_id(address) in ids} if ids else set()
