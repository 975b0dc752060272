"""Reads Jobs and their pods into immutable views that contain only the fields that CAPTF needs."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from hashlib import sha256
from typing import Annotated, Any, Final, Literal

import msgspec

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.api.stored_json import try_decode
from captf_controllers.api.workspace import OPERATIONS, Operation
from captf_controllers.jobs.drain_label import WAIT_COMPLETED
from captf_controllers.json_paths import mapping_at
from captf_runtime.client import Conflict, NotFound, Reader
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    JOB,
    POD,
    Object,
    OwnerReference,
    annotations_of,
    controller_of,
    creation_timestamp_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    parse_time,
    resource_version_of,
    uid_of,
)

SOURCE_CONTAINER: Final = "source"
"""Name of the container that runs the module image."""

SIDECAR_CONTAINER: Final = "runner"
"""Name of the container that serves the state."""

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class JobFingerprints(msgspec.Struct, frozen=True, omit_defaults=True):
    """Hashes of the settings that a Job started with, used to detect a settings change.

    An empty hash means unknown, and never counts as a change. The field names are stored in a Job annotation.
    """

    pod: str = ""  # The Job policy, the identity, the image pull policy and the runner image.
    module: str = ""  # The image and the variables in the object's own spec.
    inputs: str = ""  # The inputs that were read from other objects.
    key: str = ""  # The versions of the credentials, and of the other Secrets and ConfigMaps of the pod.
    accepted: str = ""  # The credentials that the cluster had tested.
    corrected: bool = False  # The Job is a destroy that runs the image of a partly applied upgrade.
    lasting: str = ""  # For a pool with Machines, `inputs` without the bootstrap data.

    def module_changed(self, other: JobFingerprints) -> bool:
        """Return whether the module image or an input differs."""
        return _differ(self.module, other.module) or _differ(self.inputs, other.inputs)

    def needs_new_job(self, other: JobFingerprints) -> bool:
        """Return whether the settings changed in a way that requires replacing a Job that has not started.

        New credentials do not, because a pod reads them when it starts.
        """
        return self.module_changed(other) or _differ(self.pod, other.pod)

    def ends_backoff(self, other: JobFingerprints) -> bool:
        """Return whether a setting other than the credentials changed in a way that may fix a failure.

        A pool with Machines gets a new bootstrap token every few minutes, so that change does not count.
        """
        if self.lasting and self.lasting == other.lasting:
            other = msgspec.structs.replace(other, inputs=self.inputs)
        return self.needs_new_job(other)

    def credentials_changed(self, other: JobFingerprints) -> bool:
        """Return whether the version of the credentials differs."""
        return _differ(self.key, other.key)


def fingerprint(*parts: object) -> str:
    """Return a short, deterministic hash of values that can be encoded as JSON."""
    return sha256(msgspec.json.encode(parts, order="deterministic")).hexdigest()[:12]


def _differ(one: str, other: str) -> bool:
    return bool(one and other) and one != other


class JobPhase(Enum):
    """The phase of a Job. A Job counts as running until it has definitely finished."""

    RUNNING = "Running"
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"


class Stop(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why CAPTF stopped a Job. It is stored in a Job annotation, because stopping a Job deletes its pod.

    `CannotPull`, `CannotStart` and `WrongRunner` count as failures, and `Unwanted` counts as an interruption.
    `RunSucceeded` and `RunFailed` mean that the run had ended but a sidecar kept the pod running. Only these two set
    `result` and `image_id`.

    `at` is set if the Job counts as finished from that time on, without a condition from Kubernetes: its run had ended,
    or it was suspended before it had a pod. `for_fallback` marks an `Unwanted` Job that could not pull its image.
    """

    cause: Literal["CannotPull", "CannotStart", "WrongRunner", "Unwanted", "RunSucceeded", "RunFailed"]
    detail: str = ""
    at: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    result: str = ""
    image_id: str = ""
    for_fallback: bool = False

    @property
    def could_not_start(self) -> bool:
        """Whether the Job was stopped because it could not start."""
        return self.cause in ("CannotPull", "CannotStart")


