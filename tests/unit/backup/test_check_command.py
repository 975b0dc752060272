"""`captf check-backup` needs no cluster, and reads a backup however it was saved."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import resource
import subprocess
import sys
import tracemalloc
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result
from tests.support.paths import REPOSITORY

from captf_controllers.backup import folder
from captf_controllers.cli.captf import main
from captf_runtime.objects import format_time

SAMPLE = (REPOSITORY / "tests/integration/backup/format-1.json").read_bytes()
DOCUMENT = json.loads(SAMPLE)
ON_WINDOWS = SAMPLE.decode().replace("\n", "\r\n")


def check(data: bytes, *flags: str) -> Result:
    return CliRunner().invoke(main, ["check-backup", "-", *flags], input=data, catch_exceptions=False)


def with_header(**fields: object) -> bytes:
    return json.dumps(DOCUMENT | {"captf": DOCUMENT["captf"] | fields}).encode()


def test_good_backup_in_a_folder_has_status_0() -> None:
    result = CliRunner().invoke(main, ["check-backup", str(REPOSITORY / "tests/integration/backup/v0.8.0")])
    assert (result.exit_code, result.stderr) == (0, "")
    assert "(Cluster prod; " in result.stdout


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("is_compressed", [False, True])
def test_encoding_and_gzip_do_not_change_a_backup(encoding: str, is_compressed: bool) -> None:
    data = ON_WINDOWS.encode(encoding)
    result = check(gzip.compress(data) if is_compressed else data)
    assert (result.exit_code, result.output) == (0, check(SAMPLE).output)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (SAMPLE[:-5], "is damaged, truncated"),
        (ON_WINDOWS.encode("utf-16"), "is not UTF-8"),
        (gzip.compress(ON_WINDOWS.encode("utf-16")), "is not UTF-8"),
        (gzip.compress(SAMPLE)[:-5], "is a damaged or truncated gzip file"),
        (yaml.safe_dump(DOCUMENT).encode(), "is YAML"),
        (f"# saved\n---\n{yaml.safe_dump(DOCUMENT)}".encode("utf-8-sig"), "is YAML"),
        (bz2.compress(SAMPLE), "is compressed with bzip2"),
        (lzma.compress(SAMPLE), "is compressed with xz"),
        (json.dumps(DOCUMENT | {"items": []}).encode(), "has no Cluster and no Terraform state"),
        (with_header(skipped=["team-b"]), "lacks the namespaces team-b"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_backup_fails_with_its_cause(data: bytes, cause: str) -> None:
    result = check(data)
    assert (result.exit_code, f"Error: standard input {cause}" in result.stderr) == (1, True), result.stderr


@pytest.mark.parametrize(
    ("hours", "error"),
    [(1, ""), (3, "exceeds --max-age"), (-3, "in the future"), (None, "does not record its time")],
)
def test_max_age_fails_for_an_old_backup(hours: int | None, error: str) -> None:
    taken = "" if hours is None else format_time(datetime.now(UTC) - timedelta(hours=hours))
    result = check(with_header(takenAt=taken), "--max-age", "2h")
    assert (result.exit_code, error in result.stderr) == (bool(error), True), result.stderr


def test_oversized_gzip_file_is_measured_without_keeping_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folder, "MAX_BYTES", 32 << 20)
    data = gzip.compress(b" " * (1 << 20)) * 33
    check(SAMPLE)  # This imports the command.
    tracemalloc.start()
    try:
        result = check(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert "is larger than" in result.stderr
    assert peak < 16 << 20


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit of the address space")
def test_endless_stream_ends_with_a_message_when_memory_runs_out() -> None:
    def limit_memory() -> None:
        resource.setrlimit(resource.RLIMIT_AS, (400 << 20, 400 << 20))

    command = [Path(sys.executable).with_name("captf"), "check-backup", "/dev/zero"]
    done = subprocess.run(command, preexec_fn=limit_memory, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith("Error: /dev/zero does not fit into this computer's memory"), done.stderr
