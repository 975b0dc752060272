"""A small IPAM provider for any API server.

Like Cluster API's in-cluster provider, it frees an address as soon as its claim has a deletion timestamp, skips
the claims of a paused Cluster, and sets no condition when the pool is full. Its pool is not an object: it serves
the claims whose `poolRef` equals `pool`.

Example::

    with Allocator(client, "team-a", "nodes", ["10.0.0.10", "10.0.0.11"], prefix=24, gateway="10.0.0.1"):
        ...  # Claims are served in the background. Without the `with`, call `step`.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS, IP_ADDRESS_CLAIM, IPAM_GROUP
from captf_runtime.client import ApiError, Client
from captf_runtime.objects import Kind, Object, OwnerReference, finalizers_of, is_deleting, name_of, uid_of

_FINALIZER = "test.captf.io/address"
_POLL_SECONDS = 1.0


def pool_ref(name: str, kind: str = "InClusterIPPool") -> Object:
    """Return an entry of `spec.addressesFromPools`."""
    return {"apiGroup": IPAM_GROUP, "kind": kind, "name": name}


@dataclass
class Allocator:
    """Gives each claim of one pool in one namespace the first free address."""

    client: Client
    namespace: str
    name: str
    addresses: Sequence[str]
    prefix: int = 24
    gateway: str | None = None
    kind: str = "InClusterIPPool"

    def __enter__(self) -> Self:
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="allocator")
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    @property
    def pool(self) -> Object:
        return pool_ref(self.name, self.kind)

    def allocated(self) -> dict[str, str]:
        """Return the addresses that are taken, by the name of their claim."""
        return {name_of(obj): obj["spec"]["address"] for obj in self._list(IP_ADDRESS)}

    def step(self) -> None:
        """Reconcile every claim once."""
        claims = self._list(IP_ADDRESS_CLAIM)
        paused = {
            name_of(obj): obj["spec"].get("paused") for obj in self.client.list(CLUSTER, self.namespace)
        }
        for claim in claims:
            cluster = claim["spec"]["clusterName"]
            if paused.get(cluster):
                continue
            if is_deleting(claim):
                self._release(claim)
            elif cluster in paused and "addressRef" not in claim.get("status", {}):
                self._allocate(claim)

    def _run(self) -> None:
        while not self._stop.wait(_POLL_SECONDS):
            try:
                self.step()
            except ApiError as error:
                logging.getLogger(__name__).warning("The allocator retries after an error: %s", error)

    def _list(self, kind: Kind) -> list[Object]:
        return [obj for obj in self.client.list(kind, self.namespace) if obj["spec"]["poolRef"] == self.pool]

    def _allocate(self, claim: Object) -> None:
        name, taken = name_of(claim), self.allocated()
        self._set_finalizers(IP_ADDRESS_CLAIM, name, {*finalizers_of(claim), _FINALIZER})
        if name not in taken:
            free = [address for address in self.addresses if address not in taken.values()]
            if not free:
                return
            self.client.create(IP_ADDRESS, self._new_address(claim, free[0]), self.namespace)
        status = {"addressRef": {"name": name}}
        self.client.patch(IP_ADDRESS_CLAIM, name, {"status": status}, self.namespace, subresource="status")

    def _new_address(self, claim: Object, address: str) -> Object:
        name, kind = name_of(claim), IP_ADDRESS_CLAIM
        owner = OwnerReference(
            kind.api_version, kind.kind, name, uid_of(claim), controller=True, block_owner_deletion=True
        )
        spec = {"claimRef": {"name": name}, "poolRef": self.pool, "address": address, "prefix": self.prefix}
        return {
            "metadata": {"name": name, "finalizers": [_FINALIZER], "ownerReferences": [owner.to_dict()]},
            "spec": spec | ({"gateway": self.gateway} if self.gateway else {}),
        }

    def _release(self, claim: Object) -> None:
        name = name_of(claim)
        if name in self.allocated():
            self.client.delete(IP_ADDRESS, name, self.namespace, propagation_policy="Background")
            self._set_finalizers(IP_ADDRESS, name, set())
        self._set_finalizers(IP_ADDRESS_CLAIM, name, set(finalizers_of(claim)) - {_FINALIZER})

    def _set_finalizers(self, kind: Kind, name: str, finalizers: set[str]) -> None:
        self.client.patch(kind, name, {"metadata": {"finalizers": sorted(finalizers)}}, self.namespace)
