"""The first boot of a dual-stack node, with the real kernel in a network namespace that has a router."""

from __future__ import annotations

import json
import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.support.paths import REPOSITORY
from tests.support.private_network import private_network
from tests.support.runbooks import examples_of
from tests.support.templates import generate

from captf_runtime.objects import Object
from captf_runtime.testing.programs import ProgramMissing
from captf_runtime.testing.waiting import eventually

#: The dot is part of the name, as in that of a VLAN.
UPLINK = "eth0.5"
SETTINGS = Path("/proc/sys/net/ipv6/conf")
ROUTER = "fe80::1"
#: From linux/in6.h.
IPV6_FREEBIND = 78
#: The interface `router` is the other end of the cable. The address on `other` must never become the Node's.
NETWORK = f"""
    for name in all default; do
      echo 0 >{SETTINGS}/$name/forwarding
      echo 0 >{SETTINGS}/$name/accept_dad
      echo 0 >{SETTINGS}/$name/disable_ipv6
      echo 1 >{SETTINGS}/$name/accept_ra
    done
    ip link add name other type bridge
    ip link add name {UPLINK} address 02:00:00:00:00:05 type veth peer name router
    echo 0 >{SETTINGS}/router/accept_ra
    echo 0 >{SETTINGS}/{UPLINK}/addr_gen_mode
    echo 2 >{SETTINGS}/{UPLINK}/use_tempaddr
    for name in other {UPLINK} router; do ip link set $name up; done
    ip address add 198.51.100.5/24 dev other
    ip address add 2001:db8:2::5/64 dev other
    ip address add 192.0.2.5/24 dev {UPLINK}
    ip route add default via 192.0.2.1
"""
ADVERTISED_ADDRESS = "2001:db8:1::ff:fe00:5"
PROVIDER_ID = {"name": "provider-id", "value": "captf://node"}


@pytest.fixture(autouse=True)
def network() -> Iterator[None]:
    if not SETTINGS.exists():
        raise ProgramMissing("The test needs Linux with IPv6.")
    with private_network(NETWORK):
        yield


def ip(arguments: str) -> str:
    return subprocess.check_output(["ip", *arguments.split()], text=True)


def default_routers() -> list[str]:
    return [route["gateway"] for route in json.loads(ip("-json -6 route show default"))]


def advertise_router() -> None:
    """Advertise a default route and the prefix 2001:db8:1::/64, until the node has the route (RFC 4861, 4.2)."""
    header = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
    prefix = struct.pack("!BBBBIII", 3, 4, 64, 0xC0, 86400, 14400, 0)
    message = header + prefix + socket.inet_pton(socket.AF_INET6, "2001:db8:1::")
    index = socket.if_nametoindex("router")
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as router:
        # The kernel ignores an advertisement from one of its own addresses, so this one is not assigned.
        router.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
        router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        router.bind((ROUTER, 0, 0, index))

        def is_accepted() -> bool:
            # The router's end has no route until the kernel has noticed that the link is up.
            if "ff00::/8" in ip("-6 route show table local dev router"):
                router.sendto(message, ("ff02::1", 0, 0, index))
            return bool(default_routers())

        eventually(is_accepted, "the node has the advertised route")


def boot(folder: Path, file: str = "kubeadm.yaml", flags: tuple[Object, ...] = (PROVIDER_ID,)) -> str:
    """Run the script that the class ships, with its files in a folder. Return its errors."""
    (folder / file).write_text(yaml.safe_dump({"nodeRegistration": {"kubeletExtraArgs": list(flags)}}))
    (secret,) = (obj for obj in generate("clusterclass-terraform-vms.yaml", {}) if obj["kind"] == "Secret")
    script = secret["stringData"]["dual-stack"].replace("seq 60", "seq 1").replace("sleep 1", ":")
    for path in ("/etc/sysctl.d/", "/run/kubeadm/"):
        script = script.replace(path, "$ROOT/")
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "ROOT": str(folder)}
    done = subprocess.run(["sh", "-c", script], env=environment, capture_output=True, text=True, check=False)
    assert bool(done.returncode) == bool(done.stderr)
    return done.stderr


