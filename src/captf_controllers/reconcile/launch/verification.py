"""Prepares the check with which a Job verifies that it can see the infrastructure, and finds its peers.

A machine whose only instance was terminated sees nothing, exactly like a machine with a key of the wrong account. If
its credentials have changed, a *peer* must confirm them: another object of the cluster that sees its own resources
with the same credentials.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.cache.reads import CacheReader
from captf_controllers.inputs.contract import at
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.ledger.encoding import decode_durable
from captf_controllers.ledger.stored_inputs import DurableInputs, RunInputs
from captf_controllers.ledger.verified import VerificationRequest, request_verification, with_peers
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.next_job import RESOURCES_MISSING
from captf_controllers.reconcile.results import StartRequest
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import Logger
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    format_time,
    is_deleting,
    kind_name_of,
    name_of,
    uid_of,
)

_MAX_PEERS: Final = 3


def prepare_verification(
    cache: CacheReader, evidence: Evidence, start: StartRequest, inputs: RunInputs
) -> VerificationRequest | None:
    """Return the instructions for the runner of a new Job, or None for a restore, which contacts no cloud."""
    op = start.operation
    if op == "restore":
        return None
    request = request_verification(evidence.ledger, inputs, secrets.token_hex(16))
    if evidence.state is None or not evidence.state.managed_resources:
        return replace(request, changed=(), allow_missing=True)
    others = _candidates(cache, evidence, inputs, retry=evidence.jobs.failures(op).n > 0)
    requested = evidence.kind == TERRAFORM_CLUSTER and start.reason == "RefreshRequested"
    return replace(
        with_peers(request, inputs, (durable.verified for _, durable in others), evidence.created),
        allow_missing=op == "destroy" and evidence.missing_allowed,
        observe=requested or start.reason == RESOURCES_MISSING,
    )


def request_peer_refreshes(
    client: Verbs, cache: CacheReader, logger: Logger, evidence: Evidence, inputs: RunInputs
) -> None:
    """Request a refresh of other objects with the same identity, so that they verify the current credentials.

    All requests of one minute have the same value, so many blocked machines cause only one refresh of their cluster.
    """
    value = format_time(evidence.now.replace(second=0, microsecond=0))
    for obj, _ in _candidates(cache, evidence, inputs, retry=True):
        if annotations_of(obj).get(keys.REFRESH_REQUESTED_AT) == value or not _can_refresh(obj):
            continue
        patch = {"metadata": {"annotations": {keys.REFRESH_REQUESTED_AT: value}}}
        try:
            client.patch(workload_kind(kind_name_of(obj)), name_of(obj), patch, evidence.namespace)
        except ApiError as error:  # The next blocked Job repeats the request.
            logger.warning("failed to request a refresh", target=name_of(obj), err=error)


def _candidates(
    cache: CacheReader, evidence: Evidence, inputs: RunInputs, *, retry: bool
) -> Iterator[tuple[Object, DurableInputs]]:
    """Yield the peers that use the identity in `inputs`, each with its durable inputs.

    The TerraformCluster is normally enough. Its machines and pools are listed only after a Job has failed.
    """

    def with_same_identity() -> Iterator[tuple[Object, DurableInputs]]:
        for obj in _other_objects(cache, evidence, with_members=retry):
            with suppress(NotFound):
                name = names.durable_inputs_secret(kind_name_of(obj), name_of(obj))
                durable = decode_durable(cache.get(SECRET, name, evidence.namespace))
                if (durable.identity_kind, durable.identity) == (inputs.identity_kind, inputs.identity):
                    yield obj, durable

    return islice(with_same_identity(), _MAX_PEERS)


def _other_objects(cache: CacheReader, evidence: Evidence, *, with_members: bool) -> Iterator[Object]:
    """Yield the TerraformCluster, and then the machines and pools that can run a refresh.

    The oldest come first, because a machine or pool cannot confirm the credentials that it was created with.
    """
    cluster = evidence.owners.terraform_cluster if evidence.kind != TERRAFORM_CLUSTER else None
    if cluster is not None:
        yield cluster
        if _can_refresh(cluster) and _check_fails(cluster):
            return  # The credentials are probably wrong, and then every machine and pool fails too.
    if not with_members or not evidence.cluster_name:
        return
    selector = f"{labels.CLUSTER_NAME}={names.label_value(evidence.cluster_name)}"
    members = (
        obj
        for kind in (TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE)
        for obj in cache.list(kind, evidence.namespace, label_selector=selector)
        if uid_of(obj) != evidence.uid and _can_refresh(obj) and not _check_fails(obj)
    )
    yield from sorted(members, key=lambda obj: obj["metadata"]["creationTimestamp"])


def _can_refresh(obj: Object) -> bool:
    stopped = is_deleting(obj) or not annotations_of(obj).keys().isdisjoint((keys.PAUSED, keys.MANAGED_BY))
    return not stopped and at(obj, "status", "initialization", "provisioned") is True


def _check_fails(obj: Object) -> bool:
    return any(at(failure, "operation") in BACKGROUND for failure in at(obj, "status", "failures") or ())
