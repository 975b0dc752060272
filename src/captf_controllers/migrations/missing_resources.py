"""Reads what releases up to 0.12.0 have recorded about moved VMs, account groups and tested credentials.

Those releases put an object into a new *account group* if it may have been created with the credentials of another
account. Normally all objects are in the group None. Today no object leaves its cluster's group.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any, Final

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api.stored_json import try_decode
from captf_runtime.objects import annotations_of

AccountGroup = Annotated[datetime, msgspec.Meta(tz=True)] | None

_MAX_LOSSES_LENGTH: Final = 4096


class _Loss(msgspec.Struct, rename="camel"):
    instance: bool | None = None
    ready_since: str | None = None
    outlived: bool = False


class _Losses(msgspec.Struct):
    suffix: str
    items: dict[str, _Loss] = {}


class _Access(msgspec.Struct):
    source: str
    salt: str
    credentials: str
    providers: tuple[str, ...]
    place: AccountGroup = None


def needs_person(*, has_moved: bool, group: AccountGroup, cluster_group: AccountGroup) -> bool:
    """Return whether only a person may release the missing resources of a machine.

    The record of a move lasts until a Job finds the VM. An object stays outside its cluster's group until it finds its
    resources with tested credentials.
    """
    return has_moved or group != cluster_group


def records_move(losses: str | None, suffix: str) -> bool:
    """Return whether a machine's `captf.io/losses` records a moved VM. A copied manifest has another state suffix.

    A missing VM whose Node was Ready for less than ten minutes counts too, because the state has no time of its miss.
    """
    found = try_decode(losses, _Losses) if losses and len(losses) <= _MAX_LOSSES_LENGTH else None
    if found is None or found.suffix != suffix:
        return False
    return any(one.instance and (one.outlived or one.ready_since) for one in found.items.values())


def has_moved(machine: Mapping[str, Any]) -> bool:
    """Return whether the Machine of a pool's member records a moved VM."""
    return annotations_of(machine).get(keys.INSTANCE_MISSED) == "moved"


def converted_access(text: str | None, cluster_group: AccountGroup) -> dict[str, dict[str, tuple[str, str]]]:
    """Return the newest credentials of the cluster's own group from a list in `captf.io/accepted-access`."""
    sources: dict[str, dict[str, tuple[str, str]]] = {}
    for one in reversed(try_decode(text, list[_Access]) or ()):
        if one.place == cluster_group:
            sources.setdefault(one.source, {}).update(
                dict.fromkeys(one.providers, (one.salt, one.credentials))
            )
    return sources
