"""Gathers the facts from which a Job's runner decides whether missing resources count as deleted."""

from __future__ import annotations

import secrets
from itertools import islice

from msgspec.structs import replace

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.references import pool_member_of
from captf_controllers.api.workspace import Operation
from captf_controllers.cache.reads import CacheReader
from captf_controllers.identity.pod_credentials import read_pod_credentials, referenced_variables
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.ledger.values import JobValues
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.node_health import is_node_down, is_node_ready
from captf_controllers.verification import older_runners
from captf_controllers.verification.accepted import read_accepted_access
from captf_controllers.verification.account_groups import (
    first_group,
    oldest_group,
)
from captf_controllers.verification.candidates import (
    cluster_group,
    cluster_of,
    read_candidates,
)
from captf_controllers.verification.fingerprints import request_verification
from captf_controllers.verification.first_apply import await_witnesses, recorded_access
from captf_controllers.verification.protocol import VerificationRequest
from captf_controllers.verification.witnesses import (
    MAX_WITNESSES,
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
    may_join = request.group and request.ready and is_machine
    if may_join and not any(one.rejects_new_key for one in read_candidates(cache, evidence, inputs)):
        request = replace(request, group=oldest_group([request.group, cluster_group(cache, evidence)]))
    if not request.changed and (last := evidence.jobs.newest(op)) and last.unverified:
        oldest = (one.verified for one in islice(read_candidates(cache, evidence, inputs), MAX_WITNESSES))
        request = replace(request, peers=older_runners.peers(oldest, request.source, evidence.created))
    verified = evidence.ledger.verified
    observes_nothing = is_empty or (verified is not None and verified.providers == ())
    if op != "apply" or not observes_nothing or cluster is None or evidence.kind == TERRAFORM_CLUSTER:
        return request
    known = request.accepted or recorded_access(cache, evidence, inputs)
    if not any(entry.credentials for entry in known):  # Releases before v0.4.0 recorded no credentials.
        return replace(request, group=evidence.now if known else None)
    request = replace(request, accepted=known, group=first_group(cluster_group(cache, evidence), known))
    key = read_pod_credentials(client, evidence.namespace, credentials_secret, values.access.environment)
    return await_witnesses(client, cache, evidence, cluster, inputs, request, key.fingerprint)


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
