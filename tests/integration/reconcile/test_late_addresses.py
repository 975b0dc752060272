"""A new machine is refreshed early while it has neither an address nor a Node."""

from __future__ import annotations

import pytest
from tests.support.environment import OUTPUTS, TEAM, Harness

from captf_controllers.api.kinds import MACHINE
from captf_runtime.objects import Object, owner_references

KIND = "TerraformMachine"
HOST_NAME = [{"type": "Hostname", "address": "m"}]


def refreshes(harness: Harness) -> list[Object]:
    """Return the refresh Jobs that have not finished."""
    return [job for job in harness.jobs(op="refresh") if not (job.get("status") or {}).get("conditions")]


@pytest.fixture
def machine(harness: Harness) -> Harness:
    """A new machine without drift checks that reports only its host name."""
    harness.provisioned(KIND, "m", drift={"intervalSeconds": 0})
    harness.write_state(KIND, "m", outputs=OUTPUTS[KIND] | {"addresses": HOST_NAME})
    return harness


def test_address_from_dhcp_is_published_by_an_early_refresh(machine: Harness) -> None:
    assert 0 < machine.settle(KIND, "m") <= 30
    machine.advance(30)
    machine.settle(KIND, "m")
    (job,) = refreshes(machine)
    machine.write_state(KIND, "m", outputs=OUTPUTS[KIND])
    machine.finish_job(job)
    assert machine.settle(KIND, "m") == 0
    assert machine.get(KIND, "m")["status"]["addresses"] == OUTPUTS[KIND]["addresses"]


def test_machine_that_never_reports_an_address_gets_a_limited_number_of_refreshes(machine: Harness) -> None:
    finished = 0
    while (delay := machine.settle(KIND, "m")) and finished < 10:
        if jobs := refreshes(machine):
            machine.finish_job(jobs[0])
            finished += 1
        else:
            machine.advance(delay)
    assert finished == 6


def test_machine_with_a_node_is_not_refreshed_for_its_address(machine: Harness) -> None:
    (owner,) = owner_references(machine.get(KIND, "m"))
    status = {"status": {"nodeRef": {"name": "m"}}}
    machine.client.patch(MACHINE, owner.name, status, TEAM, subresource="status")
    assert machine.settle(KIND, "m") == 0
