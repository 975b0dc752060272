"""Simulates the Job controller and the runner. The test chooses when and how each Job ends."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Any, Literal

from tests.support.environment.defaults import DIGEST, IMAGE, OUTPUTS, TEAM
from tests.support.environment.states import StateActions
from tests.support.fake_server import ValidatingApiServer

from captf_controllers.api import ledger_keys, names, storage_keys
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
        errors: tuple[str, ...] = (),
        error_fields: Mapping[str, Any] | None = None,
        **fields: Any,
    ) -> None:
        """End a Job as the runner and the Job controller would.

        A successful apply writes a state with the outputs in ``state`` and with ``resources`` resources. A successful
        destroy empties the state. ``fields`` are added to the result document, and ``error_fields`` to its error.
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
        message = self._result(op, outcome, tail, steps, plan, drift, errors)
        if error_fields:
            fields["error"] = json.loads(message)["error"] | dict(error_fields)
        if message and any(fields.values()):
            message = json.dumps(json.loads(message) | fields)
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

    @staticmethod
    def _result(
        op: str,
        outcome: Outcome,
        tail: str,
        steps: tuple[str, ...],
        plan: Mapping[str, Any] | None,
        drift: Mapping[str, Any] | None,
        errors: tuple[str, ...],
    ) -> str:
        if outcome in ("no-result", "pull-failed"):
            return ""
        document: dict[str, Any] = {
            "version": 1,
            "op": op,
            "image": {"ref": IMAGE},
            "runtime": {"version": "1.11.4"},
            "steps": [
                {
                    "name": step if step != "apply" else op,
                    "seconds": 0.5,
                    "exit": 0 if outcome == "succeeded" else 1,
                }
                for step in steps
            ],
        }
        if plan is not None:
            document["plan"] = plan
        if drift is not None:
            document["drift"] = {"detected": True, **drift}
        if outcome == "succeeded":
            document["changes"] = {"add": 1, "change": 0, "destroy": 0, "import": 0}
        else:
            kind = {
                "failed": "step",
                "deadline": "interrupted",
                "interrupted": "interrupted",
                "image-layout": "image-layout",
                "blocked": "blocked",
                "plan-changed": "plan-changed",
            }[outcome]
            step: str | None = op if steps[-1] == "apply" else steps[-1]
            if kind not in ("step", "interrupted"):
                step = None
            document["error"] = {"kind": kind, "step": step, "tail": tail, "resources": errors}
        return json.dumps(document)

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


def _finished(job: Object) -> bool:
    conditions = (job.get("status") or {}).get("conditions") or []
    return any(item["type"] in ("Complete", "Failed") and item["status"] == "True" for item in conditions)
