"""Which Machines CAPTF exempts from health checks."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest
from tests.unit.reconcile.annotated_machines import SKIP, machine

from captf_controllers.api import annotations as keys
from captf_controllers.ledger.data_disks import adds_data_disks
from captf_controllers.observe.exemptions import (
    HAS_DATA,
    HAS_MOVED,
    LOST_NODE_REF,
    exemption_changes,
    is_protected,
)
from captf_runtime.objects import Object


@pytest.mark.parametrize(
    ("facts", "changes"),
    [
        ("joined", {}),
        ("disks", {}),
        ("disks joined", {SKIP: HAS_DATA}),
        ("disks joined own-request", {SKIP: HAS_DATA}),
        ("disks joined failed", {}),
        ("disks joined exempt failed", {}),
        ("disks joined exempt failed ready", {SKIP: None}),
        ("disks joined exempt opted-out", {SKIP: None}),
        ("disks joined exempt user-request", {SKIP: None}),
        ("disks joined exempt-by-user opted-out", {}),
        ("disks joined terminating", {}),
        ("disks had-node", {SKIP: HAS_DATA}),
        ("exempt", {}),
        ("moved joined", {SKIP: HAS_MOVED}),
        ("moved joined failed", {}),
        ("moved joined user-request", {}),
        ("control-plane", {}),
        ("control-plane joined", {keys.HAD_NODE: "true"}),
        ("control-plane had-node", {SKIP: LOST_NODE_REF}),
        ("control-plane had-node user-request", {}),
        ("control-plane had-node joined exempt-after-move", {SKIP: None}),
        ("control-plane had-node joined exempt-after-move disks", {SKIP: HAS_DATA}),
    ],
)
def test_exemption(facts: str, changes: Object) -> None:
    words = facts.split()
    assert exemption_changes(machine(words), has_disks="disks" in words) == changes


def test_machine_that_an_earlier_release_has_recorded_as_moved_is_protected_before_its_exemption() -> None:
    assert is_protected(machine(["moved"]), has_disks=False)


@pytest.mark.parametrize(
    ("variables", "adds_disks"),
    [
        ({"data_disks_gib": [100]}, True),
        ({"data_disks_gib": []}, False),
        ({"volumes_gib": {"/dev/sdf": 100}}, True),
        ({"volumes_gib": {}}, False),
    ],
)
def test_inputs_add_data_disks_if_they_list_a_size(variables: Object, adds_disks: bool) -> None:
    inputs = Mock(files=Mock(tfvars=json.dumps(variables).encode()), tfvars=lambda: variables)
    assert adds_data_disks(inputs) == adds_disks


def test_inputs_that_do_not_mention_data_disks_are_not_parsed() -> None:
    assert not adds_data_disks(Mock(files=Mock(tfvars=b"{}"), tfvars=Mock(side_effect=AssertionError)))


def test_lost_inputs_add_no_data_disks() -> None:
    assert not adds_data_disks(None)
