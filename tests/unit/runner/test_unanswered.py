"""Which failed creations may have left a VM without a response, and when a pool holds only their members."""

from __future__ import annotations

import pytest

from captf_controllers.runner.report.unanswered import members_to_hold, unanswered_creations
from captf_controllers.runner.terraform.diagnostics import Diagnostic

VM = "module.role.proxmox_vm_qemu.node"
MEMBERS = [f"workers-{letter * 5}" for letter in "bcdfgh"]


@pytest.mark.parametrize(
    ("address", "detail", "is_unanswered"),
    [
        (VM, 'Post "https://pve/qemu": context deadline exceeded', True),
        (VM, "read tcp 192.0.2.2:4711->192.0.2.1:8006: read: connection reset by peer", True),
        (VM, 'Post "https://pve/qemu": EOF', True),
        (VM, "504 Gateway Timeout", True),
        ("module.role.hcloud_server.node", "Client.Timeout exceeded while awaiting headers", True),
        (VM, 'Post "https://pve/qemu":\ndial tcp 192.0.2.1:8006: i/o timeout', False),
        (VM, "net/http: TLS handshake timeout", False),
        (VM, "the quota is exceeded", False),
        ("module.role.dns_a_record_set.node", "context deadline exceeded", False),
    ],
)
def test_only_a_request_for_a_vm_that_was_sent_counts(address: str, detail: str, is_unanswered: bool) -> None:
    error = Diagnostic("error", "Cannot create the resource", detail, address, "")
    assert unanswered_creations([error], {address}) == [address] * is_unanswered


@pytest.mark.parametrize(
    ("keys", "members", "held"),
    [
        (MEMBERS, MEMBERS, MEMBERS),
        ([f"{MEMBERS[0]}/{'x' * 200}"], MEMBERS, MEMBERS[:1]),
        ([MEMBERS[0], "gateway"], MEMBERS, []),
        (MEMBERS[:1], [], []),
    ],
    ids=["members", "long address", "shared VM", "no Machines"],
)
def test_members_are_held_only_if_each_address_names_one(
    keys: list[str], members: list[str], held: list[str]
) -> None:
    assert members_to_hold([f'{VM}["{key}"]' for key in keys], members) == held
