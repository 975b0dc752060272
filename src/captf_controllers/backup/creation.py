"""Creates the objects of a backup, with their Clusters paused."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from captf_controllers.api import annotations as keys
from captf_controllers.api.commands import FIELD_MANAGER
from captf_controllers.backup import manifests
from captf_controllers.backup.conflicts import find_conflict
from captf_controllers.backup.contents import Key, is_a
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.planning import Plan
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import (
    NAMESPACE,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    name_of,
    namespace_of,
    uid_of,
)

_PROGRESS_STEP: Final = 500


def create_objects(client: Client, plan: Plan, report: Callable[[str], None]) -> None:
    """Create the missing objects of a plan without conflicts. All its Clusters are paused afterwards.

    Raises:
        BackupError: an object that differs from the backup was created since the check.
        ApiError: a request failed.
    """
    new_uids: dict[str, str] = {}
    paused: list[Object] = []
    for number, saved in enumerate(plan.objects, 1):
        obj = plan.existing.get(Key.of(saved)) or _create(client, plan, saved, new_uids)
        new_uids[uid_of(saved)] = uid_of(obj)
        if manifests.needs_field_managers(saved, obj):
            patch_metadata(client, plan, saved, {"managedFields": manifests.field_managers(saved, new_uids)})
        if is_a(saved, NAMESPACE, SERVICE_ACCOUNT) and (missing := manifests.missing_metadata(saved, obj)):
            patch_metadata(client, plan, saved, missing)
        if manifests.needs_own_pause(saved) and keys.PAUSED in annotations_of(obj):
            paused.append(saved)
        if number % _PROGRESS_STEP == 0:
            report(f"Restored {number} of {len(plan.objects)} objects")
    for saved in paused:
        patch_metadata(client, plan, saved, {"annotations": {keys.PAUSED: None}})
    for saved in plan.deletions.repeated:
        with suppress(NotFound):
            client.delete(
                plan.kind_of(saved),
                name_of(saved),
                namespace_of(saved),
                propagation_policy="Background",
                uid=new_uids[uid_of(saved)],
            )


def _create(client: Client, plan: Plan, saved: Object, new_uids: Mapping[str, str]) -> Object:
    kind = plan.kind_of(saved)
    manifest = manifests.manifest_of(saved, new_uids, plan.fingerprint)
    try:
        return client.create(kind, manifest, field_manager=manifests.CREATOR)
    except AlreadyExists:
        # For example, Kubernetes creates the ServiceAccount `default` in a new namespace.
        existing = client.get(kind, name_of(saved), namespace_of(saved))
    if conflict := find_conflict(saved, existing, plan.fingerprint, is_continued=True):
        raise BackupError(f"{conflict}. It was created during the restore: suspend the tool that created it")
    return existing


def patch_metadata(client: Client, plan: Plan, saved: Object, fields: Object) -> None:
    """Merge fields into the metadata of a restored object."""
    patch = {"metadata": fields}
    client.patch(plan.kind_of(saved), name_of(saved), patch, namespace_of(saved), field_manager=FIELD_MANAGER)
