"""Which files of a folder are deleted, and which one is restored."""

from __future__ import annotations

import gzip
import json
import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.backup import folder, progress
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.file_format import Backup, Header
from captf_runtime.objects import Object, format_time

START = datetime(2026, 1, 31, 12, tzinfo=UTC)


def cluster_objects(host: str, name: str, ca: str) -> list[Object]:
    def metadata(name: str) -> Object:
        return {"name": name, "namespace": "team", "uid": f"{host}/{name}"}

    return [
        {"apiVersion": CLUSTER.api_version, "kind": "Cluster", "metadata": metadata(name)},
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata(f"{name}-ca"), "data": {"tls.crt": ca}},
    ]


def backup_of(host: str, clusters: str = "prod", *, ca: str = "same", has_source: bool = True) -> Backup:
    """Return a backup of the management cluster `host`. One of v0.8.0 has no source."""
    objects = [obj for name in clusters.split() for obj in cluster_objects(host, name, ca)]
    return Backup(Header(source=host if has_source else ""), objects)


def save(path: Path, backup: Backup, now: datetime = START) -> Path:
    header = msgspec.structs.replace(backup.header, supersedes=folder.other_sources(path, backup).superseded)
    return folder.write(path, replace(backup, header=header), now)


def test_thinning_deletes_only_plain_files_of_the_same_source(tmp_path: Path) -> None:
    other = save(tmp_path, backup_of("staging", "test"))
    first, second = (save(tmp_path, backup_of("a"), START + timedelta(minutes=n)) for n in (1, 2))
    compressed = Path(f"{first}.gz")
    compressed.write_bytes(gzip.compress(first.read_bytes()))
    newest = [folder.write(tmp_path, backup_of("a"), START + timedelta(hours=2)) for _ in range(60)]
    assert folder.prune(tmp_path, None) == [first]
    assert set(tmp_path.iterdir()) == {other, second, compressed, *newest}


def test_hours_are_still_counted_after_a_run_with_a_future_date(tmp_path: Path) -> None:
    def write(now: datetime) -> Path:
        return folder.write(tmp_path, Backup(Header(source="a", taken_at=format_time(now)), []), now)

    write(START.replace(year=2036))
    files = [write(START + timedelta(minutes=30 * number)) for number in range(64)]
    assert folder.prune(tmp_path, None) == [files[0], files[2]]


@pytest.mark.parametrize(
    "stranger",
    [backup_of("b", "test"), backup_of("b", "prod dev", ca="other"), backup_of("b", "prod")],
    ids=["other Clusters", "same names", "half restored"],
)
def test_another_management_cluster_displaces_no_file_and_is_not_chosen(
    tmp_path: Path, stranger: Backup
) -> None:
    good = [save(tmp_path, backup_of("a", "prod dev")) for _ in range(2)]
    for _ in range(3):
        newest = save(tmp_path, stranger)
        folder.prune(tmp_path, keep=1)
    assert folder.backups_in(tmp_path) == [*good, newest]
    with pytest.raises(BackupError, match=f"several management clusters.* {newest}, {good[-1]}"):
        folder.choose_file(tmp_path)


@pytest.mark.parametrize("has_source", [True, False], ids=["after this release", "after v0.8.0"])
def test_successor_is_chosen_even_after_its_clusters_have_changed(tmp_path: Path, has_source: bool) -> None:
    original = save(tmp_path, backup_of("a", "prod dev", has_source=has_source))
    for host, clusters in (("b", "prod dev"), ("b", "new"), ("c", "new"), ("c", "newer")):
        newest = save(tmp_path, backup_of(host, clusters))
        folder.prune(tmp_path, keep=1)
        assert folder.choose_file(tmp_path) == newest
    assert original.exists()


@pytest.mark.parametrize("is_restored", [True, False])
def test_cluster_without_a_ca_is_recognized_by_its_restore(tmp_path: Path, is_restored: bool) -> None:
    old = save(tmp_path, backup_of("a", ca=""))
    new = backup_of("b", ca="")
    if is_restored:
        new.objects[0]["metadata"]["annotations"] = progress.annotation("print", progress.Phase.DONE)
    assert folder.other_sources(tmp_path, new).unrelated == ([] if is_restored else [old])


def test_files_of_v0_8_0_expire_like_the_others(tmp_path: Path) -> None:
    old = [save(tmp_path, backup_of("a", "prod dev", has_source=False)) for _ in range(3)]
    assert folder.choose_file(tmp_path) == old[-1]
    for expired in (old[:2], old[2:]):
        newest = save(tmp_path, backup_of("a", "prod"))
        assert folder.choose_file(tmp_path) == newest
        assert folder.prune(tmp_path, keep=2) == expired


def test_last_good_file_of_v0_8_0_survives_another_management_cluster(tmp_path: Path) -> None:
    old = [save(tmp_path, backup_of("a", has_source=False)) for _ in range(3)]
    old[-1].write_bytes(old[-1].read_bytes()[:-10])
    for _ in range(3):
        newest = save(tmp_path, backup_of("b", "test"))
        folder.prune(tmp_path, keep=1)
    assert folder.backups_in(tmp_path) == [old[1], newest]
    with pytest.raises(BackupError, match=str(old[1])):
        folder.choose_file(tmp_path)


def test_damaged_or_reformatted_file_is_no_other_source(tmp_path: Path) -> None:
    reformatted, damaged, newest = (save(tmp_path, backup_of("a")) for _ in range(3))
    damaged.write_bytes(b"")
    reformatted.write_text(json.dumps(json.loads(reformatted.read_text()), indent=2))
    assert folder.choose_file(tmp_path) == newest


def test_newer_compressed_or_encrypted_file_is_not_passed_over(tmp_path: Path) -> None:
    _, plain = (save(tmp_path, backup_of("a")) for _ in range(2))
    compressed, encrypted = Path(f"{plain}.gz"), Path(f"{plain}.age")
    compressed.write_bytes(gzip.compress(plain.read_bytes()))
    encrypted.write_text("age-encryption.org/v1\n")
    assert folder.choose_file(tmp_path) == plain
    plain.unlink()
    assert folder.choose_file(tmp_path) == compressed
    compressed.unlink()
    with pytest.raises(BackupError, match=f"{encrypted} is still encrypted"):
        folder.choose_file(tmp_path)


def test_backup_does_not_read_the_encrypted_files_of_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain = save(tmp_path, backup_of("a"))
    Path(f"{plain}.age").write_text("age-encryption.org/v1\n")
    read: list[Path] = []
    monkeypatch.setattr(folder, "read_file", read.append)
    assert folder.other_sources(tmp_path, backup_of("a")).unrelated == []
    assert read == []


def test_partial_file_is_deleted_an_hour_after_its_last_write(tmp_path: Path) -> None:
    newest = save(tmp_path, backup_of("a"))
    killed = tmp_path / ".captf-backup-killed.partial"
    running = tmp_path / ".captf-backup-running.partial"
    for path, minutes in ((killed, 61), (running, 59)):
        path.write_text("{")
        written = newest.stat().st_mtime - minutes * 60
        os.utime(path, (written, written))
    assert folder.prune(tmp_path, keep=1) == [killed]
    assert set(tmp_path.iterdir()) == {running, newest}
