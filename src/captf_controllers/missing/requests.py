"""Builds the request with which a new Job judges its missing resources, and decides when a stopped Job runs again."""

from __future__ import annotations

import secrets
from collections.abc import Collection
from dataclasses import replace
from datetime import datetime

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.workspace import Operation
from captf_controllers.cache.reads import CacheReader
from captf_controllers.capi.node_health import is_node_ready
from captf_controllers.identity.pod_credentials import read_pod_credentials, referenced_variables
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.json_paths import at
from captf_controllers.ledger.values import JobValues
from captf_controllers.missing import credential_tests
from captf_controllers.missing.release import TEN_MINUTES
from captf_controllers.missing.settings import compare_settings, source_of
from captf_controllers.missing.situation import Situation, cluster_of, has_members, machines_of
from captf_controllers.missing.tested_credentials import read_tested
from captf_controllers.observe.evidence import Evidence
from captf_controllers.runner.protocol.verification import VerificationRequest
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import format_time


def prepare_verification(
    client: Verbs,
    cache: CacheReader,
    situation: Situation,
    op: Operation,
    values: JobValues,
    *,
    in_use: Collection[str],
    credentials_secret: str,
) -> VerificationRequest | Blocker:
    """Return the request for a new Job. Only a first apply makes API requests, or gets a blocker.

    Args:
        in_use: see `VerificationRequest.in_use`.
    """
    request = _request(cache, situation, op, values, in_use)
    evidence = situation.evidence
    if op != "apply" or not _has_nothing_to_find(evidence):
        return request
    credentials = read_pod_credentials(
        client, evidence.namespace, credentials_secret, values.access.environment
    )
    tested = credential_tests.before_first_apply(client, cache, evidence, values.run_inputs(""), credentials)
    if isinstance(tested, Blocker):
        return tested
    offer_time = plan_offer_time(evidence)
    return replace(request, tested=tested, offers_plan=offer_time is not None and offer_time <= evidence.now)


def _request(
    cache: CacheReader, situation: Situation, op: Operation, values: JobValues, in_use: Collection[str]
) -> VerificationRequest:
    evidence, inputs = situation.evidence, values.run_inputs("")
    has_resources = _has_resources(evidence)
    comparison = compare_settings(evidence.ledger, inputs, secrets.token_hex(16))
    changed = comparison.changed if has_resources else ()
    verdicts = {} if op in BACKGROUND else situation.verdicts(op, in_use)
    source = source_of(inputs)
    return VerificationRequest(
        salt=comparison.salt,
        now=format_time(evidence.now),
        has_resources=has_resources,
        has_instances=evidence.kind != TERRAFORM_CLUSTER,
        machine=evidence.name if evidence.kind == TERRAFORM_MACHINE else "",
        member_prefix=names.member_name(evidence.name, "").removesuffix("-") if has_members(evidence) else "",
        changed=changed,
        settings=comparison.hashes if changed else {},
        source=source,
        tested=read_tested(cache, cluster_of(evidence), source),
        variables=referenced_variables(values.access.environment),
        offers_plan=True,
        ready=[name for name, machine in machines_of(cache, evidence).items() if is_node_ready(machine)],
        in_use=sorted(in_use),
        released=[entry.digest for entry, verdict in verdicts.items() if verdict.is_released],
        asked=[entry.digest for entry, verdict in verdicts.items() if verdict.needs_person],
        noted=situation.listed.unread if op == "destroy" else (),
        allow_missing=op == "destroy" and evidence.missing_allowed,
        is_restored=evidence.ledger.is_restored,
        outputs_current=op == "drift" and not changed and _last_apply_succeeded(evidence),
        is_fallback=op in BACKGROUND and evidence.ledger.pinned_digest not in ("", values.image),
    )


def has_stop_ended(cache: CacheReader, situation: Situation, op: str) -> bool:
    """Return whether the operation's last Job has stopped for a wait or a test that has ended since it was created."""
    evidence = situation.evidence
    last = evidence.jobs.newest(op)
    if last is None or not last.resources_missing:
        return False
    if op in BACKGROUND:
        times = [situation.second_check_time]
    else:
        times = [verdict.time for verdict in situation.verdicts(op).values() if verdict.is_released]
        times.append(plan_offer_time(evidence))
    has_wait_ended = any(time and last.job.created < time <= evidence.now for time in times)
    return has_wait_ended or credential_tests.has_test_passed(cache, evidence, last)


def plan_offer_time(evidence: Evidence) -> datetime | None:
    """Return from when a first apply that has stopped for untested credentials offers its plan, or else None."""
    last = evidence.jobs.newest("apply")
    has_stopped = last.resources_missing if last else evidence.jobs.failures("apply").n > 0
    # An approved plan may outlive the Job that has offered it.
    is_waiting = has_stopped or bool(at(evidence.obj, "status", "pendingPlanRef"))
    return evidence.created + TEN_MINUTES if is_waiting and _has_nothing_to_find(evidence) else None


def _has_resources(evidence: Evidence) -> bool:
    return evidence.state is not None and evidence.state.managed_resources > 0


def _has_nothing_to_find(evidence: Evidence) -> bool:
    """Return whether an apply is a first one. A cluster whose module creates nothing does not wait with each edit."""
    if evidence.kind == TERRAFORM_CLUSTER:
        return not (_has_resources(evidence) or evidence.ledger.has_succeeded)
    verified = evidence.ledger.verified
    return not _has_resources(evidence) or (verified is not None and verified.providers == ())


def _last_apply_succeeded(evidence: Evidence) -> bool:
    """Return whether the Jobs show that a successful apply, and not a restore, has produced the state.

    Unlike `last_apply_failed`, this also covers a drift remediation. A moved or restored object has no Jobs, and its
    state may come from a failed apply.
    """
    newest = evidence.jobs.newest("apply", "restore")
    is_applied = newest is not None and newest.op == "apply" and newest.succeeded
    return is_applied and not evidence.jobs.failures("apply").n