@dataclass(frozen=True, slots=True)
class JobView:
    """A Job of a cluster, machine or pool. A field whose label is missing or invalid is empty."""

    namespace: str
    name: str
    uid: str
    resource_version: str
    op: Operation | Literal[""]
    attempt: int | None
    created: datetime
    started: datetime | None
    phase: JobPhase
    finished: datetime | None
    deadline_exceeded: bool
    overran: bool  # The Job failed at or after its deadline, regardless of the reason in its condition.
    had_pods: bool  # The Job's status counts an active, succeeded or failed pod.
    controller: OwnerReference | None
    owner_kind: str
    owner_name: str
    cluster_name: str
    image: str
    annotations: Mapping[str, str]
    ready: bool = False  # The Job's status reports a ready pod.
    unready: bool = False  # The Job's status reports an active pod that is not ready.
    suspended: bool = False  # Kubernetes neither creates a pod for the Job nor enforces its deadline.
    stop: Stop | None = None

    @property
    def uses(self) -> JobFingerprints:
        """The fingerprints of the settings that the Job was started with."""
        return try_decode(self.annotations.get(storage_keys.USES), JobFingerprints) or JobFingerprints()

    @property
    def fallback_images(self) -> list[str]:
        """The images to try in order if the Job's module image cannot be pulled."""
        return try_decode(self.annotations.get(storage_keys.IMAGE_FALLBACKS), list[str]) or []

    @property
    def owner_uid(self) -> str:
        """The UID in the Job's controller reference, or "" if it has none."""
        return self.controller.uid if self.controller is not None else ""

    @property
    def of_workload(self) -> bool:
        """Whether a TerraformCluster, TerraformMachine or TerraformMachinePool controls the Job."""
        controller = self.controller
        return controller is not None and any(
            (controller.group, controller.kind) == (one.group, one.kind) for one in WORKLOAD_KINDS
        )

    def is_of(self, kind: str, name: str) -> bool:
        """Return whether the Job belongs to an object with this kind and name, regardless of the object's UID.

        The controller reference decides, because it has the full name. The label holds a hash of a long name, which
        could be the name of another object, so it is used only if the Job has no controller.
        """
        if self.controller is None:
            return (self.owner_kind, self.owner_name) == (kind, names.label_value(name))
        return self.of_workload and (self.controller.kind, self.controller.name) == (kind, name)

    @property
    def is_finished(self) -> bool:
        """Whether the Job has a terminal condition, or an annotation records that its run has ended."""
        return self.phase is not JobPhase.RUNNING

    @property
    def is_recorded(self) -> bool:
        """Whether an earlier reconcile recorded the Job's outcome in its annotations."""
        return self.marked(storage_keys.BOOKKEPT)

    def marked(self, annotation: str) -> bool:
        """Return whether the Job has the annotation with the value "true"."""
        return self.annotations.get(annotation) == "true"

    @property
    def inputs_hash(self) -> str:
        """The inputs hash that the Job was created for. It is "" for destroy, refresh and drift Jobs."""
        return self.annotations.get(storage_keys.INPUTS_HASH, "")

    @property
    def reference(self) -> Object:
        """A minimal Job object, for use as the related object of an event."""
        return {
            "apiVersion": JOB.api_version,
            "kind": JOB.kind,
            "metadata": {"namespace": self.namespace, "name": self.name, "uid": self.uid},
        }


