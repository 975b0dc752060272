"""The working state of one reconcile, and the interface through which the three kinds customize it.

Phases change the object in memory, and `writes.finish_reconcile` patches it once at the end. A phase records what it
observed in its own result object (see `results`) and never sets a condition. `conditions.compute_conditions` derives
all conditions from those results.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

import msgspec

from captf_controllers.api.workspace import IdentityRef
from captf_controllers.cache.revalidation import RevalidatingClient
from captf_controllers.inputs.build import InputsRequest, InputsResult
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger import storage
from captf_controllers.ledger.encoding import Annotations
from captf_controllers.ledger.model import Ledger
from captf_controllers.observe.drift import Drift, find_drift
from captf_controllers.observe.evidence import Blocker, Evidence
from captf_controllers.reconcile import results
from captf_controllers.reconcile.config import EffectiveConfig, job_access
from captf_controllers.reconcile.environment import Environment
from captf_controllers.state.lock import LockKind
from captf_controllers.state.outputs import OutputFacts, OutputsResult, health_observation
from captf_controllers.status.events import RECONCILE, Action, Events, EventType
from captf_controllers.status.observation import Observation, stored_observations
from captf_controllers.status.transitions import EventSpec
from captf_runtime.controller import Context
from captf_runtime.objects import Kind, Object


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of the phase that ends a reconcile."""

    #: Seconds until the object is requeued. With 0, only a watch event triggers the next reconcile.
    requeue_after: float = 0.0
    #: If this is not empty, the finalizer is removed and these events are emitted afterwards.
    release_events: Sequence[EventSpec] = ()
    #: An error to raise after the status has been written.
    error: Exception | None = None


@dataclass(kw_only=True)
class Scope(Evidence):
    """The object being reconciled, its owners and configuration, and the result of each phase.

    The base class holds the observations that `captf why` also gathers, such as the Jobs and the state.
    """

    env: Environment
    ctx: Context
    #: A client that respects the deadline of the reconcile and writes only while this manager is the leader.
    client: RevalidatingClient
    adapter: Adapter
    #: The time of this manager's first reconcile of the kind.
    reconciling_since: datetime
    config: EffectiveConfig = field(init=False)
    #: The exception that a phase raised.
    error: Exception | None = None

    preflight: results.Preflight = field(default_factory=results.Preflight)
    finished: results.FinishedJobs = field(default_factory=results.FinishedJobs)
    plans: results.Plans = field(default_factory=results.Plans)
    active: results.ActiveJobCheck = field(default_factory=results.ActiveJobCheck)
    state_check: results.StateCheck = field(default_factory=results.StateCheck)
    outputs: results.Outputs = field(default_factory=results.Outputs)
    children: results.Children = field(default_factory=results.Children)
    normal: results.Normal = field(default_factory=results.Normal)
    deletion: results.Deletion = field(default_factory=results.Deletion)
    start: results.JobStart = field(default_factory=results.JobStart)
    write: results.Write = field(default_factory=results.Write)

    def __post_init__(self) -> None:
        super().__post_init__()
        #: The object and its status as stored on the API server. `obj` and `status` hold the desired values.
        #: For JSON data, `to_builtins` is a deep copy that is much faster than `copy.deepcopy`.
        self.before, self.stored_status = msgspec.to_builtins(self.obj), self.status
        #: The conditions of `stored_status`. Only `report` reads them. Decisions use `previous`.
        self.recorded_conditions = stored_observations(self.status)
        #: The events to emit after the status patch has succeeded.
        self.events: list[EventSpec] = []

    @property
    def identity(self) -> IdentityRef | None:
        """The identity whose credentials the object's Jobs use."""
        return job_access(self, self.config).identity

    @property
    def must_retry(self) -> bool:
        """True if a one-shot annotation, such as a restore request, could not be removed after it was used.

        The finished Jobs are then not annotated as recorded, and the object is requeued.
        """
        return self.finished.restore_consumed is False or self.confirms(self.hold)

    @property
    def jobs_to_mark(self) -> Sequence[FinishedJob]:
        """The Jobs whose outcome this reconcile records for good, or none if the next one must read them again."""
        return () if self.must_retry or self.plans.needs_job_results else self.finished.to_mark

    @property
    def leases(self) -> Leases:
        return Leases(self.client, self.owner, self.cluster_name, self.env.clock, self.env.lease_memory)

    @property
    def retaining(self) -> bool:
        return self.deleting and self.config.deletion_policy == "Retain"

    @property
    def health(self) -> str:
        """The latest health of the infrastructure, such as `InstancePending`, or "" if there is none."""
        return self.outputs.health.reason if self.outputs.health is not None else self.previous.health

    @property
    def drift(self) -> Drift | None:
        """The drift according to the finished Jobs, or None if they add nothing to a status without drift."""
        action, last_check = self.config.drift_action, self.status.last_drift_check
        return find_drift(self.jobs, self.previous.drift, action, last_check)

    @property
    def state_locked(self) -> bool:
        """True if a state exists and is locked by a process that is not a Job of the object."""
        return self.state is not None and self.lock is not None and self.lock.kind is LockKind.FOREIGN

    @property
    def rendered(self) -> InputsResult | None:
        """The current inputs of a non-terminating object, or None if they are not needed or cannot be built yet."""
        return self.normal.inputs.result if self.normal.inputs is not None else None

    @property
    def apply_stays_due(self) -> bool:
        """True if an earlier apply was incomplete, so that one is due even if the inputs match the state."""
        has_job = self.jobs.newest("apply") is not None
        return self.jobs.last_apply_failed or self.ledger.needs_another_apply(
            self.state_hash, has_apply_job=has_job
        )

    def record(self, ledger: Ledger, annotate: Callable[[Annotations], None] | None = None) -> Ledger:
        """Store a transition of `self.ledger`, and return the stored ledger.

        Its Secrets are written now. Its annotations are part of the final patch, unless `annotate` writes them.
        """
        self.ledger = storage.store(self.client, self.ledger, ledger, annotate or self._annotate_all)
        return self.ledger

    def _annotate_all(self, changes: Mapping[str, str | None]) -> None:
        for key, value in changes.items():
            self.annotate(key, value)

    def annotate(self, key: str, value: str | None) -> None:
        """Set an annotation in memory, or remove it if `value` is None. The final patch stores the change."""
        if value is None:
            # Keep an empty map. Removing it would also remove annotations that were added concurrently.
            (self.obj["metadata"].get("annotations") or {}).pop(key, None)
        else:
            self.obj["metadata"].setdefault("annotations", {})[key] = value

    def update_status(self, **fields: object) -> None:
        """Set status fields in memory. The final patch stores them."""
        self.status = msgspec.structs.replace(self.status, **fields)

    def emit(
        self, type_: EventType, reason: str, note: str, job: Object | None = None, action: Action = RECONCILE
    ) -> None:
        """Emit an event now, for a change that is already stored on the API server. This never raises."""
        Events(self.env.recorder, self.obj).emit(type_, reason, note, job=job, action=action)

    def emit_after_patch(self, type_: EventType, reason: str, note: str, job: str = "") -> None:
        """Queue an event for an in-memory change. It is emitted only if the final patch succeeds."""
        self.events.append(EventSpec(type_, reason, note, job))

    def log_job(self, message: str, op: str, **fields: object) -> None:
        """Log a message about a Job. Periodic refreshes and drift checks are logged at debug level."""
        log = self.ctx.logger.debug if op in BACKGROUND else self.ctx.logger.info
        log(message, op=op, **fields)


