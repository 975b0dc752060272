"""Reads the objects of a backup at one revision of etcd. That is consistent without a pause, and writes nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_PLAN
from captf_controllers.backup import contents, discovery
from captf_controllers.backup.contents import Key
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.progress import is_incomplete
from captf_runtime.client import Client
from captf_runtime.client.errors import Gone, NotFound
from captf_runtime.client.lists import fill_kind, split_page
from captf_runtime.client.nesting import MAX_DEPTH, is_deep
from captf_runtime.client.verbs import PAGE_SIZE, collection_path
from captf_runtime.objects import (
    CONFIG_MAP,
    NAMESPACE,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    name_of,
    namespace_of,
    uid_of,
)

_SYSTEM_NAMESPACE: Final = "kube-system"
_STATES: Final = f"{labels.TFSTATE},{labels.MANAGED}"


class Selection(NamedTuple):
    """The objects of a backup, the namespaces that it lacks because their restore is incomplete, and its source."""

    objects: list[Object]
    skipped_namespaces: list[str]
    source: str


def read_objects(client: Client, namespace: str, report: Callable[[str], None]) -> Selection:
    """Return the objects of a backup.

    Args:
        namespace: the only namespace to read, or "" for the whole management cluster. With a namespace, no request
            needs a permission outside it.
        report: receives each line of progress, and each warning.

    Raises:
        BackupError: the result would not be a backup that is worth restoring.
        ApiError: a request failed.
    """
    kinds = _preferred(discovery.provider_kinds(client))
    revision = next(client.pages(SECRET, namespace, limit=1, metadata_only=True)).resource_version
    snapshot = _Snapshot(client, revision, report)
    try:
        namespaces = [snapshot.namespace(namespace)] if namespace else snapshot.namespaces()
        objects = snapshot.one_namespace(kinds, namespace) if namespace else snapshot.everything(kinds)
    except Gone:
        raise BackupError(
            "the API server discarded the revision before the backup had read everything. Run the command again, "
            "or back up each namespace on its own, with -n"
        ) from None
    needed = set(map(namespace_of, objects))
    objects = [obj for obj in namespaces if name_of(obj) in needed] + objects
    objects = [obj for obj in objects if contents.belongs_in_backup(obj)]
    _check_worth_keeping(objects, namespace)
    remaining, skipped = _without_incomplete_namespaces(objects, report)
    uids = {name_of(obj): uid_of(obj) for obj in namespaces}
    return Selection(remaining, skipped, uids.get(namespace or _SYSTEM_NAMESPACE, ""))


def _preferred(kinds: Sequence[Kind]) -> list[Kind]:
    chosen: dict[str, Kind] = {}
    for kind in kinds:
        chosen.setdefault(kind.resource, kind)
    chosen.pop(TERRAFORM_PLAN.resource, None)
    return list(chosen.values())


def _check_worth_keeping(objects: Sequence[Object], namespace: str) -> None:
    """Reject the backup of a new cluster, because a later restore would choose it."""
    if not any(map(contents.describes_infrastructure, objects)):
        place = f"namespace {namespace}" if namespace else "this management cluster"
        raise BackupError(f"no backup was written, because {place} has no Cluster and no Terraform state")


def _without_incomplete_namespaces(
    objects: list[Object], report: Callable[[str], None]
) -> tuple[list[Object], list[str]]:
    """Leave out each partly restored namespace, so that one team's restore does not stop the backups of all teams.

    Raises:
        BackupError: no Cluster is left.
    """
    incomplete = {namespace_of(cluster): cluster for cluster in filter(is_incomplete, objects)}
    remaining = [obj for obj in objects if contents.home_of(obj) not in incomplete]
    has_cluster = any(contents.is_a(obj, CLUSTER) for obj in remaining)
    for namespace, cluster in incomplete.items():
        cause = (
            f"the restore of {Key.of(cluster)} is incomplete. Repeat captf restore. If you have finished it by hand, "
            f"remove the Cluster's annotation {storage_keys.RESTORE_PROGRESS}"
        )
        if not has_cluster:
            raise BackupError(f"no backup was written, because {cause}")
        report(f"Warning: skipped namespace {namespace}, because {cause}")
    return remaining, sorted(incomplete)


@dataclass(frozen=True, slots=True)
class _Snapshot:
    client: Client
    revision: str
    report: Callable[[str], None]

    def namespace(self, name: str) -> Object:
        # A team may get its Namespace, but not list it. This read is therefore at a later revision.
        try:
            return self.client.get(NAMESPACE, name)
        except NotFound:
            raise BackupError(f"no backup was written, because namespace {name} does not exist") from None

    def namespaces(self) -> list[Object]:
        return list(self._list(NAMESPACE))

    def one_namespace(self, kinds: Sequence[Kind], namespace: str) -> list[Object]:
        objects = [obj for kind in kinds if kind.namespaced for obj in self._list(kind, namespace)]
        return objects + self._core_objects(namespace)

    def everything(self, kinds: Sequence[Kind]) -> list[Object]:
        found = [obj for kind in kinds for obj in self._list(kind)]
        namespaces = contents.namespaces_in_use(found)
        # A state or a note can outlast its object. These lists only choose the namespaces, so any revision will do.
        for selector in (_STATES, labels.NOT_FOUND):
            for page in self.client.pages(SECRET, "", label_selector=selector, metadata_only=True):
                namespaces.update(map(namespace_of, page))
        objects = [obj for obj in found if not namespace_of(obj) or namespace_of(obj) in namespaces]
        for namespace in sorted(namespaces):
            objects += self._core_objects(namespace)
        for key in sorted(contents.identity_secrets(objects)):
            if key.namespace not in namespaces:
                objects += self._list(SECRET, key.namespace, fieldSelector=f"metadata.name={key.name}")
        return objects

    def _core_objects(self, namespace: str) -> list[Object]:
        self.report(f"Reading namespace {namespace}")
        return [obj for kind in (SECRET, CONFIG_MAP, SERVICE_ACCOUNT) for obj in self._list(kind, namespace)]

    def _list(self, kind: Kind, namespace: str = "", **selectors: str) -> Iterator[Object]:
        path = collection_path(kind, namespace)
        position = {"resourceVersion": self.revision, "resourceVersionMatch": "Exact"}
        while True:
            body = discovery.get(self.client, path, {"limit": str(PAGE_SIZE), **selectors, **position})
            page = split_page(body, restarted=False)
            for item in map(bytes, page.items):
                if is_deep(item):
                    # One such object of one team must not prevent the backup of all teams.
                    self.report(
                        f"Warning: skipped a {kind.kind} that is nested more than {MAX_DEPTH} levels deep"
                    )
                else:
                    yield fill_kind(msgspec.json.decode(item, type=dict[str, Any]), kind)
            if not page.continue_token:
                return
            position = {"continue": page.continue_token}  # The token contains the revision.