def view_job(job: Mapping[str, Any]) -> JobView:
    """Convert a Job object to a `JobView`. Invalid times and labels count as absent and never raise an error."""
    job_labels, status, created = labels_of(job), mapping_at(job, "status"), created_at(job)
    annotations = annotations_of(job)
    phase, finished, reason = JobPhase.RUNNING, None, ""
    true_conditions = _conditions(status, "True")
    if end := true_conditions.get("Failed") or true_conditions.get("Complete"):
        phase, reason = (
            JobPhase.FAILED if "Failed" in true_conditions else JobPhase.SUCCEEDED,
            end.get("reason", ""),
        )
        finished = time_of(end.get("lastTransitionTime")) or time_of(status.get("completionTime")) or created
    stop = try_decode(annotations.get(storage_keys.STOPPED), Stop)
    if stop and stop.at:
        phase, finished = JobPhase.SUCCEEDED if stop.cause == "RunSucceeded" else JobPhase.FAILED, stop.at
    elif marked := time_of(annotations.get(storage_keys.SUCCEEDED_AT)):
        # The manager's clock wrote this time. The bounds keep the Jobs in order if it differs from the cluster's.
        phase, finished = JobPhase.SUCCEEDED, max(created, min(marked, finished or marked))
    failed_by_itself = phase is JobPhase.FAILED and stop is None
    started, limit = time_of(status.get("startTime")), mapping_at(job, "spec").get("activeDeadlineSeconds")
    overran = started and finished and limit and (finished - started).total_seconds() >= limit
    return JobView(
        namespace=namespace_of(job),
        name=name_of(job),
        uid=uid_of(job),
        resource_version=resource_version_of(job),
        op=next((known for known in OPERATIONS if known == job_labels.get(labels.OP)), ""),
        attempt=_attempt(job_labels.get(labels.ATTEMPT, "")),
        created=created,
        started=started,
        phase=phase,
        finished=finished,
        deadline_exceeded=failed_by_itself and reason == "DeadlineExceeded",
        overran=failed_by_itself and bool(overran),
        had_pods=any(status.get(count) for count in ("active", "succeeded", "failed")),
        controller=controller_of(job),
        owner_kind=job_labels.get(labels.OWNER_KIND, ""),
        owner_name=job_labels.get(labels.OWNER_NAME, ""),
        cluster_name=job_labels.get(labels.CLUSTER_NAME, ""),
        image=_source(mapping_at(job, "spec", "template", "spec").get("containers")).get("image", ""),
        annotations=annotations,
        ready=bool(status.get("ready")),
        unready=bool(status.get("active")) and status.get("ready") == 0,
        suspended=bool(mapping_at(job, "spec").get("suspend")),
        stop=stop,
    )


def trim_job(job: Object) -> Object:
    """Return the Job without the spec fields that the manager does not read. They are most of its size."""
    spec = mapping_at(job, "spec")
    image = _source(mapping_at(spec, "template", "spec").get("containers")).get("image", "")
    template = {"spec": {"containers": [{"name": SOURCE_CONTAINER, "image": image}]}}
    kept = {"activeDeadlineSeconds": spec.get("activeDeadlineSeconds"), "template": template}
    return job | {"spec": kept | {"suspend": True} if spec.get("suspend") else kept}


def owner_selector(kind: str, name: str) -> str:
    """Return the label selector that matches the resources labelled as belonging to the object."""
    return f"{labels.OWNER_KIND}={kind},{labels.OWNER_NAME}={names.label_value(name)}"


def list_jobs(reader: Reader, namespace: str, kind: str, name: str, *, uid: str) -> list[JobView]:
    """List the object's Jobs, newest first. Jobs of an earlier object with the same name are excluded."""
    found = reader.list(JOB, namespace, label_selector=owner_selector(kind, name))
    return newest_created_first(view for view in map(view_job, found) if view.owner_uid == uid)


def find_job(reader: Reader, namespace: str, name: str) -> JobView | None:
    """Return the named Job, or None if it does not exist. An invalid name, from a status or lease, also gives None."""
    if not names.is_valid_job_name(name):
        return None
    with suppress(NotFound):
        return view_job(reader.get(JOB, name, namespace))
    return None


def delete_job(client: Verbs, job: JobView) -> None:
    """Delete the Job if it still exists with the same UID. Its pods and per-run Secret are garbage collected."""
    with suppress(NotFound, Conflict):
        client.delete(JOB, job.name, job.namespace, propagation_policy="Background", uid=job.uid)


def newest_created_first(views: Iterable[JobView]) -> list[JobView]:
    """Sort Jobs by creation time, newest first. Jobs with equal times are sorted by ascending name."""
    return sorted(sorted(views, key=lambda view: view.name), key=lambda view: view.created, reverse=True)


def active_job(views: Sequence[JobView]) -> JobView | None:
    """Return the most recently created Job that has not finished, or None."""
    return next((view for view in newest_created_first(views) if not view.is_finished), None)


def next_attempt(views: Iterable[JobView], op: str) -> int:
    """Return one more than the highest attempt number among the existing Jobs of the operation.

    The number of failures cannot be used instead: it drops when Jobs are pruned, so names would repeat.
    """
    return 1 + max((view.attempt for view in views if view.op == op and view.attempt is not None), default=0)