class Adapter:
    """The kind-specific hooks of a reconcile. A subclass overrides the hooks that it needs and keeps no state."""

    kind: Kind
    #: If True, a refresh follows each apply whose outputs did not report a definite health.
    refresh_after_apply = True
    #: If True, every plan that deletes resources in use needs approval.
    guards_every_apply = False

    def output_facts(self, scope: Scope) -> OutputFacts:
        """Return the facts about the object, such as its provider ID, that module outputs are validated against.

        A partly failed apply may omit outputs.
        """
        attempt = scope.ledger.durable
        return OutputFacts(applied=bool(scope.state_hash) and not (attempt and attempt.may_have_applied))

    def publish_outputs(self, scope: Scope, outputs: OutputsResult) -> None:
        """Copy valid outputs into the status and spec in memory, and queue events for the changes."""

    def on_provisioned(self, scope: Scope) -> None:
        """React to the object becoming provisioned in this reconcile."""

    def health(self, scope: Scope, outputs: OutputsResult) -> Observation:
        """Return the `InfrastructureHealthy` condition for the outputs of a provisioned object."""
        return health_observation(outputs.health)

    def on_health_sample(self, scope: Scope, health: Observation) -> None:
        """React to a new reading of the module's `health` output, which a refresh or an apply has produced."""

    def reconcile_children(self, scope: Scope) -> results.Children:
        """Update the objects that only this kind owns. No Job is active, and the outputs have been published."""
        return results.Children()

    def complete_inputs(self, scope: Scope, request: InputsRequest) -> InputsRequest:
        """Return the request for the module inputs with the additions of this kind."""
        return request

    def before_destroy(self, scope: Scope) -> Blocker | None:
        """Prepare for a destroy Job that is about to start. Return the reason if it must wait."""
        return None

    def conditions(self, scope: Scope) -> Mapping[str, Observation | None]:
        """Return the changed conditions that only this kind has, by type. None removes a condition."""
        return {}

    def after_reconcile(self, scope: Scope) -> None:
        """Update other objects after the status has been written. Not called for a paused or terminating object."""

    def node_unhealthy_since(self, scope: Scope) -> datetime | None:
        """Return the time from which an unhealthy Node is a reason to refresh, or None if it is no reason."""
        return None

    def is_converging(self, scope: Scope) -> bool:
        """Return whether the number of instances still differs from the number of replicas."""
        return False
