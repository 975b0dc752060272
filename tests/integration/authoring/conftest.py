"""A working directory with a module and a stub runtime, and a real registry on localhost."""

from __future__ import annotations

import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.modules import stub_binary, write_files
from tests.support.paths import REPOSITORY

from captf_controllers.authoring.runtime import Runtime
from captf_runtime.testing.programs import ProgramMissing, require


@pytest.fixture(scope="session")
def runtime() -> Runtime:
    """The Terraform or OpenTofu of this machine."""
    return Runtime(require("terraform", "tofu"))


@pytest.fixture(autouse=True)
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, runtime: Runtime) -> None:
    """Create `module`, the empty mirror `empty`, and the stub runtimes `arm64` and `amd64`.

    The stubs do not run, so the build downloads and verifies with this machine's runtime.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("TF_CLI_CONFIG_FILE", str(tmp_path / "cli.tfrc"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "*")
    shutil.copytree(REPOSITORY / "examples/modules/machine", "module")
    product = b"opentofu/opentofu" if runtime.is_tofu else b""
    write_files(".", {name: stub_binary(name) + product for name in ("arm64", "amd64")} | {"cli.tfrc": ""})
    Path("empty").mkdir()


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The host of a registry that accepts the user `author` with the password `right`."""
    if not shutil.which("docker-registry"):
        raise ProgramMissing("docker-registry is not on the PATH. Install the package of that name.")
    files = {
        "users": "author:$2b$04$b7F7MNRZ6n8gvziuVMc4s.VIp8vFhfrl3yzNnXKbfQJmYCJslh3Yq",
        "registry.yaml": "{version: 0.1, storage: inmemory, http: {addr: '127.0.0.1:0'}, "
        "auth: {htpasswd: {realm: r, path: users}}}",
    }
    command, directory = ["docker-registry", "serve", "registry.yaml"], tmp_path_factory.mktemp("registry")
    with subprocess.Popen(
        command,
        cwd=write_files(directory, files),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        drain = threading.Thread(target=process.stdout.read)  # A full pipe would block the registry.
        try:
            host = next(
                at[1] for line in process.stdout if (at := re.search(r"listening on ([\d.:]+)", line))
            )
            drain.start()
            yield host
        finally:
            process.kill()
            if drain.is_alive():
                drain.join()
