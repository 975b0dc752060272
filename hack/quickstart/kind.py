"""The default environment: a kind cluster, and a proxy through which its pods reach the Docker engine.

A Job runs without privileges, so it cannot use the engine's socket. The proxy offers the socket on kind's network. It
requires a client certificate, because access to the engine is root access to its host.
"""

from __future__ import annotations

import json
from pathlib import Path
from tempfile import TemporaryDirectory

import trustme

from hack.commands import run
from hack.quickstart.settings import FALLBACK_VERSION, Files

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


class Kind:
    """The kind cluster and the proxy of one quick start. Every method can be repeated."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self.name = f"captf-{files.name}"
        self._proxy = f"{self.name}-docker"

    def exists(self) -> bool:
        """Return whether the kind cluster exists."""
        return self.name in self._kind("get", "clusters").split()

    def create(self) -> None:
        """Create the cluster unless it exists, and write its kubeconfig."""
        command = (
            ("export", "kubeconfig")
            if self.exists()
            else ("create", "cluster", "--wait=5m", *_image_options())
        )
        # Without --kubeconfig, kind changes the current context of the user.
        self._kind(*command, "--name", self.name, "--kubeconfig", self._files.management_kubeconfig)

    def kubernetes_version(self) -> str:
        """Return the tag of the cluster's node image. For a new cluster, it is the default of the installed kind."""
        image = run("docker", "inspect", "--format={{.Config.Image}}", f"{self.name}-control-plane")
        return image.strip().partition("@")[0].rpartition(":")[2]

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

    def delete(self) -> None:
        """Delete the kind cluster, the proxy, and any container of the workload cluster that is left."""
        self._kind(
            "delete", "cluster", "--name", self.name, "--kubeconfig", self._files.management_kubeconfig
        )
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

    def _kind(self, *arguments: str | Path) -> str:
        return run("kind", *arguments, environment={"KIND_EXPERIMENTAL_PROVIDER": "docker"}, timeout=1800)

    def _containers(self, *filters: str) -> list[str]:
        return run("docker", "ps", "--all", "--quiet", *(f"--filter={each}" for each in filters)).split()

    def _remove(self, *filters: str) -> None:
        if containers := self._containers(*filters):
            run("docker", "rm", "--force", "--volumes", *containers)


def _image_options() -> list[str]:
    """Return the options that replace kind's default image, whose kubelet does not start with cgroup v1."""
    is_supported = run("docker", "info", "--format={{.CgroupVersion}}").strip() != "1"
    return [] if is_supported else [f"--image=kindest/node:{FALLBACK_VERSION}"]
