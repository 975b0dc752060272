"""Detects a Job's pod that outlives its deletion, because its Node is off or cannot reach the API server.

Only the kubelet can confirm that a pod has stopped. The module may still run, so the object starts no other Job until
the Node returns, is deleted, or is declared out of service.

If the pod runs a cluster's apply, the new machines of that cluster wait too. Cluster API's drain of the Node waits for
the pod for up to 15 minutes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from captf_controllers.api import reasons
from captf_controllers.api.conditions import UNKNOWN
from captf_controllers.jobs.views import PodFacts
from captf_controllers.status.observation import Observation

#: How long a working kubelet may take to remove a pod after its grace period.
REMOVAL_TIMEOUT: Final = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class StrandedPod:
    """A pod that its Node should have stopped."""

    job: str
    node: str

    @property
    def finding(self) -> str:
        """The description of the problem, without the next step."""
        return (
            f"The pod of Job {self.job} was deleted, but Node {self.node} of the management cluster has not confirmed "
            "that it stopped. It may still run, so no other Job starts"
        )

    @property
    def message(self) -> str:
        """The description of the problem, with the next step."""
        command = out_of_service_command(self.node)
        return (
            f"{self.finding}. Once that Node is certainly powered off, declare it out of service ({command}). "
            "Remove that taint when the Node returns"
        )

    def observation(self, type_: str) -> Observation:
        """Return the condition for the stranded pod.

        The condition names no Job. The first reconcile that finds no stranded pod therefore removes it.
        """
        return Observation(type_, UNKNOWN, reasons.JOB_POD_STRANDED, self.message, detail=self.finding)


def out_of_service_command(node: str) -> str:
    """Return the command after which Kubernetes removes the terminating pods of a Node that is not Ready."""
    return f"kubectl taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"


def find_stranded_pod(job: str, pods: Iterable[PodFacts], now: datetime) -> StrandedPod | None:
    """Return the first of a Job's pods that has outlived its grace period and may still run. This function is pure."""
    for pod in pods:
        if pod.node and pod.grace_ends and not pod.ended and now - pod.grace_ends >= REMOVAL_TIMEOUT:
            return StrandedPod(job, pod.node)
    return None
