"""Creates the objects of a backup, with their Clusters paused."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from captf_controllers.api import annotations as keys
from captf_controllers.api.commands import FIELD_MANAGER
from captf_controllers.backup import manifests
from captf_controllers.backup.conflicts import find_conflict
from captf_controllers.backup.contents import Key, is_a
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.failures import Failures
from captf_controllers.backup.planning import Plan
from captf_controllers.backup.reused_ids import mark_as_restored
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import (
    NAMESPACE,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)

_PROGRESS_STEP: Final = 500


def create_objects(client: Client, plan: Plan, report: Callable[[str], None], failures: Failures) -> None:
    """Create the missing objects of a plan without conflicts. All its Clusters are paused afterwards.

    Args:
        failures: the parts to leave out. A part is added if a request is rejected, or if an object that differs from
            the backup was created since the check.

    Raises:
        ApiError: the API server cannot be reached, or does not accept the credentials.
    """
    creator = _Creator(client, plan, report, failures, {uid_of(saved): saved for saved in plan.objects})
    failures.run(creator.restore, plan.objects)
    failures.run(creator.end_pause, creator.paused)
    failures.run(creator.delete, plan.deletions.repeated)


def patch_metadata(client: Client, plan: Plan, saved: Object, fields: Object) -> None:
    """Merge fields into the metadata of a restored object."""
    patch = {"metadata": fields}
    client.patch(plan.kind_of(saved), name_of(saved), patch, namespace_of(saved), field_manager=FIELD_MANAGER)


@dataclass(frozen=True, slots=True)
class _Creator:
    """Writes the objects of one plan.

    Attributes:
        planned: the objects of the plan, by their UID in the backup.
        new_uids: the UID of each restored object, by its UID in the backup.
        paused: the objects that have their own pause until all objects exist.
    """

    client: Client
    plan: Plan
    report: Callable[[str], None]
    failures: Failures
    planned: Mapping[str, Object]
    new_uids: dict[str, str] = field(default_factory=dict)
    paused: list[Object] = field(default_factory=list)

    def restore(self, saved: Object) -> None:
        for owner in owner_references(saved):
            if owner.uid in self.planned and self.failures.stops(self.planned[owner.uid]):
                raise BackupError(f"its owner {owner.kind} {owner.name} is not restored")
        key = Key.of(saved)
        obj = self.plan.existing.get(key) or self._create(saved)
        self.new_uids[uid_of(saved)] = uid_of(obj)
        if key in self.plan.replaceable and self._conflict(saved, obj):
            self.report(f"Warning: {key} exists with other data, and is kept. No saved object refers to it.")
        if manifests.needs_field_managers(saved, obj):
            managers = manifests.field_managers(saved, self.new_uids)
            patch_metadata(self.client, self.plan, saved, {"managedFields": managers})
        if is_a(saved, NAMESPACE, SERVICE_ACCOUNT) and (missing := manifests.missing_metadata(saved, obj)):
            patch_metadata(self.client, self.plan, saved, missing)
        if manifests.needs_own_pause(saved) and keys.PAUSED in annotations_of(obj):
            self.paused.append(saved)
        if len(self.new_uids) % _PROGRESS_STEP == 0:
            self.report(f"Restored {len(self.new_uids)} of {len(self.planned)} objects")

    def end_pause(self, saved: Object) -> None:
        patch_metadata(self.client, self.plan, saved, {"annotations": {keys.PAUSED: None}})

    def delete(self, saved: Object) -> None:
        with suppress(NotFound):
            # Admission has accepted this deletion before, perhaps because an owner was terminating then.
            override = {keys.ALLOW_DELETION: keys.TRUE, keys.DELETION_PROTECTION: None}
            patch_metadata(self.client, self.plan, saved, {"annotations": override})
            self.client.delete(
                self.plan.kind_of(saved),
                name_of(saved),
                namespace_of(saved),
                propagation_policy="Background",
                uid=self.new_uids[uid_of(saved)],
            )

    def _create(self, saved: Object) -> Object:
        kind = self.plan.kind_of(saved)
        manifest = manifests.manifest_of(mark_as_restored(saved), self.new_uids, self.plan.fingerprint)
        try:
            return self.client.create(kind, manifest, field_manager=manifests.CREATOR)
        except AlreadyExists:
            # For example, Kubernetes creates the ServiceAccount `default` in a new namespace.
            existing = self.client.get(kind, name_of(saved), namespace_of(saved))
        if Key.of(saved) not in self.plan.replaceable and (conflict := self._conflict(saved, existing)):
            raise BackupError(
                f"{conflict}. It was created during the restore: suspend the tool that created it"
            )
        return existing

    def _conflict(self, saved: Object, existing: Object) -> str:
        return find_conflict(saved, existing, self.plan.fingerprint, is_continued=True)
