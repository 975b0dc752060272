"""Tests of the kubelet's parts that need no API server: images, file systems, volumes, processes and logs."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY
from tests.support.processes import is_alive

from captf_runtime.objects import CONFIG_MAP, SECRET, Object
from captf_runtime.testing.kubelet import process
from captf_runtime.testing.kubelet.filesystem import ContainerPaths, Mount, build_root, local_path
from captf_runtime.testing.kubelet.images import Image, is_valid_reference, resolver_for
from captf_runtime.testing.kubelet.logs import read_log
from captf_runtime.testing.kubelet.sources import NotReady, Sources, write_files
from captf_runtime.testing.kubelet.status import Container, pod_status
from captf_runtime.testing.waiting import eventually

DIGEST, OTHER = "sha256:" + "0" * 64, "sha256:" + "1" * 64
POD = {"metadata": {"name": "pod", "namespace": "ns", "labels": {"a": "x"}}}
STORED = {
    (SECRET, "s"): {"data": {"A": "cw==", "1": "dA=="}},
    (CONFIG_MAP, "c"): {"data": {"A": "m", "C": "n"}},
}
SOURCES = Sources(POD, lambda *key: STORED.get(key), lambda projection: projection["audience"])
linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and prctl")


def test_image_references_and_fields_are_validated() -> None:
    assert all(map(is_valid_reference, ("r.io:5000/team/m:1.2.3", "m", f"r.io/m@{DIGEST}", f"m:1@{DIGEST}")))
    assert not any(map(is_valid_reference, ("", "M:1", "r.io/m:", "r.io/m@sha256:12", "a b", "r.io/m:1\n")))
    with pytest.raises(ValueError, match="digest"):
        Image(None, "latest")
    with pytest.raises(ValueError, match="executables"):
        Image(None, DIGEST, executables={"runner": ["true"]})


def test_image_lookup_tries_reference_then_tag_then_repository() -> None:
    tagged, plain = Image(None, DIGEST), Image(None, OTHER)
    resolve = resolver_for({"r.io:5000/m:1": tagged, "r.io:5000/m": plain})
    assert resolve("r.io:5000/m:1") is resolve(f"r.io:5000/m:1@{DIGEST}") is tagged
    assert resolve("r.io:5000/m:2") is resolve(f"r.io:5000/m@{OTHER}") is plain
    assert resolve("r.io:5000/other:1") is resolve(f"r.io:5000/m:1@{OTHER}") is None


@pytest.fixture
def root(tmp_path: Path) -> Path:
    app, root = tmp_path / "image/app", tmp_path / "root"
    for folder in ("module", "work"):
        (app / folder).mkdir(parents=True)
        (app / folder / "file").write_text("text ")
    (app / "absolute").symlink_to("/app/module/file")
    (app / "relative").symlink_to("module/file")
    image = Image(app.parent, DIGEST, executables={"/start": ["printf", "[%s]"]})
    mounts = [Mount("/app/work", "work"), Mount("/part", "other", "x")]
    build_root(root, image, mounts, {"work": root / "app/work", "other": tmp_path / "other"})
    return root


def test_root_combines_image_and_mounts_without_modifying_the_image(root: Path, tmp_path: Path) -> None:
    script = (
        "ls; cat ../module/file ../absolute ../relative; cd ../..; ./start a 'b c'; touch part/new app/new"
    )
    assert subprocess.check_output(["sh", "-c", script], cwd=root / "app/work") == b"text text text [a][b c]"
    assert (tmp_path / "other/x/new").exists()
    assert not (tmp_path / "image/app/new").exists()


def test_executable_gets_variables_whose_names_a_shell_cannot_set(tmp_path: Path) -> None:
    build_root(tmp_path, Image(None, DIGEST, executables={"/start": ["printenv", "api-key"]}), [], {})
    environment = {"PATH": os.environ["PATH"], "api-key": "a"}
    assert subprocess.check_output([tmp_path / "start"], env=environment) == b"a\n"


def test_only_container_paths_are_rewritten(root: Path) -> None:
    translate = ContainerPaths(root, frozenset({"/app/work", "/dev/termination-log"})).translate
    for text in (
        "~/app/module ~/dev/termination-log ~/app/work/ --work=~/app/work/new/deep --missing=~/app/providers",
        '{"k"="~/app/module","l"="x"} /usr/bin:~/app/module:/bin',
        "--config=/config /bin/sh /dev/null / /application https://host/app/module //app/module v1/app/module",
    ):
        assert translate(text.replace("~", "")) == text.replace("~", str(root))
    assert translate("/app/work/../module") == f"{root}/app/module"
    assert local_path(root, "/a/../../../b") == root / "b"


def test_volume_sources_become_files_with_their_modes() -> None:
    assert SOURCES.files({"secret": {"secretName": "s"}}) == {"A": (b"s", 0o644), "1": (b"t", 0o644)}
    sources = [
        {"secret": {"name": "s", "items": [{"key": "A", "path": "deep/er", "mode": 0o400}]}},
        {"secret": {"name": "no", "optional": True}},
        {"configMap": {"name": "c", "optional": True, "items": [{"key": k, "path": k} for k in "BC"]}},
        {"serviceAccountToken": {"path": "token", "audience": "aud"}},
        {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
    ]
    assert SOURCES.files({"projected": {"sources": sources, "defaultMode": 0o440}}) == {
        "deep/er": (b"s", 0o400),
        "C": (b"n", 0o440),
        "token": (b"aud", 0o440),
        "labels": (b'a="x"', 0o440),
    }


def test_a_second_write_replaces_the_first(tmp_path: Path) -> None:
    write_files(tmp_path, dict.fromkeys(("a", "gone", "d/e"), (b"1", 0o440)))
    write_files(tmp_path, dict.fromkeys(("a", "new"), (b"2", 0o440)))
    assert sorted(name[:6] for name in os.listdir(tmp_path)) == ["..cont", "..data", "a", "new"]
    assert (os.readlink(tmp_path / "a"), (tmp_path / "a").read_bytes()) == ("..data/a", b"2")


def test_later_entries_win_and_env_wins_over_env_from() -> None:
    secret = {"secretRef": {"name": "s"}}
    whole = {"envFrom": [{"configMapRef": {"name": "c"}}, secret | {"prefix": "P"}, secret]}
    taken = SOURCES.environment(whole)
    assert taken == {"A": "s", "C": "n", "PA": "s", "P1": "t"}
    env = [
        {"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['a']"}}},
        {"name": "B", "value": "$(A) $(C) $$(A) $(NO) $x"},
        {"name": "C"},
        {"name": "D", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "A"}}},
        {"name": "E", "valueFrom": {"secretKeyRef": {"name": "s", "key": "no", "optional": True}}},
    ]
    own = {"A": "x", "B": "x n $(A) $(NO) $x", "C": "", "D": "m"}
    assert SOURCES.environment(whole | {"env": env}) == taken | own


@pytest.mark.parametrize(
    ("requested", "message"),
    [
        ({"configMap": {"name": "no"}}, 'configmap "no" not found'),
        ({"secret": {"secretName": "s", "items": [{"key": "no"}]}}, "non-existent secret key: no"),
        ({"hostPath": {"path": "/"}}, "hostPath"),
        ({"env": [{"valueFrom": {"secretKeyRef": {"name": "s", "key": "no"}}}]}, "key no in Secret ns/s"),
        ({"env": [{"valueFrom": {"resourceFieldRef": {}}}]}, "resourceFieldRef"),
    ],
)
def test_error_names_the_missing_or_unsupported_source(requested: Object, message: str) -> None:
    with pytest.raises(NotReady, match=message):
        (SOURCES.environment if "env" in requested else SOURCES.files)(requested)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("running waiting", "Pending ContainersNotInitialized ContainersNotReady"),
        ("1 waiting", "Failed ContainersNotInitialized PodFailed"),
        ("0 waiting", "Pending True ContainersNotReady"),
        ("0 0 waiting", "Running True ContainersNotReady"),
        ("0 running", "Running True True"),
        ("0 0", "Succeeded PodCompleted PodCompleted"),
        ("0 1 0", "Failed True PodFailed"),
    ],
)
def test_phase_and_conditions_are_derived_from_container_states(states: str, expected: str) -> None:
    containers = []
    for word in states.split():
        state = {"terminated": {"exitCode": int(word)}} if word.isdigit() else {word: {}}
        containers.append(Container({"name": "c", "image": "i"}, not containers, state))
        containers[-1].container_id = "" if word == "waiting" else "id"
    previous = [{"type": "Foreign"}, {"type": "Ready", "status": "True", "lastTransitionTime": "then"}]
    status = pod_status({"conditions": previous}, containers, "now")
    foreign, ready, _, initialized, _ = status["conditions"]
    assert [status["phase"], *(c["reason"] or c["status"] for c in (initialized, ready))] == expected.split()
    assert (foreign, ready["lastTransitionTime"]) == (previous[0], "now" if ready["reason"] else "then")


def start(folder: Path, *arguments: str) -> process.ContainerProcess:
    place = {"directory": folder, "log_file": folder / "log", "mark": str(folder), "host_name": "pod"}
    return process.ContainerProcess(arguments, {"PATH": f"{folder}:{os.defpath}"}, on_exit=int, **place)


def wait_for_output(folder: Path) -> str:
    return eventually(lambda: (folder / "log").exists() and (folder / "log").read_text())


def test_process_does_not_inherit_the_kubelet_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It has its own PATH and variables, default signal handlers, and the host's name without a UTS namespace."""
    monkeypatch.setattr(process, "_unshare_prefix", lambda: None)
    monkeypatch.setenv("OURS", "x")
    (tmp_path / "program").touch(0o755)
    (tmp_path / "program").write_text("#!/bin/sh\nyes | head -n 1; echo $OURS >&2; uname -n; exit 3")
    started = start(tmp_path, "program")
    assert eventually(lambda: started.exit_code) == 3
    assert wait_for_output(tmp_path) == f"y\n\n{socket.gethostname()}\n"
    for arguments in ((), ("no-such-program",), ("./missing",), ("/",), ("sh", "nul\0nul")):
        with pytest.raises(process.StartError):
            start(tmp_path, *arguments)


