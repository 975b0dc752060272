"""Runs the static runner in a read-only root that has only /proc, the Job's volumes, the module and the runtime.

Build it with `make runner`. If `CAPTF_RUNNER` names the file, a missing requirement is a failure instead of a skip.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

import pytest
from hack.sidecar_api import NAMESPACE, STATE_FIELDS, api_access
from tests.support.fake_runtime import STATIC_RUNNER, FakeImage
from tests.system.module_image import EXAMPLES, REPOSITORY, contract_inputs, render

from captf_controllers.runner.protocol.request import Request, encode_request
from captf_controllers.runner.sidecar.client import HOST, Sidecar
from captf_runtime.objects import LEASE
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.programs import require
from captf_runtime.testing.waiting import eventually

RUNNER = Path(STATIC_RUNNER or REPOSITORY / "dist" / "captf-runner")
COPY_MEMORY = 64 << 20
#: No file of the image and no setting of CAPTF has this ID.
USER = 1000123
_START_CONTAINER = f"""
set -e
mount --bind "$0" "$0"
for volume in captf/work tmp; do mount --bind "$0/$volume" "$0/$volume"; done
mount -o remount,bind,ro "$0"
mount -t proc proc "$0/proc"
exec chroot --userspec={USER}:{USER} "$0" "$@"
"""


def unavailable(reason: str) -> NoReturn:
    if STATIC_RUNNER:
        pytest.fail(reason)
    pytest.skip(reason)


@pytest.fixture(scope="module")
def runner() -> Path:
    if not RUNNER.exists():
        unavailable(f"no self-contained runner at {RUNNER}: build it with make runner")
    return RUNNER


@dataclass(frozen=True, slots=True)
class Tree:
    """The root directory of a module image that has no operating system files."""

    root: Path
    server: FakeApiServer
    environ: dict[str, str]

    @property
    def result(self) -> dict[str, Any]:
        document: dict[str, Any] = json.loads((self.root / "tmp" / "result").read_bytes())
        return document

    @contextlib.contextmanager
    def container(self, command: str, op: str) -> Iterator[subprocess.Popen[str]]:
        """Start the runner as an unprivileged PID 1 with this tree as its root directory."""
        arguments = [
            *("unshare", "--mount", "--pid", "--fork", "sh", "-c", _START_CONTAINER, str(self.root)),
            *("/captf/bin/runner", command, encode_request(Request(op, lock_timeout=300, **STATE_FIELDS))),
        ]
        environ = self.environ | {"CAPTF_RESULT": "/tmp/result"}
        with subprocess.Popen(arguments, env=environ, text=True, start_new_session=True) as process:
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def run(self, op: str) -> int:
        """Run both containers of a Job, and return the exit status of the module's container."""
        (self.root / "tmp" / "sidecar.json").unlink(missing_ok=True)
        with self.container("sidecar", op) as sidecar, self.container("run", op) as module:
            module.wait(180)
            assert stop(sidecar) == 0
        shutil.rmtree(self.root / "captf" / "work" / ".terraform")
        return module.returncode


def children_of(pid: int) -> list[int]:
    return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))


def stop(container: subprocess.Popen[str]) -> int:
    """Send one SIGTERM to PID 1, as the kubelet does, and return the exit status."""
    os.kill(children_of(container.pid)[0], signal.SIGTERM)
    return container.wait(60)


@pytest.fixture
def tree(tmp_path: Path, runner: Path) -> Iterator[Tree]:
    if os.geteuid() != 0:
        unavailable("changing the root directory needs root")
    if subprocess.run(["unshare", "--mount", "--pid", "true"], check=False, capture_output=True).returncode:
        unavailable("this machine does not allow new mount and process namespaces")
    terraform = require("terraform", "tofu")
    for name in ("captf/bin", "captf/module", "captf/config", "captf/work", "proc", "tmp"):
        (tmp_path / name).mkdir(parents=True)
    shutil.copy(runner, tmp_path / "captf" / "bin" / "runner")
    shutil.copy(terraform, tmp_path / "captf" / "runtime")
    shutil.copy(EXAMPLES / "cluster" / "main.tf", tmp_path / "captf" / "module")
    values = contract_inputs("cluster")
    main = render("cluster", values, {"kubernetes": {}})
    (tmp_path / "captf" / "config" / "main.tf.json").write_text(json.dumps(main))
    (tmp_path / "captf" / "config" / "terraform.tfvars.json").write_text(json.dumps(values))
    tmp_path.chmod(0o755)
    for name in ("captf/work", "tmp"):
        os.chown(tmp_path / name, USER, USER)
    with FakeApiServer(tls=True) as server:
        environ = api_access(server, tmp_path) | {
            "CAPTF_SERVICE_ACCOUNT_DIR": "/",
            "CAPTF_SIDECAR": "/tmp/sidecar.json",
            "CHECKPOINT_DISABLE": "1",
            "PATH": os.environ["PATH"],
            "TMPDIR": "/tmp",
        }
        yield Tree(tmp_path, server, environ)


