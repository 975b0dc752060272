"""The script that prepares a machine of the flavor `vms` for kubeadm, with stubs for the programs that it runs."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from tests.support.paths import REPOSITORY
from tests.unit.project.test_templates import generate

#: The only real programs on the PATH. The script's absolute paths are moved into the test's folder.
REAL_PROGRAMS = ("sh", "cat", "chmod", "cp", "cut", "grep", "mkdir", "rm", "sed", "tr")
SYSTEM = {
    "systemctl": 'case "$1" in cat | is-active) grep -qw -- "${3:-$2}" "$ROOT/services" ;; esac',
    "cloud-init": 'cat "$ROOT/version"',
    "id": "exit 1",
    **dict.fromkeys(("useradd", "chown", "modprobe", "sysctl", "sleep"), ""),
}
APT = {
    "apt-get": """
        for name in containerd kubeadm; do
          case "$*" in *$name*) cp "$ROOT/bin/packaged" "$ROOT/bin/$name" ;; esac
        done
    """,
    "packaged": "echo registry.k8s.io/pause:3.10",
    "dpkg-query": "echo containerd: /etc/containerd/config.toml",
    **dict.fromkeys(("apt-helper", "apt-mark", "dpkg"), ""),
}
KUBERNETES = dict.fromkeys(("containerd", "kubeadm", "kubelet", "curl"), "")
FAILED = "Cannot prepare this machine for kubeadm: "


class Machine:
    """An image with some programs, each of which records its arguments and then runs the given commands."""

    def __init__(self, root: Path, programs: dict[str, str], *, services: str = "") -> None:
        self.root = root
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
        (self.root / path).parent.mkdir(exist_ok=True)
        (self.root / path).write_text(text)

    def read(self, path: str) -> str:
        return (self.root / path).read_text().replace(str(self.root), "")

    def calls(self, start: str) -> list[str]:
        return [line for line in self.read("calls").splitlines() if line.startswith(start)]

    def installed(self) -> list[str]:
        return self.calls("apt-get install")[-1].partition("--force-confold ")[2].split()

    def boot(self, *, worker: bool = False, **variables: str) -> str:
        """Write the script's files and run its command as cloud-init does, and return the last line of output."""
        objects = generate("cluster-template-vms.yaml", variables)
        secrets = {obj["metadata"]["name"]: obj["stringData"] for obj in objects if "stringData" in obj}
        specs = {obj["kind"]: obj.get("spec", {}) for obj in objects}
        config = specs["KubeadmControlPlane"]["kubeadmConfigSpec"]
        if worker:
            config = specs["KubeadmConfigTemplate"]["template"]["spec"]
        for file in config["files"]:
            if source := file.get("contentFrom", {}).get("secret"):
                self.write(file["path"][1:], self._relocate(secrets[source["name"]][source["key"]]))
        done = subprocess.run(
            ["sh", "-c", self._relocate(config["preKubeadmCommands"][0]) + "\necho joined"],
            env={"PATH": str(self.root / "bin"), "ROOT": str(self.root)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return done.stdout.splitlines()[-1]

    def _relocate(self, text: str) -> str:
        for folder, moved in {"/etc/": "etc", "/home/": "home", "/usr/lib/apt/": "bin"}.items():
            text = text.replace(folder, f"{self.root}/{moved}/")
        return text


def test_script_uses_no_syntax_of_clusterctl_or_jinja() -> None:
    secret = yaml.safe_load((REPOSITORY / "templates/vms/first-boot.yaml").read_text())
    script = secret["stringData"]["script"]
    assert [syntax for syntax in ("${", "$$", "{{", "{%", "{#") if syntax in script] == []


@pytest.mark.parametrize(
    ("programs", "services"),
    [
        (KUBERNETES, ""),
        ({"kubeadm": "", "curl": ""}, "containerd.service kubelet.service"),
        ({"kubeadm": "", "kubelet": "", "curl": "", "crio": ""}, ""),
    ],
    ids=["containerd", "outside-the-path", "cri-o"],
)
def test_complete_image_is_unchanged(tmp_path: Path, programs: dict[str, str], services: str) -> None:
    machine = Machine(tmp_path, APT | programs | {"keepalived": ""}, services=services)
    assert machine.boot() == "joined"
    assert machine.calls("") == machine.calls("systemctl cat")
    assert {path.name for path in tmp_path.glob("etc/**/*") if path.is_file()} == {
        "settings",
        "first-boot.sh",
    }


@pytest.mark.parametrize(("worker", "additional"), [(False, ["keepalived", "curl"]), (True, [])])
def test_stock_image_gets_the_version_of_its_machine(
    tmp_path: Path, worker: bool, additional: list[str]
) -> None:
    machine = Machine(tmp_path, APT)
    machine.write("version", "v1.35.10\n")
    assert machine.boot(worker=worker, KUBERNETES_VERSION="v1.33.4") == "joined"
    pinned = ["kubeadm=1.35.10-*", "kubelet=1.35.10-*", "kubectl=1.35.10-*"]
    assert machine.installed() == ["containerd", *additional, *pinned]
    assert machine.read("etc/apt/sources.list.d/kubernetes.list") == (
        "deb [signed-by=/etc/apt/keyrings/kubernetes.asc] https://pkgs.k8s.io/core:/stable:/v1.35/deb/ /\n"
    )
    assert machine.calls("apt-mark") == ["apt-mark hold kubeadm kubelet kubectl"]
    assert "net.ipv4.ip_forward = 1" in machine.read("etc/sysctl.d/99-kubernetes.conf")
    assert "br_netfilter" in machine.read("etc/modules-load.d/kubernetes.conf")
    assert 'sandbox_image = "registry.k8s.io/pause:3.10"' in machine.read("etc/containerd/config.toml")


def test_image_with_kubernetes_gets_only_keepalived_and_needs_no_version(tmp_path: Path) -> None:
    machine = Machine(tmp_path, APT | KUBERNETES)
    assert machine.boot() == "joined"
    assert machine.installed() == ["keepalived"]
    assert machine.calls("cloud-init") == machine.calls("sysctl") == machine.calls("systemctl restart") == []


@pytest.mark.parametrize(
    ("dpkg", "kept"),
    [
        ({}, False),
        ({"dpkg-query": "exit 1"}, True),
        ({"dpkg": 'echo "??5?? c $ROOT/etc/containerd/config.toml"'}, True),
    ],
    ids=["default-of-the-package", "no-package", "modified"],
)
def test_only_the_default_configuration_of_containerd_is_replaced(
    tmp_path: Path, dpkg: dict[str, str], kept: bool
) -> None:
    machine = Machine(tmp_path, APT | dpkg)
    machine.write("etc/containerd/config.toml", "before")
    assert machine.boot() == "joined"
    assert (machine.read("etc/containerd/config.toml") == "before") == kept


def test_installation_is_retried_while_apt_is_locked(tmp_path: Path) -> None:
    locked_once = {"apt-get": 'grep -q ^sleep "$ROOT/calls"'}
    machine = Machine(tmp_path, APT | KUBERNETES | locked_once)
    assert machine.boot() == "joined"
    assert len(machine.calls("apt-get install")) == 2


@pytest.mark.parametrize(
    ("programs", "variables", "message"),
    [
        (KUBERNETES, {}, "the image lacks these programs: keepalived. Add them to it"),
        (APT | {"cloud-init": "exit 1"}, {}, "Set kubernetes_version in the metadata"),
        (APT | {"cloud-init": "echo v1.35.0-rc.1"}, {}, "Set kubernetes_version in the metadata"),
        (
            APT | {"apt-helper": "exit 100"},
            {"PACKAGE_REPOSITORY": "http://mirror.test/k8s/"},
            "the download of http://mirror.test/k8s/core:/stable:/v1.34/deb/Release.key failed.",
        ),
        (APT | KUBERNETES | {"apt-get": "exit 100"}, {}, "the installation of keepalived failed."),
        (APT, {"NAME_SERVERS": "dns.test"}, "NAME_SERVERS contains dns.test."),
    ],
    ids=["no-apt", "no-version", "prerelease", "no-repository", "no-package", "name-server"],
)
def test_machine_that_cannot_be_prepared_reports_the_fix_and_accepts_the_ssh_key(
    tmp_path: Path, programs: dict[str, str], variables: dict[str, str], message: str
) -> None:
    key = 'ssh-ed25519 AAAA+/= Ann\'s "laptop": $(id) #1'
    machine = Machine(tmp_path, programs)
    output = machine.boot(worker=False, SSH_AUTHORIZED_KEY=key, **variables)
    assert output.startswith(FAILED)
    assert message in output
    assert machine.read("home/captf/.ssh/authorized_keys") == f"{key}\n"


@pytest.mark.parametrize(
    ("services", "path", "expected"),
    [
        ("systemd-resolved", "etc/systemd/resolved.conf.d/captf.conf", "[Resolve]\nDNS=10.0.0.2 fd00::2\n"),
        ("NetworkManager", "etc/NetworkManager/conf.d/captf.conf", "[main]\ndns=none\n"),
        ("", "etc/resolv.conf", "nameserver 10.0.0.2\nnameserver fd00::2\n"),
    ],
)
def test_name_servers_are_set(tmp_path: Path, services: str, path: str, expected: str) -> None:
    machine = Machine(tmp_path, KUBERNETES, services=services)
    assert machine.boot(worker=True, NAME_SERVERS="10.0.0.2, fd00::2") == "joined"
    assert machine.read(path) == expected
