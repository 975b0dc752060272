"""A wrapper around one TerraformCluster, TerraformMachine or TerraformMachinePool, for concise tests."""

from __future__ import annotations

import base64
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from tests.support import pull_errors
from tests.support.environment import FOREIGN_FINALIZER, KINDS, TEAM, Harness, Outcome
from tests.support.job_requests import request_of, words_of

from captf_controllers.api import labels, names
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import OWNER_KINDS
from captf_controllers.jobs.views import view_job
from captf_controllers.ledger.per_run import JOB_UID_FILE, SECRET_NAME_FILE
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_controllers.state.protection import discard
from captf_runtime.objects import JOB, LEASE, POD, SECRET, Object, labels_of, name_of, uid_of

NAMES = {"TerraformCluster": "c1", "TerraformMachine": "m1", "TerraformMachinePool": "p1"}


@dataclass
class Case:
    """The object under test and its test environment. The object is named c1, m1 or p1, depending on its kind.

    Example::

        case.provision()
        case.delete()
        assert case.reconcile() == 60
        case.end("failed")
        case.reconcile()
        assert case.status_and_reason("ApplyJobSucceeded") == "False/DestroyFailed"
    """

    harness: Harness
    kind: str

    @property
    def name(self) -> str:
        return NAMES[self.kind]

    @property
    def cluster(self) -> str:
        """The name of the Cluster that the object belongs to."""
        return self.name if self.kind == "TerraformCluster" else "prod"

    @property
    def short(self) -> str:
        return names.kind_short(self.kind)

    @property
    def suffix(self) -> str:
        return names.state_suffix(TEAM, self.kind, self.name)

    @property
    def finalizer(self) -> str:
        return finalizer_of(self.kind)

    # Lifecycle

    def add(self, **spec: Any) -> Object:
        """Create the object without reconciling it."""
        if self.kind != "TerraformCluster":
            self.harness.cached_setup("a cluster", self.harness.ensure_cluster)
        return self.harness.add(self.kind, self.name, cluster=self.cluster, **spec)

    def provision(self, **spec: Any) -> None:
        """Create the object and apply it, so that it is Ready."""

        def build() -> None:
            self.add(**spec)
            self.harness.provision(self.kind, self.name)

        self.harness.cached_setup(f"{self.kind} {spec}", build)

    def delete(self, *, keep: bool = True, policy: str = "Background") -> None:
        """Delete the object. With ``keep``, a second finalizer keeps its final conditions readable."""
        if keep:
            self.harness.keep(self.kind, self.name)
        self.harness.delete(self.kind, self.name, policy=policy)

    def destroying(self, **spec: Any) -> Object:
        """Provision and delete the object, reconcile it once, and return the destroy Job."""
        self.provision(**spec)
        self.delete()
        assert self.reconcile() == 60
        return self.job("destroy")

    def reconcile(self) -> float:
        """Reconcile the object once and return the requeue delay in seconds."""
        return self.harness.reconcile(self.kind, self.name)

    def settle(self) -> float:
        return self.harness.settle(self.kind, self.name)

    def advance(self, seconds: float) -> None:
        self.harness.advance(seconds)

    # Jobs

    def job(self, op: str = "") -> Object:
        """Return the object's running Job. Fail unless there is exactly one."""
        return self.harness.running_job(self.name, op=op or None)

    def jobs(self, op: str = "") -> list[Object]:
        """Return the object's existing Jobs, oldest first."""
        return self.harness.jobs(self.name, op=op or None)

    def unfinished_jobs(self) -> list[Object]:
        return [job for job in self.jobs() if not view_job(job).is_finished]

    def created_jobs(self) -> list[str]:
        """Return the Job names in the object's JobCreated events, in order. Refreshes and drift checks have none."""
        return [event["related"] for event in self.harness.events.of("JobCreated", self.name)]

    def end(self, outcome: Outcome = "succeeded", **more: Any) -> None:
        """End the running Job with this outcome."""
        self.harness.finish_job(self.job(), outcome, **more)

    def block_pod(
        self,
        reason: str = "ImagePullBackOff",
        *conditions: Object,
        seconds: float = 10,
        response: str = pull_errors.NOT_FOUND,
    ) -> str:
        """Make the Job's pod wait with this reason for ``seconds``, and return the pod's name.

        ``response`` is the registry's part of a pull error.
        """
        job, client = self.job(), self.harness.client
        pod = self.harness.start_pod(job, phase="Pending")
        self.harness.record_progress(job)
        waiting = pull_errors.waiting(reason, image_of(job), response)
        source = pod["status"]["containerStatuses"][0] | {"state": {"waiting": waiting}}
        status = {"containerStatuses": [source], "conditions": list(conditions)}
        client.patch(POD, name_of(pod), {"status": status}, TEAM, subresource="status")
        client.patch(JOB, name_of(job), {"status": {"ready": 0}}, TEAM, subresource="status")
        self.advance(seconds)
        return name_of(pod)

    @property
    def stopped(self) -> bool:
        """Whether the controller has stopped the running Job by moving its deadline into the past."""
        return bool(self.job()["spec"]["activeDeadlineSeconds"] == 1)

    def end_stopped(self) -> float:
        """Let the controller stop the Job, end the Job as Kubernetes would, and return the final requeue delay."""
        self.settle()
        assert self.stopped
        job, client = self.job(), self.harness.client
        for pod in client.list(POD, TEAM, label_selector=f"job-name={name_of(job)}"):
            client.delete(POD, name_of(pod), TEAM, propagation_policy="Background")
        self.harness.end_job(job, succeeded=False, deadline=True)
        return self.settle()

    def lose_apply(self, *, begun: bool = True) -> str:
        """Delete the running apply Job without a result, and return its name. With ``begun``, its pod starts first."""
        job = self.job("apply")
        if begun:
            self.harness.start_pod(job)
        self.harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
        self.harness.step()
        self.advance(61)
        return name_of(job)

    def fail(self, times: int = 1, outcome: Outcome = "failed") -> list[float]:
        """Fail the running destroy ``times`` times, waiting out each backoff, and return the backoffs in seconds.

        On return, the controller has recorded the last failure and its backoff has just begun.
        """
        waits: list[float] = []
        for _ in range(times):
            if waits:
                self.advance(waits[-1])
                assert self.reconcile() == 60
            self.end(outcome)
            waits.append(self.reconcile())
        return waits

    # Inspection

    @property
    def object(self) -> Object:
        return self.harness.get(self.kind, self.name)

    @property
    def uid(self) -> str:
        return uid_of(self.object)

    @property
    def status(self) -> Object:
        status: Object = self.object.get("status") or {}
        return status

    @property
    def released(self) -> bool:
        """Whether CAPTF's finalizer is removed."""
        return self.harness.released(self.kind, self.name)

    @property
    def annotations(self) -> dict[str, str]:
        return dict(self.object["metadata"].get("annotations") or {})

    def status_and_reason(self, type_: str) -> str:
        """Return a condition as ``Status/Reason``, or an empty string if it is not set."""
        return self.harness.status_and_reason(self.kind, self.name, type_)

    def message(self, type_: str) -> str:
        return str(self.harness.condition(self.kind, self.name, type_).get("message", ""))

    def reasons(self) -> list[str]:
        """Return the reasons of the object's events, in order."""
        return self.harness.events.reasons(self.name)

    def event_messages(self, reason: str) -> list[str]:
        """Return the messages of the object's events with this reason."""
        return [event["note"] for event in self.harness.events.of(reason, self.name)]

    def states(self) -> list[Object]:
        return self.harness.state_secrets(self.kind, self.name)

    def backups(self) -> list[Object]:
        return self.harness.backups(self.kind, self.name)

    def has_secret(self, name: str) -> bool:
        return self.harness.exists(SECRET, name)

    @property
    def inputs_secrets(self) -> tuple[str, str]:
        """The names of the durable and the applied inputs Secret."""
        return (
            names.durable_inputs_secret(self.kind, self.name),
            names.applied_inputs_secret(self.kind, self.name),
        )

    def own_leases(self) -> list[str]:
        """Return the names of the Leases that have the object's owner labels."""
        return [
            name_of(lease)
            for lease in self.harness.client.list(LEASE, TEAM).items
            if labels_of(lease).get(labels.OWNER_NAME) == self.name
            and labels_of(lease).get(labels.OWNER_KIND) == self.kind
        ]

    def holder(self) -> str:
        """Return the holder of the object's run lease."""
        return self.holder_of(names.run_lease(self.suffix))

    def holder_of(self, lease: str) -> str:
        found = self.harness.client.get(LEASE, lease, TEAM)
        return str((found.get("spec") or {}).get("holderIdentity") or "")

    # User actions

    def patch(self, patch: Object, **more: Any) -> None:
        self.harness.patch(self.kind, self.name, patch, **more)

    def annotate(self, **annotations: str | None) -> None:
        self.harness.annotate(self.kind, self.name, **annotations)

    def abandon(self, value: str | None = None) -> None:
        """Set the abandon annotation to ``value``, which defaults to the object's UID."""
        self.annotate(abandon_infrastructure=self.uid if value is None else value)

    def restore(self, serial: object) -> None:
        self.annotate(restore_state=str(serial))

    def spec(self, **changes: Any) -> None:
        self.patch({"spec": changes})

    def remove_secrets(self, found: Iterable[Object]) -> None:
        """Delete these Secrets even if they have the state protection finalizer."""
        for secret in found:
            self.remove_secret(name_of(secret))

    def remove_secret(self, name: str) -> None:
        discard(self.harness.client, TEAM, name)

    def remove_inputs(self) -> None:
        """Delete the durable and the applied inputs Secret."""
        for name in self.inputs_secrets:
            self.remove_secret(name)

    def remove_owner(self) -> None:
        """Delete the Machine, MachinePool or Cluster that owns the object."""
        name = name_of_owner(self.object)
        self.harness.client.delete(OWNER_KINDS[self.kind], name, TEAM, propagation_policy="Background")

    def files_of(self, secret: str) -> dict[str, bytes]:
        """Return the decoded data of a Secret."""
        found = self.harness.client.get(SECRET, secret, TEAM)
        return {key: base64.b64decode(value) for key, value in (found.get("data") or {}).items()}

    def run_files(self, job: Object) -> dict[str, bytes]:
        """Return the root module files in the per-run Secret of a Job."""
        files = self.files_of(names.per_run_secret(name_of(job)))
        return {
            name: content
            for name, content in files.items()
            if name not in (JOB_UID_FILE, SECRET_NAME_FILE, REQUEST_FILE)
        }


class CaseNamedProd(Case):
    """An object named ``prod``: the TerraformCluster of the machines and pools, or another kind with the same name."""

    name = "prod"


def name_of_owner(obj: Object) -> str:
    return str(obj["metadata"]["ownerReferences"][0]["name"])


def arguments_of(job: Object) -> list[str]:
    """Return the fields of the Job's request as words, such as `--guard-deletes`."""
    return words_of(request_of(job))


def image_of(job: Object) -> str:
    return str(job["spec"]["template"]["spec"]["containers"][0]["image"])


def credentials_of(job: Object) -> str:
    """Return the name of the Secret from which the Job reads its credentials."""
    (source,) = job["spec"]["template"]["spec"]["containers"][0]["envFrom"]
    return str(source["secretRef"]["name"])


__all__ = ["FOREIGN_FINALIZER", "KINDS", "NAMES", "Case", "arguments_of", "image_of", "name_of_owner"]
