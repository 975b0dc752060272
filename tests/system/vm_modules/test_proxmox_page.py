"""The commands of docs/proxmox.md, with the real manager and a stand-in provider.

`tests/proxmox` runs the same tests with the real provider.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.support.templates import generate
from tests.system.vm_modules.platforms import StandIn
from tests.system.vm_modules.proxmox_page import RUNBOOKS, Nodes
from tests.system.vm_modules.proxmox_walkthrough import (
    test_machine_is_destroyed_after_its_local_snippets_are_given_up,
    test_trial_creates_and_destroys_a_vm,
    user,
    written_variables,
)
from tests.system.vm_modules.user import User

__all__ = [
    "test_machine_is_destroyed_after_its_local_snippets_are_given_up",
    "test_trial_creates_and_destroys_a_vm",
    "user",
]


class StandInNodes:
    """A stand-in provider that requires the credentials exactly as the page prints them."""

    def __init__(self, folder: Path) -> None:
        self._platform = StandIn("proxmox", folder)
        self.mirror = self._platform.mirror
        self.runtime = self._platform.runtime
        self.settings = RUNBOOKS["settings"]
        known_hosts = "pve1.example.com,pve2.example.com ssh-ed25519 AAAA\n"
        self.files = {"pve-root-ca.pem": "the CA\n", "id_ed25519": "the key\n", "known_hosts": known_hosts}
        variables = dict(re.findall(r"export (PROXMOX_VE_\w+)='?([^'\n]+)", self.settings))
        self._platform.require_credentials(
            variables | {"PROXMOX_VE_SSH_PRIVATE_KEY": "the key\n", "SSL_CERT_FILE": "the CA\n"}
        )

    def vms(self) -> dict[str, str]:
        names = set(self._platform.resources()) - set(self.files_on_storage())
        return {name: self._platform.read(name)["node_name"] for name in names}

    def files_on_storage(self) -> list[str]:
        return [name for name in self._platform.resources() if name.endswith(".yaml")]

    def fail_over(self, source: str, target: str) -> None:
        (vm,) = self.vms()
        self._platform.edit(vm, node_name=target)
        self._platform.set_unreachable(source)


@pytest.fixture
def nodes(tmp_path: Path) -> Nodes:
    return StandInNodes(tmp_path / "platform")


def test_flavor_gives_the_modules_the_same_variables_as_the_class(user: User, nodes: Nodes) -> None:
    printed = user.run(f"{nodes.settings}{RUNBOOKS['flavor']}env")
    settings = dict(re.findall(r"(?m)^(\w+_VARIABLES)=(.*)$", printed))
    specs = {obj["kind"]: obj.get("spec") for obj in generate("cluster-template-vms.yaml", settings)}
    written = written_variables(user, nodes)
    assert specs["TerraformCluster"]["variables"] == written["clusterVariables"]
    assert specs["TerraformMachineTemplate"]["template"]["spec"]["variables"] == written["machineVariables"]
