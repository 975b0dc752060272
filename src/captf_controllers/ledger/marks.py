"""The part of the ledger that is stored on the object itself.

A move or a restore loses the status and the Jobs, and it may deliver the Secrets late, in part or not at all.
Annotations and the spec always arrive with the object, so they are what prevents a second creation of the
infrastructure.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys
from captf_controllers.state.parsing import State
from captf_runtime.objects import annotations_of

#: The annotation that a user removes to apply again on a missing state.
START_FRESH: Final = ledger_keys.APPLIED_AS
#: The annotation that a user removes to accept a state that is older than the state of the last apply.
ACCEPT_STATE: Final = ledger_keys.OBSERVED_STATE
#: The annotation that a user removes after checking that the resources in it do not exist.
FAILED_CREATIONS: Final = ledger_keys.FAILED_CREATIONS
#: The annotations that a restore adds to a cluster, machine or pool. They are harmless on a copy of its manifest.
AFTER_RESTORE: Final = {ledger_keys.RESTORED: keys.TRUE}
#: The annotations that may be the only copy of their record. An object has none of them in ordinary operation.
WITHOUT_COPY: Final = (
    ledger_keys.FAILED_CREATIONS,
    ledger_keys.MISSING_RESOURCES,
    ledger_keys.RESTORED,
    ledger_keys.UNCONFIRMED_APPLY,
)
#: The annotations that may be the only evidence of an apply until the manager has read the state.
APPLY_EVIDENCE: Final = (START_FRESH, ACCEPT_STATE, ledger_keys.STARTED_APPLY)

_MAX_FAILED_CREATIONS: Final = 20
_MAX_FAILED_CREATIONS_LENGTH: Final = 4096
#: A module can write any lineage, so the annotation holds a bounded prefix. Terraform's own is a UUID.
_MAX_LINEAGE: Final = 64
_OBSERVED_STATE: Final = re.compile(r"([0-9]{1,19})/([0-9]{1,19})/(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class Marks:
    """The values of the ledger's annotations on the object. None means that an annotation is absent.

    The values are not verified, because a copied manifest brings those of another object. Decisions use the properties
    of `Ledger`, which ignore such values.
    """

    applied_as: str | None = None
    observed_state: str | None = None
    started_apply: str | None = None
    unconfirmed_apply: str | None = None
    consumed_restore: str | None = None
    inherited_deletion_policy: str | None = None
    destroy_baseline: str | None = None
    failed_creations: str | None = None
    missing: str | None = None
    restored: str | None = None


class StateVersion(NamedTuple):
    """Identifies one version of a state. Its string form is the value of `captf.io/observed-state`."""

    serial: int
    resources: int
    lineage: str

    @classmethod
    def of(cls, state: State) -> StateVersion:
        """Return the version of a state."""
        return cls(max(state.serial, 0), state.managed_resources, state.lineage[:_MAX_LINEAGE])

    @classmethod
    def parse(cls, text: str | None) -> StateVersion | None:
        """Parse the annotation. Return None if it is absent or malformed."""
        match = _OBSERVED_STATE.fullmatch(text or "")
        return cls(int(match[1]), int(match[2]), match[3]) if match else None

    def __str__(self) -> str:
        return f"{self.serial}/{self.resources}/{self.lineage}"

    def is_older_than(self, other: StateVersion) -> bool:
        """Return whether this version precedes `other`. Serials of different lineages are not comparable."""
        same_lineage = self.lineage == other.lineage
        return same_lineage and (self.serial, self.resources) < (other.serial, other.resources)


class StartedApply(NamedTuple):
    """An apply Job and the object that started it. Its string form is the value of `captf.io/started-apply`.

    An object with the same state suffix and another UID was restored from a backup taken while the Job ran.
    """

    job: str
    suffix: str
    uid: str

    @classmethod
    def parse(cls, text: str | None) -> StartedApply | None:
        """Parse the annotation. Return None if it is absent or malformed."""
        parts = (text or "").split("/")
        return cls(*parts) if len(parts) == len(cls._fields) else None

    def __str__(self) -> str:
        return "/".join(self)


class FailedCreations(NamedTuple):
    """The resources whose creation failed in any apply. Its string form is the value of `captf.io/failed-creations`."""

    suffix: str
    addresses: tuple[str, ...]

    @classmethod
    def parse(cls, text: str | None) -> FailedCreations:
        """Parse the annotation, which has the state suffix and then one address on each line."""
        suffix, *addresses = (text or "")[:_MAX_FAILED_CREATIONS_LENGTH].split("\n")
        return cls(suffix, tuple(addresses))

    def __str__(self) -> str:
        lines = (self.suffix, *self.addresses)
        return "\n".join(lines[: 1 + _MAX_FAILED_CREATIONS])


def generated_spec_fields(obj: Mapping[str, Any]) -> list[str]:
    """Return the names of the spec fields that the controller filled from the outputs of an apply.

    An object with `spec.imports` has none, because a user may state the identifiers of what is imported.
    """
    spec = obj.get("spec") or {}
    if spec.get("imports"):
        return []
    fields = ["providerID", "providerIDList"]
    if annotations_of(obj).get(keys.ENDPOINT_SOURCE) == "module":
        fields.append("controlPlaneEndpoint")
    return [field for field in fields if spec.get(field)]
