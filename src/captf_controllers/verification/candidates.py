"""Reads the objects of a cluster that may be witnesses, and requests their refreshes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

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
from captf_controllers.capi.node_health import is_node_down, is_node_ready
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.json_paths import at
from captf_controllers.ledger.storage import applied_settings, witnessed_values
from captf_controllers.ledger.stored_inputs import AccountGroup, RunInputs, WitnessedValues
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.run_requests import refresh_is_awaited
from captf_controllers.verification.account_groups import oldest_group
from captf_controllers.verification.fingerprints import source_of, with_environment
from captf_controllers.verification.witnesses import Candidate, Request
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, annotations_of, is_deleting, namespace_of, owner_references, uid_of

#: A `Request` as the value of the annotation: its Unix time and its key.
_REQUEST: Final = re.compile(r"access-([0-9]{1,10})-([0-9a-f]*)")


def cluster_of(evidence: Evidence) -> Owner | None:
    """Return the object's TerraformCluster, which may be the object itself."""
    if evidence.kind == TERRAFORM_CLUSTER:
        return evidence.owner
    return Owner.of(evidence.owners.terraform_cluster) if evidence.owners.terraform_cluster else None


def cluster_group(cache: CacheReader, evidence: Evidence) -> AccountGroup:
    cluster = cluster_of(evidence)
    witnessed = cluster and witnessed_values(cache, cluster)
    return witnessed.group if witnessed else None


def read_candidates(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> Iterator[Candidate]:
    """Yield the other objects that were applied with the identity and Job environment in `inputs`, oldest first.

    The machines and pools are listed only if the caller needs more than the TerraformCluster.
    """
    source = source_of(inputs)
    for obj in _other_objects(cache, evidence):
        owner = Owner.of(obj)
        applied = applied_settings(cache, owner)
        if applied is None or source_of(with_environment(applied, inputs)) != source:
            continue
        witnessed = witnessed_values(cache, owner) or WitnessedValues("", {})
        machine = _machine_of(cache, obj)
        is_in_use = owner.role == "cluster" or is_node_ready(machine)
        group = witnessed.group
        stopped = is_deleting(obj) or annotations_of(obj).keys() & {keys.PAUSED, keys.MANAGED_BY}
        last_run = at(obj, "status", "lastRun") or {}
        yield Candidate(
            owner,
            witnessed,
            group=oldest_group([group, cluster_group(cache, evidence)]) if group and is_in_use else group,
            can_check=not stopped and at(obj, "status", "initialization", "provisioned") is True,
            is_in_use=is_in_use,
            # For a terminating Machine, the cache shows only whether the Node is Ready.
            is_down=not is_in_use if is_deleting(machine) else is_node_down(machine),
            check_error=(last_run.get("operation") in BACKGROUND and at(last_run, "error", "kind")) or "",
            request=_request_of(obj),
        )


def has_object_without_inputs(cache: CacheReader, evidence: Evidence) -> bool:
    """Return whether another object has applied, but has lost its inputs. It may have resources of any provider."""
    return any(
        at(obj, "status", "initialization", "provisioned") and applied_settings(cache, Owner.of(obj)) is None
        for obj in _other_objects(cache, evidence)
    )


def request_refresh(client: Verbs, owner: Owner, request: Request) -> None:
    value = f"access-{int(request.time.timestamp())}-{request.key}"
    patch = {"metadata": {"annotations": {keys.REFRESH_REQUESTED_AT: value}}}
    client.patch(workload_kind(owner.kind), owner.name, patch, owner.namespace)


def _request_of(obj: Object) -> Request | None:
    """Return the latest request. The status still has it after a GitOps tool has reverted the annotation."""
    listed = (one.get("requestedAt") for one in at(obj, "status", "runRequests") or ())
    for value in filter(None, (annotations_of(obj).get(keys.REFRESH_REQUESTED_AT), *listed)):
        if found := _REQUEST.fullmatch(value):
            time = datetime.fromtimestamp(int(found[1]), UTC)
            return Request(time, found[2], refresh_is_awaited(obj, value))
    return None


def _machine_of(cache: CacheReader, obj: Object) -> Object:
    """Return the Machine that owns an object, or an empty mapping."""
    machines = (one.name for one in owner_references(obj) if one.kind == MACHINE.kind)
    with suppress(NotFound):
        return next((cache.get(MACHINE, name, namespace_of(obj)) for name in machines), {})
    return {}


def _other_objects(cache: CacheReader, evidence: Evidence) -> Iterator[Object]:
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
