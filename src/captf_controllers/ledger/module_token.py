"""Decides whether the module of a Job gets the ServiceAccount's token. All functions are pure.

A module gets the token if `spec.jobs.automountServiceAccountToken` is true, and never if it is false. If the field is
unset, a module has a token only because an earlier apply had one, so that the object can still be checked and
destroyed. Each apply therefore stores the decision as `RunInputs.module_token`.

A new apply loses the token once the field is removed. An object that an earlier release applied without the field keeps
the token for its applies too.
"""

from __future__ import annotations

from dataclasses import replace

from captf_controllers.ledger.model import Ledger


def choose_module_token(ledger: Ledger, setting: bool | None, *, applies_spec: bool) -> bool | None:
    """Return the `RunInputs.module_token` of a new Job.

    Args:
        setting: the effective value of `automountServiceAccountToken`, or None if it is unset.
        applies_spec: whether the Job plans or applies the current spec.
    """
    if setting is not None:
        return setting
    records = [record for record in (ledger.applied, ledger.durable) if record is not None]
    if records and records[0].module_token is None:
        return None  # Its applies keep the token too, because a pool applies without an edit.
    return not applies_spec and any(record.module_token for record in records)


def module_token_denied(ledger: Ledger) -> Ledger:
    """Record that the module runs without a token, because `automountServiceAccountToken` is false.

    An object that an earlier release applied has no such record, and would get the token again if the field were unset.
    """
    if ledger.applied is not None:
        if ledger.applied.module_token is None:
            return replace(ledger, applied=replace(ledger.applied, module_token=False))
    elif ledger.durable is not None and ledger.durable.module_token is None:
        return replace(ledger, durable=replace(ledger.durable, module_token=False))
    return ledger
