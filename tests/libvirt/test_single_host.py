"""The commands that prepare the tutorial's host, with real libvirtd, dockerd, sshd and polkit. No guest boots.

The tests share one host and run in order: the last ones reboot it and remove the setup.
"""

from __future__ import annotations

import base64
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from tests.libvirt.single_host import INTERNET, SingleHost
from tests.support.paths import REPOSITORY
from tests.support.provider_mirror import provider_mirror
from tests.support.runbooks import runbooks_of

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

TUTORIAL = runbooks_of(REPOSITORY / "docs/tutorial-module.md")
NETWORK = TUTORIAL["network"]
IMAGE = TUTORIAL["image"]
SSH = TUTORIAL["ssh"]
DOWNLOAD = IMAGE[IMAGE.index("lts=") :]
RUNBOOKS = runbooks_of(REPOSITORY / "docs/libvirt.md")

HOME = "/var/lib/home/admin"
CREDENTIALS = "/var/run/captf/credentials"
IN_POD = "sudo ip netns exec kind-node"
#: Replaces the two programs that would need the internet or a management cluster.
STAND_INS = """
curl() { command curl "${@/https:\\//file://$HOME/web}"; }
kubectl() { [ "$1" = label ] || ./kubectl "$@" --dry-run=client --output json >secret.json; }
"""
PUBLISH_IMAGE = """(
mkdir -p web/changelogs.ubuntu.com web/cloud-images.ubuntu.com/newer/current
printf 'Dist: %s\\nSupported: 1\\n\\n' older newer >web/changelogs.ubuntu.com/meta-release-lts
cd web/cloud-images.ubuntu.com/newer/current
qemu-img create -q -f qcow2 newer-server-cloudimg-amd64.img "$size"
touch newer-server-cloudimg-arm64.img
sha256sum --binary ./*.img | sed 's|[.]/||' >SHA256SUMS
)
"""
PUBLISHED_IMAGE = "web/cloud-images.ubuntu.com/newer/current/newer-server-cloudimg-amd64.img"


def cluster_variable(name: str) -> Any:
    """Return a variable of the tutorial's Cluster."""
    (entry,) = re.findall(rf"^( +- name: {name}\n(?: {{6,}}.*\n)+)", TUTORIAL["write"], re.MULTILINE)
    return yaml.safe_load(entry)[0]["value"]


def attach_stand_ins(host: SingleHost) -> None:
    kind = host.run("sudo docker network inspect kind --format '{{.Id}}'")
    host.attach("kind-node", f"br-{kind[:12]}", "172.18.0.2")
    host.attach("vm1", "virbr-captf", "192.168.200.11", cluster_variable("virtualIP")["address"])
    host.attach("vm2", "virbr-captf", "192.168.200.12")


def assert_connected(host: SingleHost) -> None:
    virtual_ip = cluster_variable("virtualIP")["address"]
    (name_server,) = cluster_variable("nameServers")
    assert host.connect("kind-node", "vm1", virtual_ip) == "192.168.200.1"
    assert host.connect("vm2", "vm1", virtual_ip) == "192.168.200.12"
    assert host.advertise("vm1", "vm2") == "192.168.200.11"
    assert host.connect("vm2", "internet", INTERNET) == "198.51.100.2"
    assert host.resolve("vm2", name_server) == INTERNET


def forward_policy(host: SingleHost) -> str:
    return host.run("sudo iptables --list-rules FORWARD").split()[2]


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SingleHost]:
    host = SingleHost(tmp_path_factory.mktemp("host"))
    host.boot("docker", "libvirtd")
    try:
        for folder in ("examples/libvirt-host", "examples/modules/libvirt"):
            shutil.copytree(REPOSITORY / folder, host.path(f"{HOME}/{folder}"))
        shutil.copy(require("kubectl"), host.path(f"{HOME}/kubectl"))
        host.run("sudo docker network create --subnet 172.18.0.0/24 kind")
        host.run(f"size=1M; {PUBLISH_IMAGE}{STAND_INS}{NETWORK}{IMAGE}{SSH}")
        host.run(f"sudo mkdir -p {CREDENTIALS}")
        for key, value in json.loads(host.run("cat secret.json"))["data"].items():
            file = host.path(f"{CREDENTIALS.removeprefix('/var')}/{key}")
            file.touch(mode=0o600)
            file.write_bytes(base64.b64decode(value))
        attach_stand_ins(host)
        yield host
    finally:
        host.shut_down()


def test_pods_reach_the_vms_and_vms_reach_each_other_and_the_internet(host: SingleHost) -> None:
    assert forward_policy(host) == "DROP"
    assert_connected(host)


def test_vms_resolve_names_if_a_host_firewall_drops_incoming_packets(host: SingleHost) -> None:
    (name_server,) = cluster_variable("nameServers")
    host.run("sudo iptables --append INPUT --in-interface virbr-captf --jump DROP")
    try:
        assert host.resolve("vm2", name_server) == INTERNET
    finally:
        host.run("sudo iptables --delete INPUT --in-interface virbr-captf --jump DROP")


def test_hook_does_not_open_the_vms_to_other_computers(host: SingleHost) -> None:
    host.run("sudo ip -netns internet route add 192.168.200.0/24 via 198.51.100.2")
    with pytest.raises(TimeoutError):
        host.connect("internet", "vm2", "192.168.200.12", timeout=0.5)


