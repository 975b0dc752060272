"""Tests of finding and installing binaries. They use a local conda channel whose binaries are shell scripts."""

from __future__ import annotations

import http.server
import io
import json
import resource
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest
import rattler

from captf_runtime.testing import programs
from captf_runtime.testing.programs import ProgramMissing, find, require

PLATFORM = str(rattler.Subdir.current())
NAMES = ("etcd", "kube-apiserver", "kube-controller-manager")


@dataclass
class Channel:
    """A conda channel in a local directory, with the names of the files that were requested."""

    folder: Path
    requested: list[str] = field(default_factory=list)

    def package(self, name: str, version: str, *members: str) -> dict[str, object]:
        """Add a package and return its record for the channel index."""
        index = {
            "name": name,
            "version": version,
            "build": "0",
            "build_number": 0,
            "subdir": PLATFORM,
            "depends": [],
        }
        path = self.folder / PLATFORM / f"{name}-{version}-0.tar.bz2"
        with tarfile.open(path, "w:bz2") as archive:
            for member, text in (
                ("info/index.json", json.dumps(index)),
                *((f"bin/{each}", f"#!/bin/sh\necho {each} {version}\n") for each in members),
            ):
                entry = tarfile.TarInfo(member)
                entry.size = len(text)
                archive.addfile(entry, io.BytesIO(text.encode()))
        content = path.read_bytes()
        return {**index, "size": len(content), "sha256": sha256(content).hexdigest()}

    def unlist(self, name: str) -> None:
        """Remove every version of a package from the channel index."""
        path = self.folder / PLATFORM / "repodata.json"
        index = json.loads(path.read_text())
        index["packages"] = {file: each for file, each in index["packages"].items() if each["name"] != name}
        path.write_text(json.dumps(index))


@pytest.fixture
def channel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Channel]:
    made = Channel(tmp_path / "channel")
    (made.folder / PLATFORM).mkdir(parents=True)
    packages = [made.package("etcd", version, "etcd", "etcdctl") for version in ("3.9.0", "3.10.0")]
    packages.append(made.package("kubernetes-server", "1.34.3", *NAMES[1:]))
    index = {f"{each['name']}-{each['version']}-0.tar.bz2": each for each in packages}
    (made.folder / PLATFORM / "repodata.json").write_text(
        json.dumps(
            {"info": {"subdir": PLATFORM}, "packages": index, "packages.conda": {}, "repodata_version": 1}
        )
    )

    class Handler(http.server.SimpleHTTPRequestHandler):
        def log_request(self, *_: object) -> None:
            made.requested.append(self.path.rpartition("/")[2])

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=str(made.folder)))
    threading.Thread(target=server.serve_forever, name="channel").start()
    monkeypatch.setattr(programs, "CHANNEL", f"http://127.0.0.1:{server.server_port}")
    lock = tmp_path / "lock.json"
    monkeypatch.setattr(programs, "LOCK", lock)
    monkeypatch.delitem(programs._NOT_BUILT, PLATFORM, raising=False)
    specs = {
        spec: next(each for each in reversed(packages) if spec.startswith(f"{each['name']} "))
        for spec in SPECS
    }
    builds = {
        spec: {
            "file": f"{each['name']}-{each['version']}-0.tar.bz2",
            "size": each["size"],
            "sha256": each["sha256"],
        }
        for spec, each in specs.items()
    }
    lock.write_text(json.dumps({PLATFORM: builds}))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.delenv(programs.ASSETS_VARIABLE, raising=False)
    yield made
    server.shutdown()
    server.server_close()


SPECS = ("etcd >=3.4", "kubernetes-server 1.34.*")


