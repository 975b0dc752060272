"""Starts the API server that simulates the workload cluster, at an address that the management cluster's pods reach.

The management cluster cannot serve as its own workload cluster. The control plane provider would change its kube-proxy
and CoreDNS, and the simulated Nodes would make it a cluster that manages itself.
"""

from __future__ import annotations

import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from tests.e2e.cluster import Cluster, Report, status

from captf_runtime.testing.real_control_plane import RealControlPlane


@contextmanager
def workload_server(management: Cluster, report: Report) -> Iterator[Path]:
    """Run a control plane without nodes on this machine, and yield its kubeconfig."""
    address = address_for_pods(management)
    with RealControlPlane() as plane, relay(address, urlsplit(plane.url).port) as port:
        config = json.loads(plane.kubeconfig.read_text())
        (cluster,) = config["clusters"]
        cluster["cluster"] |= {"server": f"https://{address}:{port}", "tls-server-name": "kubernetes"}
        plane.kubeconfig.write_text(json.dumps(config))
        report(
            f"the workload API server is {address}:{port}. If pods cannot reach it, set WORKLOAD_KUBECONFIG"
        )
        yield plane.kubeconfig


def address_for_pods(management: Cluster) -> str:
    """Return this machine's address in the network of the cluster's nodes, such as the gateway of kind's network."""
    node, *_ = management.list("node")
    address, *_ = (each["address"] for each in status(node)["addresses"] if each["type"] == "InternalIP")
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((address, 1))  # This selects a route and sends nothing.
        return probe.getsockname()[0]


@contextmanager
def relay(address: str, loopback_port: int) -> Iterator[int]:
    """Forward the connections to a port of this address to a server on loopback, and yield that port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", loopback_port)) as upstream:
                responses = threading.Thread(target=copy, args=(upstream, self.request), daemon=True)
                responses.start()
                copy(self.request, upstream)
                responses.join()

    with socketserver.ThreadingTCPServer((address, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, name="relay", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def copy(source: socket.socket, target: socket.socket) -> None:
    """Copy bytes until either side closes its connection."""
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
