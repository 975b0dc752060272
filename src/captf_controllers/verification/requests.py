"""The steps of verification in a reconcile: before a Job starts, after it has stopped, and during its backoff."""

from __future__ import annotations

import secrets
from itertools import islice

from msgspec.structs import replace

from captf_controllers import delays
from captf_controllers.api import causes, labels, names, reasons
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.api.references import pool_member_of
from captf_controllers.api.workspace import Operation
from captf_controllers.cache.reads import CacheReader
from captf_controllers.identity.pod_credentials import read_pod_credentials, referenced_variables
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.views import fingerprint
from captf_controllers.ledger.storage import verified_values
from captf_controllers.ledger.stored_inputs import RunInputs, TestedAccess
from captf_controllers.ledger.values import JobValues
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.node_health import is_node_down, is_node_ready
from captf_controllers.verification import older_runners, witnesses
from captf_controllers.verification.accepted import read_accepted_access
from captf_controllers.verification.account_groups import (
    first_group,
    oldest_group,
    untested_providers,
)
from captf_controllers.verification.candidates import (
    cluster_group,
    cluster_of,
    read_candidates,
    request_refresh,
)
from captf_controllers.verification.fingerprints import request_verification, source_of
from captf_controllers.verification.protocol import VerificationRequest, read_request
from captf_controllers.verification.witnesses import (
    ANY_PROVIDER,
    MAX_WITNESSES,
    Candidate,
    Fingerprint,
    Request,
)
from captf_runtime.client.errors import ApiError
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import Logger
from captf_runtime.objects import name_of


def prepare_verification(
    client: Verbs,
    cache: CacheReader,
    evidence: Evidence,
    op: Operation,
    values: JobValues,
    credentials_secret: str,
) -> VerificationRequest | Blocker | None:
    """Return the instructions for the runner of a new Job, or None for a restore, which contacts no cloud.

    Only a first apply makes requests. It gets a blocker while it waits for witnesses.
    """
    if op == "restore":
        return None
    inputs = values.run_inputs("")
    cluster = cluster_of(evidence)
    request = request_verification(evidence.ledger, inputs, secrets.token_hex(16))
    is_empty = evidence.state is None or not evidence.state.managed_resources
    is_machine = evidence.kind == TERRAFORM_MACHINE
    request = replace(
        request,
        changed=() if is_empty else request.changed,
        allow_missing=is_empty or (op == "destroy" and evidence.missing_allowed),
        variables=referenced_variables(values.access.environment),
        accepted=read_accepted_access(cache, cluster, request.source) if cluster else (),
        ready=_ready_instances(cache, evidence),
        node_down=is_machine and is_node_down(evidence.owners.owner or {}),
        early_attempt=op == "destroy" and not evidence.jobs.failures(op).n,
        observe=op == "refresh",
    )
    if request.group and request.ready and is_machine:
        request = replace(request, group=oldest_group([request.group, cluster_group(cache, evidence)]))
    if not request.changed and (last := evidence.jobs.newest(op)) and last.unverified:
        oldest = (one.verified for one in islice(read_candidates(cache, evidence, inputs), MAX_WITNESSES))
        request = replace(request, peers=older_runners.peers(oldest, request.source, evidence.created))
    verified = evidence.ledger.verified
    observes_nothing = is_empty or (verified is not None and verified.providers == ())
    if op != "apply" or not observes_nothing or cluster is None or evidence.kind == TERRAFORM_CLUSTER:
        return request
    known = request.accepted or _recorded_access(cache, evidence, inputs)
    if not any(entry.credentials for entry in known):  # Releases before v0.4.0 recorded no credentials.
        return replace(request, group=evidence.now if known else None)
    request = replace(request, accepted=known, group=first_group(cluster_group(cache, evidence), known))
    key = read_pod_credentials(client, evidence.namespace, credentials_secret, values.access.environment)
    return _test_new_access(client, cache, evidence, cluster, inputs, request, key.fingerprint)


def _ready_instances(cache: CacheReader, evidence: Evidence) -> tuple[str, ...]:
    """Return the machine or the pool members whose Node is Ready. Without a Cluster, that status is not updated."""
    owner = evidence.owners.owner
    if owner is None or evidence.owners.cluster is None:
        return ()
    if evidence.kind == TERRAFORM_MACHINE:
        return (evidence.name,) if is_node_ready(owner) else ()
    if not evidence.obj["spec"].get("machinePoolMachines"):
        return ()
    selector = f"{labels.POOL_NAME}={names.pool_label_value(name_of(owner))}"
    ready = filter(is_node_ready, cache.list(MACHINE, evidence.namespace, label_selector=selector))
    return tuple(name for name in map(pool_member_of, ready) if names.is_member_name(evidence.name, name))


