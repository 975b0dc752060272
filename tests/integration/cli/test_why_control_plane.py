"""`captf why` reports a lost control plane, and never advises deleting a Machine that etcd needs."""

from __future__ import annotations

import pytest
from tests.integration.cli.machines import DELETE, add_joined
from tests.support.command_line import CommandLine
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.node_reports import KIND, NODE, TERMINATED, condition, set_owner_status
from tests.support.paths import REPOSITORY

from captf_controllers.api.kinds import MACHINE
from captf_controllers.cli.connection import connect
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.control_plane import can_delete_machine
from captf_runtime.testing.faults import Match, forbidden

READY = condition("NodeReady", "True", "NodeReady")
NOT_READY = condition("NodeReady", "False", "NodeNotReady")
SILENT = condition("NodeReady", "Unknown", "NodeReadyUnknown")
UNREACHABLE = condition("NodeReady", "Unknown", "ConnectionDown")
FAILED_CHECK = condition("HealthCheckSucceeded", "False", "UnhealthyNode")
LOST = "the control plane is down"
RUNBOOK = "docs/restore.md"


def add_control_plane(harness: Harness, *nodes: dict[str, str]) -> None:
    for number, node in enumerate(nodes, start=1):
        add_joined(harness, f"m{number}", control_plane=True)
        set_owner_status(harness, KIND, f"m{number}", NODE | {"conditions": [node, FAILED_CHECK]})


@pytest.mark.parametrize("nodes", [(UNREACHABLE,), (UNREACHABLE, SILENT, UNREACHABLE)], ids=["one", "three"])
def test_lost_control_plane_leads_to_its_runbook_and_promises_no_replacement(
    captf: CommandLine, harness: Harness, nodes: tuple[dict[str, str], ...]
) -> None:
    add_control_plane(harness, *nodes)
    harness.write_state(KIND, "m1", outputs=OUTPUTS[KIND] | {"health": TERMINATED})
    harness.settle(KIND, "m1")
    add_joined(harness, "worker", control_plane=False)
    set_owner_status(harness, KIND, "worker", NODE | {"conditions": [UNREACHABLE]})
    heading = "Restore a control plane"
    assert f"\n## {heading}\n" in (REPOSITORY / RUNBOOK).read_text()
    for target in ("tfc/prod", "tfm/m1", "tfm/worker"):
        text = captf.run("why", target).text
        assert text.split("\n\n")[1].startswith(LOST)
        assert f'"{heading}" ({RUNBOOK} in CAPTF\'s repository)' in text
        for false_hope in ("replaces the Machine", "Machine is replaced", "scale the control plane", DELETE):
            assert false_hope not in text


@pytest.mark.parametrize(
    "nodes", [(), (NOT_READY,), (SILENT, READY, READY)], ids=["none", "no-network", "one-of-three"]
)
def test_control_plane_with_a_node_that_reports_is_not_lost(
    captf: CommandLine, harness: Harness, nodes: tuple[dict[str, str], ...]
) -> None:
    harness.ensure_cluster()
    add_control_plane(harness, *nodes)
    assert LOST not in captf.run("why", "tfc/prod").text
    if nodes:
        assert ("a MachineHealthCheck replaces" in captf.run("why", "tfm/m1").text) == (len(nodes) == 3)


@pytest.mark.parametrize(
    ("nodes", "is_listed", "can_delete"),
    [
        ((READY,), True, False),
        ((READY, READY, READY), True, True),
        ((READY, SILENT, READY), True, False),
        ((READY, READY, READY), False, False),
    ],
)
def test_control_plane_machine_may_be_deleted_only_if_all_others_are_known_to_work(
    captf: CommandLine, harness: Harness, nodes: tuple[dict[str, str], ...], is_listed: bool, can_delete: bool
) -> None:
    add_control_plane(harness, *nodes)
    with connect(str(captf.kubeconfig), "", TEAM, harness.clock) as connection:
        inspection = Inspection(connection, harness.get(KIND, "m1"))
        if not is_listed:
            harness.server.faults.add(Match(resource=MACHINE.plural), forbidden())
        assert can_delete_machine(inspection) == can_delete
