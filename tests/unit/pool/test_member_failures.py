"""A failed apply counts against a member only if leaving that member out of the next apply ends nothing."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest

from captf_controllers.api.annotations import SKIP_REMEDIATION
from captf_controllers.contract.rendering import Files
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.pool.member_facts import FailedApply, PoolFacts
from captf_controllers.pool.member_view import MemberView

MEMBER = "workers-bbbbb"
PROVIDER_ID = "cloud://1"
VM = f'module.role.server.member["{MEMBER}"]'
DISK = f'module.role.disk.member["{MEMBER}"]'


@pytest.mark.parametrize("found", [[], [DISK]])
@pytest.mark.parametrize("is_exempt", [False, True])
@pytest.mark.parametrize("is_lost", [False, True])
def test_error_for_a_missing_vm_is_no_failure_of_its_member(
    found: list[str], *, is_exempt: bool, is_lost: bool
) -> None:
    tfvars = json.dumps({"captf_members": {MEMBER: {}}}).encode()
    inputs = RunInputs(Files(b"{}", tfvars), "hash", "image", "identity", "kind", "job")
    pool = PoolFacts(
        name="workers",
        has_members=True,
        machine_pool={},
        cluster_domains=(),
        applied=inputs,
        attempted=inputs,
        has_applied_state=True,
        apply_incomplete=True,
        instances={},
        failed_apply=FailedApply("job", resources=[(VM, f"{VM}: connection refused")]),
        addresses=found,
        missing=[VM],
        lost=[MEMBER] if is_lost else (),
    )
    member = {
        "metadata": {"name": MEMBER},
        "spec": {"poolName": "workers", "providerID": PROVIDER_ID},
        "status": {"initialization": {"provisioned": True}},
    }
    machine = {
        "metadata": {"annotations": {SKIP_REMEDIATION: ""} if is_exempt else {}},
        "status": {"nodeRef": {"name": MEMBER}, "conditions": [{"type": "NodeReady", "status": "Unknown"}]},
    }

    view = MemberView(obj=member, machine=machine, pool=pool, now=datetime(2026, 1, 1, tzinfo=UTC))

    assert view.failure is None
    assert view.is_lost == (is_lost and not is_exempt)