def test_pod_reaches_libvirt_with_the_secret(host: SingleHost) -> None:
    (uri,) = cluster_variable("clusterVariables")["hosts"].values()
    login, key, known_hosts = re.findall(r"qemu\+ssh://(.*)/system\?keyfile=(.*)&knownhosts=(.*)", uri)[0]
    ssh = f"ssh -F none -i {key} -o UserKnownHostsFile={known_hosts} -o BatchMode=yes {login}"
    networks = host.run(f"{IN_POD} {ssh} virsh --connect qemu:///system net-list --name")
    assert networks.split() == cluster_variable("machineVariables")["networks"]


@pytest.mark.skipif(
    not provider_mirror(), reason="The host cannot reach the registry. Set CAPTF_PROVIDER_MIRROR."
)
def test_shipped_module_creates_and_destroys_a_vm_only_with_the_pinned_host_key(host: SingleHost) -> None:
    variables = cluster_variable("machineVariables") | {
        "domain_type": "qemu",
        "memory_mib": 64,
        "captf_contract": "v1alpha1",
        "captf_cluster": {"name": "tutorial", "namespace": "default"},
        "captf_object": {"kind": "TerraformMachine", "name": "node", "namespace": "default"},
        "captf_tags": {},
        "captf_cluster_outputs": cluster_variable("clusterVariables"),
        "captf_addresses": [{"address": "192.168.200.13", "prefix": 24, "gateway": "192.168.200.1"}],
        "machine_name": "node",
        "bootstrap_data": base64.b64encode(b"#cloud-config\n").decode(),
        "bootstrap_format": "cloud-config",
        "control_plane": True,
    }
    module = f"{HOME}/examples/modules/libvirt/machine"
    host.path(f"{module}/terraform.tfvars.json").write_text(json.dumps(variables))
    terraform = f"{IN_POD} env CHECKPOINT_DISABLE=1 {find_runtime()} -chdir={module}"
    host.run(f"{terraform} init -plugin-dir={provider_mirror()}")

    host.run(f"""sudo mv {CREDENTIALS}/known_hosts pinned
        echo "192.168.200.1 $(cat .ssh/captf.pub)" | sudo tee {CREDENTIALS}/known_hosts""")
    with pytest.raises(subprocess.CalledProcessError) as rejected:
        host.run(f"{terraform} apply -auto-approve -no-color 2>&1")
    host.run(f"sudo mv pinned {CREDENTIALS}/known_hosts")
    assert "key mismatch" in " ".join(rejected.value.output.split())

    host.run(f"{terraform} apply -auto-approve")
    assert host.run("sudo virsh domstate default_node").strip() == "running"
    assert "vnet" in host.run("ip link show master virbr-captf")
    host.run(f"{terraform} destroy -auto-approve")
    assert host.run("sudo virsh list --all --name; sudo ls /var/lib/libvirt/images/captf").split() == [
        "ubuntu.qcow2"
    ]


def test_download_neither_replaces_the_image_nor_installs_a_damaged_one(host: SingleHost) -> None:
    image = cluster_variable("machineVariables")["image"]
    host.run(f"sudo mv {image} first.qcow2; echo >>{PUBLISHED_IMAGE}")
    with pytest.raises(subprocess.CalledProcessError):
        host.run(STAND_INS + DOWNLOAD)
    assert not host.path(image).exists()

    host.run(f"sudo cp first.qcow2 {image}; size=2M; {PUBLISH_IMAGE}{STAND_INS}{DOWNLOAD}")
    host.run(f"sudo cmp first.qcow2 {image}")


def test_nat_network_rejects_connections_from_pods(host: SingleHost) -> None:
    host.run("sudo virsh net-create /usr/share/libvirt/networks/default.xml")
    host.run("sudo ip link set virbr0 type bridge stp_state 0")  # STP would delay the new port.
    host.attach("nat-vm", "virbr0", "192.168.122.2")
    assert host.connect("nat-vm", "internet", INTERNET) == "198.51.100.2"
    with pytest.raises(ConnectionRefusedError):
        host.connect("kind-node", "nat-vm", "192.168.122.2")
    assert_connected(host)


def test_policy_of_docker_cuts_off_bridged_vms_until_the_bridge_is_allowed(host: SingleHost) -> None:
    host.run("sudo ip link add br0 up type bridge")
    host.attach("bridged1", "br0", "192.0.2.11")
    host.attach("bridged2", "br0", "192.0.2.12")
    with pytest.raises(TimeoutError):
        host.connect("bridged1", "bridged2", "192.0.2.12", timeout=0.5)
    host.run(RUNBOOKS["allow-bridge"])
    assert host.connect("bridged1", "bridged2", "192.0.2.12") == "192.0.2.11"


@pytest.mark.parametrize("service", ["docker", "libvirtd"])
def test_network_survives_a_restart(host: SingleHost, service: str) -> None:
    host.run(f"sudo systemctl restart {service}")
    assert_connected(host)
    assert host.run("sudo iptables-save").count("virbr-captf") == 5


def test_network_and_pool_survive_a_reboot(host: SingleHost) -> None:
    host.shut_down()
    host.boot("libvirtd", "docker")
    attach_stand_ins(host)
    assert forward_policy(host) == "ACCEPT"
    assert_connected(host)
    assert host.run("sudo virsh pool-list --name").split() == [cluster_variable("machineVariables")["pool"]]


def test_removal_leaves_nothing(host: SingleHost) -> None:
    host.run(RUNBOOKS["remove-setup"])
    remains = host.run("""sudo iptables-save; ip link; getent passwd; getent group
        sudo virsh net-list --all; sudo virsh pool-list --all
        sudo find /etc/libvirt /var/lib/libvirt/images /var/lib/home/*/.ssh""")
    assert [line for line in remains.splitlines() if "captf" in line] == []
