"""Edits a state with `captf state`, and finishes the Job that stores the edit."""

from __future__ import annotations

from tests.support.command_line import CommandLine, CommandResult
from tests.support.deletion_case import Case

from captf_runtime.objects import is_deleting


def edit(captf: CommandLine, case: Case, verb: str = "rm", address: str = "x.r0") -> CommandResult:
    case.advance(1)
    return captf.run("state", verb, f"{case.kind}/{case.name}", address, "--yes", "--no-wait")


def store_edit(case: Case) -> None:
    """Finish the Job that stores the edit. A destroy fails after it has stored it."""
    case.settle()
    if is_deleting(case.object):
        assert not case.jobs("restore")
        case.harness.finish_job(
            case.job("destroy"), "failed", steps=("init", "state-push", "state-list", "plan")
        )
    else:
        case.harness.finish_job(case.job("restore"))
    case.advance(1)
    case.settle()


def grow_state(case: Case) -> None:
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=2)
