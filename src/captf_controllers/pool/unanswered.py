"""Records on a pool's members that their creation got no response, so that each may have an untracked VM."""

from __future__ import annotations

from contextlib import suppress

from captf_controllers.api import names, storage_keys
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.runner.report.unanswered import NO_RESPONSE
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs


def record_unanswered_creations(client: Verbs, pool: Owner, apply: FinishedJob) -> None:
    """Annotate the members that a newly finished apply names.

    This also runs during a pause, because `clusterctl move` waits for the apply, and moves neither Jobs nor statuses.
    """
    error = apply.result.error if apply.result is not None else None
    lines = [line for line in error.resources if line.endswith(NO_RESPONSE)] if error else []
    patch = {"metadata": {"annotations": {storage_keys.UNANSWERED_JOB: apply.name}}}
    for member in sorted({name for line in lines for name in names.member_names_in(pool.name, line)}):
        with suppress(NotFound):
            client.patch(TERRAFORM_MACHINE_POOL_MACHINE, member, patch, pool.namespace)
