"""Which Clusters of a backup are live, and from which file a lost namespace is restored."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest
from tests.unit.backup.objects import TERMINATING, make

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER
from captf_controllers.backup import folder
from captf_controllers.backup.contents import live_clusters
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.file_format import Backup, Header
from captf_controllers.backup.lost_namespace import check_not_recreated, last_file_with
from captf_runtime.objects import NAMESPACE, SECRET, Object

LIVE = [make(NAMESPACE, "team"), make(CLUSTER, "prod")]
CLUSTER_DELETED = [make(NAMESPACE, "team"), make(CLUSTER, "prod", **TERMINATING)]
RETAINED = [
    make(NAMESPACE, "team"),
    make(SECRET, "state", labels={labels.TFSTATE: "true", labels.MANAGED: "true"}),
]
RECREATED = [make(NAMESPACE, "team"), make(SECRET, "credentials")]
NAMESPACE_DELETED = [make(NAMESPACE, "team", **TERMINATING), make(CLUSTER, "prod")]
GONE = [make(NAMESPACE, "other")]


def save(path: Path, objects: list[Object], *, has_list: bool = True, source: str = "a") -> Path:
    header = Header(source=source, live=live_clusters(objects) if has_list else None)
    return folder.write(path, Backup(header, objects), datetime(2026, 1, 31, tzinfo=UTC))


def test_cluster_is_live_until_it_or_its_namespace_terminates() -> None:
    assert live_clusters(LIVE) == {"team": {"Cluster/prod": "prod"}}
    assert live_clusters(CLUSTER_DELETED) == {"team": {}}
    assert live_clusters(NAMESPACE_DELETED) == {}


@pytest.mark.parametrize("has_list", [True, False], ids=["this release", "v0.9.0"])
@pytest.mark.parametrize("last", [LIVE, CLUSTER_DELETED, RETAINED], ids=["live", "deleted", "retained"])
def test_search_goes_back_only_to_the_deletion_of_the_namespace(
    tmp_path: Path, last: list[Object], has_list: bool
) -> None:
    files = [save(tmp_path, objects, has_list=has_list) for objects in (LIVE, last, NAMESPACE_DELETED, GONE)]
    assert last_file_with(tmp_path, "team") == files[1]
    assert last_file_with(tmp_path, "mistyped") is None


def test_file_of_an_unknown_management_cluster_is_not_chosen(tmp_path: Path) -> None:
    save(tmp_path, LIVE, has_list=False, source="")
    assert last_file_with(tmp_path, "team") is None


def test_encrypted_file_is_passed_over_only_if_it_has_a_plain_copy(tmp_path: Path) -> None:
    good, later = (save(tmp_path, objects) for objects in (LIVE, GONE))
    Path(f"{later}.age").write_text("age-encryption.org/v1\n")
    assert last_file_with(tmp_path, "team") == good
    later.unlink()
    with pytest.raises(BackupError, match=f"specify its file. {later}.age is still encrypted"):
        last_file_with(tmp_path, "team")


def check_newest(path: Path) -> None:
    newest = folder.choose_file(path)
    check_not_recreated(path, newest, folder.read_file(newest), "team")


@pytest.mark.parametrize("has_list", [True, False], ids=["this release", "v0.9.0"])
def test_recreated_namespace_names_the_last_file_with_a_cluster(tmp_path: Path, has_list: bool) -> None:
    history = (LIVE, LIVE, NAMESPACE_DELETED, GONE, RECREATED)
    files = [save(tmp_path, objects, has_list=has_list) for objects in history]
    with pytest.raises(BackupError, match=f"with a Cluster in that namespace is {files[1]}"):
        check_newest(tmp_path)


@pytest.mark.parametrize("newest", [LIVE, CLUSTER_DELETED, RETAINED], ids=["live", "deleted", "retained"])
def test_namespace_with_a_cluster_or_a_state_was_not_recreated(tmp_path: Path, newest: list[Object]) -> None:
    for objects in (LIVE, newest):
        save(tmp_path, objects)
    check_newest(tmp_path)


def test_damaged_file_does_not_stop_a_namespace_that_never_had_a_cluster(tmp_path: Path) -> None:
    older, _ = (save(tmp_path, RECREATED) for _ in range(2))
    older.write_text("{")
    check_newest(tmp_path)