def test_existing_binary_is_used_and_assets_take_precedence(
    tmp_path: Path, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    for place in ("assets", "path"):
        (tmp_path / place).mkdir()
        (tmp_path / place / "etcd").write_text("#!/bin/sh\n")
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setenv(programs.ASSETS_VARIABLE, str(tmp_path / "assets"))
    assert find("etcd") is None
    (tmp_path / "path" / "etcd").chmod(0o755)
    assert require("another", "etcd") == tmp_path / "path" / "etcd"
    (tmp_path / "assets" / "etcd").chmod(0o755)
    assert require("etcd") == tmp_path / "assets" / "etcd"
    assert channel.requested == []


def test_concurrent_callers_install_a_missing_binary_once(channel: Channel) -> None:
    with ThreadPoolExecutor(4) as threads:
        found = list(threads.map(require, ["etcd"] * 4))
    assert len(set(found)) == 1
    assert channel.requested == ["etcd-3.10.0-0.tar.bz2"]
    assert subprocess.run([found[0]], capture_output=True, text=True, check=True).stdout == "etcd 3.10.0\n"
    assert {path.name for path in found[0].parent.iterdir()} == {"etcd", "lock"}


def test_partial_cache_is_repaired(channel: Channel) -> None:
    programs.install(NAMES)
    folder = require("etcd").parent
    (folder / "kube-apiserver").unlink()
    (folder / "download-of-one-that-was-killed").mkdir()
    channel.requested.clear()
    assert [require(name).parent for name in NAMES] == [folder] * 3
    assert channel.requested == ["kubernetes-server-1.34.3-0.tar.bz2"]
    assert {path.name for path in folder.iterdir()} == {*NAMES, "lock"}


def test_a_platform_that_is_not_locked_gets_the_newest_builds(channel: Channel) -> None:
    programs.LOCK.write_text("{}")
    assert (
        subprocess.run([require("etcd")], capture_output=True, text=True, check=True).stdout
        == "etcd 3.10.0\n"
    )


def test_calling_process_does_not_use_the_network_clients_of_rattler(
    channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    # py-rattler's native threads can crash a process that exits right after the download.
    monkeypatch.delattr(rattler, "Client")
    monkeypatch.delattr(rattler, "Gateway")
    programs.LOCK.write_text("{}")
    assert require("etcd").name == "etcd"
    assert channel.requested[-1] == "etcd-3.10.0-0.tar.bz2"


@pytest.mark.parametrize(
    ("fault", "reported"),
    [
        ("changed", r"etcd-3.10.0-0.tar.bz2 is corrupt: its SHA-256 is"),
        ("absent", "404"),
        ("unlocked and absent", "has no etcd >=3.4 for"),
        ("full disk", "File too large"),
    ],
)
@pytest.mark.usefixtures("capsys")  # Captures in memory, so the file size limit affects only the download.
def test_failed_installation_reports_the_cause_and_the_next_step(
    channel: Channel, fault: str, reported: str
) -> None:
    package = channel.folder / PLATFORM / "etcd-3.10.0-0.tar.bz2"
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    match fault:
        case "changed":
            package.write_bytes(package.read_bytes() + b"x")
        case "absent":
            package.unlink()
        case "unlocked and absent":
            programs.LOCK.write_text("{}")
            channel.unlist("etcd")
        case "full disk":
            resource.setrlimit(resource.RLIMIT_FSIZE, (64, limit[1]))
    try:
        with pytest.raises(
            ProgramMissing, match=f"cannot install etcd: .*{reported}.* Put etcd on the PATH or in"
        ):
            require("etcd")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    (folder,) = (path for path in programs.caches() if path.exists())
    assert {path.name for path in folder.iterdir()} == {"lock"}


def test_lock_file_is_kept_when_the_channel_fails(channel: Channel, monkeypatch: pytest.MonkeyPatch) -> None:
    (channel.folder / "linux-64").mkdir(exist_ok=True)
    (channel.folder / "linux-64" / "repodata.json").write_text("<html>Bad gateway</html>")
    before = programs.LOCK.read_text()
    monkeypatch.setattr("sys.argv", ["programs", "--lock"])
    with pytest.raises(OSError, match="repodata"):
        programs.main()
    assert programs.LOCK.read_text() == before


def test_platform_without_builds_is_reported_before_any_request(
    channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    platform = "osx-64" if PLATFORM == "linux-aarch64" else "linux-aarch64"
    monkeypatch.setattr(rattler.Subdir, "current", lambda: platform)
    with pytest.raises(ProgramMissing, match=f"(?s)kube-apiserver.* has no .* for {platform}.*setup-envtest"):
        programs.install(NAMES[1:])
    assert channel.requested == []


def test_platform_without_packages_gets_setup_envtest_instructions(channel: Channel) -> None:
    programs.LOCK.write_text("{}")
    (channel.folder / PLATFORM / "repodata.json").write_text(json.dumps({"info": {"subdir": PLATFORM}}))
    with pytest.raises(ProgramMissing) as caught:
        programs.install(NAMES)
    assert 'export KUBEBUILDER_ASSETS="$(setup-envtest use 1.34.x -p path)"' in str(caught.value)
    assert "make WHAT=cmd/kube-controller-manager" in str(caught.value)


@pytest.mark.parametrize(
    ("system", "command"), [("darwin", "brew install etcd"), ("linux", "setup-envtest use")]
)
def test_available_binaries_are_installed_and_only_the_missing_one_is_named(
    channel: Channel, monkeypatch: pytest.MonkeyPatch, system: str, command: str
) -> None:
    programs.LOCK.write_text("{}")
    channel.unlist("etcd")
    monkeypatch.setattr("sys.platform", system)
    with pytest.raises(ProgramMissing, match=f"(?s)^cannot install etcd: .*{command}") as caught:
        programs.install(NAMES)
    assert "kube-controller-manager" not in str(caught.value)
    assert [name for name in NAMES if not find(name)] == ["etcd"]


def test_user_without_a_home_gets_a_private_cache(
    tmp_path: Path, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("XDG_CACHE_HOME")
    monkeypatch.setenv("HOME", "/dev/null")
    monkeypatch.setattr(programs.tempfile, "gettempdir", lambda: str(tmp_path))
    found = require("etcd")
    assert found.parent.parent.parent == tmp_path
    found.parent.parent.chmod(0o777)
    assert find("etcd") is None
