"""The working state of one reconcile, and the interface through which the three kinds customize it.

Phases change the object in memory, and `writes.finish_reconcile` patches it once at the end. A phase records what it
observed in its own result object and never sets a condition. Code that makes no request takes the base class
`results.Results`, which has no client.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from captf_controllers.cache.revalidation import RevalidatingClient
from captf_controllers.inputs.build import InputsRequest
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger import storage
from captf_controllers.ledger.encoding import Annotations
from captf_controllers.ledger.model import Ledger
from captf_controllers.observe.evidence import Blocker
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.results import Children, Results
from captf_controllers.state.outputs import OutputFacts, OutputsResult, health_observation
from captf_controllers.status.events import RECONCILE, Action, Events, EventType
from captf_controllers.status.observation import Observation
from captf_controllers.status.transitions import EventSpec
from captf_runtime.client.verbs import Verbs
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
class Scope(Results):
    """The results of a reconcile so far, together with the clients and the adapter. Only a phase needs all of it."""

    env: Environment
    ctx: Context
    #: A client that respects the deadline of the reconcile and writes only while this manager is the leader.
    client: RevalidatingClient
    adapter: Adapter
    #: The time of this manager's first reconcile of the kind.
    reconciling_since: datetime

    @property
    def leases(self) -> Leases:
        return Leases(self.client, self.owner, self.cluster_name, self.env.clock, self.env.lease_memory)

    def record(self, ledger: Ledger, annotate: Callable[[Annotations], None] | None = None) -> Ledger:
        """Store a transition of `self.ledger`, and return the stored ledger.

        Its Secrets are written now. Its annotations are part of the final patch, unless `annotate` writes them.
        """
        self.ledger = storage.store(self.client, self.ledger, ledger, annotate or self._annotate_all)
        return self.ledger

    def _annotate_all(self, changes: Mapping[str, str | None]) -> None:
        for key, value in changes.items():
            self.annotate(key, value)

    def emit(
        self, type_: EventType, reason: str, note: str, job: Object | None = None, action: Action = RECONCILE
    ) -> None:
        """Emit an event now, for a change that is already stored on the API server. This never raises."""
        Events(self.env.recorder, self.obj).emit(type_, reason, note, job=job, action=action)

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
    #: If True, such a plan needs approval only if a change of the cluster's exports caused it.
    guards_exports = False

    def apply_finished(self, client: Verbs, ledger: Ledger, apply: FinishedJob) -> Ledger:
        """Return the ledger with what only this kind records about a newly finished apply."""
        return ledger

    def apply_vanished(self, ledger: Ledger, job: str) -> Ledger:
        """Return the ledger with what only this kind records about an apply Job that disappeared while it ran."""
        return ledger

    def output_facts(self, results: Results) -> OutputFacts:
        """Return the facts about the object, such as its provider ID, that module outputs are validated against.

        A partly failed apply may omit outputs.
        """
        attempt = results.ledger.durable
        return OutputFacts(applied=bool(results.state_hash) and not (attempt and attempt.may_have_applied))

    def publish_outputs(self, results: Results, outputs: OutputsResult) -> None:
        """Copy valid outputs into the status and spec in memory, and queue events for the changes."""

    def on_provisioned(self, results: Results) -> None:
        """React to the object becoming provisioned in this reconcile."""

    def health(self, results: Results, outputs: OutputsResult) -> Observation:
        """Return the `InfrastructureHealthy` condition for the outputs of a provisioned object."""
        return health_observation(outputs.health)

    def on_health_sample(self, results: Results, health: Observation) -> None:
        """React to a new reading of the module's `health` output, which a refresh or an apply has produced."""

    def reconcile_children(self, scope: Scope) -> Children:
        """Update the objects that only this kind owns. No Job is active, and the outputs have been published."""
        return Children()

    def complete_inputs(self, scope: Scope, request: InputsRequest) -> InputsRequest:
        """Return the request for the module inputs with the additions of this kind."""
        return request

    def before_destroy(self, scope: Scope) -> Blocker | None:
        """Prepare for a destroy Job that is about to start. Return the reason if it must wait."""
        return None

    def conditions(self, results: Results) -> Mapping[str, Observation | None]:
        """Return the changed conditions that only this kind has, by type. None removes a condition."""
        return {}

    def after_reconcile(self, scope: Scope) -> None:
        """Update other objects after the status has been written. Not called for a paused or terminating object."""

    def node_unhealthy_since(self, results: Results) -> datetime | None:
        """Return the time from which an unhealthy Node is a reason to refresh, or None if it is no reason."""
        return None

    def is_converging(self, results: Results) -> bool:
        """Return whether the number of instances still differs from the number of replicas."""
        return False
