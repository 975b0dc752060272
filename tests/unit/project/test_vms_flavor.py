"""The provider IDs and the variables of the flavor `vms`, and the script that sets up its virtual IP."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from tests.support.linux_node import require_linux
from tests.support.templates import bootstrap_configs, generate

from captf_controllers.authoring.checking.provider_ids import HOST_NAME_PROVIDER_ID

#: A field without a setting must be absent, because server-side apply rejects a null.
UNSET = "absent"
ROUTES = "default dev ppp0\n10.0.0.0/16 dev ens19 proto kernel src 10.0.0.5"


def boot(folder: Path, address: str, routes: str, **variables: str) -> str:
    """Run the command for the virtual IP as cloud-init does, with stubs for its programs, and return the output."""
    require_linux()
    config, _ = bootstrap_configs(CONTROL_PLANE_ENDPOINT_IP=address, **variables)
    for name, output in {"ip": routes, "keepalived": "", "curl": "", "systemctl": ""}.items():
        (folder / name).write_text(f"#!/bin/sh\nprintf '{output}'\n")
        (folder / name).chmod(0o755)
    (folder / "configure.sh").write_text(config["files"][-1]["content"].replace("/etc/keepalived", "."))
    script = "\n".join([config["preKubeadmCommands"][-1], "echo joined"]).replace("/etc/keepalived", ".")
    environment = {"PATH": f"{folder}:{os.defpath}"}
    done = subprocess.run(
        ["sh", "-c", script], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    return (done.stdout + done.stderr).strip()


def test_every_kubelet_has_the_provider_id_of_a_new_machine_module() -> None:
    control_plane, workers = bootstrap_configs()
    expected = HOST_NAME_PROVIDER_ID.strip('"').replace("${var.machine_name}", "{{ v1.local_hostname }}")
    for config in (
        control_plane["initConfiguration"],
        control_plane["joinConfiguration"],
        workers["joinConfiguration"],
    ):
        assert {"name": "provider-id", "value": expected} in config["nodeRegistration"]["kubeletExtraArgs"]


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, [UNSET, UNSET, UNSET]),
        (
            {"CLUSTER_VARIABLES": '{"a": [1]}', "MACHINE_VARIABLES": "{b: 2}"},
            [{"a": [1]}, {"b": 2}, {"b": 2}],
        ),
        ({"MACHINE_VARIABLES": "{b: 2}", "WORKER_MACHINE_VARIABLES": "{c: 3}"}, [UNSET, {"b": 2}, {"c": 3}]),
        ({"CONTROL_PLANE_MACHINE_VARIABLES": "{c: 3}"}, [UNSET, {"c": 3}, UNSET]),
    ],
)
def test_modules_receive_only_the_given_variables(variables: dict[str, str], expected: list[object]) -> None:
    objects = generate("cluster-template-vms.yaml", variables)
    specs = [obj["spec"] for obj in objects if obj["kind"] == "TerraformCluster"]
    specs += [obj["spec"]["template"]["spec"] for obj in objects if obj["kind"] == "TerraformMachineTemplate"]
    assert [spec.get("variables", UNSET) for spec in specs] == expected


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"IP_POOL_NAME": "nodes"}, ["nodes"]),
        ({"IP_POOL_NAME": "", "IP_POOLS": "[]"}, []),
        ({"IP_POOL_NAME": "", "IP_POOLS": "[{name: nodes}, {name: storage}]"}, ["nodes", "storage"]),
    ],
    ids=["one-pool", "dhcp", "two-networks"],
)
def test_machines_claim_addresses_from_the_given_pools(
    variables: dict[str, str], expected: list[str]
) -> None:
    objects = generate("cluster-template-vms.yaml", variables)
    specs = [obj["spec"]["template"]["spec"] for obj in objects if obj["kind"] == "TerraformMachineTemplate"]
    assert [[pool["name"] for pool in spec["addressesFromPools"]] for spec in specs] == [expected, expected]


@pytest.mark.parametrize(("variables", "router_id"), [({}, 42), ({"VIRTUAL_ROUTER_ID": "7"}, 7)])
def test_virtual_ip_uses_the_interface_of_its_subnet(
    tmp_path: Path, variables: dict[str, str], router_id: int
) -> None:
    assert boot(tmp_path, "10.0.1.42", ROUTES, **variables) == "joined"
    assert f"interface ens19\n  virtual_router_id {router_id}\n" in (tmp_path / "keepalived.conf").read_text()


@pytest.mark.parametrize(
    ("address", "routes", "fix"),
    [
        ("10.9.0.1", "default dev ppp0", "it must be an IPv4 address in a subnet of this machine."),
        ("10.0.1.0", ROUTES, "set VIRTUAL_ROUTER_ID to a number from 1 to 255."),
    ],
    ids=["other-subnet", "router-id-zero"],
)
def test_node_that_cannot_hold_the_virtual_ip_does_not_join(
    tmp_path: Path, address: str, routes: str, fix: str
) -> None:
    assert boot(tmp_path, address, routes) == f"Cannot set up the virtual IP {address}: {fix}"
