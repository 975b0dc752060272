"""The platform interface for the tests of the shipped VM modules, and the stand-in provider's platforms."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import Any

import yaml
from tests.support.fake_runtime import RunnerResult
from tests.support.modules import write_files
from tests.support.provider_mirror import REGISTRIES
from tests.system.hypervisor import write_provider, write_runtime_without_tls
from tests.system.module_image import EXAMPLES, ModuleImage

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.mounts import credentials_directory

SCHEMAS = yaml.safe_load(Path(__file__).with_name("schemas.yaml").read_text())


@dataclass
class Platform:
    """A platform for one machine, whose name is `web`.

    Attributes:
        name: The folder of the platform's modules.
        variables: The inputs that the machine module needs on this platform.
        mirror: The provider mirror, or None for the registry.
    """

    name: str
    variables: dict[str, Any]
    mirror: Path | None
    credentials: Mapping[str, str] = field(default_factory=dict)

    def resources(self) -> list[str]:
        """Return the name of every VM, volume and file that a module has left on the platform."""
        raise NotImplementedError

    def disks_gib(self) -> list[int]:
        """Return the sizes of the VM's disks, apart from the one for cloud-init."""
        raise NotImplementedError

    def remove_vm(self) -> None:
        """Delete the VM without Terraform."""
        raise NotImplementedError


class Machine:
    """The Jobs of one machine, with the real runner."""

    def __init__(self, folder: Path, platform: Platform, runtime: Path | None = None) -> None:
        folder.mkdir()
        self.platform = platform
        self.image = ModuleImage(folder, "machine", runtime)
        if isinstance(platform, StandIn):
            write_runtime_without_tls(self.image.runtime, runtime or find_runtime())
        if platform.mirror:
            (folder / "providers").symlink_to(platform.mirror)
        self.credentials = write_files(credentials_directory(self.image.config), platform.credentials)
        self.image.environ |= platform.credentials
        self.use_modules(EXAMPLES)
        self.configure()

    def use_modules(self, modules: Path) -> None:
        shutil.rmtree(self.image.module)
        shutil.copytree(modules / self.platform.name / "machine", self.image.module)

    def configure(self, **values: Any) -> None:
        self.image.configure(**self.platform.variables | values)

    def run(self, op: str, *, succeeds: bool = True) -> RunnerResult:
        ran = self.image.run(op, self.image.existing_state())
        assert (ran.exit == 0) == succeeds, ran.log
        return ran

    def assert_no_drift(self) -> None:
        checked = self.run("drift")
        assert not checked.result["drift"]["detected"], checked.log

    def health(self) -> tuple[str, bool]:
        self.run("refresh")
        health = self.image.outputs()["health"]
        return health["state"], health["healthy"]


def required_provider(platform: str) -> tuple[str, str]:
    """Return the source of a machine module's provider, which has no host, and the lowest version that it allows."""
    text = (EXAMPLES / platform / "machine/main.tf").read_text()
    ((source, version),) = re.findall(r'source += "(\w+/\w+)"\s+version = "~> (.+)"', text)
    return source, version if version.count(".") == 2 else f"{version}.0"


_VARIABLES: dict[str, dict[str, Any]] = {
    "libvirt": {
        "image": "/images/base.qcow2",
        "captf_cluster_outputs": {"hosts": {"fd1": "qemu+tls://kvm1.invalid/system"}},
    },
    "proxmox": {
        "image": "local:import/base.qcow2",
        "captf_cluster_outputs": {"hosts": {"fd1": "pve1.invalid"}},
    },
    "vsphere": {"datacenter": "dc1", "compute_cluster": "cluster1", "datastore": "ds1", "template": "base"},
}
#: The versions of a provider that the modules of earlier releases require, if the current module does not allow them.
_EARLIER_VERSIONS = {"proxmox": ("0.111.1",)}
_KNOWN_HOSTS = "pve1.invalid,pve2.invalid ssh-ed25519 AAAA\n"


class StandIn(Platform):
    """A platform in a folder, which the provider in `provider.py` changes."""

    def __init__(self, name: str, folder: Path) -> None:
        super().__init__(name, _VARIABLES[name], folder / "mirror", {"known_hosts": _KNOWN_HOSTS})
        files = {"schema.json": json.dumps(SCHEMAS[name]), "credentials.json": "{}"}
        self._folder = write_files(folder, files | dict.fromkeys(("faults", "snapshots", "unreachable"), ""))
        #: A runtime that can start the provider.
        self.runtime = folder / "runtime"
        write_runtime_without_tls(self.runtime, find_runtime())
        self._vm = "team-a_web" if name == "libvirt" else "web"
        (folder / "resources").mkdir()
        source, current = required_provider(name)
        for host, version in product(REGISTRIES, (current, *_EARLIER_VERSIONS.get(name, ()))):
            write_provider(
                folder / "mirror", f"{host}/{source}", version, f"{__package__}.provider", str(folder)
            )

    def fail_creation_of(self, *names: str) -> None:
        (self._folder / "faults").write_text(" ".join(names))

    def set_snapshots(self, *vms: str) -> None:
        (self._folder / "snapshots").write_text(" ".join(vms))

    def set_unreachable(self, *uris_or_nodes: str) -> None:
        (self._folder / "unreachable").write_text(" ".join(uris_or_nodes))

    def require_credentials(self, variables: Mapping[str, str]) -> None:
        """Reject a Job without these environment variables. For a name `*_FILE`, the value is the file's content."""
        (self._folder / "credentials.json").write_text(json.dumps(variables))

    def _files(self) -> dict[str, Path]:
        return {path.name: path for path in (self._folder / "resources").rglob("*") if path.is_file()}

    def libvirt_host_of(self, name: str) -> str:
        return self._files()[name].parent.name

    def edit(self, name: str, **attributes: Any) -> None:
        """Change a resource without Terraform."""
        self._files()[name].write_text(json.dumps(self.read(name) | attributes))

    def read(self, name: str) -> dict[str, Any]:
        """Return the attributes of a resource."""
        return json.loads(self._files()[name].read_text())

    def resources(self) -> list[str]:
        return sorted(self._files())

    def disks_gib(self) -> list[int]:
        vm = self.read(self._vm)
        if self.name != "libvirt":
            return [disk["size"] for disk in vm["disk"]]
        volumes = (self.read(Path(disk["source"]["file"]["file"]).name) for disk in vm["devices"]["disks"])
        return [volume["capacity"] >> 30 for volume in volumes if volume["capacity"]]

    def remove_vm(self) -> None:
        self._files()[self._vm].unlink()
