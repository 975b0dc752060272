"""Asks other objects of a cluster to test new access.

A machine whose instance was terminated finds nothing, exactly like a machine with a key of the wrong account. A
*witness* settles that: a Job of another object that finds its own resources with the same access.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    workload_kind,
)
from captf_controllers.api.owner import Owner
from captf_controllers.cache.reads import CacheReader
from captf_controllers.inputs.contract import at
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.ledger.storage import applied_settings, verified_values
from captf_controllers.ledger.stored_inputs import AccountGroup, RunInputs, TestedAccess, VerifiedValues
from captf_controllers.observe.evidence import Evidence
from captf_controllers.verification.fingerprints import source_of, with_environment
from captf_controllers.verification.protocol import read_request
from captf_runtime.client.errors import ApiError
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import Logger
from captf_runtime.objects import (
    Object,
    annotations_of,
    format_time,
    is_deleting,
    kind_name_of,
    name_of,
    namespace_of,
    uid_of,
)

#: The number of objects that are asked for one provider. With a wrong key, all others would fail too.
MAX_WITNESSES: Final = 3


class Candidate(NamedTuple):
    """An object whose check can be a witness. The fields of `verified` are empty if they were never recorded."""

    obj: Object
    owner: Owner
    verified: VerifiedValues

    @property
    def can_check(self) -> bool:
        stopped = is_deleting(self.obj) or annotations_of(self.obj).keys() & {keys.PAUSED, keys.MANAGED_BY}
        return not stopped and at(self.obj, "status", "initialization", "provisioned") is True

    @property
    def retries_by_itself(self) -> bool:
        """Whether the object's own check has missed its resources. A request would only end its backoff."""
        last_run = at(self.obj, "status", "lastRun") or {}
        return last_run.get("operation") in BACKGROUND and at(last_run, "error", "kind") == "blocked"

    def tested(self, inputs: RunInputs, providers: tuple[str, ...]) -> TestedAccess:
        """Return the credentials that last saw the object's resources of these providers."""
        verified = self.verified
        return TestedAccess(source_of(inputs), verified.salt, verified.credentials, providers, verified.group)

    def request_refresh(self, client: Verbs, value: str) -> None:
        if annotations_of(self.obj).get(keys.REFRESH_REQUESTED_AT) != value:
            patch = {"metadata": {"annotations": {keys.REFRESH_REQUESTED_AT: value}}}
            client.patch(workload_kind(self.owner.kind), self.owner.name, patch, self.owner.namespace)


def cluster_of(evidence: Evidence) -> Owner | None:
    """Return the object's TerraformCluster, which may be the object itself."""
    if evidence.kind == TERRAFORM_CLUSTER:
        return evidence.owner
    return _owner_of(evidence.owners.terraform_cluster) if evidence.owners.terraform_cluster else None


def candidates(
    cache: CacheReader, evidence: Evidence, inputs: RunInputs, group: AccountGroup, provider: str
) -> Iterator[Candidate]:
    """Yield the objects of `sharing_access` in one group that may have resources of the provider."""
    for one in sharing_access(cache, evidence, inputs):
        if one.verified.group == group and (
            one.verified.providers is None or provider in one.verified.providers
        ):
            yield one


def sharing_access(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> Iterator[Candidate]:
    """Yield the other objects that were applied with the identity and Job environment in `inputs`, oldest first.

    The machines and pools are listed only if the caller needs more than the TerraformCluster.
    """
    source = source_of(inputs)
    for obj in _other_objects(cache, evidence):
        owner = _owner_of(obj)
        applied = applied_settings(cache, owner)
        if applied is None or source_of(with_environment(applied, inputs)) != source:
            continue
        yield Candidate(obj, owner, verified_values(cache, owner) or VerifiedValues("", {}))


def confirmed_by_v0_4_0(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> Iterator[TestedAccess]:
    """Yield what the runner of v0.4.0 has seen in other objects, unless they moved after this object was created."""
    for one in islice(sharing_access(cache, evidence, inputs), MAX_WITNESSES):
        group = one.verified.group
        if one.verified.seen and (group is None or group < evidence.created):
            yield one.tested(inputs, one.verified.seen)


def ask_after_blocked_job(client: Verbs, cache: CacheReader, logger: Logger, evidence: Evidence) -> None:
    """Ask for a witness if a Job has just stopped because its access is not accepted. After a retry, ask several.

    All requests of one minute have the same value, so many blocked machines cause only one refresh of their cluster.
    """
    job = evidence.jobs.finished[0] if evidence.jobs.finished else None
    if job is None or job.succeeded or (report := job.verification) is None:
        return
    if not (report.unproven or (report.blocked and report.seen is not None)):
        return
    found = read_request(client, job.job.reference)
    if found is None or found[1].changed:
        return
    inputs, request = found
    count = MAX_WITNESSES if evidence.jobs.failures(job.op).n > 1 else 1
    value = format_time(evidence.now.replace(second=0, microsecond=0))
    groups = [candidates(cache, evidence, inputs, request.group, provider) for provider in report.unproven]
    # The runner of v0.4.0 names no provider.
    for group in groups or [sharing_access(cache, evidence, inputs)]:
        able = (one for one in group if one.can_check)
        idle = (one for one in islice(able, MAX_WITNESSES) if not one.retries_by_itself)
        for candidate in islice(idle, count):
            try:
                candidate.request_refresh(client, value)
            except ApiError as error:  # The next blocked Job repeats the request.
                logger.warning("failed to request a refresh", target=candidate.owner.name, err=error)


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


def _owner_of(obj: Object) -> Owner:
    return Owner(kind_name_of(obj), namespace_of(obj), name_of(obj), uid_of(obj))
