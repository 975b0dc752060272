"""Explains which records of an object are incomplete because they do not fit in an annotation."""

from __future__ import annotations

from collections.abc import Iterator

from captf_controllers.api.annotations import USE_CURRENT
from captf_controllers.ledger.access import JobEnvironment
from captf_controllers.ledger.corrections import stored_baseline
from captf_controllers.ledger.model import Ledger
from captf_runtime.objects import Object


def oversized_records(obj: Object, ledger: Ledger, environment: JobEnvironment) -> Iterator[str]:
    """Yield a warning for each such record. `environment` is the current Job environment."""
    if not environment.encode():
        yield (
            "jobs.env and jobs.volumes exceed 64 KiB, so an apply cannot record them and later Jobs use their current "
            "values. Move large values to a ConfigMap or Secret"
        )
    if ledger.marks.destroy_baseline and (found := stored_baseline(obj, ledger)) and found.variables is None:
        yield (
            "The names and hashes of the variables exceed 64 KiB, so the destroy ignores edits of variables. List each "
            f"corrected variable in the annotation {USE_CURRENT}, as variables.<name>"
        )
