"""The examples of docs/vms.md fit the page and the ready modules. tests/proxmox applies them."""

from __future__ import annotations

import re

import pytest
from tests.support.paths import REPOSITORY
from tests.support.templates import substitute

from captf_controllers.authoring.reading.source import read_module
from captf_runtime.objects import Object

PAGE = (REPOSITORY / "docs/vms.md").read_text()
EXAMPLES = {path.stem: path.read_text() for path in (REPOSITORY / "examples/control-planes").glob("*.yaml")}
each_example = pytest.mark.parametrize("example", ["k3s", "talos"])


def specs(example: str) -> dict[str, Object]:
    objects = substitute(EXAMPLES[example], {"MACHINE_VARIABLES": "{image: debian}"})
    return {obj["kind"]: obj["spec"] for obj in objects}


@each_example
def test_page_names_every_variable(example: str) -> None:
    assert set(re.findall(r"\$\{(\w+)\}", EXAMPLES[example])) <= set(re.findall(r"\w+", PAGE))


@each_example
@pytest.mark.parametrize("platform", ["libvirt", "proxmox"])
def test_ready_modules_declare_the_machine_variables(example: str, platform: str) -> None:
    module = read_module(REPOSITORY / "examples/modules" / platform / "machine")
    variables = specs(example)["TerraformMachineTemplate"]["template"]["spec"]["variables"]
    assert {"image", "name_servers"} <= variables.keys() <= module.variables.keys()


def test_k3s_provider_can_find_the_nodes() -> None:
    found = specs("k3s")
    control_plane = found["KThreesControlPlane"]
    assert control_plane["machineTemplate"]["metadata"]["labels"] == {
        "node-role.kubernetes.io/master": "true"
    }
    assert control_plane["kthreesConfigSpec"]["serverConfig"]["disableCloudController"] is False
    assert (
        found["TerraformMachineTemplate"]["template"]["spec"]["variables"]["provider_id_prefix"] == "k3s://"
    )


def test_talos_nodes_have_the_host_name_that_the_modules_report() -> None:
    found = specs("talos")
    for config in (
        found["TalosControlPlane"]["controlPlaneConfig"]["controlplane"],
        found["TalosConfigTemplate"]["template"]["spec"],
    ):
        assert config["hostname"] == {"source": "MachineName"}
