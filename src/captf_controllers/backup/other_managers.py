"""Asks the workload clusters whether another management cluster still manages them.

Any backup from before a `clusterctl move` would otherwise give a Cluster two managers. There are two signs:

* The workload cluster has a copy of its own Cluster, as after a move into it.
* An annotation that Cluster API maintains on a Node is corrected after it was changed. The restored Cluster is
  missing or paused, so only another management cluster can do that.

A manager that is stopped, has paused the Cluster or does not reach it gives no such sign. Neither does a workload
cluster that denies the change. The restore then relies on the user's confirmation that the old manager is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from captf_controllers.backup import workload
from captf_controllers.backup.comparison import is_control_plane, is_ready, machine_named_by
from captf_controllers.backup.contents import Key
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.planning import Plan
from captf_controllers.capi.owners import is_cluster_paused
from captf_controllers.json_paths import at
from captf_runtime.client import Client
from captf_runtime.client.errors import ApiError, BadRequest, Forbidden, Invalid, NotFound
from captf_runtime.objects import NODE, Kind, Object, annotations_of, name_of, namespace_of, uid_of

#: Cluster API never reads this annotation. Each reconcile of a Machine sets it to the kind of the Machine's owner, or
#: removes it. An empty value that an interrupted restore leaves behind thus has no effect, and ends with the resume.
PROBED_ANNOTATION: Final = "cluster.x-k8s.io/owner-kind"
#: A manager usually responds in less than a second.
PROBE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.5
#: A single Machine may be paused.
_PROBED_NODES: Final = 3
_MAX_THREADS: Final = 100


class Sign(Enum):
    """What a workload cluster shows of another manager."""

    NONE = auto()
    #: The workload cluster cannot be asked.
    UNKNOWN = auto()
    PAUSED_COPY = auto()
    ACTIVE_COPY = auto()
    UPDATED_NODE = auto()


@dataclass(frozen=True, slots=True)
class Answer:
    """The sign for one Cluster.

    Attributes:
        cause: the error, if the sign is `UNKNOWN`.
        denial: why no Node was probed, if RBAC or an admission policy has denied that.
    """

    sign: Sign
    cause: str = ""
    denial: str = ""


class _ProbeDeniedError(Exception):
    """No Node has accepted the change of its annotation."""


class ManagedElsewhere(BackupError):
    """Another management cluster manages a Cluster of the backup."""

    def __init__(self, sign: Sign) -> None:
        super().__init__(
            "it manages itself: its workload cluster has this Cluster, which is not paused there"
            if sign is Sign.ACTIVE_COPY
            else "another management cluster still manages it, and has just updated one of its Nodes"
        )


def find_other_managers(client: Client, plan: Plan, report: Callable[[str], None]) -> dict[Key, Answer]:
    """Ask the workload cluster of each Cluster that the restore may resume. This takes `PROBE_SECONDS` for all of them.

    The management cluster is only read. On up to three Nodes of each Cluster, `PROBED_ANNOTATION` is empty meanwhile.
    """
    clusters = [saved for saved in plan.clusters if Key.of(saved) in plan.unfinished]
    if clusters:
        report("Checking that no other management cluster manages the Clusters")
    kubeconfigs = [
        workload.read_kubeconfig(client, saved) or plan.saved.get(workload.kubeconfig_of(saved))
        for saved in clusters
    ]
    with ThreadPoolExecutor(_MAX_THREADS) as threads:
        answers = threads.map(lambda saved, kubeconfig: _ask(plan, saved, kubeconfig), clusters, kubeconfigs)
        found = dict(zip(map(Key.of, clusters), answers, strict=True))
    for key, answer in found.items():
        if answer.denial:
            report(
                f"Warning: cannot check whether {key} has another manager, because its Nodes do not accept an empty "
                f"annotation {PROBED_ANNOTATION}: {answer.denial}. If it has one, pause one of the two copies at once."
            )
    return found


def _ask(plan: Plan, saved: Object, kubeconfig: Object | None) -> Answer:
    try:
        with workload.connect(saved, kubeconfig) as client:
            copy = _own_copy(client, plan.kind_of(saved), saved, plan.unfinished[Key.of(saved)])
            if copy and not is_cluster_paused(copy):
                return Answer(Sign.ACTIVE_COPY)
            sign = Sign.PAUSED_COPY if copy else Sign.NONE
            try:
                is_corrected = _is_annotation_corrected(client, workload.list_nodes(client))
            except _ProbeDeniedError as error:
                return Answer(sign, denial=str(error))
            return Answer(Sign.UPDATED_NODE if is_corrected else sign)
    except BackupError as error:
        return Answer(Sign.UNKNOWN, str(error))


def _own_copy(client: Client, kind: Kind, saved: Object, restored_uid: str) -> Object | None:
    """Return the copy of its own Cluster that a workload cluster has, unless the backup is being restored into it."""
    try:
        found = client.get(kind, name_of(saved), namespace_of(saved), timeout=workload.ATTEMPT_SECONDS)
    except (NotFound, Forbidden):
        return None
    # A workload cluster may manage another cluster that has the same name.
    endpoints = [at(cluster, "spec", "controlPlaneEndpoint") for cluster in (saved, found)]
    is_other_cluster = all(endpoints) and endpoints[0] != endpoints[1]
    return None if is_other_cluster or uid_of(found) == restored_uid else found


def _is_annotation_corrected(client: Client, nodes: Sequence[Object]) -> bool:
    managed = sorted(
        filter(machine_named_by, nodes), key=lambda node: (not is_ready(node), not is_control_plane(node))
    )
    if not (chosen := managed[:_PROBED_NODES]):
        return False
    with ExitStack() as undo:
        probed = []
        for node in chosen:
            undo.callback(_put_back, client, node)
            if not (denial := _empty_annotation(client, node)):
                probed.append(node)
        if not probed:
            raise _ProbeDeniedError(denial)
        deadline = client.clock.monotonic() + PROBE_SECONDS
        while client.clock.monotonic() < deadline:
            client.clock.sleep(_POLL_SECONDS)
            if any(_current_value(client, node) != "" for node in probed):
                return True
    return False


def _empty_annotation(client: Client, node: Object) -> str:
    """Empty the annotation of a Node. Return why the API server has not stored that, or "" if it has."""
    try:
        stored = _annotate(client, node, "")
    except (BadRequest, Forbidden, Invalid) as error:
        return str(error)
    return "" if annotations_of(stored).get(PROBED_ANNOTATION) == "" else "an admission policy has changed it"


def _current_value(client: Client, node: Object) -> str | None:
    current = client.get(NODE, name_of(node), metadata_only=True, timeout=workload.ATTEMPT_SECONDS)
    return annotations_of(current).get(PROBED_ANNOTATION)


def _put_back(client: Client, node: Object) -> None:
    with suppress(ApiError):  # The next reconcile of the Machine does the same.
        _annotate(client, node, annotations_of(node).get(PROBED_ANNOTATION) or None)


def _annotate(client: Client, node: Object, value: str | None) -> Object:
    patch = {"metadata": {"annotations": {PROBED_ANNOTATION: value}}}
    return client.patch(NODE, name_of(node), patch, timeout=workload.ATTEMPT_SECONDS)
