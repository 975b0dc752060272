"""Takes and restores a backup with the code of `captf backup` and `captf restore`.

The workload cluster does not respond, so the restore leaves the Cluster paused. A user then resumes it without
comparing anything, which is the most dangerous use of an outdated backup.
"""

from __future__ import annotations

import copy
import io
from contextlib import AbstractContextManager
from dataclasses import dataclass
from unittest import mock

from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, ObjectRef, Run
from tests.chaos.cloud_environment import infrastructure_of
from tests.chaos.lookups import Lookups
from tests.support import cluster_backup
from tests.support.environment import TEAM

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.backup import contents, discovery, file_format, folder, snapshot
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.file_format import Backup, Header
from captf_controllers.backup.restore import plan_restore, run_restore
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, is_deleting, name_of, uid_of


@dataclass(frozen=True)
class BackupFile:
    """A file, and what had happened and had been requested when it was written."""

    data: bytes
    objects: set[ObjectRef]
    runs: list[Run]
    requested_deletions: set[ObjectRef]
    requested_restores: set[ObjectRef]
    lookups: Lookups


def take(env: CheckedEnvironment) -> BackupFile | None:
    """Return a backup of the management cluster, or None if it has nothing to save."""
    try:
        with _discovery(env):
            objects = snapshot.read_objects(env.client, "", _ignore).objects
    except BackupError:
        return None
    if TEAM not in map(contents.home_of, objects):
        return None
    env.record_new_jobs()
    cloud = env.cloud
    return BackupFile(
        b"".join(file_format.encode(Backup(Header(), objects))),
        {ref for ref in cloud.modules if env.object_of(ref)},
        list(cloud.runs.values()),
        {ref for ref in cloud.modules if uid_of(env.object_of(ref) or {}) in cloud.requested_deletions},
        set(cloud.requested_restores),
        copy.deepcopy(cloud.lookups),
    )


def can_restore(env: CheckedEnvironment) -> bool:
    return not any(map(is_deleting, env.stored(CUSTOM_RESOURCE_DEFINITION, "")))


def restore(env: CheckedEnvironment, file: BackupFile) -> None:
    """Lose the namespace with its Jobs, restore it, and resume its Cluster."""
    cluster_backup.lose_namespace(env)
    env.late_secrets = cluster_backup.Backup()
    with _discovery(env):
        plan = plan_restore(env.client, folder.read(io.BytesIO(file.data), "the file"), TEAM)
    assert not plan.conflicts, plan.conflicts
    report = run_restore(env.client, plan, _ignore)
    assert not report.failures, report.failures
    env.restart_manager()
    env.events.events.clear()
    _forget_newer_facts(env, file)
    for ref in env.cloud.modules:
        env.checked_reconcile(ref)
    actions.pause_cluster(env, CLUSTER_REF, False)
    _rebuild_statuses(env)
    actions.collect_garbage(env, CLUSTER_REF)


def reuse_ids(env: CheckedEnvironment, ref: ObjectRef) -> set[str]:
    """Give another customer the IDs of the deleted resources that the object's state lists, and return them."""
    if env.cloud.modules[ref].server_type == "hcloud_server":
        return set()  # Hetzner Cloud never reuses an ID.
    deleted = set(env.state_of(ref).ids or ()) - env.cloud.existing.keys()
    env.cloud.reused_ids |= deleted
    return deleted


def _forget_newer_facts(env: CheckedEnvironment, file: BackupFile) -> None:
    cloud = env.cloud
    cloud.record_restore(file.runs, lost=cloud.modules.keys() - file.objects, lookups=file.lookups)
    for ref in file.requested_deletions:
        if obj := env.object_of(ref):
            cloud.requested_deletions.add(uid_of(obj))
    cloud.requested_restores = set(file.requested_restores)


def _rebuild_statuses(env: CheckedEnvironment) -> None:
    """Do what Cluster API does after the resume. It reports the Nodes later."""
    for cluster in env.stored(CLUSTER):
        initialization = {"infrastructureProvisioned": True}
        if env.cloud.joins_etcd:
            # In the same reconcile, `reconcileControlPlane` copies this from the control plane's restored status.
            initialization["controlPlaneInitialized"] = True
        status = {"status": {"initialization": initialization}}
        env.client.patch(CLUSTER, name_of(cluster), status, TEAM, subresource="status")
    for machine in filter(is_deleting, env.stored(MACHINE)):
        ref = infrastructure_of(machine)
        actions.set_machine_condition(env, ref, "Deleting", "True", "DrainingNode")


def _discovery(env: CheckedEnvironment) -> AbstractContextManager[object]:
    """Replace API discovery, which the fake API server does not serve."""
    kinds = [kind for kind in env.server.objects.kinds.values() if contents.is_provider_kind(kind, ())]
    return mock.patch.object(discovery, "provider_kinds", return_value=kinds)


def _ignore(line: str) -> None:
    """Discard a line of progress."""