PULL_FAILURES: Final = frozenset(
    {
        "ErrImageNeverPull",
        "ErrImagePull",
        "ImageInspectError",
        "ImagePullBackOff",
        "InvalidImageName",
        "RegistryUnavailable",
        "SignatureValidationFailed",
    }
)
"""The kubelet's waiting reasons for a container whose image cannot be pulled."""

CREATION_FAILURES: Final = frozenset(
    {"CreateContainerConfigError", "CreateContainerError", "PreCreateHookError", "PreStartHookError"}
)
"""The kubelet's waiting reasons for a container whose image is present but that could not be created or started."""

# DisruptionTarget reasons that the pod did not cause. "TerminationByKubelet" is omitted on purpose: it also covers a
# pod that was evicted for its own memory or disk use, and a retry without backoff would only exhaust the next node.
_OUTSIDE_DISRUPTIONS: Final = frozenset(
    {"PreemptionByScheduler", "DeletionByTaintManager", "EvictionByEvictionAPI", "DeletionByPodGC"}
)
#: Values of a pod's `status.reason` after a graceful node shutdown.
_NODE_SHUTDOWN_REASONS: Final = frozenset({"Terminated", "NodeShutdown"})
#: The reasons of a terminated container whose process never ran.
_START_ERRORS: Final = frozenset({"StartError", "ContainerCannotRun"})
#: The runner's exit status for a command line that it rejects.
_USAGE_ERROR: Final = 2
#: Some releases of runc quote an invalid environment variable with its value, which may be a credential.
_VARIABLE_VALUE: Final = re.compile(r"(?is)(environment variable[^=]*)=.*")


@dataclass(frozen=True, slots=True)
class WaitingContainer:
    """A container that has not started, with the kubelet's reason and message."""

    name: str
    reason: str
    message: str
    image: str


@dataclass(frozen=True, slots=True)
class PodFacts:
    """The status of one pod of a Job. The `source` fields describe the container that runs the module image."""

    name: str
    phase: str
    created: datetime
    job_uid: str
    waiting: tuple[WaitingContainer, ...]
    source_started: datetime | None
    source_ever_started: bool
    source_image_id: str
    termination_message: str
    disrupted: bool
    kill_reason: str = ""  # A message for users if the pod ran out of memory, was evicted or could not start.
    unschedulable: str = ""  # The scheduler's message if the pod cannot be scheduled.
    unprepared: bool = False  # The kubelet has not set up the pod's volumes and network yet.
    only_sidecar_running: bool = False  # The module container has ended, but another container is running.
    source_succeeded: bool = False
    node: str = ""
    grace_ends: datetime | None = None  # The time by which a terminating pod should have stopped.
    has_drain_label: bool = False
    sidecar_rejects_arguments: bool = False  # CAPTF's sidecar has exited with a usage error.

    @property
    def ended(self) -> bool:
        """Whether the module container is not running and will not run. A terminating pod has not ended yet."""
        return self.phase in ("Succeeded", "Failed") or self.only_sidecar_running or self.source_succeeded

    @property
    def pull_failure(self) -> WaitingContainer | None:
        """The first container or init container whose image cannot be pulled, or None."""
        return next((item for item in self.waiting if item.reason in PULL_FAILURES), None)


def list_pods(client: Reader, namespace: str, job_name: str) -> list[PodFacts]:
    """List the pods of the named Job.

    The selector uses the label `job-name`, which every Kubernetes version sets. `batch.kubernetes.io/job-name` is
    missing before Kubernetes 1.27. There it would match no pods, and a lease would be freed while an apply is running.
    """
    found = client.list(POD, namespace, label_selector=f"job-name={job_name}")
    return [pod_facts(pod) for pod in found]


def newest_pod(pods: Iterable[PodFacts]) -> PodFacts | None:
    """Return the most recently created pod, or None. Among pods with equal times, the greatest name wins."""
    return max(pods, key=lambda pod: (pod.created, pod.name), default=None)