def _recorded_access(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> tuple[TestedAccess, ...]:
    """Return the credentials that last saw the oldest objects. They replace a list that a restore has lost.

    Earlier releases stored no such list, and recorded no providers.
    """
    oldest = [one.verified for one in islice(read_candidates(cache, evidence, inputs), MAX_WITNESSES)]
    records = [one for one in oldest if one.providers] or [one for one in oldest if one.providers is None]
    source = source_of(inputs)
    return tuple(
        TestedAccess(source, one.salt, one.credentials, one.providers or (ANY_PROVIDER,), one.group)
        for one in records
    )


def _test_new_access(
    client: Verbs,
    cache: CacheReader,
    evidence: Evidence,
    cluster: Owner,
    inputs: RunInputs,
    request: VerificationRequest,
    key: Fingerprint,
) -> VerificationRequest | Blocker:
    """Have witnesses test credentials that are not accepted before a first apply, and pass on the result.

    The runner rejects the credentials, because only it knows which providers the module uses.
    """
    if not untested_providers(request.group, request.accepted, key):
        return request
    candidates: list[Candidate] = []
    for one in read_candidates(cache, evidence, inputs):
        # A record without a salt must not cause an unsalted fingerprint.
        verified = (
            one.verified
            if one.verified.salt
            else replace(one.verified, salt=max(e.salt for e in request.accepted))
        )
        if one.request and one.request.key == key(verified.salt):
            if one.owner == cluster and one.is_awaited(evidence.now):
                return _waiting_for([cluster])  # This saves each of many new machines a list of all objects.
            # The cache may show that a witness has finished before it shows the result.
            verified = verified_values(client, one.owner) or verified
        if one.group == request.group:
            candidates.append(one._replace(verified=verified))
    accepted = read_accepted_access(client, cluster, request.source) or request.accepted
    untested = untested_providers(request.group, accepted, key)
    decision = witnesses.before_first_apply(candidates, untested, key, evidence.created, evidence.now)
    for owner, refresh in decision.ask.items():
        request_refresh(client, owner, refresh)
    if decision.awaited:
        return _waiting_for(decision.awaited)
    # If no object has resources of a provider any more, the new object cannot be in another account than they are.
    unused = {name for name in untested if not any(one.may_have(name) for one in candidates)}
    group = evidence.now if ANY_PROVIDER in untested else request.group
    return replace(
        request,
        group=group,
        accepted=tuple(replace(one, providers=tuple(sorted({*one.providers} - unused))) for one in accepted),
        rejected=tuple(replace(one, group=group) for one in decision.rejected),
    )


def _waiting_for(owners: list[Owner]) -> Blocker:
    first = owners[0]
    text = (
        "The credentials have changed. Waiting for a refresh of "
        f"{' or '.join(f'{one.kind} {one.name}' for one in owners[:MAX_WITNESSES])} to show that they select the same "
        f"cloud account and region. To see its progress, run captf why {first.kind.lower()} {first.name} "
        f"-n {first.namespace}"
    )
    return Blocker(reasons.WAITING_FOR_CLUSTER_OPERATION, text, delays.LAG, cause=causes.AWAITING_WITNESS)


def ask_after_blocked_job(client: Verbs, cache: CacheReader, logger: Logger, evidence: Evidence) -> None:
    """Ask for witnesses if a Job has just stopped because its access is not accepted."""
    job = evidence.jobs.finished[0] if evidence.jobs.finished else None
    if job is None or job.succeeded or (report := job.verification) is None or not report.blocked:
        return
    is_older_runner = report.seen is not None
    if not (report.unproven or is_older_runner) or access_was_accepted(cache, evidence, job.op):
        return
    found = read_request(client, job.job.reference)
    if found is None or found[1].changed:
        return
    inputs, request = found
    # An accepted key would not unblock this check. With a wrong key, each witness would otherwise ask three more.
    if job.op in BACKGROUND and request.ready and report.found == ():
        return
    others = read_candidates(cache, evidence, inputs)
    in_group = (one for one in others if one.group == request.group)
    candidates = list(islice(others, MAX_WITNESSES) if is_older_runner else in_group)
    providers = report.unproven or (ANY_PROVIDER,)
    for owner in witnesses.after_blocked_job(candidates, providers, job.job.created, evidence.now):
        try:
            request_refresh(client, owner, Request(evidence.now, report.credentials))
        except ApiError as error:  # The next blocked Job repeats the request.
            logger.warning("failed to request a refresh", target=owner.name, err=error)


def accepted_version(cache: CacheReader, evidence: Evidence) -> str:
    """Return a hash of the access that the cluster has accepted through other objects."""
    cluster = cluster_of(evidence)
    own_salt = evidence.ledger.verified and evidence.ledger.verified.salt
    entries = read_accepted_access(cache, cluster) if cluster else ()
    return fingerprint(*(one for one in entries if one.salt != own_salt))


def access_was_accepted(cache: CacheReader, evidence: Evidence, op: str) -> bool:
    """Return whether the last Job of an operation may have lacked access that the cluster has accepted since.

    A destroy that cannot refresh fails like any other, so every failed destroy counts.
    """
    last = evidence.jobs.newest(op)
    if last is None or not last.job.uses.accepted or (op in BACKGROUND and not last.unverified):
        return False
    return last.job.uses.accepted != accepted_version(cache, evidence)
