"""Resets the state that a forked child must not inherit.

A child has only the thread that forked, but a copy of every lock and socket. A lock that another thread held is never
released, and a socket is shared with the parent, so that each process would read the other's responses.
"""

from __future__ import annotations

import itertools
import os
import weakref
from collections.abc import Callable
from types import MethodType
from typing import cast

#: Each object with its unbound method. A `weakref.WeakMethod` can print an error when the interpreter exits.
_resets: dict[int, tuple[weakref.ref[object], Callable[[object], None]]] = {}
_keys = itertools.count()


def reset_in_child(method: Callable[[], None]) -> None:
    """Call a bound method in the child after each fork, for as long as its object exists.

    The method runs before the child's own code. It must not block, raise or acquire an inherited lock.
    """
    key, forget = next(_keys), _resets.pop
    bound = cast(MethodType, method)
    _resets[key] = weakref.ref(bound.__self__, lambda _: forget(key, None)), bound.__func__


def _after_fork_in_child() -> None:
    # The newest first, so that a connection is closed before its pool forgets it.
    for reference, reset in reversed([*_resets.values()]):
        if (owner := reference()) is not None:
            reset(owner)


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=_after_fork_in_child)
