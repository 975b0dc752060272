"""The script for the class's variable `etcdSnapshots`, with stubs. test_plain_vms.py runs it on real nodes."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import yaml
from tests.support.first_boot import INIT_CONFIGURATION, Machine
from tests.support.templates import by_kind

from captf_runtime.testing.programs import require

URL = "https://backup.test/tutorial"
SCRIPT = "etc/captf/etcd-snapshots.sh"
MANIFEST_PATH = "etc/kubernetes/manifests/etcd.yaml"
INIT_PATH = "run/kubeadm/kubeadm.yaml"
DATA_PATH = "var/lib/etcd/member/db"
MANIFEST = """
    - --initial-advertise-peer-urls=https://192.0.2.2:2380
    - --initial-cluster=node=https://192.0.2.2:2380
    image: registry.test/etcd:3.6.5-0
    imagePullPolicy: IfNotPresent
"""
#: The server is the folder `server`. The work folder is the only one that mktemp has created.
STUBS = {
    "hostname": "echo node",
    "kubeadm": f'[ "$3" != etcd ] || cp manifest {MANIFEST_PATH}',
    "curl": """
        while [ $# -gt 3 ]; do shift; done
        stored=server/${3##*/}
        if [ "$1" = --output ]; then cp "$stored" "$2"; else cp "$2" "$stored"; fi
    """,
    "ctr": """
        cd var/lib/tmp.*
        case "$*" in
          *"etcdctl "*" snapshot save /mnt/db") echo data >db ;;
          *"etcdutl snapshot restore /mnt/db --data-dir /mnt/etcd "*) mkdir -p etcd/member; cp db etcd/member ;;
        esac
    """,
}


class ControlPlaneMachine(Machine):
    """A machine whose Secret names the snapshot `old.db`."""

    def __init__(self, root: Path, **programs: str) -> None:
        super().__init__(root, STUBS | programs)
        for name in ("basename", "date", "mktemp", "mv"):
            (root / "bin" / name).symlink_to(str(shutil.which(name)))
        for folder in ("etc/kubernetes/manifests", "etc/systemd/system", "var/lib/etcd"):
            (root / folder).mkdir(parents=True)
        script = by_kind("clusterclass-terraform-vms.yaml")["Secret"]["stringData"]["etcd-snapshots"]
        self.write(SCRIPT, re.sub(r"(?<=[ =])/(?=etc/|run/|var/)", "", script))
        self.write("etc/captf/etcd-snapshots/restore", "old.db\n")
        self.write("manifest", MANIFEST)
        self.write("server/old.db", "old data")

    def prepare_init(self) -> None:
        """Make this the first machine of its control plane."""
        self.write(INIT_PATH, INIT_CONFIGURATION.format("", "").replace(" {}", "\n  name: node"))

    def call(self, action: str, url: str = URL) -> str:
        """Run the script, and return "" or the last line of its errors."""
        done = subprocess.run(
            ["sh", SCRIPT, action, url],
            cwd=self.root,
            env={"PATH": str(self.root / "bin"), "ROOT": str(self.root)},
            capture_output=True,
            text=True,
            check=False,
        )
        assert list(self.root.glob("var/lib/tmp.*")) == [], "a copy of the cluster's Secrets is left"
        return ["failed", *done.stderr.splitlines()][-1] if done.returncode else ""


def test_snapshot_is_uploaded_under_its_time_and_node(tmp_path: Path) -> None:
    machine = ControlPlaneMachine(tmp_path)
    machine.write(MANIFEST_PATH, MANIFEST)
    assert machine.call("save") == ""
    (uploaded,) = tmp_path.glob("server/*-node.db")
    assert re.fullmatch(r"\d{8}T\d{6}Z-node.db", uploaded.name)
    assert uploaded.read_text() == "data\n"
    assert " registry.test/etcd:3.6.5-0 " in machine.calls("ctr")[0]
    (upload,) = machine.calls("curl")
    assert " --config etc/captf/etcd-snapshots/curlrc " in upload
    assert upload.endswith(f" {URL}/{uploaded.name}")


@pytest.mark.parametrize("program", ["ctr", "curl"])
def test_failed_snapshot_fails_the_service(tmp_path: Path, program: str) -> None:
    machine = ControlPlaneMachine(tmp_path, **{program: "exit 1"})
    machine.write(MANIFEST_PATH, MANIFEST)
    assert machine.call("save")
    assert len(machine.calls("curl")) == (program == "curl")


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Iterator[str]:
    """Return the URL of a server that responds to each request with the status in the parameter."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def respond(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(request.param)
            self.send_header("Location", "/login")
            self.send_header("Content-Length", "3")
            self.end_headers()
            self.wfile.write(b"404")

        do_GET = do_PUT = respond

    with HTTPServer(("127.0.0.1", 0), Handler) as listening:
        threading.Thread(target=listening.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{listening.server_port}/tutorial"
        listening.shutdown()


@pytest.mark.parametrize("action", ["save", "restore"])
@pytest.mark.parametrize(
    ("server", "error"),
    [(201, ""), (302, "status 302"), (308, "status 308"), (403, "failed")],
    indirect=["server"],
)
def test_only_a_status_of_2xx_is_a_success(tmp_path: Path, server: str, action: str, error: str) -> None:
    machine = ControlPlaneMachine(tmp_path, curl=f'exec {shlex.quote(str(require("curl")))} "$@"')
    machine.write("etc/captf/etcd-snapshots/curlrc", "")
    machine.write(MANIFEST_PATH, MANIFEST)
    machine.prepare_init()
    reported = machine.call(action, server)
    assert (bool(reported), error in reported) == (bool(error), True), reported


def test_timer_runs_the_script_every_hour(tmp_path: Path) -> None:
    machine = ControlPlaneMachine(tmp_path)
    assert machine.call("schedule") == ""
    unit = "etc/systemd/system/etcd-snapshot"
    assert f"\nExecStart=/bin/sh {SCRIPT} save {URL}\n" in machine.read(f"{unit}.service")
    assert "\nOnCalendar=hourly\n" in machine.read(f"{unit}.timer")
    assert machine.calls("systemctl")[-1] == "systemctl enable --now etcd-snapshot.timer"


def test_first_machine_restores_the_named_snapshot(tmp_path: Path) -> None:
    machine = ControlPlaneMachine(tmp_path)
    machine.prepare_init()
    assert machine.call("restore") == ""
    assert machine.read(DATA_PATH) == "old data"
    assert machine.calls("ctr")[0].endswith(
        " --bump-revision 1000000000 --mark-compacted --name node --initial-cluster node=https://192.0.2.2:2380"
        " --initial-advertise-peer-urls https://192.0.2.2:2380"
    )
    assert not (tmp_path / MANIFEST_PATH).exists()
    *_, init = yaml.safe_load_all(machine.read(INIT_PATH))
    assert init["nodeRegistration"]["ignorePreflightErrors"] == ["DirAvailable--var-lib-etcd"]


def test_joining_machine_never_restores(tmp_path: Path) -> None:
    machine = ControlPlaneMachine(tmp_path)
    assert machine.call("restore") == ""
    assert machine.calls("") == []


@pytest.mark.parametrize(
    ("path", "text"),
    [("etc/captf/etcd-snapshots/restore", "\n"), (DATA_PATH, "restored by another command")],
    ids=["no-name", "existing-data"],
)
def test_first_machine_without_a_name_or_with_data_is_unchanged(tmp_path: Path, path: str, text: str) -> None:
    machine = ControlPlaneMachine(tmp_path)
    machine.prepare_init()
    machine.write(path, text)
    assert machine.call("restore") == ""
    assert machine.calls("") == []


@pytest.mark.parametrize(
    ("program", "message"),
    [("curl", f"the download of {URL}/old.db failed."), ("ctr", "old.db is damaged"), ("kubeadm", "failed")],
)
def test_failed_restore_ends_the_first_boot(tmp_path: Path, program: str, message: str) -> None:
    """Otherwise kubeadm would start an empty cluster."""
    machine = ControlPlaneMachine(tmp_path, **{program: "exit 1"})
    machine.prepare_init()
    assert message in machine.call("restore")
    assert not (tmp_path / DATA_PATH).exists()
