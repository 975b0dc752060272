"""Collects the facts of `release.decide` for the missing resources of one object, and summarizes the verdicts."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_MACHINE_POOL_MACHINE,
)
from captf_controllers.api.owner import Owner
from captf_controllers.api.references import pool_member_of
from captf_controllers.cache.reads import CacheReader
from captf_controllers.capi.node_health import node_alive_until
from captf_controllers.ledger.storage import verified_values
from captf_controllers.ledger.stored_inputs import VerifiedValues
from captf_controllers.migrations import missing_resources as earlier_release
from captf_controllers.migrations.missing_resources import AccountGroup
from captf_controllers.missing import release
from captf_controllers.missing.release import THREE_MINUTES, CheckSeries, Facts, Row, Verdict
from captf_controllers.observe.evidence import Evidence
from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry, MissingList
from captf_controllers.state.missing import missing_in
from captf_runtime.client import Reader
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Object, annotations_of, is_deleting, name_of, uid_of


@dataclass(frozen=True)
class Situation:
    """An object with its missing resources and its Machines. All methods are pure.

    Attributes:
        machines: see `machines_of`.
        allowed_members: the terminating members of a pool on which a user has set `allow-missing`.
        cluster_group: see `cluster_group`.
    """

    evidence: Evidence
    listed: MissingList
    machines: Mapping[str, Object] = field(default_factory=dict)
    allowed_members: Collection[str] = ()
    cluster_group: AccountGroup = None
    checks: CheckSeries | None = None

    def verdicts(self, op: str, in_use: Collection[str] = ()) -> dict[Entry, Verdict]:
        """Return the verdicts for a destroy, or for an apply that would create resources for the machines `in_use`."""
        in_use, now = frozenset(in_use), self.evidence.now
        return {one: release.decide(one, self._facts(one, op, in_use), now) for one in self.listed.entries}

    @cached_property
    def for_destroy(self) -> dict[Entry, Verdict]:
        return self.verdicts("destroy")

    @cached_property
    def lost(self) -> list[Entry]:
        """The resources that a pool may replace."""
        return [entry for entry, verdict in self.for_destroy.items() if release.is_lost(verdict, self.checks)]

    @property
    def is_all_lost(self) -> bool:
        """Whether every resource that the outputs may lack is lost. That is also true if they lack none."""
        return self.listed.addresses == {entry.address for entry in self.lost}

    @property
    def unreleased_members(self) -> dict[str, Verdict]:
        """The most serious verdict of each member of a pool whose resources cannot be destroyed yet."""
        unreleased = [item for item in self.for_destroy.items() if not item[1].is_released]
        unreleased.sort(key=lambda item: (item[1].needs_person, item[0].is_vm))
        return {entry.machine: verdict for entry, verdict in unreleased}

    @property
    def second_check_time(self) -> datetime | None:
        """When a pool must check its missing resources again, or None if no check could show one to be lost."""
        if self.evidence.kind != TERRAFORM_MACHINE_POOL:
            return None
        pending = [
            verdict.time
            for verdict in self.for_destroy.values()
            if verdict.row in (Row.RECENT, Row.DELETED) and not release.is_lost(verdict, self.checks)
        ]
        if not pending:
            return None
        if self.checks is None:
            last = self.evidence.status.last_refresh
            return last + THREE_MINUTES if last else self.evidence.created
        return release.second_check_time(min(filter(None, pending), default=self.checks.first), self.checks)

    @property
    def delays_apply(self) -> bool:
        """Whether an apply would stop for a wait that ends within minutes, for a resource without a Machine."""
        waiting = (verdict for entry, verdict in self.verdicts("apply").items() if not entry.machine)
        return any(one.row.action == "Wait" and one.time is not None for one in waiting)

    def next_change(self, in_use: Collection[str] = ()) -> datetime | None:
        """Return when a verdict changes, or a check becomes due, without any event. See `verdicts` for `in_use`."""
        verdicts = (*self.for_destroy.values(), *self.verdicts("apply", in_use).values())
        times = (self.second_check_time, *(verdict.time for verdict in verdicts))
        return min((time for time in times if time and time > self.evidence.now), default=None)

    def _facts(self, entry: Entry, op: str, in_use: frozenset[str]) -> Facts:
        evidence, is_destroy = self.evidence, op == "destroy"
        is_in_use = bool(in_use) if entry.machine == ANY_MEMBER else entry.machine in in_use
        is_group = evidence.kind == TERRAFORM_MACHINE_POOL and not has_members(evidence)
        own_values = evidence.ledger.verified or VerifiedValues(group=self.cluster_group)
        return Facts(
            is_allowed=(is_destroy and evidence.deleting and evidence.missing_allowed)
            or (entry.machine in self.allowed_members and not is_in_use),
            is_in_use=is_in_use,
            is_doubted_by_earlier_release=earlier_release.needs_person(
                has_moved=entry.machine in self.recorded_as_moved,
                group=own_values.group,
                cluster_group=self.cluster_group,
            ),
            is_destroyed_with_cluster=is_destroy and evidence.kind == TERRAFORM_CLUSTER,
            is_created_by_group=is_group and not is_destroy,
            alive_until=self._alive_until.get(entry.machine),
            unpaused_at=evidence.previous.pause_changed_at,
            checks=self.checks,
        )

    @cached_property
    def recorded_as_moved(self) -> frozenset[str]:
        """The machines whose VM an earlier release has recorded as moved, in the ledger or on their Machine."""
        annotated = (name for name, machine in self.machines.items() if earlier_release.has_moved(machine))
        return self.evidence.ledger.recorded_as_moved.union(annotated)

    @cached_property
    def _alive_until(self) -> dict[str, datetime]:
        times = {name: node_alive_until(one, self.evidence.now) for name, one in self.machines.items()}
        return times | {ANY_MEMBER: max(times.values())} if times else {}


def read_situation(cache: CacheReader, evidence: Evidence, checks: CheckSeries | None) -> Situation:
    """Return the situation of an object whose state has been read. Without missing resources, this reads nothing."""
    listed = missing_in(evidence.state)
    if not listed.addresses:
        return Situation(evidence, listed)
    machines = machines_of(cache, evidence)
    members = {entry.machine for entry in listed.entries} if has_members(evidence) else ()
    leaving = (name for name in members if name not in machines or is_deleting(machines[name]))
    allowed = {name for name in leaving if _member_allows_missing(cache, evidence.namespace, name)}
    return Situation(evidence, listed, machines, allowed, cluster_group(cache, evidence), checks)


def has_members(evidence: Evidence) -> bool:
    """Return whether the object is a pool with Machines."""
    return bool(evidence.obj["spec"].get("machinePoolMachines"))


def machines_of(cache: CacheReader, evidence: Evidence) -> dict[str, Object]:
    """Return the Machines by the name of the machine or pool member. Without a Cluster, their status is not updated."""
    owner = evidence.owners.owner
    if owner is None or evidence.owners.cluster is None:
        return {}
    if evidence.kind == TERRAFORM_MACHINE:
        return {evidence.name: owner}
    if not has_members(evidence):
        return {}
    selector = f"{labels.POOL_NAME}={names.pool_label_value(name_of(owner))}"
    listed = cache.list(MACHINE, evidence.namespace, label_selector=selector)
    return {name: one for one in listed if names.is_member_name(evidence.name, name := pool_member_of(one))}


def cluster_of(evidence: Evidence) -> Owner | None:
    """Return the object's TerraformCluster, which may be the object itself."""
    if evidence.kind == TERRAFORM_CLUSTER:
        return evidence.owner
    return Owner.of(evidence.owners.terraform_cluster) if evidence.owners.terraform_cluster else None


def cluster_group(reader: Reader, evidence: Evidence) -> AccountGroup:
    """Return the account group in which an earlier release has recorded the object's TerraformCluster."""
    cluster = cluster_of(evidence)
    values = cluster and verified_values(reader, cluster)
    return values.group if values else None


def allows_missing(member: Object) -> bool:
    """Return whether a user has confirmed on a TerraformMachinePoolMachine that its missing resources are deleted."""
    return annotations_of(member).get(keys.DESTROY_INFRASTRUCTURE) == uid_of(member) + keys.ALLOW_MISSING


def _member_allows_missing(reader: Reader, namespace: str, name: str) -> bool:
    with suppress(NotFound):
        return names.is_valid_object_name(name) and allows_missing(
            reader.get(TERRAFORM_MACHINE_POOL_MACHINE, name, namespace)
        )
    return False
