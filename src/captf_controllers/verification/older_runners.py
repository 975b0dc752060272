"""Supports a `--runner-image` of an earlier release.

The runner of v0.4.0 does not read a cluster's accepted access. It reports the providers of which it has `seen` any
resource, but only if it is asked to `observe`. It accepts a new key if one of its `peers` has seen a resource with that
key. The runner of v0.4.1 reads `node_down`. No runner up to v0.5.0 reads `history` or reports `instance_flags`.
"""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.ledger.stored_inputs import TestedAccess
from captf_controllers.observe.node_health import is_node_down
from captf_controllers.verification.job_facts import JobFacts
from captf_controllers.verification.protocol import VerificationRequest
from captf_controllers.verification.witnesses import MAX_WITNESSES


def extend(request: VerificationRequest, facts: JobFacts) -> VerificationRequest:
    """Add the fields that only older runners read.

    Those runners do not read `history`, so an instance that has moved is listed in `ready`, which every runner reads.
    """
    evidence = facts.evidence
    last = evidence.jobs.newest(facts.op)
    needs_peers = not request.changed and last is not None and last.resources_missing
    has_moved = evidence.ledger.missing.has_moved
    is_down = evidence.kind == TERRAFORM_MACHINE and is_node_down(evidence.owners.owner or {})
    return replace(
        request,
        ready=(evidence.name,) if has_moved else request.ready,
        node_down=is_down and not has_moved,
        observe=facts.op == "refresh",
        peers=_peers(facts, request.source) if needs_peers else (),
    )


def _peers(facts: JobFacts, source: str) -> tuple[TestedAccess, ...]:
    """Return what the oldest objects have seen, unless they changed their account after this object was created."""
    oldest = (one.witnessed for one in islice(facts.candidates(), MAX_WITNESSES))
    return tuple(
        TestedAccess(source, one.salt, one.credentials, one.seen, one.group)
        for one in oldest
        if one.seen and (one.group is None or one.group < facts.evidence.created)
    )
