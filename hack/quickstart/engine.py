"""The local Docker engine, and a proxy through which the pods of a kind cluster reach it.

A Job runs without privileges, so it cannot use the engine's socket. The proxy offers the socket on kind's network. It
requires a client certificate, because access to the engine is root access to its host.
"""

from __future__ import annotations

import json
from pathlib import Path
from tempfile import TemporaryDirectory

import trustme

from hack.commands import run
from hack.quickstart.settings import Files

PROXY_PORT = 2376
#: Records the socket that a proxy mounts. A proxy for another socket is replaced.
SOCKET_LABEL = "quickstart.captf.io/socket"
PROXY_CONFIG = f"""\
global
  maxconn 200
defaults
  mode tcp
  timeout connect 5s
  timeout client 1h
  timeout server 1h
listen engine
  bind :{PROXY_PORT} ssl crt /proxy/server.pem ca-file /proxy/ca.pem verify required
  server socket unix@/run/engine.sock
"""


class Engine:
    """The proxy and the containers of one quick start. Every method can be repeated."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._proxy = f"captf-{files.name}-docker"

    def start_proxy(self, socket: str) -> dict[str, str]:
        """Start the proxy for a socket on the engine's host, and return the environment of the Docker provider."""
        saved = self._files.path("engine.json")
        if not (
            saved.exists() and self._containers(f"name=^{self._proxy}$", f"label={SOCKET_LABEL}={socket}")
        ):
            saved.unlink(missing_ok=True)
            self._files.write("engine.json", json.dumps(self._create_proxy(socket)))
        run("docker", "start", self._proxy)
        return dict(json.loads(saved.read_text()))

    def published_address(self, container: str) -> str:
        """Return the address on this host at which a load balancer publishes the API."""
        return run("docker", "port", container, "6443/tcp").split()[0]

    def remove_containers(self) -> None:
        """Remove the proxy, and any container of the workload cluster that is left."""
        self._remove(f"name=^{self._proxy}$")
        self._remove(
            f"label=captf.io/namespace={self._files.name}", f"label=captf.io/cluster={self._files.name}"
        )

    def _create_proxy(self, socket: str) -> dict[str, str]:
        authority = trustme.CA()
        server, client = authority.issue_cert(self._proxy), authority.issue_cert("captf-runner")
        self._remove(f"name=^{self._proxy}$")
        run(
            *("docker", "create", "--name", self._proxy, "--network=kind", "--restart=unless-stopped"),
            *("--user=0", "--userns=host", "--security-opt=label=disable"),
            f"--label={SOCKET_LABEL}={socket}",
            f"--mount=type=bind,source={socket},target=/run/engine.sock",
            *("haproxy:lts", "haproxy", "-W", "-db", "-f", "/proxy/haproxy.cfg"),
        )
        with TemporaryDirectory() as folder:
            Path(folder, "haproxy.cfg").write_text(PROXY_CONFIG)
            Path(folder, "ca.pem").write_bytes(authority.cert_pem.bytes())
            Path(folder, "server.pem").write_bytes(server.private_key_and_cert_chain_pem.bytes())
            run("docker", "cp", folder, f"{self._proxy}:/proxy")
        return {
            # Pods in kind and in the workload cluster resolve container names through Docker's DNS server.
            "DOCKER_HOST": f"tcp://{self._proxy}:{PROXY_PORT}",
            "DOCKER_CA_MATERIAL": authority.cert_pem.bytes().decode(),
            "DOCKER_CERT_MATERIAL": client.cert_chain_pems[0].bytes().decode(),
            "DOCKER_KEY_MATERIAL": client.private_key_pem.bytes().decode(),
        }

    def _containers(self, *filters: str) -> list[str]:
        return run("docker", "ps", "--all", "--quiet", *(f"--filter={each}" for each in filters)).split()

    def _remove(self, *filters: str) -> None:
        if containers := self._containers(*filters):
            run("docker", "rm", "--force", "--volumes", *containers)