def test_frozen_runner_works_in_an_empty_image(tree: Tree) -> None:
    for op in ("apply", "refresh", "drift", "destroy"):
        assert (tree.run(op), tree.result.get("error")) == (0, None)
        assert tree.result["runtime_version"].startswith("1.")
    assert tree.result["changes"] == {"destroy": 1}
    left = sorted(path.name for path in (tree.root / "tmp").iterdir())
    assert left == ["result", "sidecar.json"]


def test_sidecar_resolves_a_host_name_without_the_libraries_of_the_image(tree: Tree) -> None:
    (tree.root / "etc").mkdir()
    (tree.root / "etc" / "hosts").write_text("127.0.0.1 localhost\n")
    (tree.root / "etc" / "nsswitch.conf").write_text("hosts: myhostname\n")
    tree.environ["KUBERNETES_SERVICE_HOST"] = "localhost"
    with tree.container("sidecar", "apply"):
        sidecar = Sidecar.of({"CAPTF_SIDECAR": str(tree.root / "tmp" / "sidecar.json")}, wait=60)
        sidecar.call("POST", "/state/open")
    assert tree.server.requests.select(resource="secrets")


def test_runner_as_pid_1_forwards_a_signal_once(tree: Tree) -> None:
    assert tree.run("apply") == 0
    # The runtime waits for the state lock, so the signal arrives during a step.
    (lock,) = tree.server.objects.items(LEASE, NAMESPACE)
    tree.server.objects.put(LEASE, lock | {"spec": {"holderIdentity": "of-the-test"}})
    tree.server.requests.clear()
    (tree.root / "tmp" / "sidecar.json").unlink()
    with tree.container("sidecar", "destroy"), tree.container("run", "destroy") as module:
        eventually(lambda: tree.server.requests.select(resource="leases"), timeout=120)
        stop(module)
    assert (tree.result["error"]["kind"], tree.result["error"]["step"]) == ("interrupted", "plan")


@pytest.mark.parametrize("command", ["sidecar", "run"])
def test_sigterm_stops_pid_1_while_it_starts(tree: Tree, command: str) -> None:
    with tree.container(command, "apply") as container:
        # A pause between the checks could miss the start of the interpreter.
        while not any(map(is_runner_with_a_handler, children_of(container.pid))):
            assert container.poll() is None
        stop(container)


def is_runner_with_a_handler(pid: int) -> bool:
    status = dict(line.split(":\t", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    # Python also handles SIGINT, so a missing handler of SIGTERM in main.c cannot prolong the wait.
    return status["Name"] == "runner" and bool(int(status["SigCgt"], 16) >> (signal.SIGINT - 1) & 1)


def test_copy_fits_the_memory_limit_of_the_init_container(tmp_path: Path, runner: Path) -> None:
    copy = tmp_path / "runner"
    # A small process starts the runner, because peak memory includes the memory used before exec.
    measured = (
        "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True);"
        "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024)"
    )
    command = [sys.executable, "-S", "-c", measured, str(runner), "copy", str(copy)]
    process = subprocess.run(command, check=True, capture_output=True, text=True)
    assert int(process.stdout) < COPY_MEMORY
    assert copy.read_bytes() == runner.read_bytes()
    assert copy.stat().st_mode & 0o777 == 0o755
    assert subprocess.run([copy, "version"], check=True, capture_output=True, text=True).stdout.startswith(
        "captf"
    )


def test_variables_for_other_programs_are_ignored_and_passed_on(tmp_path: Path, runner: Path) -> None:
    image = FakeImage(tmp_path)
    image.runner = [str(runner)]
    image.environ |= {
        "LD_LIBRARY_PATH": "/mine",
        "PYTHONHOME": "/mine",
        "PYTHONIOENCODING": "x",
        "LC_ALL": "x",
    }
    assert image.run("refresh").exit == 0
    with pytest.raises(ConnectionRefusedError):  # The sidecar must not outlive the test.
        socket.create_connection((HOST, Sidecar.of(image.environ).port)).close()
    seen = image.environment_of("init")
    assert set(seen) - {"PWD", "SHLVL", "_", "OLDPWD"} == {
        *image.environ,
        "PYTHONPATH",
        "TF_DISABLE_PLUGIN_TLS",
        "TF_LOG_SDK",
        "TF_LOG_SDK_FRAMEWORK",
        "HOME",
        "USER",
        "TF_DATA_DIR",
        "TMPDIR",
    }
    assert seen["LD_LIBRARY_PATH"] == "/mine"
