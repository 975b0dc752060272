"""Records on a pool's members that their creation got no response, so that each may have an untracked VM.

The runner names such members in its progress record, which outlives the pod and the Job.

The whole pool is held instead if the VM's address names no member, or if no other resource exists yet. So is a pool
that adopts a state with such a member, which `StateReadable` then names.
"""

from __future__ import annotations

from collections.abc import Iterable

from captf_controllers.api import names, storage_keys
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger.model import Ledger
from captf_controllers.migrations.job_results import unanswered_addresses
from captf_controllers.pool.member_facts import recorded_members
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs


def unanswered_in_record(ledger: Ledger) -> list[str]:
    """Return the members that the progress record names. It is untrusted, so only members of that apply count."""
    durable = ledger.durable
    if durable is None or durable.progress is None or not durable.progress.unanswered:
        return []
    return sorted(set(durable.progress.unanswered).intersection(recorded_members(durable) or ()))


def unanswered_in_result(pool: Owner, apply: FinishedJob) -> list[str]:
    """Return the members that the result of an earlier release's apply names."""
    error = apply.result.error if apply.result is not None else None
    addresses = unanswered_addresses(error.resources if error else ())
    return sorted({name for address in addresses for name in names.member_names_in(pool.name, address)})


def hold_members(client: Verbs, pool: Owner, members: Iterable[str], job: str) -> list[str]:
    """Annotate the members with the Job that got no response. Return the members that have no object."""
    patch = {"metadata": {"annotations": {storage_keys.UNANSWERED_JOB: job}}}
    without_object = []
    for member in members:
        try:
            client.patch(TERRAFORM_MACHINE_POOL_MACHINE, member, patch, pool.namespace)
        except NotFound:
            without_object.append(member)
    return without_object
