"""Deletes a Machine in the foreground, as Argo CD does, while a PodDisruptionBudget blocks its drain."""

from __future__ import annotations

from tests.e2e.cluster import Report, condition, status
from tests.e2e.demo import Demo
from tests.e2e.workloads import NAMESPACE, protected_pod

from captf_controllers.api.labels import CONTROL_PLANE
from captf_runtime.objects import is_deleting, labels_of, name_of


def test_foreground_deletion_waits_for_a_disruption_budget(demo: Demo, report: Report) -> None:
    management, workload, namespace = demo.management, demo.workload, demo.namespace
    (worker,) = [one for one in demo.of("machine") if CONTROL_PLANE not in labels_of(one)]
    name, node = name_of(worker), status(worker)["nodeRef"]["name"]
    infrastructure = worker["spec"]["infrastructureRef"]["name"]
    bootstrap = worker["spec"]["bootstrap"]["configRef"]["name"]

    def is_drain_blocked() -> bool:
        deleting = condition(management.get("machine", namespace, name), "Deleting")
        return "disruption budget" in deleting.get("message", "")

    with protected_pod(workload, "simulated.invalid/protected:v1", node, simulated=True):
        report(f"kubectl delete machine --cascade=foreground, while a PodDisruptionBudget protects {node}")
        management.kubectl("delete", "machine", name, "-n", namespace, "--cascade=foreground", "--wait=false")
        management.until(
            "the garbage collector has deleted the Machine's KubeadmConfig",
            lambda: management.get("kubeadmconfig", namespace, bootstrap) is None,
        )
        management.until("the budget blocks the drain", is_drain_blocked)
        kept = management.get("terraformmachine", namespace, infrastructure)
        assert kept is not None
        assert not is_deleting(kept)
        report("kubectl delete poddisruptionbudget")

    management.until("the Machine is gone", lambda: management.get("machine", namespace, name) is None)
    assert management.get("terraformmachine", namespace, infrastructure) is None
    # Only the drain evicts the pod. The Node's deletion would remove it too, but not within 40 seconds.
    assert workload.get("pod", NAMESPACE, "protected") is None
    demo.until_running()
