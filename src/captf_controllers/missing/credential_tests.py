"""Has new credentials tested for the Jobs that cannot test them.

CAPTF cannot read the account from credentials. A machine whose VM was deleted finds nothing, exactly like one with
credentials of another account, and a new machine has nothing to find. The manager therefore refreshes other objects.
If the cluster has nothing of a provider to find, and is creating nothing, an apply's credentials count as tested.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Sequence
from datetime import datetime

from captf_controllers import delays
from captf_controllers.api import causes, reasons
from captf_controllers.api.owner import Owner
from captf_controllers.cache.reads import CacheReader
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger.per_run import read_verification_request
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.missing import testers
from captf_controllers.missing.settings import source_of
from captf_controllers.missing.situation import cluster_of
from captf_controllers.missing.tested_credentials import Tested, read_tested, store_tested, tested_version
from captf_controllers.missing.testers import MAX_TESTERS, UNKNOWN_PROVIDER, Tester
from captf_controllers.observe.evidence import Evidence
from captf_controllers.runner.missing.verification import PodCredentials
from captf_controllers.runner.protocol.verification import OTHER_PROVIDERS, StopCause, VerificationReport
from captf_runtime.client.errors import ApiError
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import Logger


def before_first_apply(
    client: Verbs, cache: CacheReader, evidence: Evidence, inputs: RunInputs, credentials: PodCredentials
) -> Tested | Blocker:
    """Return the tested credentials for an apply that has nothing to find, or a blocker while they are being tested.

    After at most `testers.TIMEOUT`, the apply starts in any case, because only its runner knows its providers.
    """
    cluster, source = cluster_of(evidence), source_of(inputs)
    if cluster is None:
        return {}
    for reader in (cache, client):
        tested = read_tested(reader, cluster, source)
        matched = {name for name, (salt, hash_) in tested.items() if credentials.fingerprint(salt) == hash_}
        if matched and matched >= tested.keys() - {OTHER_PROVIDERS}:
            return tested  # This saves each of many new machines a list of all objects.

    last = evidence.jobs.newest("apply")
    if last is not None and last.resources_missing and has_test_passed(cache, evidence, last):
        # A pod can get other values than the manager predicts, as from a webhook. The hash of its runner must stay.
        return tested

    others = list(testers.read_testers(cache, evidence, inputs))
    untested = _providers_to_find(cache, evidence, others, was_tested=bool(tested)) - matched
    if not untested:
        salt = secrets.token_hex(16)
        current = {OTHER_PROVIDERS: (salt, credentials.fingerprint(salt))}
        store_tested(client, cluster, source, dict.fromkeys(tested.keys() - matched) | current)
        return {name: tested[name] for name in matched} | current

    since = last.job.created if last else evidence.created
    awaited = [one for one in others if one.is_awaited(evidence.now) and any(map(one.may_have, untested))]
    awaited += _ask(client, others, untested, since, evidence.now)
    return _waiting_for([one.owner for one in awaited]) if awaited else tested


def after_job(client: Verbs, cache: CacheReader, logger: Logger, evidence: Evidence) -> None:
    """Ask for a test if the newest Job has just reported that it needs one."""
    job = evidence.jobs.finished[0] if evidence.jobs.finished else None
    cluster = cluster_of(evidence)
    if job is None or cluster is None or (report := job.verification) is None:
        return
    if not _needs_test(job.op, report) or has_test_passed(cache, evidence, job):
        return
    if (found := read_verification_request(client, job.job.reference)) is None:
        return
    inputs, request = found
    others = list(testers.read_testers(cache, evidence, inputs))
    to_find = _providers_to_find(cache, evidence, others, was_tested=bool(request.tested))
    try:
        _ask(client, others, report.untested, job.job.created, evidence.now)
        unused = set(report.untested).difference(to_find, report.providers)
        is_creating = job.op not in (*BACKGROUND, "destroy")
        if unused and is_creating and UNKNOWN_PROVIDER not in to_find and not _followed_a_test(evidence, job):
            store_tested(
                client, cluster, request.source, dict.fromkeys(unused, (request.salt, report.credentials))
            )
    except ApiError as error:  # The next attempt of the Job repeats the request.
        logger.warning("failed to request a test of the credentials", job=job.name, err=error)


def has_test_passed(cache: CacheReader, evidence: Evidence, job: FinishedJob) -> bool:
    """Return whether the cluster has tested other credentials since a Job was created."""
    return job.job.uses.accepted not in ("", tested_version(cache, cluster_of(evidence)))


def _followed_a_test(evidence: Evidence, job: FinishedJob) -> bool:
    """Return whether the tested credentials changed between the operation's last two failures.

    The credentials may differ in every pod, as from a webhook. If each Job stored its own, no backoff would last.
    """
    return len({used.accepted for used in evidence.jobs.failures(job.op).used[:2]}) > 1


def _needs_test(op: str, report: VerificationReport) -> bool:
    if not report.untested:
        return False
    # A pool's check counts toward the loss of a resource only with tested credentials.
    return report.stop == StopCause.CREDENTIALS or (op in BACKGROUND and report.stop != StopCause.SETTINGS)


def _providers_to_find(
    cache: CacheReader, evidence: Evidence, others: Sequence[Tester], *, was_tested: bool
) -> set[str]:
    providers = {name for one in others for name in one.providers}
    if was_tested and testers.has_object_without_inputs(cache, evidence):
        providers.add(UNKNOWN_PROVIDER)
    return providers


def _ask(
    client: Verbs, others: Sequence[Tester], providers: Collection[str], since: datetime, now: datetime
) -> list[Tester]:
    chosen = testers.choose(others, providers, since, now)
    for one in chosen:
        testers.request_refresh(client, one.owner, now)
    return chosen


def _waiting_for(owners: Sequence[Owner]) -> Blocker:
    first = owners[0]
    text = (
        "No Job has tested the current credentials. Waiting for a refresh of "
        f"{' or '.join(f'{one.kind} {one.name}' for one in owners[:MAX_TESTERS])} to show that they select the same "
        f"cloud account and region. To see its progress, run captf why {first.kind.lower()} {first.name} "
        f"-n {first.namespace}"
    )
    return Blocker(reasons.WAITING_FOR_CLUSTER_OPERATION, text, delays.LAG, cause=causes.AWAITING_TEST)
