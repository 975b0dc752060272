"""The tests of docs/proxmox.md, with the real provider. Only the values of its step 3 are replaced."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest
from tests.proxmox.simulator import IMAGE, Simulator
from tests.system.vm_modules.proxmox_page import RUNBOOKS, Nodes
from tests.system.vm_modules.proxmox_walkthrough import (
    test_machine_is_destroyed_after_its_local_snippets_are_given_up,
    test_trial_creates_and_destroys_a_vm,
    user,
)

__all__ = [
    "test_machine_is_destroyed_after_its_local_snippets_are_given_up",
    "test_trial_creates_and_destroys_a_vm",
    "user",
]


class SimulatedNodes:
    runtime = None

    def __init__(self, proxmox: Simulator, mirror: Path | None) -> None:
        self._proxmox = proxmox
        self.mirror = mirror
        given = proxmox.credentials | {"PROXMOX_HOSTS": json.dumps(proxmox.hosts), "PROXMOX_IMAGE": IMAGE}
        names = re.findall(r"export (\w+)=", RUNBOOKS["settings"])
        self.settings = "".join(f"export {name}={shlex.quote(given[name])}\n" for name in names)
        self.files = {name: given[name] for name in ("pve-root-ca.pem", "known_hosts")}
        self.files["id_ed25519"] = given["PROXMOX_VE_SSH_PRIVATE_KEY"]

    def vms(self) -> dict[str, str]:
        assert all(vm.status == "running" for vm in self._proxmox.api.vms)
        return {vm.name: vm.node for vm in self._proxmox.api.vms}

    def files_on_storage(self) -> list[str]:
        return [volume.removeprefix("local:snippets/") for volume in self._proxmox.volumes()]

    def fail_over(self, source: str, target: str) -> None:
        self._proxmox.vm.node = target
        self._proxmox.api.set_node_offline(source)


@pytest.fixture
def nodes(proxmox: Simulator, mirror: Path | None) -> Nodes:
    return SimulatedNodes(proxmox, mirror)
