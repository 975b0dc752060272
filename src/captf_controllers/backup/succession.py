"""Decides whether two backups are of the same management cluster, or of one and its successor. Pure."""

from __future__ import annotations

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.api.storage_keys import RESTORE_PROGRESS
from captf_controllers.backup.contents import Key, describes_infrastructure, is_a
from captf_controllers.backup.file_format import Backup
from captf_controllers.json_paths import text_at
from captf_runtime.objects import SECRET, Object, annotations_of, is_deleting, uid_of


def uids_in(backup: Backup) -> set[str]:
    """Return the UIDs of the objects. Two backups share one only if the same management cluster wrote both."""
    return set(map(uid_of, backup.objects))


def supersedes(new: Backup, old: Backup) -> bool:
    """Return whether the backup `new` replaces the older backup `old`.

    Usually both are from the same management cluster. After a whole restore or a `clusterctl move`, `new` is from
    another management cluster, which has taken over all objects. The restore of a single namespace does not count.
    """
    if not uids_in(new).isdisjoint(uids_in(old)):
        return True
    before, after = ({Key.of(obj): obj for obj in backup.objects} for backup in (old, new))
    needed = [obj for obj in old.objects if describes_infrastructure(obj) and not is_deleting(obj)]
    clusters = [Key.of(obj) for obj in needed if is_a(obj, CLUSTER)]
    if not clusters:  # The older backup has only retained states, or its Clusters were being deleted.
        return bool(needed) and all(Key.of(obj) in after for obj in needed)
    return all(key in after and _is_same_cluster(key, before, after) for key in clusters)


def _is_same_cluster(key: Key, before: dict[Key, Object], after: dict[Key, Object]) -> bool:
    """Compare two Clusters of the same name by their CA. Without one, only the record of a restore connects them."""
    secret = Key(SECRET.group, SECRET.kind, key.namespace, f"{key.name}-ca")
    old, new = (text_at(objects.get(secret), "data", "tls.crt") for objects in (before, after))
    if old and new:
        return old == new
    return RESTORE_PROGRESS in annotations_of(after[key])
