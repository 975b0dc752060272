"""Reads the other objects of a cluster that could test new credentials, and chooses among them."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.api.owner import Owner
from captf_controllers.cache.reads import CacheReader
from captf_controllers.capi.node_health import is_node_ready
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.ledger import storage
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.missing.settings import source_of, with_environment
from captf_controllers.missing.situation import cluster_group
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.run_requests import refresh_is_awaited
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, annotations_of, is_deleting, namespace_of, owner_references, uid_of

#: The number of objects that are asked at once for one provider. With wrong credentials, all others would fail too.
MAX_TESTERS: Final = 3
#: How long a requested refresh is awaited. The Job of an unreachable host can run until its deadline.
TIMEOUT: Final = timedelta(minutes=2)
#: Stands for the providers of an object that has not reported them, for example because it is being created.
UNKNOWN_PROVIDER: Final = "?"

#: The value of the annotation with which CAPTF requests a refresh. It starts with the Unix time.
_REQUEST: Final = re.compile(r"access-([0-9]{1,10})(-[0-9a-f]*)?")


class Tester(NamedTuple):
    """An object with the same identity and Job environment as a Job that waits for a test.

    Attributes:
        providers: the providers of which it has a resource to find.
        can_test: whether it would run a refresh now, and its result would count.
        is_in_use: whether it is the cluster, or a machine with a Ready Node.
        check_error: the kind of the error if its last Job was a check that failed, or "".
        asked_at: when CAPTF last requested a refresh of it.
        is_open: whether that refresh has yet to finish.
    """

    owner: Owner
    providers: frozenset[str]
    can_test: bool = True
    is_in_use: bool = False
    check_error: str = ""
    asked_at: datetime | None = None
    is_open: bool = False

    def may_have(self, provider: str) -> bool:
        return provider in self.providers or UNKNOWN_PROVIDER in self.providers

    def is_awaited(self, now: datetime) -> bool:
        return self.can_test and self.is_open and self.asked_at is not None and now < self.asked_at + TIMEOUT


def choose(
    testers: Sequence[Tester], providers: Collection[str], since: datetime, now: datetime
) -> list[Tester]:
    """Return the objects to ask, so that `MAX_TESTERS` have been asked for each provider `since` a time. This is pure.

    Jobs that wait at about the same time share the requests. An object whose own check has stopped for its resources is
    not asked, because it retries by itself, and two such objects would keep ending each other's backoff.
    """
    asked = [one for one in testers if one.is_awaited(now) or (one.asked_at and one.asked_at >= since)]
    free = {name: MAX_TESTERS - sum(one.may_have(name) for one in asked) for name in providers}
    excluded = {one.owner for one in asked}
    idle = [one for one in testers if one.can_test and not one.is_open and one.check_error != "blocked"]
    chosen = []
    for one in sorted(idle, key=_priority):
        if one.owner not in excluded and any(
            one.may_have(name) and count > 0 for name, count in free.items()
        ):
            chosen.append(one)
            free = {name: count - one.may_have(name) for name, count in free.items()}
    return chosen


def _priority(one: Tester) -> tuple[bool, bool, float]:
    """Order by the chance of a useful result. Equal objects take turns, because a check may prove nothing."""
    return bool(one.check_error), not one.is_in_use, one.asked_at.timestamp() if one.asked_at else 0.0


def request_refresh(client: Verbs, owner: Owner, now: datetime) -> None:
    patch = {"metadata": {"annotations": {keys.REFRESH_REQUESTED_AT: f"access-{int(now.timestamp())}"}}}
    client.patch(workload_kind(owner.kind), owner.name, patch, owner.namespace)


def read_testers(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> Iterator[Tester]:
    """Yield the other objects that may have resources with the identity and Job environment in `inputs`."""
    source, group = source_of(inputs), cluster_group(cache, evidence)
    for obj in _other_objects(cache, evidence):
        owner = Owner.of(obj)
        ledger = storage.load(cache, storage.from_object(owner, obj, state_checked=True))
        stored = ledger.applied or ledger.durable
        if stored is None or source_of(with_environment(stored, inputs)) != source:
            continue
        is_stopped = is_deleting(obj) or annotations_of(obj).keys() & {keys.PAUSED, keys.MANAGED_BY}
        is_in_group = ledger.verified is None or ledger.verified.group == group
        last_run = at(obj, "status", "lastRun")
        asked_at, is_open = _last_request(obj)
        yield Tester(
            owner,
            _providers(obj, ledger),
            can_test=ledger.provisioned and is_in_group and not is_stopped,
            is_in_use=owner.role == "cluster" or is_node_ready(_machine_of(cache, obj)),
            check_error=text_at(last_run, "error", "kind") if at(last_run, "operation") in BACKGROUND else "",
            asked_at=asked_at,
            is_open=is_open,
        )


def has_object_without_inputs(cache: CacheReader, evidence: Evidence) -> bool:
    """Return whether another object has applied, but has lost its inputs. It may have resources of any provider."""
    provisioned = (
        one for one in _other_objects(cache, evidence) if at(one, "status", "initialization", "provisioned")
    )
    return any(not storage.load(cache, Ledger(Owner.of(one))).has_inputs for one in provisioned)


def _providers(obj: Object, ledger: Ledger) -> frozenset[str]:
    known = ledger.verified.providers if ledger.verified else None
    is_applying = at(obj, "status", "activeJob", "operation") == "apply"
    has_applied = (
        ledger.applied is not None or ledger.unfinished.changed_resources or ledger.unfinished.unconfirmed_job
    )
    is_unknown = (is_applying and not known) or (known is None and has_applied)
    return frozenset((UNKNOWN_PROVIDER,) if is_unknown else known or ())


def _last_request(obj: Object) -> tuple[datetime | None, bool]:
    """Return `asked_at` and `is_open`. The status still has the request after a GitOps tool has reverted it."""
    listed = (text_at(one, "requestedAt") for one in list_at(obj, "status", "runRequests"))
    for value in (annotations_of(obj).get(keys.REFRESH_REQUESTED_AT, ""), *listed):
        if found := _REQUEST.fullmatch(value):
            return datetime.fromtimestamp(int(found[1]), UTC), refresh_is_awaited(obj, value)
    return None, False


def _machine_of(cache: CacheReader, obj: Object) -> Object:
    """Return the Machine that owns an object, or an empty mapping."""
    machines = (one.name for one in owner_references(obj) if one.kind == MACHINE.kind)
    with suppress(NotFound):
        return next((cache.get(MACHINE, name, namespace_of(obj)) for name in machines), {})
    return {}


def _other_objects(cache: CacheReader, evidence: Evidence) -> Iterator[Object]:
    """Yield the TerraformCluster, and then the pools and machines, oldest first."""
    if evidence.kind != TERRAFORM_CLUSTER and evidence.owners.terraform_cluster is not None:
        yield evidence.owners.terraform_cluster
    if not evidence.cluster_name:
        return
    selector = f"{labels.CLUSTER_NAME}={names.label_value(evidence.cluster_name)}"
    members = (
        obj
        for kind in (TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE)
        for obj in cache.list(kind, evidence.namespace, label_selector=selector)
        if uid_of(obj) != evidence.uid
    )
    yield from sorted(members, key=lambda obj: obj["metadata"]["creationTimestamp"])
