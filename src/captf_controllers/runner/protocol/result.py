"""The result of a Job, which the runner encodes and the manager decodes in `jobs.result`.

The result is the termination message of the module's container. A larger one is saved as a report, in a Secret, and the
message then has the hash of that report.

Kubernetes can delete the pod, and with it the message, before the manager reads it. A fact whose loss could leave a
resource untracked must therefore also be on the durable inputs Secret. See `apply_progress` and `forgotten` in
`runner.report`.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from captf_controllers.runner.protocol.verification import VerificationReport
from captf_controllers.text import encoded, truncate

#: Change this only if a field changes its name or its meaning, and convert the old form in `migrations.job_results`.
VERSION = 2
#: The kubelet divides 12 KiB among all containers of a pod, including those that a service mesh injects.
MAX_MESSAGE_BYTES = 1024
MAX_REPORT_BYTES = 512 << 10

#: The hash of a plan without changes: the SHA-256 of empty input.
EMPTY_PLAN_HASH = "p2:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"

#: The causes of a `RunError`. A resource exists under another name.
RENAMED = "renamed"
#: A destroy has stopped because the module fails before a VM is refreshed.
NOT_REFRESHED = "not-refreshed"
#: The module has `prevent_destroy`.
PREVENT_DESTROY = "prevent-destroy"
#: The provider names an attribute that must be applied before a destroy.
PROTECTED = "protected"

#: JSON needs up to six bytes for each byte of text.
_SHORT_TEXT_BYTES = 128
_SHORT_LIST = 5


class Step(NamedTuple):
    """A Terraform command that the Job ran, or the command that was next when the Job was interrupted."""

    name: str
    exit: int
    seconds: float


@dataclass
class ResourceError:
    """The first line of the error of one resource."""

    address: str
    summary: str = ""

    def __str__(self) -> str:
        return f"{self.address}: {self.summary}" if self.summary else self.address


@dataclass
class RunError:
    """The reason why a Job failed.

    Attributes:
        kind: `image-layout`, `step`, `interrupted`, `blocked` or `plan-changed`.
        step: the step that failed, or None if the failure does not belong to a step.
        tail: the message for users.
        cause: refines `kind`. It is one of the causes above, or "".
        moved_providers: the address in the state and the address in the image of each provider that has moved.
    """

    kind: str
    step: str | None = None
    tail: str = ""
    resources: Sequence[ResourceError] = ()
    cause: str = ""
    moved_providers: Sequence[tuple[str, str]] = ()


@dataclass
class Changes:
    """The resource counts from the summary line of an apply or destroy."""

    add: int = 0
    change: int = 0
    destroy: int = 0
    imported: int = 0


@dataclass
class Drift:
    """The result of a drift check: resource counts by action, and the addresses of the first resources."""

    detected: bool = False
    create: int = 0
    update: int = 0
    replace: int = 0
    delete: int = 0
    resources: Sequence[str] = ()


@dataclass
class PlanSummary:
    """The hash of a plan, its resource counts by action, and its description for users."""

    hash: str
    create: int = 0
    update: int = 0
    replace: int = 0
    delete: int = 0
    imported: int = 0
    move: int = 0
    forget: int = 0
    invoke: int = 0
    #: The resources of the state that the plan did not find, and that may exist in another account or region.
    missing: int = 0
    #: The providers whose resources the plan creates with credentials that no Job has tested.
    untested: Sequence[str] = ()
    output_changes: int = 0
    #: The settings that differ from those that last found the resources, as text for users.
    changed_settings: str = ""
    #: Lines for users, of the form `<address> (<labels>)`. `truncated` means that the plan has more.
    resources: Sequence[str] = ()
    truncated: bool = False
    #: Such lines for the VMs that the plan ends although they may be in use. The last line may be a count.
    vms: Sequence[str] = ()
    #: The addresses of those VMs that the plan replaces because their creation has failed.
    tainted_vms: Sequence[str] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the plan changes nothing."""
        return self.hash == EMPTY_PLAN_HASH


@dataclass
class Result:
    """The outcome of a Job. The runner fills in the fields as the Job proceeds, and redacts the text that it adds.

    An empty value is not encoded, so the default of each field must be its empty value.
    """

    runtime_version: str = ""
    steps: list[Step] = field(default_factory=list)
    error: RunError | None = None
    changes: Changes | None = None
    drift: Drift | None = None
    plan: PlanSummary | None = None
    #: None if the manager has asked for no verification, or if the Job has ended before it read that request.
    verification: VerificationReport | None = None
    #: The addresses of the resources that the run removed from the state without destroying them.
    forgotten: Sequence[str] = ()
    #: The changes of running members that the apply has left out, or that the drift check has not counted.
    omitted: str = ""
    #: The addresses of resources whose creation began and failed, and that the state does not track.
    failed_creations: Sequence[str] = ()
    #: Why the state of the run could not be uploaded; "" if the stored state is current.
    unsaved_state: str = ""

    def reached(self, step: str) -> bool:
        """Return whether the run started the named step."""
        return any(done.name == step for done in self.steps)


def send_result(result: Result, write: Callable[[bytes], None], save: Callable[[bytes], bool]) -> None:
    """Pass a result to the manager. A small result needs no request.

    If a large result cannot be saved, the message has all of its facts, and less text for users. If the kubelet cuts
    that message, the Job has no result.

    Args:
        write: replaces the termination message.
        save: saves the report, and returns whether that has succeeded.
    """
    document = encode_result(result)
    if len(document) <= MAX_MESSAGE_BYTES:
        write(document)
        return
    write(encode_result(_with_less_text(result)))  # The pod may be killed during the request.
    if len(document) <= MAX_REPORT_BYTES and save(document):
        # The error is for `kubectl describe pod`.
        error = result.error and RunError(result.error.kind, result.error.step, _short(result.error.tail))
        write(_encode({"version": VERSION, "report": report_hash(document), "error": error}))


def encode_result(result: Result) -> bytes:
    """Return the whole result as JSON."""
    return _encode({"version": VERSION, **_without_empty(result)})


def encode_usage_error(problem: str) -> bytes:
    """Return the message of a runner that rejects its request. A manager of any release reads this form."""
    return _encode({"version": 1, "error": {"kind": "step", "step": "flags", "tail": _short(problem)}})


def report_hash(document: bytes) -> str:
    """Return the hash by which a termination message names its report."""
    return hashlib.sha256(document).hexdigest()


def _with_less_text(result: Result) -> Result:
    shorter = replace(result)
    if error := result.error:
        shorter.error = replace(error, resources=[ResourceError(one.address) for one in error.resources])
    if drift := result.drift:
        shorter.drift = replace(drift, resources=drift.resources[:_SHORT_LIST])
    if (plan := result.plan) and len(plan.resources) > _SHORT_LIST:
        shorter.plan = replace(plan, resources=plan.resources[:_SHORT_LIST], truncated=True)
    return shorter


def _short(text: str) -> str:
    return truncate(text, _SHORT_TEXT_BYTES)


def _encode(document: dict[str, Any]) -> bytes:
    return encoded(json.dumps(document, default=_without_empty, ensure_ascii=False, separators=(",", ":")))


def _without_empty(part: object) -> dict[str, Any]:
    return {name: value for name, value in vars(part).items() if value}
