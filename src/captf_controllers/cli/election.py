"""Reads from the leader election Leases whether the managers are running."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from captf_controllers.api import names
from captf_controllers.cli.why.diagnosis import age
from captf_runtime.client import Client
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import LEASE, Object, namespace_of, parse_time

_DEFAULT_NAMESPACE: Final = "captf-system"
#: The shortest time without a renewal that is reported. A failover or a restart takes less.
_GRACE: Final = timedelta(seconds=30)


class Manager(NamedTuple):
    """One installation of the manager, as its election Lease describes it."""

    namespace: str
    description: str
    renewed: datetime
    is_down: bool


def read_managers(client: Client, now: datetime) -> list[Manager] | None:
    """Return the managers that use leader election, or None if their Leases cannot be read."""
    with suppress(ApiError):
        leases = client.list(LEASE, field_selector=f"metadata.name={names.ELECTION_LEASE}")
        return _managers(leases, now)
    with suppress(ApiError):
        return _managers([client.get(LEASE, names.ELECTION_LEASE, _DEFAULT_NAMESPACE)], now)
    return None


def _managers(leases: Iterable[Object], now: datetime) -> list[Manager]:
    managers = []
    for lease in leases:
        with suppress(ValueError):  # Any namespace can have a Lease of this name, with a time out of range.
            managers.append(_manager(lease, now))
    return managers


def _manager(lease: Object, now: datetime) -> Manager:
    spec, namespace = lease.get("spec") or {}, namespace_of(lease)
    renewed = parse_time(spec.get("renewTime") or lease["metadata"]["creationTimestamp"])
    is_down = now - renewed > max(timedelta(seconds=spec.get("leaseDurationSeconds") or 0), _GRACE)
    if not (holder := spec.get("holderIdentity")):
        description = f"the election Lease in namespace {namespace} has no leader"
    elif is_down:
        description = f"{holder} in namespace {namespace} has not renewed its Lease for {age(now - renewed)}"
    else:
        description = f"{holder} is the leader in namespace {namespace}"
    return Manager(namespace, description, renewed, is_down)
