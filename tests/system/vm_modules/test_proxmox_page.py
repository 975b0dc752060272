"""The commands of docs/proxmox.md, with the real manager and a stand-in provider.

`tests/proxmox` runs the same tests with the real provider.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.e2e.tutorial import KEY
from tests.support.ipam import Allocator
from tests.support.modules import write_files
from tests.support.templates import generate
from tests.system.vm_modules.platforms import StandIn
from tests.system.vm_modules.proxmox_page import RUNBOOKS, Nodes, write_command
from tests.system.vm_modules.user import User

from captf_controllers.api.kinds import MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE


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


@pytest.fixture
def user(tmp_path: Path, nodes: Nodes) -> User:
    """A user who has the files of step 2."""
    user = User(tmp_path / "checkout")
    write_files(user.folder, nodes.files | {".ssh/id_ed25519.pub": KEY})
    return user


@pytest.mark.long
def test_trial_creates_and_destroys_a_vm(user: User, nodes: Nodes) -> None:
    given = {"--providers": nodes.mirror, "--runtime": nodes.runtime}
    options = " ".join(f"{option} {path}" for option, path in given.items() if path)
    output = user.run(f"{nodes.settings}{RUNBOOKS['try'].rstrip()} {options}")
    assert "address: 192.0.2.11" in output
    assert "The machine was destroyed" in output
    assert (nodes.vms(), nodes.files_on_storage()) == ({}, [])


def written_variables(user: User, nodes: Nodes) -> dict[str, Any]:
    """Write the page's file, and return the Cluster's variables by their name."""
    given = "HOME=$PWD KUBERNETES_VERSION=v1.34.0 CLUSTER_MODULE_IMAGE=cluster MACHINE_MODULE_IMAGE=machine"
    printed = user.run(f"{nodes.settings}{given}\n{write_command()}cat cluster.yaml")
    (cluster,) = (obj for obj in yaml.safe_load_all(printed) if obj["kind"] == "Cluster")
    return {each["name"]: each["value"] for each in cluster["spec"]["topology"]["variables"]}


def test_flavor_gives_the_modules_the_same_variables_as_the_class(user: User, nodes: Nodes) -> None:
    printed = user.run(f"{nodes.settings}{RUNBOOKS['flavor']}env")
    settings = dict(re.findall(r"(?m)^(\w+_VARIABLES)=(.*)$", printed))
    specs = {obj["kind"]: obj.get("spec") for obj in generate("cluster-template-vms.yaml", settings)}
    written = written_variables(user, nodes)
    assert specs["TerraformCluster"]["variables"] == written["clusterVariables"]
    assert specs["TerraformMachineTemplate"]["template"]["spec"]["variables"] == written["machineVariables"]


@pytest.mark.long
def test_machine_is_destroyed_after_its_local_snippets_are_given_up(user: User, nodes: Nodes) -> None:
    written = written_variables(user, nodes)
    with user.installation("proxmox", nodes.mirror, nodes.runtime) as tenant:
        user.run(nodes.settings + RUNBOOKS["credentials"])
        cluster = tenant.ready_cluster(
            image=CLUSTER_IMAGE,
            variables=written["clusterVariables"],
            identityRef={"kind": "Secret", "name": "tutorial-credentials"},
            controlPlaneEndpoint={"host": "192.0.2.10", "port": 6443},
        )
        assert [domain["name"] for domain in cluster.status["failureDomains"]] == ["pve1", "pve2"]
        owner = manifests.machine("web", namespace=tenant.namespace)
        owner["spec"]["failureDomain"] = "pve2"
        tenant.ensure(MACHINE, owner)
        with Allocator(tenant.client, tenant.namespace, "nodes", ["192.0.2.11"]) as allocator:
            variables = written["machineVariables"]
            machine = tenant.machine(
                "web", image=MACHINE_IMAGE, variables=variables, addressesFromPools=[allocator.pool]
            )
            machine.wait_ready()
            assert (machine.object["spec"]["providerID"], nodes.vms()) == ("captf://web", {"web": "pve2"})

            nodes.fail_over("pve2", "pve1")
            machine.delete()
            machine.wait_condition("ApplyJobSucceeded", "False/DestroyFailed")
            assert nodes.vms() == {"web": "pve1"}
            user.run(f"name=web namespace=default\n{RUNBOOKS['give-up-snippets']}")
            machine.wait_deleted()
    snippets = [f"captf_default_web_{part}.yaml" for part in ("meta", "network", "user")]
    assert (nodes.vms(), nodes.files_on_storage()) == ({}, snippets)
