"""Runs Cluster API's real core manager and its webhooks as a plain process, with CAPTF and the class `terraform-vms`.

Example::

    with workload_cluster(tmp_path) as workload, ManagementCluster(workload) as management:
        management.install_class()
        cluster = management.create_cluster([worker_group("workers", 2)])
        first, second = cluster.wait_for_workers(2)
        workload.report(first, "Unknown", seconds_ago=3600)

| Part | What runs |
| --- | --- |
| Management cluster | etcd, kube-apiserver, the garbage collector, the Job controller and a local kubelet |
| Cluster API | The core manager that `hack/cluster/cluster clusterctl version` builds |
| CAPTF | The manager with its webhooks, policies and role, and Jobs with real Terraform |
| VMs | Files of `tests.system.hypervisor`. Each machine has a VM, a data disk and a network interface. |
| Workload cluster | A second API server, in which each VM registers a Ready Node |
| Bootstrap and control plane providers | Stand-ins (`providers.py`), or the real managers with `has_kubeadm=True` |
| IPAM provider | A stand-in |

The workload cluster and its VMs outlive a management cluster. To lose one and to restore it, leave the block of one
`ManagementCluster`, and enter another with the same `workload`.

Cluster API's webhook server listens on every interface, and no flag changes that. `workload_cluster` therefore moves
the test into a network namespace that has only loopback, which needs root. The fixtures `harness`, `api_server` and
`local_env` do not work in it. Without root or without the manager, a test is skipped, and fails if `CI` is set.

A test costs tens of CPU seconds. Give it the marker `long`.
"""

from tests.support.cluster_api.cluster import ClassCluster, worker_group
from tests.support.cluster_api.management import ManagementCluster
from tests.support.cluster_api.workload import WorkloadCluster, workload_cluster

__all__ = ["ClassCluster", "ManagementCluster", "WorkloadCluster", "worker_group", "workload_cluster"]
