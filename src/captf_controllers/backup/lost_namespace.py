"""Finds the last backup from before the deletion of a namespace.

Kubernetes deletes the Secrets of a terminating namespace at once, while finalizers keep its Clusters. A later backup
therefore lacks the namespace, or has its Clusters without their CAs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.backup import folder
from captf_controllers.backup.contents import is_a, is_state, live_clusters
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.file_format import Backup
from captf_runtime.objects import namespace_of


def last_file_with(path: Path, namespace: str) -> Path | None:
    """Return the newest backup in a folder in which the namespace exists and is not terminating, or None.

    `folder.choose_file` must have accepted the folder. A file that names no source is never returned, because it may be
    from another management cluster.

    Raises:
        BackupError: a file that may be the right one is damaged or encrypted.
    """
    for file in _newest_first(path):
        try:
            if namespace in _live_clusters_in(file):
                return file
        except FileNotFoundError:  # A timer has just deleted it.
            continue
        except BackupError as error:
            raise BackupError(
                f"cannot find the last backup of namespace {namespace}, so specify its file. {error}"
            ) from None
    return None


def check_not_recreated(path: Path, chosen: Path, backup: Backup, namespace: str) -> None:
    """Check that the file which was chosen from a folder is not from after the loss of the namespace's Clusters.

    A GitOps tool can create a lost namespace again, with its templates. That looks like a namespace whose Clusters were
    deleted on purpose, so only the user can choose between the two files.

    Raises:
        BackupError: the namespace has neither a Cluster nor a state in `backup`, but has a Cluster in an earlier file.
    """
    own = (obj for obj in backup.objects if namespace_of(obj) == namespace)
    if any(is_a(obj, CLUSTER) or is_state(obj) for obj in own):
        return
    if earlier := _last_file_with_cluster(path, namespace):
        raise BackupError(
            f"nothing was restored, because namespace {namespace} has no Cluster in {chosen}. The last backup with "
            f"a Cluster in that namespace is {earlier}. If the Cluster was lost, specify that file instead of the "
            f"folder. If it was deleted on purpose, specify {chosen}."
        )


def _last_file_with_cluster(path: Path, namespace: str) -> Path | None:
    for file in _newest_first(path):
        # An unreadable file must not prevent the restore of a namespace that never had a Cluster.
        with suppress(OSError, BackupError):
            if _live_clusters_in(file).get(namespace):
                return file
    return None


def _newest_first(path: Path) -> Iterator[Path]:
    # Of a file and its compressed or encrypted copies, this keeps the easiest one to read.
    files = {file.name.partition(".")[0]: file for file in folder.backups_in(path)}
    return reversed(files.values())


def _live_clusters_in(file: Path) -> Mapping[str, Mapping[str, str]]:
    """Return the result of `live_clusters` for a file, from its header if possible."""
    header = folder.read_header(file)
    if header and header.live is not None:
        return header.live
    backup = folder.read_file(file)
    return live_clusters(backup.objects) if backup.header.source else {}
