"""Runs the scripts of a machine's first boot in a folder, with stubs for the programs of its image."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.support.linux_node import require_linux
from tests.support.templates import generate

from captf_runtime.objects import Object

#: The only real programs on the PATH. The script's absolute paths are moved into the test's folder.
REAL_PROGRAMS = ("sh", "cat", "chmod", "cp", "cut", "grep", "mkdir", "rm", "sed", "tr")
SYSTEM = {
    "systemctl": 'case "$1" in cat | is-active) grep -qw -- "${3:-$2}" "$ROOT/services" ;; esac',
    "cloud-init": 'cat "$ROOT/version"',
    "id": "exit 1",
    **dict.fromkeys(("useradd", "chown", "modprobe", "sysctl", "sleep", "getent"), ""),
}
APT = {
    "apt-get": """
        for name in containerd kubeadm; do
          case "$*" in *$name*) cp "$ROOT/bin/packaged" "$ROOT/bin/$name" ;; esac
        done
    """,
    "packaged": "echo registry.k8s.io/pause:3.10",
    "dpkg-query": "echo containerd: /etc/containerd/config.toml",
    **dict.fromkeys(("apt-cache", "apt-helper", "apt-mark", "dpkg"), ""),
}
KUBERNETES = dict.fromkeys(("containerd", "kubeadm", "kubelet", "curl"), "")

FAILED = "Cannot prepare this machine for kubeadm: "
INIT_CONFIGURATION = (
    "---\n{}kind: ClusterConfiguration\n\n---\n{}kind: InitConfiguration\nnodeRegistration: {{}}\n"
)
_MOVED_FOLDERS = {"/etc/": "etc", "/home/": "home", "/usr/lib/apt/": "bin"}


class Machine:
    """An image with some programs, each of which records its arguments and then runs the given commands."""

    def __init__(self, root: Path, programs: dict[str, str], *, services: str = "") -> None:
        require_linux()
        self.root = root
        #: Everything that the last boot printed.
        self.output = ""
        for name in ("etc/captf", "etc/apt/sources.list.d", "etc/NetworkManager/conf.d", "bin"):
            (root / name).mkdir(parents=True)
        for name in REAL_PROGRAMS:
            (root / "bin" / name).symlink_to(str(shutil.which(name)))
        for name, commands in (SYSTEM | programs).items():
            self.write(f"bin/{name}", f'#!/bin/sh\necho "${{0##*/}} $*" >>"$ROOT/calls"\n{commands}\n')
            (root / "bin" / name).chmod(0o755)
        self.write("calls", "")
        self.write("services", services)
        self.write("version", "v1.34.3\n")

    def write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def read(self, path: str) -> str:
        return (self.root / path).read_text().replace(str(self.root), "")

    def calls(self, start: str) -> list[str]:
        return [line for line in self.read("calls").splitlines() if line.startswith(start)]

    def installed(self) -> list[str]:
        return self.calls("apt-get install")[-1].partition("--force-confold ")[2].split()

    def boot(self, *, worker: bool = False, **variables: str) -> str:
        """Boot a machine of the flavor, and return the last line of output."""
        objects = generate("cluster-template-vms.yaml", variables)
        specs = {obj["kind"]: obj.get("spec", {}) for obj in objects}
        if worker:
            return self.run(specs["KubeadmConfigTemplate"]["template"]["spec"], objects)
        return self.run(specs["KubeadmControlPlane"]["kubeadmConfigSpec"], objects)

    def run(self, config: Object, objects: list[Object]) -> str:
        """Write the files of a bootstrap configuration and run its first command, as cloud-init does."""
        secrets = {obj["metadata"]["name"]: obj["stringData"] for obj in objects if "stringData" in obj}
        for file in config["files"]:
            if not file["path"].startswith("/etc/captf/"):
                continue
            source = file.get("contentFrom", {}).get("secret")
            content = secrets[source["name"]][source["key"]] if source else file["content"]
            self.write(file["path"][1:], self._relocate(content))
        done = subprocess.run(
            ["sh", "-c", self._relocate(config["preKubeadmCommands"][0]) + "\necho joined"],
            cwd=self.root,
            env={"PATH": str(self.root / "bin"), "ROOT": str(self.root)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        self.output = done.stdout
        return done.stdout.splitlines()[-1]

    def _relocate(self, text: str) -> str:
        text = text.replace("/run/", "run/")
        for folder, moved in _MOVED_FOLDERS.items():
            text = text.replace(folder, f"{self.root}/{moved}/")
        return text