@linux
@pytest.mark.parametrize("session", ["", "setsid"])
def test_terminate_signals_the_main_process_and_kill_ends_descendants(tmp_path: Path, session: str) -> None:
    started = start(tmp_path, "sh", "-c", f"{session} sh -c 'echo $$; exec sleep 600' & wait")
    child = int(wait_for_output(tmp_path))
    started.terminate()
    assert (eventually(lambda: started.exit_code), is_alive(child)) == (128 + 15, True)
    started.kill()
    eventually(lambda: not is_alive(child))


@linux
def test_the_main_process_does_not_outlive_a_killed_kubelet(tmp_path: Path) -> None:
    begin = f"start(Path({str(tmp_path)!r}), 'sh', '-c', 'echo $$; exec sleep 600')"
    command = [
        sys.executable,
        "-c",
        f"from tests.unit.runtime.testing.test_kubelet import *; {begin}; input()",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=REPOSITORY) as parent:
        child = int(wait_for_output(tmp_path))
        parent.kill()
    eventually(lambda: not is_alive(child))


def test_log_is_limited_by_lines_and_bytes(tmp_path: Path) -> None:
    (log := tmp_path / "log").write_bytes(b"one\ntwo\nend")
    wanted = {(9, None): b"one\ntwo\nend", (2, None): b"two\nend", (0, None): b"", (None, 5): b"one\nt"}
    assert {limits: b"".join(read_log(log, *limits)) for limits in wanted} == wanted
