"""Creates the Leases of runs that no reconciler started."""

from __future__ import annotations

from tests.support.environment.defaults import TEAM
from tests.support.environment.objects import ObjectActions

from captf_controllers.api import names
from captf_runtime.objects import LEASE, format_time, name_of
from captf_runtime.testing.clock import VirtualClock


class LeaseActions(ObjectActions):
    """The methods of ``Harness`` for run leases and write leases."""

    clock: VirtualClock

    def leases(self, namespace: str = TEAM) -> list[str]:
        return [name_of(item) for item in self.reader.list(LEASE, namespace)]

    def hold_run_lease(
        self,
        kind: str,
        name: str,
        holder: str,
        *,
        owner_kind: str = "",
        cluster: str = "",
        op: str = "destroy",
    ) -> None:
        """Create the object's run lease as if ``holder`` had just acquired it."""
        suffix = names.state_suffix(TEAM, kind, name)
        self._hold_lease(names.run_lease(suffix), "run", holder, owner_kind or kind, name, cluster, op)

    def hold_write_lease(self, cluster: str, holder: str, *, op: str = "apply") -> None:
        """Create the cluster's write lease as if ``holder`` had just acquired it."""
        lease = names.cluster_lease(TEAM, cluster)
        self._hold_lease(lease, "cluster", holder, "TerraformCluster", cluster, cluster, op)

    def _hold_lease(
        self, lease: str, which: str, holder: str, owner_kind: str, owner: str, cluster: str, op: str
    ) -> None:
        of_cluster = {"cluster.x-k8s.io/cluster-name": cluster} if cluster else {}
        self.create(
            LEASE,
            {
                "metadata": {
                    "name": lease,
                    "labels": {
                        "captf.io/lease": which,
                        "captf.io/managed": "true",
                        **names.owner_labels(owner_kind, owner),
                        **of_cluster,
                    },
                    "annotations": {
                        "captf.io/lease-op": op,
                        "captf.io/lease-acquired-at": format_time(self.clock.now()),
                    },
                },
                "spec": {"holderIdentity": holder, "leaseDurationSeconds": 4500},
            },
            TEAM,
        )
