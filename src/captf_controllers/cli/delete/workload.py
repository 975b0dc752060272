"""Finds the infrastructure that a workload cluster has created itself, and that no state lists."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.workload import connect, read_kubeconfig
from captf_controllers.json_paths import at, list_at, text_at
from captf_runtime.client import Client
from captf_runtime.objects import SERVICE, Kind, Object

_PERSISTENT_VOLUME: Final = Kind("", "v1", "PersistentVolume", "persistentvolumes", namespaced=False)
#: The timeout of each request.
_TIMEOUT_SECONDS: Final = 5.0
#: A tenant controls the server, which could return an endless list.
_MAX_PAGES: Final = 100


class Created(msgspec.Struct, frozen=True):
    """A Service of the type LoadBalancer, or a PersistentVolume.

    Attributes:
        id: the address of the load balancer, or the CSI driver's ID of the volume. It is "" if there is none.
        claim: the namespace and the name of a volume's claim.
    """

    kind: str
    namespace: str
    name: str
    id: str = ""
    claim: str = ""


class Workload(msgspec.Struct, frozen=True):
    """The objects that were found, or the `error` that kept the command from reading them."""

    objects: tuple[Created, ...] = ()
    error: str = ""


def read_workload(management: Client, cluster: Object) -> Workload:
    """Return the load balancers and the volumes of a Cluster. Local volumes are left out.

    An unreachable cluster is skipped after five seconds.
    """
    try:
        with connect(cluster, read_kubeconfig(management, cluster), timeout=_TIMEOUT_SECONDS) as client:
            services = _collect(client, SERVICE, _load_balancer)
            return Workload((*services, *_collect(client, _PERSISTENT_VOLUME, _volume)))
    except BackupError as error:
        return Workload(error=str(error))


def _collect(client: Client, kind: Kind, describe: Callable[[Object], Created | None]) -> list[Created]:
    found: list[Created] = []
    for number, page in enumerate(client.pages(kind, timeout=_TIMEOUT_SECONDS)):
        if number == _MAX_PAGES:
            raise BackupError(f"the API server returned more than {_MAX_PAGES} pages of {kind.plural}")
        if page.restarted:
            found.clear()
        found += filter(None, map(describe, page.items))
    return found


def _load_balancer(service: Object) -> Created | None:
    if text_at(service, "spec", "type") != "LoadBalancer":
        return None
    ingress = next(iter(list_at(service, "status", "loadBalancer", "ingress")), None)
    return Created(
        SERVICE.kind,
        text_at(service, "metadata", "namespace"),
        text_at(service, "metadata", "name"),
        id=text_at(ingress, "hostname") or text_at(ingress, "ip"),
    )


def _volume(volume: Object) -> Created | None:
    if at(volume, "spec", "local") or at(volume, "spec", "hostPath"):
        return None  # It is a folder on a machine's disk.
    claim = [text_at(volume, "spec", "claimRef", field) for field in ("namespace", "name")]
    return Created(
        _PERSISTENT_VOLUME.kind,
        "",
        text_at(volume, "metadata", "name"),
        id=text_at(volume, "spec", "csi", "volumeHandle"),
        claim="/".join(filter(None, claim)),
    )