def kubelet_flags(file: Path) -> list[Object]:
    return yaml.safe_load(file.read_text())["nodeRegistration"]["kubeletExtraArgs"]


def setting(interface: str, name: str) -> int:
    return int((SETTINGS / interface / name).read_text())


def test_forwarding_alone_drops_the_advertised_route() -> None:
    advertise_router()
    (SETTINGS / "all/forwarding").write_text("1")
    assert default_routers() == []


@pytest.mark.parametrize("file", ["kubeadm.yaml", "kubeadm-join-config.yaml"])
def test_node_forwards_and_keeps_the_route_and_the_stable_address_of_its_router(
    tmp_path: Path, file: str
) -> None:
    advertise_router()
    assert "temporary" in ip(f"-6 address show dev {UPLINK}")
    assert boot(tmp_path, file) == ""
    assert [setting(name, "forwarding") for name in ("all", "default", UPLINK)] == [1, 1, 1]
    assert default_routers() == [ROUTER]
    addresses = {"name": "node-ip", "value": f"192.0.2.5,{ADVERTISED_ADDRESS}"}
    assert kubelet_flags(tmp_path / file) == [addresses, PROVIDER_ID]


def test_route_is_accepted_after_a_reboot(tmp_path: Path) -> None:
    advertise_router()
    assert boot(tmp_path) == ""
    with private_network(NETWORK):
        subprocess.run(["/sbin/sysctl", "--load", tmp_path / "99-kubernetes-ipv6.conf"], check=True)
        assert setting(UPLINK, "forwarding") == 1
        advertise_router()


def test_no_further_interface_accepts_a_router(tmp_path: Path) -> None:
    advertise_router()
    assert boot(tmp_path) == ""
    ip("link add name pod type bridge")
    assert (setting("pod", "forwarding"), setting("pod", "accept_ra")) == (1, 1)
    assert setting("router", "accept_ra") == 0


def test_static_address_is_preferred(tmp_path: Path) -> None:
    ip(f"address add 2001:db8:3::5/64 dev {UPLINK}")
    advertise_router()
    assert boot(tmp_path) == ""
    assert kubelet_flags(tmp_path / "kubeadm.yaml")[0]["value"] == "192.0.2.5,2001:db8:3::5"


def test_own_flag_is_kept(tmp_path: Path) -> None:
    flags = (PROVIDER_ID, {"name": "node-ip", "value": "0.0.0.0"})
    assert boot(tmp_path, flags=flags) == ""
    assert kubelet_flags(tmp_path / "kubeadm.yaml") == list(flags)
    assert setting("all", "forwarding") == 1


def test_node_that_cannot_get_both_addresses_does_not_join(tmp_path: Path) -> None:
    assert f"{UPLINK} has no IPv6 address. Add an IPv6 pool" in boot(tmp_path)
    ip(f"address add 2001:db8:3::5/64 dev {UPLINK}")
    assert "the kubelet's flag provider-id" in boot(tmp_path, flags=())
    ip("route delete default")
    assert "needs an IPv4 default route" in boot(tmp_path)


def test_entries_for_the_flavor_name_a_script_of_its_secret() -> None:
    entries = yaml.safe_load(examples_of(REPOSITORY / "docs/vms.md")["dual-stack-flavor"])
    (file,) = entries["files"]
    (secret,) = (obj for obj in generate("cluster-template-vms.yaml", {}) if "stringData" in obj)
    assert file["contentFrom"]["secret"]["name"] == secret["metadata"]["name"]
    assert file["contentFrom"]["secret"]["key"] in secret["stringData"]
    assert entries["preKubeadmCommands"] == [f"sh {file['path']} || exit 1"]
