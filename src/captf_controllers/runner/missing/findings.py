"""Turns the result of a refresh into entries, and tests the credentials with it. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.resources import describe_resources, with_other_name
from captf_controllers.runner.missing.states import list_in
from captf_controllers.runner.missing.verification import Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult


@dataclass(frozen=True)
class Findings:
    """The results of one refresh. Each mapping has addresses as its keys."""

    verification: Verification
    refreshed: RefreshResult

    @cached_property
    def stored(self) -> MissingList:
        return list_in(self.refreshed.before)

    @cached_property
    def ready(self) -> frozenset[str]:
        """The machines whose Node is Ready."""
        return frozenset(self.verification.request.ready)

    @cached_property
    def resources(self) -> dict[str, Entry]:
        """The entry that each resource of the state would get for a first miss."""
        return describe_resources(self.refreshed, self.verification.request)

    @cached_property
    def listed(self) -> dict[str, Entry]:
        """The stored entries that still apply. One from a release up to 0.12.0 has neither a time nor an ID."""
        ids = {address: one.id for address, one in self.resources.items()}
        old = (one for one in self.stored.entries if not (one.since or one.id))
        return {one.address: one for one in old if one.address in ids} | self.stored.applied_to(ids)

    @cached_property
    def renamed(self) -> dict[str, str]:
        """The change of each name that makes its resource missing. Any other resource was simply renamed."""
        return {
            address: change
            for address, change in with_other_name(self.refreshed).items()
            if self.verification.request.is_restored
            or address in self.listed
            or self.resources[address].is_vm
        }

    @cached_property
    def missed(self) -> set[str]:
        return {*self.refreshed.not_found, *self.renamed}

    @cached_property
    def found(self) -> set[str]:
        return self.refreshed.types.keys() - self.missed - self.refreshed.unread

    @cached_property
    def tested(self) -> set[str]:
        """The providers of which the Job has found a resource of each type, ignoring confirmed entries.

        One resource is not enough, because some types, such as a role, are visible in every region.
        """
        types = self.refreshed.types
        confirmed = {address for address, entry in self.listed.items() if entry.is_confirmed}
        unseen = {types[one] for one in types.keys() - confirmed} - {types[one] for one in self.found}
        return self.providers_of(self.found) - {type_.provider for type_ in unseen}

    @cached_property
    def untested(self) -> set[str]:
        """The providers with a missing or unread resource for which no Job has tested the credentials."""
        return (
            self.verification.untested(self.providers_of(self.missed | self.refreshed.unread)) - self.tested
        )

    @cached_property
    def unreached(self) -> set[str]:
        """The missed resources of each provider of which the Job has found nothing with untested credentials.

        The Job may be in another account, so these misses change no entry.
        """
        providers = self.untested - self.providers_of(self.found)
        return {address for address in self.missed if self.refreshed.types[address].provider in providers}

    @cached_property
    def entries(self) -> dict[str, Entry]:
        """The missing resources, in the order of their addresses. An unread resource keeps its entry."""
        addresses = self.missed | self.refreshed.unread.intersection(self.listed)
        return {address: self._entry(address) for address in sorted(addresses)}

    @property
    def unconfirmed(self) -> list[str]:
        return [address for address, entry in self.entries.items() if not entry.is_confirmed]

    def _entry(self, address: str) -> Entry:
        new = self.resources[address]
        earlier = self.listed.get(address, new)
        # The outputs may no longer have the provider ID that has shown the resource to be a VM.
        entry = new._replace(
            since=earlier.since if _is_time_until(earlier.since, new.since) else new.since,
            machine=earlier.machine or new.machine,
            is_confirmed=earlier.is_confirmed,
            is_renamed=earlier.is_renamed,
            is_vm=earlier.is_vm or new.is_vm,
            misses_everything=earlier.misses_everything,
        )
        is_renamed = address in self.renamed
        if not is_renamed and (address in self.refreshed.unread or address in self.unreached):
            return entry
        request = self.verification.request
        has_doubt = is_renamed or request.changed or self.refreshed.types[address].provider in self.untested
        return entry._replace(
            is_confirmed=entry.is_confirmed or not has_doubt,
            is_renamed=is_renamed,
            misses_everything=not request.has_instances and not self.found,
        )

    def providers_of(self, addresses: Iterable[str]) -> set[str]:
        return {self.refreshed.types[address].provider for address in addresses}


def _is_time_until(text: str, now: str) -> bool:
    """Return whether the manager could have written this time. With any other value, its wait would never end."""
    try:
        return f"{datetime.fromisoformat(text):%Y-%m-%dT%H:%M:%SZ}" == text and text <= now
    except ValueError:
        return False
