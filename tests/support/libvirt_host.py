"""The real libvirt host of `hack/libvirt/host`, and the provider that the shipped modules need."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import REPOSITORY


def host_command(*arguments: str) -> str:
    """Run `hack/libvirt/host`, and return its output."""
    return subprocess.check_output([REPOSITORY / "hack/libvirt/host", *arguments], text=True).strip()


def remote_uris(address: str, credentials: Path | str) -> dict[str, str]:
    """Return the variable `hosts` with one failure domain for each transport, as docs/libvirt.md shows them."""
    files = f"keyfile={credentials}/id_ed25519&knownhosts={credentials}/known_hosts"
    return {
        "ssh": f"qemu+ssh://root@{address}/system?{files}",
        "tls": f"qemu+tls://{address}/system?pkipath={credentials}",
    }


@dataclass(frozen=True)
class Host:
    """A running libvirt host."""

    folder: Path

    @property
    def socket(self) -> Path:
        return self.folder / "run" / "libvirt-sock"

    @property
    def local_uri(self) -> str:
        return f"qemu:///system?socket={self.socket}"

    @property
    def credentials(self) -> Path:
        return self.folder / "credentials"

    def virsh(self, *arguments: str) -> str:
        command = ["virsh", "--quiet", "--connect", self.local_uri, *arguments]
        return subprocess.check_output(command, text=True).strip()

    def domains(self) -> list[str]:
        return self.virsh("list", "--all", "--name").split()

    def volumes(self) -> list[str]:
        return sorted(path.name for path in (self.folder / "pool").iterdir())

    def seed_file(self, volume: str, name: str) -> str:
        """Return a file of a cloud-init disk. The two series of the provider write different directory formats."""
        image = self.folder / "pool" / volume
        attempts = (["-R", "-x", f"/{name}"], ["-x", f"/{name};1"], ["-x", f"/{name.upper()};1"])
        found = (
            subprocess.run(["isoinfo", "-i", image, *each], capture_output=True).stdout for each in attempts
        )
        return next(filter(None, found)).decode()

    def remove_domain(self, name: str) -> None:
        """Remove a VM as an administrator would, and leave its volumes."""
        self.virsh("destroy", name)
        self.virsh("undefine", name)


@contextmanager
def running_host() -> Iterator[Host]:
    """Start the host, and afterwards delete it with its VMs."""
    try:
        yield Host(Path(host_command("up")))
    finally:
        host_command("down")
