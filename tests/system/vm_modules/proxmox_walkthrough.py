"""The tests of docs/proxmox.md that run with the stand-in and with the real provider.

The importing module defines the fixture `nodes`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.e2e.tutorial import KEY
from tests.support.ipam import Allocator
from tests.support.modules import write_files
from tests.system.vm_modules.proxmox_page import RUNBOOKS, Nodes, write_command
from tests.system.vm_modules.user import User

from captf_controllers.api.kinds import MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE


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
