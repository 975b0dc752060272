"""Finds the attributes that differ between an approved plan and the plan of its apply, such as a timestamp.

An approval covers every planned value, so a value that differs in each plan could never be approved. The runner saves
a digest of each value next to the diff of a plan. If the apply's plan has the same inputs, resources and actions, the
next plan names the attributes that differ, and its hash covers their names instead of their values.

The saved digests are not trusted. A change of them changes the hash, so it needs another approval.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Iterator
from dataclasses import dataclass, replace

from captf_controllers.json_paths import at, json_object, list_at, text_at
from captf_controllers.runner.plan.summary import AttributePath, Change, Plan, canonical, planned_values
from captf_controllers.text import encoded

#: With more attributes than this, an approver could not review the list, and every value stays part of the hash.
MAX_VARYING = 100
#: The digests of this many values take about half of a Secret.
_MAX_VALUES = 16_000
_DIGEST_CHARACTERS = 12


@dataclass(frozen=True, slots=True)
class PlanDigests:
    """The keyed digests of one plan. They reveal no name and no value.

    Attributes:
        shape: the digest of the inputs, and of the address and actions of each change.
        values: the digest of each planned value, by the digest of its attribute.
    """

    key: bytes
    plan: Plan
    shape: str
    values: dict[str, str]

    @classmethod
    def of(cls, plan: Plan, inputs: bytes, key: bytes) -> PlanDigests:
        """Compute the digests of a plan that was made from the variable file `inputs`."""
        changes = sorted(f"{change} {change.deposed}" for change in _changes(plan))
        values = {
            _attribute(key, change, path): _digest(key, [change.name, list(path), value])
            for change in _changes(plan)
            for path, value in planned_values(change)
        }
        return cls(
            key, plan, _digest(key, [inputs.hex(), changes, [one.name for one in plan.doubts]]), values
        )

    def varying(self, saved: str, *, compare: bool) -> frozenset[str]:
        """Return the digests of the attributes that may differ.

        Args:
            saved: the result of `encode` for the previous plan. It is ignored if that plan had another shape.
            compare: whether to add the attributes that differ from the previous plan to those that it had marked.
        """
        previous = json_object(saved)
        if text_at(previous, "shape") != self.shape:
            return frozenset()
        found = set(map(str, list_at(previous, "varying"))) & self.values.keys()
        if compare and isinstance(old := at(previous, "values"), dict):
            found |= {attribute for attribute, value in self.values.items() if old.get(attribute) != value}
        return frozenset(found if len(found) <= MAX_VARYING else ())

    def marked(self, varying: frozenset[str]) -> Plan:
        """Return the plan with these attributes marked as varying."""

        def mark(change: Change) -> Change:
            paths = (path for path, _ in planned_values(change)) if change.effective else ()
            return replace(
                change, varying=tuple(p for p in paths if _attribute(self.key, change, p) in varying)
            )

        if not varying:
            return self.plan
        return replace(
            self.plan,
            resources=tuple(map(mark, self.plan.resources)),
            outputs=tuple(map(mark, self.plan.outputs)),
        )

    def encode(self, varying: frozenset[str]) -> str:
        """Return the text to save for the next plan."""
        values = self.values if len(self.values) <= _MAX_VALUES else None
        return json.dumps(
            {"shape": self.shape, "varying": sorted(varying), "values": values}, separators=(",", ":")
        )


def _changes(plan: Plan) -> Iterator[Change]:
    return (change for change in (*plan.resources, *plan.reviewed_outputs) if change.effective)


def _attribute(key: bytes, change: Change, path: AttributePath) -> str:
    return _digest(key, [change.name, change.deposed, list(path)])


def _digest(key: bytes, value: object) -> str:
    return hmac.digest(key, encoded(canonical(value)), "sha256").hex()[:_DIGEST_CHARACTERS]
