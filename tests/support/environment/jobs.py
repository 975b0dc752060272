"""Simulates the Job controller and the runner. The test chooses when and how each Job ends."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Literal

from tests.support.environment.defaults import DIGEST, IMAGE, OUTPUTS, TEAM
from tests.support.environment.states import StateActions
from tests.support.fake_server import ValidatingApiServer
from tests.support.job_requests import request_of

from captf_controllers.api import ledger_keys, names, storage_keys
from captf_controllers.runner.protocol.result import (
    Changes,
    Drift,
    PlanSummary,
    ResourceError,
    Result,
    Step,
    send_result,
)
from captf_controllers.runner.protocol.verification import VerificationReport
from captf_controllers.runner.report.attachments import RESULT_KEY
from captf_controllers.runner.report.document import Failure
from captf_runtime.client.errors import AlreadyExists, Forbidden
from captf_runtime.objects import (
    JOB,
    POD,
    SECRET,
    Object,
    annotations_of,
    format_time,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.testing.clock import VirtualClock

Outcome = Literal[
    "succeeded",
    "failed",
    "deadline",
    "interrupted",
    "no-result",
    "image-layout",
    "pull-failed",
    "blocked",
    "plan-changed",
]


class JobActions(StateActions):
    """The methods of ``Harness`` for Jobs and their pods."""

    clock: VirtualClock
    server: ValidatingApiServer
    #: The containers that a service mesh adds to each pod.
    injected_containers = 0

    def jobs(self, name: str | None = None, *, op: str | None = None, namespace: str = TEAM) -> list[Object]:
        """Return the Jobs of the named object, or of all objects, oldest first."""
        items = self.reader.list(JOB, namespace)
        found = [
            item
            for item in items
            if (
                name is None
                or labels_of(item).get("captf.infrastructure.cluster.x-k8s.io/owner-name") == name
            )
            and (op is None or labels_of(item).get("captf.infrastructure.cluster.x-k8s.io/op") == op)
        ]
        return sorted(found, key=lambda item: item["metadata"]["creationTimestamp"])

    def running_job(self, name: str, *, op: str | None = None) -> Object:
        """Return the object's unfinished Job. Fail unless there is exactly one."""
        running = [job for job in self.jobs(name, op=op) if not _finished(job)]
        assert len(running) == 1, f"expected one running Job of {name}, found {list(map(name_of, running))}"
        return running[0]

    def add_job(self, name: str, **job_labels: str) -> Object:
        """Create a running Job that no reconciler started."""
        template = {
            "metadata": {"labels": job_labels},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "source", "image": IMAGE}]},
        }
        job = {"metadata": {"name": name, "labels": job_labels}, "spec": {"template": template}}
        return self.create(JOB, job, TEAM)

    def start_pod(self, job: Object, *, phase: str = "Running") -> Object:
        """Create the Job's pod as the Job controller would. For an apply, also record that the apply has started."""
        namespace = namespace_of(job)
        template = job["spec"]["template"]
        pod = self.create(
            POD,
            {
                "metadata": {
                    "name": f"{name_of(job)}-x7k2p",
                    "labels": {**template["metadata"]["labels"], "job-name": name_of(job)},
                    "ownerReferences": [
                        {
                            "apiVersion": "batch/v1",
                            "kind": "Job",
                            "name": name_of(job),
                            "uid": uid_of(job),
                            "controller": True,
                        }
                    ],
                },
                "spec": template["spec"],
            },
            namespace,
        )
        image = template["spec"]["containers"][0]["image"]
        status = {
            "phase": phase,
            "containerStatuses": [
                {
                    "name": "source",
                    "image": image,
                    "imageID": f"{image.partition('@')[0].rpartition(':')[0] or image}@{DIGEST}",
                    "ready": phase == "Running",
                    "restartCount": 0,
                    "state": {"running": {"startedAt": format_time(self.clock.now())}},
                }
            ],
        }
        self.client.patch(POD, name_of(pod), {"status": status}, namespace, subresource="status")
        self.client.patch(
            JOB,
            name_of(job),
            {"status": {"active": 1, "startTime": format_time(self.clock.now())}},
            namespace,
            subresource="status",
        )
        self.record_progress(job, since=format_time(self.clock.now()))
        return self.reader.get(POD, name_of(pod), namespace)

    def record_progress(self, job: Object, **progress: Any) -> None:
        """Record the progress of an apply on the durable inputs Secret, as the runner does."""
        if not job["metadata"].get("ownerReferences"):
            return
        owner = job["metadata"]["ownerReferences"][0]
        record = names.durable_inputs_secret(owner["kind"], owner["name"])
        found = self.server.objects.get(SECRET, namespace_of(job), record)
        if found is None or annotations_of(found).get(ledger_keys.JOB) != name_of(job):
            return
        annotations = {ledger_keys.APPLY_PROGRESS: json.dumps({"job": name_of(job), **progress})}
        self.client.patch(SECRET, record, {"metadata": {"annotations": annotations}}, namespace_of(job))

    def finish_job(
        self,
        job: Object,
        outcome: Outcome = "succeeded",
        *,
        tail: str = "Error: boom",
        steps: tuple[str, ...] = ("init", "validate", "apply"),
        state: Mapping[str, Any] | Literal["keep"] | None = "keep",
        resources: int = 1,
        serial: int | None = None,
        plan: Mapping[str, Any] | None = None,
        drift: Mapping[str, Any] | None = None,
        errors: Sequence[ResourceError] = (),
        error_fields: Mapping[str, Any] | None = None,
        message: str | None = None,
        **fields: Any,
    ) -> None:
        """End a Job as the runner and the Job controller would.

        A successful apply writes a state with the outputs in ``state`` and with ``resources`` resources. A successful
        destroy empties the state. ``fields``, ``error_fields``, ``plan`` and ``drift`` are fields of the `Result` and
        of its parts. ``message`` replaces the termination message, as for a runner of another release.
        """
        namespace, name = namespace_of(job), name_of(job)
        op = labels_of(job)["captf.infrastructure.cluster.x-k8s.io/op"]
        pod_name = f"{name}-x7k2p"
        if not self.exists(POD, pod_name, namespace):
            self.start_pod(job)
        if op == "destroy" and "state-list" in steps:
            self._write_state(job, "restore", state, resources, serial)
        if outcome == "succeeded":
            self._write_state(job, op, state, resources, serial)
        if outcome in ("no-result", "pull-failed"):
            message = ""
        elif message is None:
            result = _result(op, outcome, steps, **{name: value for name, value in fields.items() if value})
            result.plan = PlanSummary(**plan) if plan is not None else None
            result.drift = Drift(**{"detected": True, **drift}) if drift is not None else None
            if outcome != "succeeded":
                result.error = _failure(
                    op, outcome, steps[-1], **{"tail": tail, "resources": errors, **(error_fields or {})}
                ).reported()
            message = self._termination_message(job, result)
        now = format_time(self.clock.now())
        if "apply" not in steps:
            self.record_progress(job)
        elif outcome != "no-result":
            self.record_progress(job, since=now, ended=True)
        succeeded = outcome == "succeeded"
        exit_code = 0 if succeeded else 1
        pod = self.reader.get(POD, pod_name, namespace)
        statuses = pod["status"]["containerStatuses"]
        statuses[0]["ready"] = False
        statuses[0]["state"] = {
            "terminated": {
                "exitCode": exit_code,
                "reason": "Completed" if succeeded else "Error",
                "message": message,
                "startedAt": now,
                "finishedAt": now,
            }
        }
        if outcome == "pull-failed":
            statuses[0]["state"] = {"waiting": {"reason": "ImagePullBackOff"}}
        self.client.patch(
            POD,
            pod_name,
            {"status": {"phase": "Succeeded" if succeeded else "Failed", "containerStatuses": statuses}},
            namespace,
            subresource="status",
        )
        self.end_job(job, succeeded=succeeded, deadline=outcome in ("deadline", "pull-failed"))

    def end_job(self, job: Object, *, succeeded: bool, deadline: bool = False) -> None:
        """Set the Job's terminal condition."""
        now = format_time(self.clock.now())
        terminal = {
            "type": "Complete" if succeeded else "Failed",
            "status": "True",
            "lastProbeTime": now,
            "lastTransitionTime": now,
        }
        if not succeeded:
            terminal["reason"] = "DeadlineExceeded" if deadline else "BackoffLimitExceeded"
        decided = terminal | {"type": "SuccessCriteriaMet" if succeeded else "FailureTarget"}
        status: Object = {"active": None, "conditions": [decided, terminal]}
        status["succeeded" if succeeded else "failed"] = 1
        if succeeded:
            status["completionTime"] = now
        self.client.patch(JOB, name_of(job), {"status": status}, namespace_of(job), subresource="status")

    def _termination_message(self, job: Object, result: Result) -> str:
        """Send the result as the runner does, and cut the message like `normalizeStatus` of the kubelet."""
        messages: list[bytes] = []
        send_result(result, messages.append, partial(self._save_result, job))
        pod = job["spec"]["template"]["spec"]
        containers = len(pod["containers"]) + len(pod.get("initContainers", ())) + self.injected_containers
        return messages[-1][: min(4096, (12 << 10) // containers)].decode(errors="replace")

    def _save_result(self, job: Object, document: bytes) -> bool:
        request = request_of(job)
        name = request.reports["result"]
        data = {RESULT_KEY: base64.b64encode(document).decode()}
        secret = {"metadata": {**request.report_metadata, "name": name}, "data": data}
        try:
            try:
                self.client.create(SECRET, secret, request.namespace)
            except AlreadyExists:
                self.client.patch(SECRET, name, secret, request.namespace)
        except Forbidden:
            return False
        return True

    def _write_state(
        self,
        job: Object,
        op: str,
        outputs: Mapping[str, Any] | Literal["keep"] | None,
        resources: int,
        serial: int | None,
    ) -> None:
        owner = job["metadata"]["ownerReferences"][0]
        kind, name = owner["kind"], owner["name"]
        cluster = labels_of(job).get("cluster.x-k8s.io/cluster-name", "")
        namespace = namespace_of(job)
        if op == "apply":
            values = OUTPUTS[kind] if outputs == "keep" or outputs is None else outputs
            self.write_state(
                kind,
                name,
                outputs=values,
                resources=resources,
                cluster=cluster,
                namespace=namespace,
                serial=serial,
            )
        elif op == "destroy":
            self.write_state(
                kind, name, outputs={}, resources=0, cluster=cluster, namespace=namespace, serial=serial
            )
        elif op == "restore":
            self._push_backup(job, kind, name, namespace)

    def _push_backup(self, job: Object, kind: str, name: str, namespace: str) -> None:
        serial = annotations_of(job)[storage_keys.RESTORE_SERIAL]
        suffix = names.state_suffix(namespace, kind, name)
        backup = self.reader.get(SECRET, names.state_backup(suffix, int(serial)), namespace)
        self.write_state(kind, name, payload=base64.b64decode(backup["data"]["tfstate"]), namespace=namespace)


def _result(op: str, outcome: Outcome, steps: Sequence[str], **fields: Any) -> Result:
    succeeded = outcome == "succeeded"
    ran = [Step(op if step == "apply" else step, 0 if succeeded else 1, 0.5) for step in steps]
    if isinstance(report := fields.get("verification"), Mapping):
        fields["verification"] = VerificationReport(**report)  # The manager would ignore an unknown field.
    return Result("1.11.4", ran, **{"changes": Changes(add=1) if succeeded else None, **fields})


def _failure(op: str, outcome: Outcome, last_step: str, **fields: Any) -> Failure:
    kind = {"failed": "step", "deadline": "interrupted"}.get(outcome, outcome)
    step = op if last_step == "apply" else last_step
    return Failure(kind, step if kind in ("step", "interrupted") else None, **fields)


def _finished(job: Object) -> bool:
    conditions = (job.get("status") or {}).get("conditions") or []
    return any(item["type"] in ("Complete", "Failed") and item["status"] == "True" for item in conditions)
