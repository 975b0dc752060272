"""A real control plane for tests: etcd, kube-apiserver and kube-controller-manager on the loopback interface.

    with RealControlPlane() as cluster:
        print(cluster.kubeconfig)

The `programs` module finds or installs the binaries. Users authenticate with static tokens and are authorized with
RBAC. The user `admin` has all permissions. All files are in one temporary directory, which is removed on exit.
"""

from __future__ import annotations

import base64
import contextlib
import ctypes
import http.client
import json
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

from captf_runtime.testing.programs import find, install, require

_START_TIMEOUT = 180.0
_POLL = 0.1
_LOG_TAIL = 4096
_LINUX = sys.platform == "linux"


class ControlPlaneError(RuntimeError):
    """A control plane component failed. The message ends with the component's log."""


@dataclass(frozen=True, slots=True)
class TokenUser:
    """A user who authenticates with a bearer token.

    Args:
        name: The user name, which is also the name of the user's kubeconfig context.
        token: The bearer token.
        groups: The user's groups, for example `system:masters`.
    """

    name: str
    token: str
    groups: tuple[str, ...] = ()


@dataclass(slots=True)
class _Component:
    """A running control plane component."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def tail(self) -> str:
        text = self.log.read_bytes()[-_LOG_TAIL:].decode(errors="replace")
        return f"{self.name}:\n{text}"


class RealControlPlane:
    """A context manager that runs a control plane from real binaries. It is not reusable or thread-safe.

    On entry, the API server is ready. If the controllers run, the `default` ServiceAccount exists too. On exit, all
    processes are stopped and the directory is removed. Linux also stops the processes if this process is killed.

    Args:
        assets: The directory that contains the binaries. By default they are found or installed.
        controllers: Whether to start kube-controller-manager.
        users: Users in addition to `admin`.
        arguments: Additional arguments for kube-apiserver.

    Attributes:
        url: `https://127.0.0.1:<port>`.
        kubeconfig: The path of a kubeconfig with one context per user. The current context is `admin`.
        admin: The user with all permissions.
        directory: The directory with the certificates, data and logs.
    """

    # There are no nodes, clouds or volumes, so their controllers are disabled.
    CONTROLLERS = (
        "*,-nodeipam,-nodelifecycle,"
        "-cloud-node-lifecycle,-route,-service,-persistentvolume-binder,-attachdetach"
    )

    def __init__(
        self,
        *,
        assets: Path | None = None,
        controllers: bool = True,
        users: Sequence[TokenUser] = (),
        arguments: Sequence[str] = (),
    ) -> None:
        names = ["etcd", "kube-apiserver", *(["kube-controller-manager"] if controllers else [])]
        if assets is None and (missing := [name for name in names if find(name) is None]):
            install(missing)  # One call, because two of the binaries are in the same package.
        self._assets = assets
        self._programs = {name: self._locate(name) for name in names}
        self.admin = TokenUser("admin", secrets.token_hex(16), ("system:masters",))
        self.users = (self.admin, *users)
        self._arguments = tuple(arguments)
        self._parts: list[_Component] = []
        self._port = self._etcd_port = 0
        # Linux kills a component when the thread that started it ends, so a long-lived thread starts them all.
        self._parent = ThreadPoolExecutor(1, "control-plane")
        self._resources = contextlib.ExitStack()
        self.directory = Path()
        self.ca_pem = ""

    def _locate(self, name: str) -> Path:
        return self._assets / name if self._assets else require(name)

    @property
    def url(self) -> str:
        """The URL of the API server."""
        return f"https://127.0.0.1:{self._port}"

    @property
    def kubeconfig(self) -> Path:
        """The path of the kubeconfig for all users."""
        return self.directory / "kubeconfig"

    def ssl_context(self) -> ssl.SSLContext:
        """Return a TLS context that trusts the API server's certificate."""
        return ssl.create_default_context(cadata=self.ca_pem)

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="captf-control-plane-"))
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for part in self._parts:
            # A client sees only a lost connection, and the log is about to be removed.
            if error is not None and part.process.poll() is not None:
                error.add_note(f"A component has exited with status {part.process.returncode}. {part.tail()}")
        self.close()

    def close(self) -> None:
        """Stop all components and remove the directory. This method is idempotent."""
        while self._parts:
            self._parts.pop().kill()
        self._parent.shutdown()
        self._resources.close()
        if self.directory != Path():
            shutil.rmtree(self.directory, ignore_errors=True)

    def start_controllers(self) -> None:
        """Start kube-controller-manager if it is not running. Do not wait until it is ready."""
        if "kube-controller-manager" not in self._programs:
            self._programs["kube-controller-manager"] = self._locate("kube-controller-manager")
        if self._parts[-1].name != "kube-controller-manager":
            self._run(
                "kube-controller-manager",
                f"--kubeconfig={self.kubeconfig}",
                f"--controllers={self.CONTROLLERS}",
                "--service-account-private-key-file=service-accounts.key",
                "--root-ca-file=certificates/apiserver.crt",
                "--kube-api-qps=1000",
                "--kube-api-burst=1000",
                "--leader-elect=false",
                "--secure-port=0",
            )

    def stop_controllers(self) -> None:
        """Stop kube-controller-manager if it is running."""
        if self._parts[-1].name == "kube-controller-manager":
            self._parts.pop().kill()

    # Startup

    def _start(self) -> None:
        ports = [self._resources.enter_context(reserved_port()) for _ in range(3)]
        self._etcd_port, peer_port, self._port = ports
        self._write_credentials()
        etcd_url, peer_url = f"http://127.0.0.1:{self._etcd_port}", f"http://127.0.0.1:{peer_port}"
        self._run(
            "etcd",
            "--data-dir",
            str(self.directory / "etcd"),
            "--listen-client-urls",
            etcd_url,
            "--advertise-client-urls",
            etcd_url,
            "--listen-peer-urls",
            peer_url,
            "--initial-advertise-peer-urls",
            peer_url,
            "--initial-cluster",
            f"default={peer_url}",
            "--unsafe-no-fsync",
        )
        key = str(self.directory / "service-accounts.key")
        certificates = self.directory / "certificates"
        self._run(
            "kube-apiserver",
            f"--etcd-servers={etcd_url}",
            "--bind-address=127.0.0.1",
            # Without this flag, kube-apiserver needs a default route to determine its address.
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self._port}",
            f"--cert-dir={certificates}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--authorization-mode=RBAC",
            f"--token-auth-file={self.directory / 'tokens.csv'}",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--allow-privileged=true",
            *self._arguments,
        )
        certificate = certificates / "apiserver.crt"
        self._wait("certificate of kube-apiserver", certificate.with_suffix(".key").exists)
        self.ca_pem = certificate.read_text()
        self._wait("kube-apiserver to be ready", lambda: self._get("/readyz")[0] == 200)
        self._write_kubeconfig()
        if "kube-controller-manager" in self._programs:
            self.start_controllers()
            account = "/api/v1/namespaces/default/serviceaccounts/default"
            self._wait("the first ServiceAccount", lambda: self._get(account)[0] == 200)

    def _write_credentials(self) -> None:
        from cryptography.hazmat.primitives import serialization
        from cryptography.hazmat.primitives.asymmetric import rsa

        key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
        pem = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.TraditionalOpenSSL,
            serialization.NoEncryption(),
        )
        self._write_private("service-accounts.key", pem)
        # An empty fourth column would be read as a group with an empty name.
        rows = [
            f"{user.token},{user.name},{user.name}" + (f',"{",".join(user.groups)}"' if user.groups else "")
            for user in self.users
        ]
        self._write_private("tokens.csv", ("\n".join(rows) + "\n").encode())

    def _write_private(self, name: str, content: bytes) -> None:
        path = self.directory / name
        path.touch(mode=0o600)
        path.write_bytes(content)

    def _write_kubeconfig(self) -> None:
        ca = base64.b64encode(self.ca_pem.encode()).decode()
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "real", "cluster": {"server": self.url, "certificate-authority-data": ca}}],
            "users": [{"name": user.name, "user": {"token": user.token}} for user in self.users],
            "contexts": [
                {"name": user.name, "context": {"cluster": "real", "user": user.name}} for user in self.users
            ],
            "current-context": self.admin.name,
        }
        self._write_private("kubeconfig", json.dumps(config).encode())

    def _run(self, name: str, *arguments: str) -> None:
        log = self.directory / f"{name}.log"
        with log.open("wb") as output:
            process = self._parent.submit(
                lambda: subprocess.Popen(
                    [str(self._programs[name]), *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    cwd=self.directory,
                    preexec_fn=_die_with_parent if _LINUX else None,
                    env={"GOGC": "200", **os.environ},
                    # Ctrl-C must not stop the control plane, because the caller still needs it to clean up.
                    start_new_session=True,
                )
            ).result()
        self._parts.append(_Component(name, process, log))

    def _get(self, path: str) -> tuple[int, bytes]:
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=5, context=self.ssl_context()
        )
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.admin.token}"})
            response = connection.getresponse()
            return response.status, response.read()
        except OSError:
            return 0, b""
        finally:
            connection.close()

    def _wait(self, what: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + _START_TIMEOUT
        pause = threading.Event()
        while not condition():
            ended = [part for part in self._parts if part.process.poll() is not None]
            if ended:
                raise ControlPlaneError(f"{ended[0].name} exited while waiting for {what}\n{ended[0].tail()}")
            if time.monotonic() > deadline:
                logs = "\n".join(part.tail() for part in self._parts)
                raise ControlPlaneError(f"Timed out after {_START_TIMEOUT:g} s waiting for {what}\n{logs}")
            pause.wait(_POLL)


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """Reserve a port on 127.0.0.1 for a server that needs its port number before it starts.

    On Linux the port stays bound, without listening, until the block ends. The kernel does not assign it to another
    socket, but a server that sets `SO_REUSEADDR` can still listen on it. macOS does not allow the second bind, so
    other systems only get a port that was free when the block began.
    """
    with socket.socket() as held:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("127.0.0.1", 0))
        port = int(held.getsockname()[1])
        if not _LINUX:
            held.close()
        yield port


_LIBC = ctypes.CDLL(None)
_SET_PARENT_DEATH_SIGNAL = 1


def _die_with_parent() -> None:
    """Ask Linux to kill this child process when the thread that started it ends."""
    # This runs between fork and exec. It must not import anything, because another thread may hold the import lock.
    _LIBC.prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
