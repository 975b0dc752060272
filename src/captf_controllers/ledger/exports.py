"""Records which value of the cluster module's `exports` output a pool or machine has applied.

All functions are pure.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from captf_controllers.api.canonical import Json, JsonError, compact, parse
from captf_controllers.api.hashes import exports_hash
from captf_controllers.contract.rendering import MAX_INPUTS_BYTES
from captf_controllers.ledger.applied_values import last_run_inputs
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import ExportsChange, RunInputs
from captf_controllers.ledger.transitions import with_durable

_MAX_SUMMARY: Final = 4096


def applied_exports(ledger: Ledger) -> Json | None:
    """Return the exports that a pool last applied, or None if they are missing or do not match their stored hash."""
    durable = ledger.durable
    if durable is None or durable.applied_exports is None:
        return None
    try:
        value = parse(durable.applied_exports)
        found = exports_hash(value)
    except JsonError:
        return None
    if durable.applied_exports_hash and durable.applied_exports_hash != found:
        return None
    return {} if value is None else value


def applied_exports_hash(ledger: Ledger) -> str:
    """Return the hash of the exports that a pool last applied, or "" if it is unknown."""
    if ledger.durable is not None and ledger.durable.applied_exports_hash:
        return ledger.durable.applied_exports_hash
    exports = applied_exports(ledger)
    return exports_hash(exports) if exports is not None else ""


def exports_in(inputs: RunInputs | None) -> Json | None:
    """Return the exports in the inputs of an apply, or None if they are unreadable."""
    variables = inputs.tfvars() if inputs is not None else None
    return variables.get("captf_cluster_outputs") if variables is not None else None


@dataclass(frozen=True, slots=True)
class PoolApply:
    """The outcome of a pool's apply Job that has just finished.

    Attributes:
        blocked: whether the Job stopped before a destructive plan.
        may_have_applied: whether the Job's apply step may have run.
        approval_hash: the Job's annotation `captf.io/approval-hash`, or "" if the apply was not guarded.
        held: whether the Job used the last applied exports instead of the cluster's current ones.
        summary: the addresses and actions of the blocked plan. It never contains a value.
    """

    job: str
    succeeded: bool
    blocked: bool
    may_have_applied: bool
    approval_hash: str
    held: bool
    summary: str = ""


def pool_apply_finished(ledger: Ledger, apply: PoolApply) -> Ledger:
    """Record the exports of a pool's finished apply as applied, as waiting for approval, or as partly applied."""
    if apply.succeeded:
        return ledger if apply.held else _exports_applied(ledger, apply)
    if not apply.approval_hash:
        return ledger
    rendered = _started_exports_hash(ledger, apply.job)
    if apply.blocked and rendered not in ("", applied_exports_hash(ledger)):
        pending = ExportsChange(rendered, apply.approval_hash, apply.job, apply.summary[:_MAX_SUMMARY])
        return with_durable(ledger, pending_exports=pending)
    if apply.may_have_applied and not ledger.exports_partly_applied:
        return with_durable(ledger, partial_exports=ExportsChange(rendered, job=apply.job))
    return ledger


def pool_apply_vanished(ledger: Ledger, job: str) -> Ledger:
    """Record that a pool's deleted apply Job may have partly applied a change of the exports.

    Exports that cannot be read count as changed. A first apply has no existing resources to change.
    """
    durable = ledger.started(job)
    if durable is None or durable.partial_exports is not None:
        return ledger
    rendered = _started_exports_hash(ledger, job)
    applied = applied_exports_hash(ledger)
    if not (applied or ledger.has_succeeded) or (rendered and rendered == applied):
        return ledger
    return with_durable(ledger, partial_exports=ExportsChange(rendered, job=job))


def machine_apply_blocked(ledger: Ledger, job: str) -> Ledger:
    """Record the exports with which the retry of a machine's apply could not find its resources, if they are new."""
    ran = exports_in(last_run_inputs(ledger))
    rendered = _started_exports_hash(ledger, job)
    if ran is None or rendered in ("", exports_hash(ran)):
        return ledger
    return with_durable(ledger, pending_exports=ExportsChange(rendered, job=job))


def machine_exports_released(ledger: Ledger) -> Ledger:
    """Let the next apply of a machine use the cluster's current exports again."""
    return with_durable(ledger, pending_exports=None)


def _started_exports_hash(ledger: Ledger, job: str) -> str:
    """Return the hash of an apply Job's exports, or "" if its inputs are not stored.

    The Job itself must not show this hash, because a viewer could test guesses of a sensitive export against it.
    """
    exports = exports_in(ledger.started(job))
    return "" if exports is None else exports_hash(exports)


def _exports_applied(ledger: Ledger, apply: PoolApply) -> Ledger:
    durable, applied = ledger.durable, ledger.applied
    if durable is None:
        return ledger
    exports = exports_in(
        applied if applied is not None and applied.job == apply.job else ledger.started(apply.job)
    )
    text = compact(exports).encode() if exports is not None else None
    return with_durable(
        ledger,
        pending_exports=None,
        partial_exports=None,
        applied_exports_hash="" if exports is None else exports_hash(exports),
        applied_exports=text if text and durable.files.size + len(text) <= MAX_INPUTS_BYTES else None,
    )
