"""Validates the names of user variables, and merges `spec.variablesFrom` with `spec.variables`.

All functions are pure, and they guarantee that:

- A message names the variable, the source and the key, but never contains a value.
- The result does not depend on the order of the keys in a source.
- At most `MAX_INDENTED_BYTES` are parsed, counted over all sources. Overridden values count too.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import labels, reasons
from captf_controllers.api.canonical import (
    MAX_INDENTED_BYTES,
    MAX_INPUT_DEPTH,
    Json,
    JsonError,
    canonical,
    measure,
    parse,
    without_nulls,
)
from captf_controllers.api.kinds import Role
from captf_controllers.api.workspace import VariablesSource
from captf_controllers.contract.inputs import CONTRACT_INPUTS
from captf_controllers.status.gate import Gate
from captf_controllers.text import printable
from captf_runtime.objects import labels_of, uid_of

META_ARGUMENTS: Final = (
    "source",
    "version",
    "providers",
    "count",
    "for_each",
    "depends_on",
    "lifecycle",
    "locals",
)
"""The names that Terraform reserves in a `module` block."""

RESERVED_PREFIX: Final = "captf_"
NAME_PATTERN: Final = "^[a-zA-Z_][a-zA-Z0-9_-]*$"

_MAX_SHOWN_LENGTH = 128
#: The size that the declaration of a variable adds to the rendered files at least.
_DECLARATION_BYTES = 40


def variable_name_problem(role: Role, name: str) -> str | None:
    """Return why a user variable cannot have this name, or None if the name is allowed.

    The text continues a sentence that starts with the name, such as `variable "count" ...`.
    """
    if not re.fullmatch(NAME_PATTERN, name):
        return f"must match {NAME_PATTERN}"
    if name.startswith(RESERVED_PREFIX):
        return f"must not start with {RESERVED_PREFIX}, which is reserved"
    if name in META_ARGUMENTS:
        return "is a meta-argument of a module call"
    if name in CONTRACT_INPUTS[role]:
        return f"is an input of the module contract for the role {role}"
    return None


def shown_name(name: str) -> str:
    """Return a variable name for use in a message: quoted, truncated and without unprintable characters."""
    text = printable(name[:_MAX_SHOWN_LENGTH], keep="")
    return f'"{text}…"' if len(name) > _MAX_SHOWN_LENGTH else f'"{text}"'


@dataclass(frozen=True, slots=True)
class Variables:
    """The merged user variables.

    Attributes:
        sensitive: the names of those whose value came from a Secret.
        secret_uids: the UIDs of the Secrets that were read. See `hashes.new_hash_key`.
    """

    values: Mapping[str, Json] = field(default_factory=dict, repr=False)
    sensitive: frozenset[str] = frozenset()
    secret_uids: tuple[str, ...] = field(default=(), repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class SourceRef:
    """The Secret or ConfigMap that one entry of `spec.variablesFrom` refers to."""

    index: int
    kind: str
    name: str
    optional: bool
    json: bool

    def __str__(self) -> str:
        return f"{self.kind} {self.name} (spec.variablesFrom[{self.index}])"


def source_refs(sources: Sequence[VariablesSource] | None) -> tuple[SourceRef, ...]:
    """Return the Secrets and ConfigMaps that the entries of `spec.variablesFrom` refer to.

    Raises:
        ValueError: an entry does not name exactly one source. Admission normally rejects such an entry.
    """
    found: list[SourceRef] = []
    for index, source in enumerate(sources or ()):
        ref = source.config_map_ref or source.secret_ref
        if ref is None or (source.config_map_ref and source.secret_ref):
            raise ValueError(
                f"spec.variablesFrom[{index}] must name exactly one of configMapRef and secretRef"
            )
        kind = "Secret" if source.secret_ref else "ConfigMap"
        found.append(SourceRef(index, kind, ref.name, bool(source.optional), source.format == "JSON"))
    return tuple(found)


def merge_variables(
    role: Role,
    inline: Any,
    sources: Sequence[tuple[SourceRef, Mapping[str, Any] | None]],
    applied: Callable[[], Mapping[str, Json] | None] = dict,
) -> Variables | Gate:
    """Merge the user variables. A later source overrides an earlier one, and inline variables override all sources.

    Args:
        inline: the stored `spec.variables`, or `msgspec.UNSET` if the field is absent.
        sources: each source with its Secret or ConfigMap, or with None if that does not exist.
        applied: returns the variables of the last apply. An applied value keeps its nulls and its byte order mark until
            the user changes it, because earlier releases passed them on and an upgrade must not trigger an apply.

    Returns:
        The merged variables, or a `Gate` that describes the first problem.
    """
    values: dict[str, Json] = {}
    sensitive: set[str] = set()
    budget = _Budget()
    for ref, found in sources:
        if found is None or labels_of(found).get(labels.VARIABLES) != labels.TRUE:
            if ref.optional:
                continue
            why = "does not exist" if found is None else f"lacks the label {labels.VARIABLES}=true"
            return Gate(types.FALSE, reasons.VARIABLES_SOURCE_NOT_FOUND, f"{ref} {why}")
        for name, raw in _entries(ref, found):
            problem = variable_name_problem(role, name)
            if problem is not None:
                return _invalid(f"key {shown_name(name)} of {ref} {problem}")
            try:
                text = _text(raw)
                if not ref.json and text.encode() != raw and _was_applied(name, raw, applied):
                    text = raw.decode()
                budget.spend(measure(text, MAX_INPUT_DEPTH) if ref.json else len(raw))
                values[name] = parse(text) if ref.json else text
            except JsonError as error:
                return _invalid(f"key {shown_name(name)} of {ref} is {error}")
            if ref.kind == "Secret":
                sensitive.add(name)
            else:
                sensitive.discard(name)
    if inline is not msgspec.UNSET:
        if not isinstance(inline, Mapping):
            return _invalid("spec.variables must be a JSON object")
        for name in sorted(inline, key=str):
            problem = variable_name_problem(role, name) if isinstance(name, str) else "must be a string"
            if problem is not None:
                return _invalid(f"variable {shown_name(str(name))} of spec.variables {problem}")
            try:
                budget.spend(measure(canonical(inline[name]), MAX_INPUT_DEPTH))
            except JsonError as error:
                return _invalid(f"variable {shown_name(name)} of spec.variables is {error}")
            # `kubectl apply` keeps a null on create but removes it on update, so a null is treated as unset.
            value = without_nulls(inline[name])
            last = (applied() or {}) if value is None or value != inline[name] else {}
            kept = name in last and canonical(last[name]) == canonical(inline[name])
            if kept or value is not None:
                values[name] = inline[name] if kept else value
                sensitive.discard(name)
    uids = tuple(uid_of(found) for ref, found in sources if found is not None and ref.kind == "Secret")
    return Variables(dict(sorted(values.items())), frozenset(sensitive), uids)


class _Budget:
    """Adds up the sizes of an object's variables."""

    def __init__(self) -> None:
        self._left = MAX_INDENTED_BYTES

    def spend(self, size: int) -> None:
        self._left -= size + _DECLARATION_BYTES
        if self._left < 0:
            raise JsonError(
                f"too large: all variables together may have {MAX_INDENTED_BYTES} bytes as indented JSON. "
                "Mount large data with spec.jobs.volumes"
            )


def _invalid(message: str) -> Gate:
    return Gate(types.FALSE, reasons.VARIABLES_INVALID, message)


def _entries(ref: SourceRef, found: Mapping[str, Any]) -> list[tuple[str, bytes]]:
    """Return the keys of a source with their bytes, in sorted order."""
    plain = (found.get("data") or {}) if ref.kind == "ConfigMap" else {}
    encoded = found.get("binaryData" if ref.kind == "ConfigMap" else "data") or {}
    entries = {name: text.encode("utf-8", "surrogatepass") for name, text in plain.items()}
    entries |= {name: base64.b64decode(text or "") for name, text in encoded.items()}
    return sorted(entries.items())


def _was_applied(name: str, raw: bytes, applied: Callable[[], Mapping[str, Json] | None]) -> bool:
    value = (applied() or {}).get(name)
    return isinstance(value, str) and value.encode(errors="surrogatepass") == raw


def _text(raw: bytes) -> str:
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise JsonError("not valid UTF-8") from None
