"""Finds the last backup from before the deletion of a namespace.

Kubernetes deletes the Secrets of a terminating namespace at once, while finalizers keep its Clusters. A later backup
therefore lacks the namespace, or has its Clusters without their CAs.
"""

from __future__ import annotations

from pathlib import Path

from captf_controllers.backup import folder
from captf_controllers.backup.contents import live_clusters
from captf_controllers.backup.errors import BackupError


def last_file_with(path: Path, namespace: str) -> Path | None:
    """Return the newest backup in a folder in which the namespace exists and is not terminating, or None.

    `folder.choose_file` must have accepted the folder. A file that names no source is never returned, because it may be
    from another management cluster.

    Raises:
        BackupError: a file that may be the right one is damaged or encrypted.
    """
    # Of a file and its compressed or encrypted copies, this keeps the easiest one to read.
    files = {file.name.partition(".")[0]: file for file in folder.backups_in(path)}
    for file in reversed(files.values()):
        try:
            if _has_live_namespace(file, namespace):
                return file
        except FileNotFoundError:  # A timer has just deleted it.
            continue
        except BackupError as error:
            raise BackupError(
                f"cannot find the last backup of namespace {namespace}, so specify its file. {error}"
            ) from None
    return None


def _has_live_namespace(file: Path, namespace: str) -> bool:
    header = folder.read_header(file)
    if header and header.live is not None:
        return namespace in header.live
    backup = folder.read_file(file)
    return bool(backup.header.source) and namespace in live_clusters(backup.objects)
