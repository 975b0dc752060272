"""The first boot with real APT, against a repository on loopback whose signing key has expired."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.support.first_boot import APT, FAILED, Machine
from tests.support.modules import write_files

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, ("apt-get", "gpg", "gpg-agent"))), reason="this needs APT and GnuPG"
)

#: gpgv judges a key at the present time. sqv, which APT 3 prefers, does so at the time of the signature.
USES_SQV = all(Path(path).exists() for path in ("/usr/lib/apt/methods/sqv", "/usr/bin/sqv"))

PACKAGES = "".join(
    f"Package: {name}\nVersion: 1.34.3-1.1\nArchitecture: all\nFilename: {name}.deb\nSize: 1\n\n"
    for name in ("kubeadm", "kubelet", "kubectl")
)
#: APT reads and writes only below the machine's folder, and only simulates the installation.
SETTINGS = 'Dir "{root}/";\nDir::State::status "{root}/status";\nAPT::Sandbox::User "root";\n'
ENVIRONMENT = f'export PATH={os.defpath} APT_CONFIG="$ROOT/apt.conf"'
REAL_APT = {
    "apt-helper": f'{ENVIRONMENT}; exec /usr/lib/apt/apt-helper "$@"',
    "apt-get": f"""
        {ENVIRONMENT}
        [ "$1" = install ] || exec apt-get "$@"
        apt-get --simulate "$@" && cp "$ROOT/bin/packaged" "$ROOT/bin/kubeadm"
    """,
    "containerd": "",
}


class MachineWithoutRetries(Machine):
    """Retries would only repeat the same requests to the repository."""

    def _relocate(self, text: str) -> str:
        return super()._relocate(text).replace("for delay in 5 10 20 40 80", "for delay in ")


class Signed(NamedTuple):
    """A signed index, the two versions of its public key, and a key that did not sign it."""

    index: str
    expired: str
    renewed: str
    unrelated: str

    @property
    def accepted(self) -> str:
        """The version of the key that this machine's APT accepts."""
        return self.expired if USES_SQV else self.renewed

    @property
    def rejected(self) -> str:
        """The other version."""
        return self.renewed if USES_SQV else self.expired


@pytest.fixture(scope="module")
def signed() -> Iterator[Signed]:
    # The path of the agent's socket must be short.
    with tempfile.TemporaryDirectory() as home:

        def gpg(*arguments: str, text: str = "") -> str:
            command = ["gpg", f"--homedir={home}", "--batch", "--armor", "--passphrase=", *arguments]
            return subprocess.run(command, input=text, capture_output=True, text=True, check=True).stdout

        try:
            past = "--faked-system-time=20200101T000000!"
            gpg(past, "--quick-generate-key", "packages", "ed25519", "sign", "1y")
            checksum = f"{hashlib.sha256(PACKAGES.encode()).hexdigest()} {len(PACKAGES)} Packages"
            index = gpg(
                past, "--clearsign", text=f"Date: Wed, 01 Jan 2020 00:00:00 UTC\nSHA256:\n {checksum}\n"
            )
            expired = gpg("--export", "packages")
            fingerprint = (
                gpg("--with-colons", "--list-keys").partition("\nfpr")[2].strip(":").partition(":")[0]
            )
            gpg("--quick-set-expire", fingerprint, "never")
            gpg("--quick-generate-key", "unrelated", "ed25519", "sign", "never")
            yield Signed(index, expired, gpg("--export", "packages"), gpg("--export", "unrelated"))
        finally:
            subprocess.run(["gpgconf", f"--homedir={home}", "--kill", "all"], check=True)


@pytest.fixture
def repository(tmp_path: Path, signed: Signed) -> Iterator[str]:
    """Serve the packages of one release, without a key, and return the URL."""
    write_files(tmp_path / "www/core:/stable:/v1.34/deb", {"Packages": PACKAGES, "InRelease": signed.index})
    handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path / "www"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    machine = MachineWithoutRetries(tmp_path / "machine", APT | REAL_APT)
    machine.write("apt.conf", SETTINGS.format(root=machine.root))
    machine.write("status", "")
    for folder in ("var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (machine.root / folder).mkdir(parents=True)
    return machine


def publish_keys(folder: Path, keys: dict[int, str]) -> None:
    for minor, key in keys.items():
        write_files(folder / f"www/core:/stable:/v1.{minor}/deb", {"Release.key": key})


def test_valid_key_needs_one_download(
    tmp_path: Path, machine: Machine, repository: str, signed: Signed
) -> None:
    publish_keys(tmp_path, {34: signed.accepted})
    assert machine.boot(worker=True, PACKAGE_REPOSITORY=repository) == "joined"
    assert len(machine.calls("apt-helper")) == 1


def test_release_with_an_expired_key_is_installed(
    tmp_path: Path, machine: Machine, repository: str, signed: Signed
) -> None:
    publish_keys(tmp_path, {34: signed.expired, 35: signed.expired, 37: signed.renewed, 38: signed.unrelated})
    assert machine.boot(worker=True, PACKAGE_REPOSITORY=repository) == "joined"
    assert machine.read("etc/apt/keyrings/kubernetes.asc") == signed.accepted


def test_nothing_is_installed_without_a_valid_key(
    tmp_path: Path, machine: Machine, repository: str, signed: Signed
) -> None:
    publish_keys(tmp_path, {34: signed.rejected, 35: signed.unrelated})
    output = machine.boot(worker=True, PACKAGE_REPOSITORY=repository)
    assert output.startswith(f"{FAILED}APT cannot verify {repository}/core:/stable:/v1.34/deb/ with its key")
    assert machine.calls("apt-get install") == []
    # A renewed key is the remedy only with gpgv, so the advice depends on a word that only gpgv prints.
    assert "If it reports EXPKEYSIG" in output
    assert ("EXPKEYSIG" in machine.output.removesuffix(f"{output}\n")) != USES_SQV


@pytest.mark.parametrize(
    ("configured", "published", "expected"),
    [("accepted", "rejected", "joined"), ("rejected", "accepted", "Correct or remove PACKAGE_KEY_URL")],
)
def test_configured_key_is_the_only_accepted_key(
    tmp_path: Path,
    machine: Machine,
    repository: str,
    signed: Signed,
    configured: str,
    published: str,
    expected: str,
) -> None:
    publish_keys(tmp_path, {34: getattr(signed, published)})
    (tmp_path / "www/key.asc").write_text(getattr(signed, configured))
    settings = {"PACKAGE_REPOSITORY": repository, "PACKAGE_KEY_URL": f"{repository}/key.asc"}
    assert expected in machine.boot(worker=True, **settings)
