"""Pure functions that order an object's conditions and summarize them as `Ready`.

Conditions that other controllers set are preserved.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons
from captf_controllers.api.catalog import Is
from captf_controllers.api.conditions import FALSE, TRUE, UNKNOWN, Status
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.status.observation import Observation, stored_observations
from captf_runtime.resources.conditions import Condition
from captf_runtime.resources.conditions import Conditions as Conditions
from captf_runtime.resources.conditions import clamp as clamp
from captf_runtime.resources.conditions import legible as legible

MAX_NOTE_BYTES: Final = 512
"""The maximum size of the message of an event that the manager emits."""

MESSAGE_LENGTH: Final = 400
"""The number of characters that a message should not exceed. Only a long name or quoted error makes it longer."""


def prepare_for_write(conditions: Conditions, generation: int) -> tuple[Condition, ...]:
    """Return the conditions as they are stored.

    The conditions that CAPTF owns get `generation` as their observedGeneration. Every message is truncated to the
    API's limit.
    """
    return tuple(
        msgspec.structs.replace(
            item,
            message=clamp(item.message),
            observed_generation=(generation or None)
            if item.type in types.OWNED_TYPES
            else item.observed_generation,
        )
        for item in in_stored_order(conditions)
    )


def in_stored_order(conditions: Conditions) -> tuple[Condition, ...]:
    """Sort the conditions: Ready first, the others by name, then Paused and Deleting."""
    return tuple(sorted(conditions, key=lambda item: (_rank(item.type), item.type)))


def _rank(type_: str) -> int:
    return {types.READY: 0, types.PAUSED: 2, types.DELETING: 3}.get(type_, 1)


def without_earlier_deletion(owner: Owner, status: WorkspaceStatus) -> WorkspaceStatus:
    """Remove the conditions that a restore brought back from the deletion of an earlier object.

    Call this only if the object has no `status.deletion` of its own.
    """
    conditions = Conditions.of(status.conditions)
    if not conditions.is_true(types.DELETING):
        return status
    conditions = conditions.without(types.DELETING)
    result = stored_observations(status).get(types.APPLY_JOB_SUCCEEDED)
    if result is not None and names.job_op(owner.kind, owner.name, result.job) == "destroy":
        conditions = conditions.without(types.APPLY_JOB_SUCCEEDED)
    return msgspec.structs.replace(status, conditions=conditions.items)


def changed(before: Observation | None, after: Observation | Condition) -> bool:
    """Return whether the status or the reason differs. A different message alone is not a change."""
    return before is None or before.status != after.status or before.reason != after.reason


def job_message(job: str, detail: str = "") -> str:
    """Return `Job <name>` or `Job <name>: <detail>`, the message of a condition that refers to a Job."""
    return f"Job {job}: {detail}" if detail else f"Job {job}"


def next_attempt(at: str) -> str:
    """Return a sentence with the time of the next retry. `at` is "" if the time is unknown."""
    return f"Next attempt {f'not before {at}' if at else 'after the backoff'}."


def sentence(clause: str) -> str:
    """Capitalize the first letter of a clause."""
    return clause[:1].upper() + clause[1:]


_BEFORE_PROVISIONING: Final = (
    types.DEPENDENCIES_READY,
    types.IDENTITY_ALLOWED,
    types.CREDENTIALS_MIRRORED,
    types.RUNNER_RBAC_READY,
    types.APPLY_JOB_SUCCEEDED,
    types.STATE_READABLE,
    types.OUTPUTS_VALID,
    types.INFRASTRUCTURE_HEALTHY,
    types.DELETING,
)
_AFTER_PROVISIONING: Final = (types.INFRASTRUCTURE_HEALTHY, types.DELETING)
_POOL_AFTER_PROVISIONING: Final = (types.INFRASTRUCTURE_HEALTHY, types.APPLY_JOB_SUCCEEDED, types.DELETING)
CONSEQUENCES: Final = reasons.REASONS.that(Is.CONSEQUENCE)
_UNREADABLE_STATE: Final = reasons.STATE_HOLDS - {reasons.APPLY_OUTCOME_UNKNOWN}


def ready_inputs(kind: str, provisioned: bool) -> tuple[str, ...]:
    """Return the condition types that `Ready` summarizes, in order.

    A provisioned cluster or machine stays ready after a failed apply or a revoked identity. Cluster API suspends the
    health checks of a cluster that is not ready, and may replace a machine that is not ready.
    """
    if not provisioned:
        return _BEFORE_PROVISIONING
    return _POOL_AFTER_PROVISIONING if kind == "TerraformMachinePool" else _AFTER_PROVISIONING


class _Input(NamedTuple):
    """The contribution of one condition to `Ready`."""

    verdict: Status
    type: str
    message: str
    #: The condition only reports that nothing has happened yet, which any other problem explains.
    is_consequence: bool = False


def set_ready(
    conditions: Conditions,
    kind: str,
    *,
    provisioned: bool,
    now: datetime,
    generation: int,
    causes: Mapping[str, str] | None = None,
    details: str = "",
) -> Conditions:
    """Return the conditions with `Ready` set to their summary.

    The message lists the conditions that are abnormal or Unknown, without those that are only consequences of the
    others. If there are none, it lists all non-empty messages.

    Args:
        causes: the message of each condition type without its next steps. They are used if the list is too long.
        details: the line that then replaces the next steps.
    """
    found: list[_Input] = []
    inputs = ready_inputs(kind, provisioned)
    # A move or a restore drops all conditions at once, so the first absent one stands for the others.
    absent = next((type_ for type_ in inputs if type_ != types.DELETING and not conditions.get(type_)), None)
    for type_ in inputs:
        if condition := conditions.get(type_):
            verdict = _verdict(condition)
            text = condition.message or ("" if verdict == TRUE else condition.reason)
            found.append(_Input(verdict, type_, text, condition.reason in CONSEQUENCES))
        elif type_ == absent:
            found.append(_Input(UNKNOWN, type_, f"Condition {type_} is not yet reported", True))
    if provisioned and (state := conditions.get(types.STATE_READABLE)) and state.reason in _UNREADABLE_STATE:
        # Unknown, never False: an unreadable state does not harm the infrastructure, but hides its health.
        found.append(_Input(UNKNOWN, state.type, state.message or state.reason))
    if (members := conditions.get(types.MEMBERS_READY)) and members.reason == reasons.MEMBER_CREATION_FAILED:
        # The pool's applies succeed, because they leave the failed member out.
        found.append(_Input(FALSE, members.type, members.message))
    status = min((one.verdict for one in found), key=(FALSE, UNKNOWN, TRUE).index)
    reason = {FALSE: reasons.NOT_READY, UNKNOWN: reasons.READY_UNKNOWN, TRUE: reasons.READY}[status]
    problems = [one for one in found if one.verdict != TRUE]
    shown = [one for one in problems if not one.is_consequence] or problems or found
    message = "\n".join(_bullet(one.type, one.message) for one in shown if one.message)
    if len(message) > MESSAGE_LENGTH and causes and any(one.type in causes for one in shown):
        message = "\n".join(
            [*(_bullet(one.type, causes.get(one.type, one.message)) for one in shown), details]
        )
    return conditions.set(types.READY, status, reason, message, now=now, generation=generation)


def with_message(condition: Observation) -> Observation:
    """Give a condition the description of its reason if its message repeats the reason, or is empty for a problem."""
    known = reasons.REASONS.get(condition.reason)
    is_empty = not condition.message and _verdict(condition) != TRUE and condition.type != types.PAUSED
    if known is None or not (is_empty or condition.message == condition.reason):
        return condition
    return condition._replace(message=sentence(known.description))


def _verdict(condition: Condition | Observation) -> Status:
    if condition.status == UNKNOWN:
        return UNKNOWN
    if condition.type in types.NEGATIVE_POLARITY:
        return FALSE if condition.status == TRUE else TRUE
    return condition.status


def _bullet(type_: str, message: str) -> str:
    if "\n" in message or message.startswith("* "):
        indented = "\n".join(f"  {line}" for line in message.split("\n"))
        return f"* {type_}:\n{indented}"
    return f"* {type_}: {message}"
