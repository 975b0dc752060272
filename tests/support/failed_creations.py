"""Fails an apply while it creates a resource."""

from __future__ import annotations

from tests.support.deletion_case import Case


def fail_to_create(case: Case, *addresses: str) -> None:
    case.settle()
    case.advance(1)
    case.end("failed", failed_creations=addresses)
    case.settle()
