"""The source files of each safety rule, and the tests that must notice a change in them."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple


class Rule(NamedTuple):
    """Source files below `src/captf_controllers`, and test files below `tests`.

    A mutant exists only in the process of the test, so a test that starts a runner or a manager cannot notice it.
    """

    sources: tuple[str, ...]
    tests: tuple[str, ...]

    @property
    def source_paths(self) -> list[Path]:
        return [Path("src/captf_controllers", name) for name in self.sources]

    @property
    def test_paths(self) -> list[Path]:
        return [Path("tests", name) for name in self.tests]


RULES = {
    "deletion": Rule(("deletion/decision.py",), ("unit/deletion/test_decision.py",)),
    "applies": Rule(
        (
            "runner/plan/apply_guard.py",
            "runner/plan/ended_vms.py",
            "runner/plan/members.py",
            "runner/plan/second_plan.py",
            "runner/plan/triggers.py",
        ),
        (
            "unit/runner/test_apply_guard.py",
            "unit/runner/test_ended_vms.py",
            "unit/runner/test_members.py",
            "unit/runner/test_second_plan.py",
            "unit/runner/test_triggers.py",
        ),
    ),
    "lookups": Rule(
        (
            "runner/missing/entries.py",
            "runner/missing/findings.py",
            "runner/missing/judgement.py",
            "runner/missing/resources.py",
            "runner/missing/states.py",
            "runner/missing/verification.py",
        ),
        (
            "unit/runner/test_missing_findings.py",
            "unit/runner/test_missing_judgement.py",
            "unit/runner/test_missing_resource_kinds.py",
            "unit/runner/test_missing_states.py",
            "unit/runner/test_serials.py",
            "unit/runner/test_verification.py",
        ),
    ),
    "release": Rule(
        (
            "migrations/missing_resources.py",
            "missing/check_series.py",
            "missing/release.py",
            "missing/requests.py",
            "missing/situation.py",
        ),
        (
            "unit/missing/test_ledger_records.py",
            "unit/missing/test_release.py",
            "unit/missing/test_requests.py",
            "unit/missing/test_situation.py",
        ),
    ),
    "doubts": Rule(
        (
            "missing/credential_tests.py",
            "missing/settings.py",
            "missing/tested_credentials.py",
            "missing/testers.py",
        ),
        (
            "unit/missing/test_credential_tests.py",
            "unit/missing/test_settings.py",
            "unit/missing/test_tested_credentials.py",
            "unit/missing/test_testers.py",
        ),
    ),
    "remediation": Rule(
        ("remediation.py", "observe/exemptions.py"),
        (
            "unit/reconcile/test_exemptions.py",
            "unit/reconcile/test_remediation.py",
        ),
    ),
    "guards": Rule(
        (
            "webhooks/autoscaler.py",
            "webhooks/control_plane.py",
            "webhooks/deletion.py",
            "webhooks/orphaning.py",
            "webhooks/protection.py",
        ),
        ("unit/webhooks/test_autoscaler_guard.py", "unit/webhooks/test_deletion_guards.py"),
    ),
    "move": Rule(
        ("reconcile/move.py", "capi/terminating_machines.py"),
        ("unit/reconcile/test_move.py", "integration/deletion/test_block_move.py"),
    ),
}
