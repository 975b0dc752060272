"""Gathers the facts from which a Job's runner decides whether missing resources count as deleted."""

from __future__ import annotations

import secrets
from itertools import islice

from msgspec.structs import replace

from captf_controllers import delays
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.api.references import pool_member_of
from captf_controllers.api.workspace import Operation
from captf_controllers.cache.reads import CacheReader
from captf_controllers.identity.pod_credentials import read_pod_credentials, referenced_variables
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.ledger.storage import verified_values
from captf_controllers.ledger.stored_inputs import AccountGroup, RunInputs, TestedAccess
from captf_controllers.ledger.values import JobValues
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.node_health import is_node_down, is_node_ready
from captf_controllers.observe.run_requests import refresh_is_awaited
from captf_controllers.runner.plan.verification import PodCredentials
from captf_controllers.verification.accepted import read_accepted_access
from captf_controllers.verification.account_groups import oldest_group, providers_in
from captf_controllers.verification.fingerprints import request_verification
from captf_controllers.verification.protocol import VerificationRequest
from captf_controllers.verification.witnesses import (
    MAX_WITNESSES,
    candidates,
    cluster_of,
    confirmed_by_v0_4_0,
    sharing_access,
)
from captf_runtime.client.verbs import Verbs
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

    Only a first apply makes requests. It gets a blocker while it waits for a witness.
    """
    if op == "restore":
        return None
    inputs, cluster = values.run_inputs(""), cluster_of(evidence)
    request = request_verification(evidence.ledger, inputs, secrets.token_hex(16))
    is_empty = evidence.state is None or not evidence.state.managed_resources
    is_down = evidence.kind == TERRAFORM_MACHINE and is_node_down(evidence.owners.owner or {})
    request = replace(
        request,
        changed=() if is_empty else request.changed,
        allow_missing=is_empty or (op == "destroy" and evidence.missing_allowed),
        variables=referenced_variables(values.access.environment),
        accepted=read_accepted_access(cache, cluster, request.source) if cluster else (),
        ready=_ready_instances(cache, evidence),
        node_down=is_down,
        early_attempt=op == "destroy" and not evidence.jobs.failures(op).n,
        observe=op == "refresh",
    )
    if not request.changed and (last := evidence.jobs.newest(op)) and last.unverified:
        request = replace(request, peers=tuple(confirmed_by_v0_4_0(cache, evidence, inputs)))
    verified = evidence.ledger.verified
    observes_nothing = is_empty or (verified is not None and verified.providers == ())
    if op != "apply" or not observes_nothing or cluster is None or evidence.kind == TERRAFORM_CLUSTER:
        return request

    def credentials() -> PodCredentials:
        return read_pod_credentials(client, evidence.namespace, credentials_secret, values.access.environment)

    # After a restore or an upgrade, the cluster has no list until the next check, but its objects have their records.
    oldest = [] if request.accepted else list(islice(sharing_access(cache, evidence, inputs), MAX_WITNESSES))
    recorded = (one.tested(inputs, one.verified.providers) for one in oldest if one.verified.providers)
    if accepted := request.accepted or tuple(recorded):
        request = replace(request, accepted=accepted, group=_first_group(cache, cluster, accepted))
        return _with_witnesses(client, cache, evidence, cluster, inputs, request, credentials())
    # Earlier releases recorded no providers, so only the same credentials show that the group is the same.
    older = next((one.verified for one in oldest if one.verified.providers is None), None)
    if older is None:
        return replace(request, group=None)
    is_same = older.credentials and older.credentials == credentials().fingerprint(older.salt)
    return replace(request, group=older.group if is_same else evidence.now)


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


def _first_group(cache: CacheReader, cluster: Owner, accepted: tuple[TestedAccess, ...]) -> AccountGroup:
    """Return the group in which a new machine or pool is expected to be."""
    verified = verified_values(cache, cluster)
    groups = {entry.group for entry in accepted}
    if verified is not None and verified.group in groups:
        return verified.group
    return oldest_group(groups)


def _with_witnesses(
    client: Verbs,
    cache: CacheReader,
    evidence: Evidence,
    cluster: Owner,
    inputs: RunInputs,
    request: VerificationRequest,
    credentials: PodCredentials,
) -> VerificationRequest | Blocker:
    """Have new credentials tested before a first apply, by one witness at a time, and pass on the result.

    The runner makes the decision, because only it knows which providers the module uses.
    """

    def is_current(entry: TestedAccess) -> bool:
        return credentials.fingerprint(entry.salt) == entry.credentials

    def read_again() -> tuple[TestedAccess, ...]:
        return read_accepted_access(client, cluster, request.source) or request.accepted

    group, accepted = request.group, request.accepted
    rejected: list[TestedAccess] = []
    unused = providers_in(group, accepted) - providers_in(group, filter(is_current, accepted))
    for provider in sorted(unused):
        asked = 0
        for candidate in candidates(cache, evidence, inputs, group, provider):
            unused.discard(provider)
            # The cache may show that a witness has finished before it shows the result.
            accepted = read_again() if asked else accepted
            if asked == MAX_WITNESSES or provider in providers_in(group, filter(is_current, accepted)):
                break
            if not candidate.can_check:
                continue
            asked += 1
            verified = verified_values(client, candidate.owner) or candidate.verified
            # The value is the same for all new machines, so they share one refresh.
            value = "access-" + credentials.fingerprint(verified.salt or request.accepted[-1].salt)
            if verified.rejected is not None and is_current(verified.rejected):
                rejected.append(verified.rejected)
            elif refresh_is_awaited(candidate.obj, value):
                candidate.request_refresh(client, value)
                text = (
                    f"The credentials have changed. Waiting for a refresh of {candidate.owner.kind} "
                    f"{candidate.owner.name} to show that they select the same cloud account and region"
                )
                return Blocker(reasons.WAITING_FOR_CLUSTER_OPERATION, text, delays.LAG)
        accepted = read_again()
    # If no object has resources of a provider any more, the new object cannot be in another account than they are.
    relevant = (replace(one, providers=tuple(sorted({*one.providers} - unused))) for one in accepted)
    return replace(request, accepted=tuple(relevant), rejected=tuple(rejected))
