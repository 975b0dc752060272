"""Has new credentials tested before a first apply, which has no resources of its own to find."""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from captf_controllers import delays
from captf_controllers.api import causes, reasons
from captf_controllers.api.owner import Owner
from captf_controllers.cache.reads import CacheReader
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.ledger.storage import verified_values
from captf_controllers.ledger.stored_inputs import RunInputs, TestedAccess
from captf_controllers.observe.evidence import Evidence
from captf_controllers.verification import witnesses
from captf_controllers.verification.accepted import read_accepted_access
from captf_controllers.verification.account_groups import (
    untested_providers,
)
from captf_controllers.verification.candidates import (
    read_candidates,
    request_refresh,
)
from captf_controllers.verification.fingerprints import source_of
from captf_controllers.verification.protocol import VerificationRequest
from captf_controllers.verification.witnesses import (
    ANY_PROVIDER,
    MAX_WITNESSES,
    Candidate,
    Fingerprint,
)
from captf_runtime.client.verbs import Verbs


def recorded_access(cache: CacheReader, evidence: Evidence, inputs: RunInputs) -> tuple[TestedAccess, ...]:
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


def await_witnesses(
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
    any_salt = max(
        entry.salt for entry in request.accepted
    )  # For objects that have no record, and so no salt.
    candidates: list[Candidate] = []
    for one in read_candidates(cache, evidence, inputs):
        verified = replace(one.verified, salt=one.verified.salt or any_salt)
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
