"""Finds the secrets in an object's inputs, so that the manager and the runner can redact them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.contract.rendering import user_variables
from captf_controllers.contract.variables import Variables
from captf_controllers.json_paths import at, json_object
from captf_controllers.ledger.exports import exports_in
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


def redaction_hints(
    ledger: Ledger, variables: Variables, exports: Json, sensitive_exports: frozenset[str] | bool
) -> dict[str, Json]:
    """Return what a Job must redact in addition to its sensitive variables. `redaction.add_variables` reads it.

    `exports` has the form of the sensitive marks in a plan. `earlier` lists the secrets of earlier applies that have
    changed since, because the state can still have a copy without a mark.

    Args:
        sensitive_exports: the names of the sensitive members of `exports`, or True if the whole value is sensitive.
    """
    if not (variables.secret_uids or sensitive_exports):
        return {}
    current = _secrets(variables, exports, sensitive_exports)
    earlier: dict[str, Json] = {}
    for inputs in _stored_inputs(ledger):
        stored = user_variables(ledger.owner.role, inputs.files) or Variables()
        earlier |= _secrets(stored, exports_in(inputs), sensitive_exports)
    hints: dict[str, Json] = {
        "exports": sensitive_exports is True or dict.fromkeys(sorted(sensitive_exports or ()), True),
        "earlier": [earlier[text] for text in sorted(earlier.keys() - current.keys())],
    }
    return {name: hint for name, hint in hints.items() if hint}


def _secrets(
    variables: Variables, exports: Json, sensitive_exports: frozenset[str] | bool
) -> dict[str, Json]:
    """Return the sensitive values by their JSON."""
    values = [variables.values[name] for name in variables.sensitive]
    if sensitive_exports is True:
        values.append(exports)
    else:
        values += [at(exports, name) for name in sensitive_exports or ()]
    return {canonical(value): value for value in values if value is not None}


def _stored_inputs(ledger: Ledger) -> list[RunInputs]:
    earlier = ledger.durable.earlier if ledger.durable else None
    return [inputs for inputs in (ledger.applied, ledger.durable, earlier) if inputs]
