"""Determines which spec fields a user has corrected for the destroy of an object. All functions are pure.

A destroy runs with the values that were applied. The spec may contain other values that never were: a blocked change
of region, for example. A destroy in that region would find nothing, succeed, and leave the infrastructure running.

A field of the spec therefore replaces its applied value in only two cases:

- The user changed the field after a destroy failed, or was blocked by its credentials, its values or a pod that cannot
  start. A `Baseline` with a fingerprint of each field is stored on the object at that moment. An earlier edit, such as
  one during a drain, is not a correction: it is often the manifest of a successor, or a change of a shared ConfigMap.
- The annotation `captf.io/use-current` lists the field.

Without a valid baseline, no edit counts as a correction.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role
from captf_controllers.contract.rendering import Files, user_variables, with_variables
from captf_controllers.contract.variables import Variables
from captf_controllers.json_paths import at
from captf_controllers.ledger.model import Ledger
from captf_runtime.objects import Object, annotations_of, is_deleting, uid_of

IMAGE: Final = "source.image"
IDENTITY: Final = "identityRef"
VARIABLES: Final = "variables"
SERVICE_ACCOUNT: Final = "jobs.serviceAccountName"
ENV: Final = "jobs.env"
VOLUMES: Final = "jobs.volumes"
#: The cluster's exports. They are inherited, so only the annotation makes them a correction.
EXPORTS: Final = "exports"

_FIELD_PATH: Final = re.compile(
    r"source\.image|identityRef|exports|jobs|jobs\.serviceAccountName"
    r"|(variables|jobs\.env|jobs\.volumes)(\.\S+)?"
)
_MAX_BASELINE_BYTES: Final = 64 << 10

#: Variables by the name of their source, in ascending precedence. None stands for a source that cannot be read.
VariableSources = Sequence[tuple[str, Variables | None]]


class Baseline(msgspec.Struct, frozen=True, omit_defaults=True):
    """Fingerprints of the spec when the destroy first failed or was blocked.

    Attributes:
        salt_id: identifies the salt of the fingerprints. A copied or restored object has another salt.
        fields: by field path, for everything except variables.
        variables: by source and variable name, with None for a source that could not be read. The whole mapping is
            None when it is too large for an annotation.
    """

    salt_id: str
    fields: dict[str, str] = {}
    variables: dict[str, dict[str, str] | None] | None = None


@dataclass(frozen=True, slots=True)
class Corrections:
    """Paths of spec fields whose current values the destroy uses. A path includes all paths below it."""

    paths: frozenset[str] = frozenset()

    def __contains__(self, path: str) -> bool:
        parts = path.split(".")
        return any(".".join(parts[:end]) in self.paths for end in range(1, len(parts) + 1))


def requested_paths(annotation: str) -> list[str]:
    """Split the value of `captf.io/use-current` into field paths. The prefix `spec.` is optional."""
    return [item.strip().removeprefix("spec.") for item in annotation.split(",") if item.strip()]


def wants_current_exports(obj: Object) -> bool:
    """Return whether the object's annotation `captf.io/use-current` lists the exports."""
    return EXPORTS in requested_paths(annotations_of(obj).get(keys.USE_CURRENT, ""))


def is_correctable(path: str) -> bool:
    """Return whether `captf.io/use-current` may list the field path."""
    return _FIELD_PATH.fullmatch(path) is not None


def new_baseline(obj: Object, ledger: Ledger, sources: VariableSources) -> str:
    """Return the current fingerprints of the spec as the value of `captf.io/destroy-baseline`."""
    salt = _salt(obj, ledger)
    baseline = Baseline(_hash(salt, ""), _field_hashes(salt, obj), _variable_hashes(salt, sources))
    if len(encoded := msgspec.json.encode(baseline)) > _MAX_BASELINE_BYTES:
        encoded = msgspec.json.encode(Baseline(baseline.salt_id, baseline.fields))
    return encoded.decode()


def stored_baseline(obj: Object, ledger: Ledger) -> Baseline | None:
    """Return the spec hashes that are stored in `captf.io/destroy-baseline`.

    Return None if the annotation is missing, malformed or belongs to another object.
    """
    try:
        baseline = msgspec.json.decode(ledger.marks.destroy_baseline or "", type=Baseline)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None
    return baseline if baseline.salt_id == _hash(_salt(obj, ledger), "") else None


