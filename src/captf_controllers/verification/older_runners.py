"""Supports a `--runner-image` of an earlier release.

The runner of v0.4.0 does not read a cluster's accepted access. It reports the providers of which it has `seen` any
resource, but only if it is asked to `observe`. It accepts a new key if one of its `peers` has seen a resource with that
key. The runner of v0.4.1 reads `node_down`.
"""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.ledger.stored_inputs import TestedAccess, VerifiedValues
from captf_controllers.observe.node_health import is_node_down
from captf_controllers.verification.job_facts import JobFacts
from captf_controllers.verification.protocol import VerificationReport, VerificationRequest
from captf_controllers.verification.witnesses import MAX_WITNESSES


def extend(request: VerificationRequest, facts: JobFacts) -> VerificationRequest:
    """Add the fields that only older runners read."""
    evidence = facts.evidence
    last = evidence.jobs.newest(facts.op)
    needs_peers = not request.changed and last is not None and last.unverified
    return replace(
        request,
        node_down=evidence.kind == TERRAFORM_MACHINE and is_node_down(evidence.owners.owner or {}),
        observe=facts.op == "refresh",
        peers=_peers(facts, request.source) if needs_peers else (),
    )


def _peers(facts: JobFacts, source: str) -> tuple[TestedAccess, ...]:
    """Return what the oldest objects have seen, unless they changed their account after this object was created."""
    oldest = (one.verified for one in islice(facts.candidates(), MAX_WITNESSES))
    return tuple(
        TestedAccess(source, one.salt, one.credentials, one.seen, one.group)
        for one in oldest
        if one.seen and (one.group is None or one.group < facts.evidence.created)
    )


def changed_account(before: VerifiedValues, report: VerificationReport) -> bool:
    """Return whether an apply ran with a new key although it missed resources, which needs a user's approval."""
    return report.blocked and report.providers is None and report.credentials != before.credentials


def seen_after(before: VerifiedValues, report: VerificationReport, role: str) -> tuple[str, ...]:
    """Return `VerifiedValues.seen` after a Job.

    A machine or pool may have been created with a wrong key, so it confirms only a key that replaced another one.
    """
    confirms = report.credentials != before.credentials or (report.seen and role == "cluster")
    return (report.seen or ()) if confirms else before.seen