def pod_facts(pod: Mapping[str, Any]) -> PodFacts:
    """Extract the facts that decide a Job's outcome from one of its pods."""
    status, controller = mapping_at(pod, "status"), controller_of(pod)
    phase, containers = status.get("phase", ""), status.get("containerStatuses") or ()
    source, false_conditions = _source(containers), _conditions(status, "False")
    running, exited = mapping_at(source, "state", "running"), mapping_at(source, "state", "terminated")
    terminated = exited or mapping_at(source, "lastState", "terminated")
    started = time_of(running.get("startedAt")) or time_of(terminated.get("startedAt"))
    # Assume that the process ran unless it provably never did. A lost node may never report its container.
    ran = terminated and terminated.get("reason") not in _START_ERRORS
    unscheduled, kill_reason = mapping_at(false_conditions, "PodScheduled"), ""
    if terminated.get("reason") == "OOMKilled":
        kill_reason = "it ran out of memory: raise the memory limit in spec.jobs.resources"
    elif status.get("reason") == "Evicted":
        kill_reason = f"its pod was evicted: {status.get('message', '').strip().rstrip('.')}".removesuffix(
            ": "
        )
    disruption = mapping_at(_conditions(status, "True"), "DisruptionTarget").get("reason")
    # A plain `kubectl delete pod` sets no DisruptionTarget condition.
    stopped = not kill_reason and (is_deleting(pod) or status.get("reason") in _NODE_SHUTDOWN_REASONS)
    return PodFacts(
        name=name_of(pod),
        phase=phase,
        created=created_at(pod),
        job_uid=controller.uid if controller else "",
        waiting=tuple(
            WaitingContainer(one["name"], why.get("reason", ""), why.get("message", ""), one.get("image", ""))
            for one in (*(status.get("initContainerStatuses") or ()), *containers)
            if (why := mapping_at(one, "state", "waiting"))
        ),
        source_started=started,
        source_ever_started=bool(running or started or ran) if source else phase not in ("", "Pending"),
        source_image_id=source.get("imageID", ""),
        termination_message=terminated.get("message", ""),
        disrupted=stopped or disruption in _OUTSIDE_DISRUPTIONS,
        kill_reason=kill_reason or _start_error(status),
        unschedulable=unscheduled.get("message") or unscheduled.get("reason", ""),
        unprepared="PodReadyToStartContainers" in false_conditions,
        only_sidecar_running=phase == "Running"
        and bool(exited)
        and any("running" in mapping_at(c, "state") for c in containers),
        source_succeeded=exited.get("exitCode") == 0,
        node=mapping_at(pod, "spec").get("nodeName", ""),
        grace_ends=time_of(mapping_at(pod, "metadata").get("deletionTimestamp")),
        has_drain_label=labels_of(pod).get(labels.DRAIN) == WAIT_COMPLETED,
        sidecar_rejects_arguments=any(
            mapping_at(one, state, "terminated").get("exitCode") == _USAGE_ERROR
            for one in status.get("initContainerStatuses") or ()
            for state in ("state", "lastState")
            if one.get("name") == SIDECAR_CONTAINER
        ),
    )


def _start_error(status: Mapping[str, Any]) -> str:
    """Return the runtime's error for the first container that it could not start, or ""."""
    for container in (*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())):
        ended = mapping_at(container, "state", "terminated")
        if ended.get("reason") in _START_ERRORS:
            error = _VARIABLE_VALUE.sub(r"\1", ended.get("message", "")).strip().rstrip(".")
            return f"container {container['name']} could not start: {error}".removesuffix(": ")
    return ""


def _attempt(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and 0 < int(text) < 2**31 else None


def _conditions(status: Mapping[str, Any], value: str) -> dict[str, Object]:
    return {one.get("type"): one for one in status.get("conditions") or () if one.get("status") == value}


def _source(containers: Iterable[Object] | None) -> Object:
    return next((one for one in containers or () if one.get("name") == SOURCE_CONTAINER), {})


def created_at(obj: Mapping[str, Any]) -> datetime:
    return creation_timestamp_of(obj) or _EPOCH


def time_of(text: str | None) -> datetime | None:
    """Parse a timestamp. Return None if it is invalid or the epoch, the start time of a container that never ran."""
    with suppress(ValueError):
        if text and (time := parse_time(text)) > _EPOCH:
            return time
    return None
