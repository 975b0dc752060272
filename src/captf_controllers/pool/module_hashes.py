"""Hashes the image and the variables of a pool's apply. All functions are pure.

Every viewer of a member can read these hashes, so neither lets a viewer test a guess of a Secret's value.

The values with which a member was created are unknown after an adoption, and after the loss of the member's object.
Such a member counts as up to date until the next edit, even if that edit is an undo.
"""

from __future__ import annotations

from captf_controllers.api.canonical import canonical
from captf_controllers.api.hashes import keyed_fingerprint
from captf_controllers.contract.rendering import Files, user_variables
from captf_controllers.jobs.views import fingerprint
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.migrations import module_hash as migration


def module_hash(pool: str, image: str, files: Files) -> str | None:
    """Return a member's `origin.moduleHash`, or None if the files are malformed. A change can start a rollout.

    It omits the variables from Secrets. It therefore needs no key, whose loss would replace every member.
    """
    variables = user_variables("machinepool", files)
    if variables is None:
        return None
    public = {name: value for name, value in variables.values.items() if name not in variables.sensitive}
    return migration.PREFIX + fingerprint(pool, image, canonical(public))


def attempt_hash(pool: str, record: RunInputs) -> str | None:
    """Return a member's `failure.attemptHash`, which covers Secrets too, or None if it would need a missing key."""
    variables = user_variables("machinepool", record.files)
    if variables is None or (variables.sensitive and not record.hash_key):
        return None
    return keyed_fingerprint(record.hash_key, pool, record.image, canonical(variables.values))


def converted_hash(stored: str, pool: str, applied: RunInputs | None) -> str | None:
    """Return a stored `origin.moduleHash` in its current form, or None if the member must count as up to date."""
    if stored.startswith(migration.PREFIX):
        return stored
    variables = user_variables("machinepool", applied.files) if applied else None
    if applied is None or variables is None or variables.sensitive:
        return None
    return migration.converted(stored, pool, applied.image, canonical(variables.values))
