"""Has new credentials tested before a first apply, which has no resources of its own to find."""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from captf_controllers import delays
from captf_controllers.api import causes, reasons
from captf_controllers.api.owner import Owner
from captf_controllers.identity.pod_credentials import read_pod_credentials
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.ledger.storage import witnessed_values
from captf_controllers.ledger.stored_inputs import TestedAccess
from captf_controllers.verification import witnesses
from captf_controllers.verification.accepted import read_accepted_access
from captf_controllers.verification.account_groups import first_group, untested_providers
from captf_controllers.verification.candidates import (
    cluster_group,
    has_object_without_inputs,
    request_refresh,
)
from captf_controllers.verification.job_facts import JobFacts
from captf_controllers.verification.protocol import VerificationRequest
from captf_controllers.verification.witnesses import ANY_PROVIDER, MAX_WITNESSES, Candidate, Fingerprint
from captf_runtime.client.verbs import Verbs


def prepare(
    client: Verbs, request: VerificationRequest, facts: JobFacts, credentials_secret: str
) -> VerificationRequest | Blocker:
    """Choose the account group of a new machine or pool. Return a blocker while witnesses test its credentials."""
    evidence = facts.evidence
    known = request.accepted or _recorded_access(facts, request.source)
    if not any(entry.credentials for entry in known):  # Releases before v0.4.0 recorded no credentials.
        return replace(request, group=evidence.now if known else None)
    request = replace(request, accepted=known, group=first_group(cluster_group(facts.cache, evidence), known))
    environment = facts.values.access.environment
    key = read_pod_credentials(client, evidence.namespace, credentials_secret, environment)
    return _await_witnesses(client, request, facts, key.fingerprint)


def _recorded_access(facts: JobFacts, source: str) -> tuple[TestedAccess, ...]:
    """Return the credentials that last saw the oldest objects. They replace a list that a restore has lost.

    Earlier releases stored no such list, and recorded no providers.
    """
    oldest = [one.witnessed for one in islice(facts.candidates(), MAX_WITNESSES)]
    records = [one for one in oldest if one.providers] or [one for one in oldest if one.providers is None]
    return tuple(
        TestedAccess(source, one.salt, one.credentials, one.providers or (ANY_PROVIDER,), one.group)
        for one in records
    )


def _await_witnesses(
    client: Verbs, request: VerificationRequest, facts: JobFacts, key: Fingerprint
) -> VerificationRequest | Blocker:
    """Have witnesses test credentials that are not accepted before a first apply, and pass on the result.

    The runner rejects the credentials, because only it knows which providers the module uses.
    """
    if not untested_providers(request.group, request.accepted, key):
        return request
    evidence, cluster = facts.evidence, facts.cluster
    assert cluster is not None
    any_salt = max(entry.salt for entry in request.accepted)  # An object without a record has no salt.
    candidates: list[Candidate] = []
    for one in facts.candidates():
        witnessed = replace(one.witnessed, salt=one.witnessed.salt or any_salt)
        if one.request and one.request.key == key(witnessed.salt):
            if one.owner == cluster and one.is_awaited(evidence.now):
                return _waiting_for([cluster])  # This saves each of many new machines a list of all objects.
            # The cache may show that a witness has finished before it shows the result.
            witnessed = witnessed_values(client, one.owner) or witnessed
        if one.group == request.group:
            candidates.append(one._replace(witnessed=witnessed))
    accepted = read_accepted_access(client, cluster, request.source) or request.accepted
    untested = untested_providers(request.group, accepted, key)
    decision = witnesses.before_first_apply(candidates, untested, key, evidence.created, evidence.now)
    for owner, refresh in decision.ask.items():
        request_refresh(client, owner, refresh)
    if decision.awaited:
        return _waiting_for(decision.awaited)
    # If no object has resources of a provider any more, the new object cannot be in another account than they are.
    unused = {name for name in untested if not any(one.may_have(name) for one in candidates)}
    if unused and has_object_without_inputs(facts.cache, evidence):
        unused = set()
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
