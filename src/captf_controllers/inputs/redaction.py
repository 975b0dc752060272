"""Removes secrets from a module's outputs before they are quoted in a condition or an event."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from captf_controllers.json_paths import json_object
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.runner.redaction import MIN_BULK_LINE_BYTES, Redactor, add_credential, add_variables


def build_redactor(ledger: Ledger, credentials: Mapping[str, bytes], in_state: Iterable[str]) -> Redactor:
    """Return a redactor for the credentials, the state's secrets, and those of each apply that may have written it.

    It follows the same rules as the runner does for the pod's log.
    """
    redactor = Redactor()
    for inputs in _stored_inputs(ledger):
        files = inputs.files
        add_variables(redactor, json_object(files.main) or {}, json_object(files.tfvars) or {})
    for name, value in credentials.items():
        add_credential(redactor, name, value.decode(errors="replace"))
    for secret in in_state:
        redactor.add(secret, line_minimum=MIN_BULK_LINE_BYTES)
    return redactor


def can_redact(ledger: Ledger, state_hash: str) -> bool:
    """Return whether the inputs that produced the state are still stored.

    They are not after their loss, or after the restore of an older state, which may quote a secret that was rotated.
    """
    return any(state_hash in ("", inputs.inputs_hash) for inputs in _stored_inputs(ledger))


def _stored_inputs(ledger: Ledger) -> list[RunInputs]:
    earlier = ledger.durable.earlier if ledger.durable else None
    return [inputs for inputs in (ledger.applied, ledger.durable, earlier) if inputs]
