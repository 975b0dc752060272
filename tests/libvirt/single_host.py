"""The host of `hack/libvirt/single-host`. Network namespaces on its bridges stand in for VMs and kind's node."""

from __future__ import annotations

import ctypes
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.paths import REPOSITORY

SCRIPT = REPOSITORY / "hack/libvirt/single-host"
INTERNET = "198.51.100.1"
VRRP = 112
VRRP_GROUP = "224.0.0.18"
TIMEOUT = 30


class SingleHost:
    """A host whose files survive a reboot. The stand-ins do not."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        subprocess.run([SCRIPT, "packages"], check=True)

    def boot(self, *services: str) -> None:
        command = [SCRIPT, "run", self.folder, *services]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._process.stdout
        assert self._process.stdout.readline() == b"ready\n"

    def shut_down(self) -> None:
        self._process.communicate(timeout=TIMEOUT)

    def path(self, name: str) -> Path:
        """Return the path at which the test reaches a file of the host."""
        return Path(f"/proc/{self._process.pid}/root{name}")

    def run(self, script: str) -> str:
        """Run a script in the home directory of the user `admin`, and return its output.

        Raises:
            subprocess.CalledProcessError: A command of the script failed.
        """
        namespaces = f"/proc/{self._process.pid}/ns"
        enter = ["nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"]
        enter.append(f"--pid={namespaces}/pid_for_children")
        login = ["setpriv", "--reuid=admin", "--regid=users", "--init-groups", "--reset-env"]
        command = [*enter, *login, "bash", "-euc", f"cd\n{script}"]
        return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True)

    def attach(self, name: str, bridge: str, *addresses: str) -> None:
        """Connect a new namespace to a bridge. Its gateway is the first address of its /24 subnet."""
        gateway = addresses[0].rpartition(".")[0] + ".1"
        self.run(f"""sudo sh -euc '
            ip netns add {name}
            ip link add name {name} up master {bridge} type veth peer name eth0 netns {name}
            ip -netns {name} link set lo up
            ip -netns {name} link set eth0 up
            for address in {" ".join(addresses)}; do ip -netns {name} address add $address/24 dev eth0; done
            ip -netns {name} route add default via {gateway}
        '""")

    def open_socket(
        self, namespace: str, type_: int = socket.SOCK_STREAM, protocol: int = 0
    ) -> socket.socket:
        def in_namespace() -> socket.socket:
            with self.path(f"/run/netns/{namespace}").open() as file:
                assert ctypes.CDLL(None).setns(file.fileno(), 0) == 0
            return socket.socket(socket.AF_INET, type_, protocol)

        # setns moves only the calling thread.
        with ThreadPoolExecutor(1) as thread:
            opened = thread.submit(in_namespace).result()
        opened.settimeout(TIMEOUT)
        return opened

    def connect(self, client: str, server: str, address: str, timeout: float = TIMEOUT) -> str:
        """Open a TCP connection, and return the source address that the server sees."""
        with self.open_socket(server) as listener, self.open_socket(client) as connection:
            listener.bind((address, 0))
            listener.listen()
            connection.settimeout(timeout)
            connection.connect(listener.getsockname())
            accepted, (source, _) = listener.accept()
            accepted.close()
            return str(source)

    def advertise(self, sender: str, receiver: str) -> str:
        """Send a VRRP packet, and return the source address that the receiver sees."""
        with (
            self.open_socket(receiver, socket.SOCK_RAW, VRRP) as backup,
            self.open_socket(sender, socket.SOCK_RAW, VRRP) as master,
        ):
            membership = socket.inet_aton(VRRP_GROUP) + socket.inet_aton("0.0.0.0")
            backup.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
            master.sendto(b"advertisement", (VRRP_GROUP, 0))
            return str(backup.recvfrom(512)[1][0])

    def resolve(self, client: str, server: str) -> str:
        """Look up a name, and return its address. The DNS server in the namespace `internet` responds with its own."""
        question = b"\x07example\x03com\0" + bytes.fromhex("0001 0001")
        record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton(INTERNET)
        with (
            self.open_socket("internet", socket.SOCK_DGRAM) as upstream,
            self.open_socket(client, socket.SOCK_DGRAM) as resolver,
        ):
            upstream.bind((INTERNET, 53))
            resolver.sendto(bytes.fromhex("0001 0100 0001 0000 0000 0000") + question, (server, 53))
            query, forwarder = upstream.recvfrom(512)
            header = query[:2] + bytes.fromhex("8180 0001 0001 0000 0000")
            upstream.sendto(header + query[12 : 12 + len(question)] + record, forwarder)
            return socket.inet_ntoa(resolver.recv(512)[-4:])
