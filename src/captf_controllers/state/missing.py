"""Reads which resources of a state the last check did not find. See `runner.plan.refresh_result`."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from typing import Annotated

import msgspec

from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.state.parsing import MAX_RESOURCES, State


class Missing(msgspec.Struct, frozen=True, rename="camel"):
    """The resources that the last check did not find.

    Attributes:
        addresses: their addresses. The state still has them, unless another resource got the same ID.
        remaining: `State.managed_resources` without them.
        removed: those of them that the state no longer has.
        unread: the other resources that the failed refresh of a destroy did not reach. The next one notes them.
        checked: the `VerificationRequest.check_time` of that check, if it had one.
    """

    addresses: frozenset[str]
    remaining: int
    removed: frozenset[str] = frozenset()
    checked: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    unread: frozenset[str] = frozenset()

    @property
    def to_note(self) -> frozenset[str]:
        """The addresses that the note of an apply or a destroy must name."""
        return self.addresses | self.unread


def missing_in(state: State | None) -> Missing:
    """Return the missing resources of a state. A malformed or oversized list counts as empty."""
    output = state.outputs.get(MISSING_OUTPUT) if state is not None else None
    if output is not None and output.value.count(b",") <= MAX_RESOURCES:
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
            return msgspec.json.decode(output.value, type=Missing)
    return Missing(frozenset(), state.managed_resources if state is not None else 0)
