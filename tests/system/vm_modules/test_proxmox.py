"""The rules of the Proxmox module that need no real provider."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.system.vm_modules.platforms import Machine, StandIn
from tests.system.vm_modules.proxmox_page import RUNBOOKS

pytestmark = pytest.mark.long

SNIPPETS = [f"captf_team-a_web_{part}.yaml" for part in ("meta", "network", "user")]


@pytest.fixture
def proxmox(tmp_path: Path) -> StandIn:
    return StandIn("proxmox", tmp_path / "platform")


@pytest.fixture
def machine(proxmox: StandIn, tmp_path: Path) -> Machine:
    return Machine(tmp_path / "image", proxmox)


def use_nodes(machine: Machine, *nodes: str, **variables: object) -> None:
    """Give the cluster these nodes. Of pve1 and pve2, the machine's name selects pve2."""
    hosts = {node: f"{node}.invalid" for node in nodes}
    machine.configure(failure_domain=None, captf_cluster_outputs={"hosts": hosts}, **variables)


@pytest.mark.parametrize(("storage", "node"), [("local", "pve1"), ("nfs", "pve2")])
def test_retry_after_a_node_was_added_creates_the_vm_where_it_can_read_its_snippets(
    machine: Machine, proxmox: StandIn, storage: str, node: str
) -> None:
    use_nodes(machine, "pve1", snippet_pool=storage)
    proxmox.fail_creation_of("web")
    machine.run("apply", succeeds=False)
    assert proxmox.resources() == SNIPPETS

    use_nodes(machine, "pve1", "pve2", snippet_pool=storage)
    proxmox.fail_creation_of()
    machine.run("apply")
    assert proxmox.read("web")["node_name"] == machine.image.outputs()["failure_domain"] == node
    assert proxmox.read("web")["delete_unreferenced_disks_on_destroy"] is False


def test_retry_does_not_spread_the_snippets_over_two_nodes(machine: Machine, proxmox: StandIn) -> None:
    use_nodes(machine, "pve1")
    proxmox.fail_creation_of(SNIPPETS[2])
    machine.run("apply", succeeds=False)

    use_nodes(machine, "pve1", "pve2")
    proxmox.fail_creation_of()
    assert "would be on the nodes pve1 and pve2" in machine.run("apply", succeeds=False).log
    assert proxmox.resources() == SNIPPETS[:2]
    machine.run("destroy")
    assert proxmox.resources() == []


def test_confined_token_has_a_role_on_everything_that_the_vm_uses(machine: Machine, proxmox: StandIn) -> None:
    (pool,) = re.findall(r"pool add (\S+)", RUNBOOKS["confine"])
    machine.configure(resource_pool=pool)
    machine.run("apply")
    vm = proxmox.read("web")
    stored = [*vm["disk"], *vm["initialization"], *map(proxmox.read, SNIPPETS)]
    assert set(re.findall(r"acl modify (\S+)", RUNBOOKS["confine"])) == {
        f"/pool/{vm['pool_id']}",
        *(f"/storage/{each['datastore_id']}" for each in stored),
        *(f"/sdn/zones/localnetwork/{each['bridge']}" for each in vm["network_device"]),
    }


def test_values_that_proxmox_cannot_use_are_rejected_with_a_remedy(
    machine: Machine, proxmox: StandIn
) -> None:
    machine.configure(image="local:import/ubuntu.img", tags=["Web"], data_disks_gib=[0.5])
    log = " ".join(machine.run("apply", succeeds=False).log.split())
    for remedy in ("rename it on the storage", "lower-case letters", "whole numbers above 0"):
        assert remedy in log
    assert proxmox.resources() == []
