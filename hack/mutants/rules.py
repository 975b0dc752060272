"""The source files of each safety rule, and the tests that can notice a change in them."""

from __future__ import annotations

from pathlib import Path

_PACKAGE = Path("src/captf_controllers")
RULES = {
    "deletion": ("deletion/decision.py",),
    "applies": ("runner/plan/apply_guard.py",),
    "verification": ("runner/plan/not_found_verification.py",),
    "remediation": ("remediation.py",),
    "move": ("reconcile/move.py",),
}
#: A mutant exists only in the process of the test, so the tests that start a runner or a manager cannot notice it.
RELATED_TESTS = (
    *(f"tests/unit/{folder}" for folder in ("deletion", "reconcile", "runner", "verification")),
    *(f"tests/integration/{folder}" for folder in ("approvals", "deletion", "reconcile")),
    "tests/chaos",
)


def source_files(rule: str) -> list[Path]:
    """Return the files of a rule, relative to the checkout."""
    return [_PACKAGE / name for name in RULES[rule]]
