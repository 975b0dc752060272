"""When CAPTF requests the replacement of a Machine, and when it withdraws the request."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from tests.unit.reconcile.annotated_machines import machine

from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.observe.config import Remediation
from captf_controllers.observe.exemptions import HAS_DATA
from captf_controllers.remediation import annotate_machine, remediation_annotations, update_exemption
from captf_runtime.objects import Object

HEALTHY, STOPPED, TERMINATED = reasons.HEALTHY, reasons.INSTANCE_STOPPED, reasons.INSTANCE_TERMINATED
POLICY = Remediation(annotate_machine=True, unhealthy_threshold=3)
WITHDRAWAL = {keys.REMEDIATE_MACHINE: None, keys.REMEDIATION_REQUESTED: None}


def request(why: str) -> Object:
    return {keys.REMEDIATE_MACHINE: "", keys.REMEDIATION_REQUESTED: why}


@pytest.mark.parametrize(
    ("facts", "health", "samples", "changes"),
    [
        ("joined", HEALTHY, 3, {}),
        ("joined", reasons.HEALTH_UNKNOWN, 3, {}),
        ("joined", STOPPED, 2, {}),
        ("joined", STOPPED, 3, request("InstanceStopped for 3 consecutive samples")),
        ("joined", TERMINATED, 0, request("the instance is terminated")),
        ("joined disks", TERMINATED, 0, {}),
        ("joined exempt-by-user", TERMINATED, 0, {}),
        ("joined disks own-request", TERMINATED, 0, WITHDRAWAL),
        ("joined disks own-request terminating", TERMINATED, 0, {}),
        ("own-request", HEALTHY, 0, WITHDRAWAL),
        ("own-request", STOPPED, 1, WITHDRAWAL),
        ("own-request", TERMINATED, 0, {}),
        ("own-request terminating", HEALTHY, 0, {}),
        ("own-request-for-health", STOPPED, 4, {}),
        ("user-request", HEALTHY, 0, {}),
    ],
)
def test_request_follows_the_health(facts: str, health: str, samples: int, changes: Object) -> None:
    words = facts.split()
    assert (
        remediation_annotations(machine(words), POLICY, health, samples, has_disks="disks" in words)
        == changes
    )


@pytest.mark.parametrize(
    ("policy", "health"),
    [(Remediation(), TERMINATED), (Remediation(annotate_machine=True, instances="Terminated"), STOPPED)],
)
def test_policy_can_forbid_a_request(policy: Remediation, health: str) -> None:
    assert remediation_annotations(machine([]), policy, health, 1000) == {}


@pytest.mark.parametrize(
    ("changes", "events"),
    [
        ({}, []),
        (request("a cause"), [reasons.EVENT_REMEDIATION_REQUESTED]),
        (WITHDRAWAL, [reasons.EVENT_REMEDIATION_WITHDRAWN]),
    ],
)
def test_each_change_of_the_request_is_written_and_reported(changes: Object, events: list[str]) -> None:
    client, emitter = Mock(), Mock()
    annotate_machine(client, machine([]), changes, emitter, Mock())
    assert [call.args[1] for call in emitter.emit.call_args_list] == events
    assert client.patch.call_count == len(events)


@pytest.mark.parametrize(("has_disks", "written"), [(False, []), (True, [{keys.SKIP_REMEDIATION: HAS_DATA}])])
def test_exemption_is_written_only_if_it_changes(has_disks: bool, written: list[Object]) -> None:
    client = Mock()
    update_exemption(client, machine(["joined"]), has_disks=has_disks)
    assert [call.args[2]["metadata"]["annotations"] for call in client.patch.call_args_list] == written