def find_corrections(obj: Object, ledger: Ledger, sources: VariableSources | None = None) -> Corrections:
    """Return the spec fields whose current values a destroy uses instead of the values of the last apply.

    The annotation `captf.io/use-current` also counts on a non-terminating object, for the refreshes and drift checks of
    a machine.

    Args:
        sources: the current variables, or None if the caller is not interested in variables.
    """
    paths = set(requested_paths(annotations_of(obj).get(keys.USE_CURRENT, "")))
    if is_deleting(obj) and (baseline := stored_baseline(obj, ledger)):
        salt = _salt(obj, ledger)
        paths |= _changed_keys(baseline.fields, _field_hashes(salt, obj))
        if sources is not None and baseline.variables is not None:
            edited = _edited_variables(baseline.variables, _variable_hashes(salt, sources))
            paths |= {f"{VARIABLES}.{name}" for name in edited}
    return Corrections(frozenset(paths))


def corrected_files(role: Role, files: Files, sources: VariableSources, corrected: Corrections) -> Files:
    """Return the applied Terraform files with the variables that the user corrected for the destroy.

    Those variables are set, changed or removed. All other variables keep their applied values.
    """
    current = merged_variables(sources)
    if not corrected.paths or (recorded := user_variables(role, files)) is None:
        return files
    complete = all(found is not None for _, found in sources)
    values, sensitive = dict(recorded.values), set(recorded.sensitive)
    for name in {*recorded.values, *current.values}:
        path = f"{VARIABLES}.{name}"
        if name in current.values and path in corrected:
            values[name] = current.values[name]
            sensitive |= current.sensitive & {name}
        elif path in corrected.paths or (complete and path in corrected):
            # `use-current: variables` does not remove a variable that a missing source may have provided.
            del values[name]
    if canonical(values) == canonical(recorded.values):
        return files
    return with_variables(role, files, Variables(values, frozenset(sensitive)))


def merged_variables(sources: VariableSources) -> Variables:
    """Merge the variables of the sources that can be read."""
    readable = [found for _, found in sources if found is not None]
    values = {name: value for found in readable for name, value in found.values.items()}
    sensitive = frozenset(name for found in readable for name in found.sensitive)
    return Variables(values, sensitive, tuple(uid for found in readable for uid in found.secret_uids))


def _edited_variables(
    before: Mapping[str, Mapping[str, str] | None], now: Mapping[str, Mapping[str, str] | None]
) -> set[str]:
    """Return the variables that a user edited after the baseline was stored.

    An edit counts in the source (a Secret, a ConfigMap or the spec) that provided the variable then, or provides it
    now.

    A source that appears or disappears is not an edit: sources are often deleted together with their object. An edit
    of a value that another source overrides does not count either.
    """
    providers_before, providers_now = _providers(before), _providers(now)
    edited = set()
    for source in before.keys() | now.keys():
        old, new = before.get(source, {}), now.get(source, {})
        if old is not None and new is not None:
            edited |= {
                name
                for name in _changed_keys(old, new)
                if source == (providers_now if name in new else providers_before)[name]
            }
    return edited


def _providers(sources: Mapping[str, Mapping[str, str] | None]) -> dict[str, str]:
    return {name: source for source, variables in sources.items() for name in variables or ()}


def _changed_keys(before: Mapping[str, str], now: Mapping[str, str]) -> set[str]:
    return {key for key in before.keys() | now.keys() if before.get(key) != now.get(key)}


def _field_hashes(salt: str, obj: Object) -> dict[str, str]:
    """Return a hash of each correctable field of the object's own spec, to detect later edits.

    Inherited values are omitted, because an edit of one is not meant for the destroy of this one object.
    """
    values = {path: at(obj, "spec", *path.split(".")) for path in (IMAGE, IDENTITY, SERVICE_ACCOUNT)}
    for path in (ENV, VOLUMES):
        values |= {f"{path}.{at(item, 'name')}": item for item in at(obj, "spec", *path.split(".")) or ()}
    return {path: _hash(salt, value) for path, value in values.items() if value}


def _variable_hashes(salt: str, sources: VariableSources) -> dict[str, dict[str, str] | None]:
    return {
        source: None
        if found is None
        else {key: _hash(salt, [key, value]) for key, value in found.values.items()}
        for source, found in sources
    }


def _salt(obj: Object, ledger: Ledger) -> str:
    """Return the salt for the spec hashes that are stored in an annotation of the object.

    It includes the UID of a Secret, so that a reader of the object cannot test guesses of a sensitive value.
    """
    inputs = ledger.applied or ledger.durable
    return f"{uid_of(obj)}/{uid_of(inputs.secret) if inputs else ''}"


def _hash(salt: str, value: Json) -> str:
    return sha256(canonical([salt, value]).encode()).hexdigest()[:12]
