"""Starts and fails the drift check of an object, and inspects it as `captf why` does."""

from __future__ import annotations

from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.cli.connection import connect
from captf_controllers.cli.inspection import Inspection


def check_failed(case: Case) -> None:
    case.provision()
    start_check(case, "drift")
    case.end("failed", tail="Error: the host is unreachable")


def start_check(case: Case, op: str) -> None:
    case.advance(1)
    case.annotate(**{f"{op}_requested_at": str(case.harness.clock.now())})
    case.settle()


def inspect(captf: CommandLine, case: Case) -> Inspection:
    """Inspect the object in the same way as the command."""
    with connect(str(captf.kubeconfig), "", TEAM, case.harness.clock) as connection:
        return Inspection(connection, case.object)
