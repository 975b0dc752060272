"""The operations `refresh` and `drift`, which change no infrastructure."""

from __future__ import annotations

from captf_controllers.runner.operations.commands import VARIABLES, Run
from captf_controllers.runner.report.document import Failure

_STATE_LOCKED = "Error acquiring the state lock"
_COMMANDS = ("init", "plan", "show-json", "apply-refresh-only")


def is_command_error(failure: Failure) -> bool:
    """Return whether a check's Terraform command failed, and neither because of a signal nor of a locked state."""
    return failure.kind == "step" and failure.step in _COMMANDS and _STATE_LOCKED not in failure.tail


def check_drift(run: Run) -> None:
    """Plan once. Refresh the stored state only if the plan has changes, which include those of the outputs."""
    try:
        plan = run.plan()
    except Failure as failure:
        # A module may be unable to plan the replacement of a deleted server, but it must still report its health.
        # With a shared provider, the repeated check does that.
        if is_command_error(failure) and not run.runtime.shared_provider:
            refresh(run)
        raise
    outdated = any(one.effective for one in (*plan.without_job_files().resources, *plan.outputs))
    if run.verification.wanted:
        refreshed = run.observe()
        if refreshed.missing or refreshed.missed_before:
            outdated = True
        else:
            run.judge(refreshed)
    if outdated:  # Otherwise nothing is written, and the sidecar has checked the lineage for the plan.
        refresh(run)
    run.result.drift = plan.drift()


def refresh(run: Run) -> None:
    """Update the stored state and its outputs. Missing resources stay in it, as they do after `terraform plan`."""
    if not run.verification.wanted:
        _apply_refresh(run, "-refresh-only", "-auto-approve", VARIABLES)
    else:
        refreshed, differs = run.plan_refresh()
        run.judge(refreshed)
        run.stop_if_missing()
        # If Terraform wrote this refresh first, a crash could leave a state without the resources. It also does
        # not count an outdated list of missing resources as a difference.
        if refreshed.lost or (refreshed.missed_before and not differs):
            state = refreshed.state_with_missing()
            if state["outputs"] != refreshed.before.get("outputs") or refreshed.has_new_names:
                run.backend.stage(state)
                run.save_state()
        elif differs:
            _apply_refresh(run, run.saved_plan)
    run.backend.verify_lineage()


def _apply_refresh(run: Run, *arguments: str) -> None:
    try:
        run.runtime.step("apply-refresh-only", "apply", *run.locking, *arguments)
    except Failure as failure:
        run.save_state(failure)
        raise
    run.save_state()
