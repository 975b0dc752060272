"""Groups the objects of a cluster that are known to be in one account and region. All functions are pure.

Accepted access counts only within its group. Normally all objects are in the group None. An apply that creates
resources with access that its group has not accepted starts a new group, whose ID is the time of that apply. An object
joins an older group when it finds its resources with access that this group has accepted. A machine with a Ready Node
joins the group of its cluster, unless the cluster has moved to a newer group, or an object in use finds nothing.
So does a pool that has its own group only because its first apply was unread.

A new group starts, for example, if no witness responds in time for a first apply. Its ID is stored under the keys
`place` and `relocated`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime

from captf_controllers.ledger.stored_inputs import AccountGroup, TestedAccess


def providers_in(group: AccountGroup, entries: Iterable[TestedAccess]) -> set[str]:
    """Return the providers that the entries of one group name."""
    return {name for entry in entries if entry.group == group for name in entry.providers}


def new_group(began: datetime, suffix: str) -> AccountGroup:
    """Return the ID of a group that the object with this state suffix starts.

    The times of Jobs are whole seconds. The fraction keeps apart the objects whose Jobs end in the same second.
    """
    return began.replace(microsecond=zlib.crc32(suffix.encode()) % 1_000_000)


def oldest_group(groups: Iterable[AccountGroup]) -> AccountGroup:
    return min(groups, key=lambda group: group.timestamp() if group else 0.0, default=None)


def first_group(of_cluster: AccountGroup, accepted: Sequence[TestedAccess]) -> AccountGroup:
    """Return the group in which a new machine or pool is expected to be."""
    groups = {entry.group for entry in accepted}
    return of_cluster if of_cluster in groups else oldest_group(groups)


def untested_providers(
    group: AccountGroup, accepted: Sequence[TestedAccess], fingerprint: Callable[[str], str]
) -> set[str]:
    """Return the providers of a group that have not accepted the credentials with this `fingerprint` of a salt."""
    current = (entry for entry in accepted if fingerprint(entry.salt) == entry.credentials)
    return providers_in(group, accepted) - providers_in(group, current)
