"""The working state of one reconcile, and the interface through which the three kinds customize it.

Phases change the object in memory, and `writes.finish_reconcile` patches it once at the end. A phase records what it
observed in its own result object and never sets a condition. Only the phases and their steps take the `Scope`.
Every other function takes the values that it reads, and returns its result.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

import msgspec

from captf_controllers.api.workspace import WorkspaceSpec
from captf_controllers.cache.revalidation import RevalidatingClient
from captf_controllers.cache.seen_unpaused import SeenUnpaused
from captf_controllers.contract.outputs import OutputFacts, OutputsResult, health_observation
from captf_controllers.deletion.record import DeletionRecord
from captf_controllers.inputs.build import InputsRequest
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.leases import Leases
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger import storage
from captf_controllers.ledger.encoding import Annotations
from captf_controllers.ledger.model import Ledger
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.results import Children, Results
from captf_controllers.status.events import Events, EventType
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
    #: The record to log with `release_events`.
    record: DeletionRecord | None = None
    #: An error to raise after the status has been written.
    error: Exception | None = None


@dataclass(slots=True)
class Publication:
    """The changes to an object that its module's outputs cause. `reconcile_outputs` applies them."""

    status: dict[str, object] = field(default_factory=dict)
    #: The changed fields of the spec as JSON, and the whole spec with these changes if there are any.
    spec_fields: Object = field(default_factory=dict)
    spec: WorkspaceSpec | None = None
    annotations: dict[str, str | None] = field(default_factory=dict)
    events: list[EventSpec] = field(default_factory=list)


@dataclass(kw_only=True)
class Scope(Results):
    """The results of a reconcile so far, with the clients, the adapter and the methods that change the object."""

    env: Environment
    ctx: Context
    #: A client that respects the deadline of the reconcile and writes only while this manager is the leader.
    client: RevalidatingClient
    adapter: Adapter
    seen_unpaused: SeenUnpaused
    #: The events to emit after the status patch has succeeded.
    events: list[EventSpec] = field(default_factory=list)

    @property
    def emitter(self) -> Events:
        """Emits an event at once, for a change that is already stored on the API server. It never raises."""
        return Events(self.env.recorder, self.obj)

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

    def replace_spec(self, fields: Object, spec: WorkspaceSpec) -> None:
        """Replace the spec in memory, as JSON and as a typed value. The final patch stores it."""
        self.obj["spec"], self.spec = fields, spec

    def emit_after_patch(self, type_: EventType, reason: str, note: str, job: str = "") -> None:
        """Queue an event for an in-memory change. It is emitted only if the final patch succeeds."""
        self.events.append(EventSpec(type_, reason, note, job))


class Adapter:
    """The kind-specific hooks of a reconcile. A subclass overrides the hooks that it needs and keeps no state.

    A hook that takes the `Scope` is a step of the phase that calls it. The other hooks only return a result.
    """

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

    def output_facts(self, evidence: Evidence) -> OutputFacts:
        """Return the facts about the object, such as its provider ID, that module outputs are validated against.

        A partly failed apply may omit outputs.
        """
        attempt = evidence.ledger.durable
        return OutputFacts(applied=bool(evidence.state_hash) and not (attempt and attempt.may_have_applied))

    def publication(self, scope: Scope, outputs: OutputsResult, *, new_serial: bool) -> Publication:
        """Return the changes that copy valid outputs into the status and spec.

        Args:
            new_serial: whether the state has changed since the previous reconcile.
        """
        return Publication()

    def status_when_provisioned(self) -> Mapping[str, object]:
        """Return the status fields to set in the reconcile in which the object becomes provisioned."""
        return {}

    def health(
        self, evidence: Evidence, outputs: OutputsResult, previous: str, *, refreshed: bool
    ) -> Observation:
        """Return the `InfrastructureHealthy` condition for the outputs of a provisioned object.

        Args:
            previous: the health that the previous reconcile recorded.
            refreshed: whether a refresh or drift check has succeeded since then.
        """
        return health_observation(outputs.health)

    def status_after_sample(self, evidence: Evidence, health: Observation) -> Mapping[str, object]:
        """Return the status fields to set after a refresh or an apply has read the module's `health` output."""
        return {}

    def reconcile_children(self, scope: Scope) -> Children:
        """Update the objects that only this kind owns. No Job is active, and the outputs have been published."""
        return Children()

    def complete_inputs(self, scope: Scope, request: InputsRequest) -> InputsRequest:
        """Return the request for the module inputs with the additions of this kind."""
        return request

    def before_destroy(self, scope: Scope) -> Blocker | None:
        """Prepare for a destroy Job that is about to start. Return the reason if it must wait."""
        return None

    def before_retain(self, scope: Scope) -> None:
        """Store in the object's Secrets what an object that adopts them must know."""

    def conditions(self, results: Results) -> Mapping[str, Observation | None]:
        """Return the changed conditions that only this kind has, by type. None removes a condition."""
        return {}

    def after_reconcile(self, scope: Scope) -> None:
        """Update other objects after the status has been written. Not called for a paused or terminating object."""

    def node_refresh_trigger(self, results: Results, health: str) -> datetime | None:
        """Return the time from which the state of the Node is a reason to refresh, or None if it is no reason."""
        return None

    def awaits_address(self, evidence: Evidence) -> bool:
        """Return whether the instance has neither an address nor a Node, as it does until DHCP has responded."""
        return False

    def is_converging(self, evidence: Evidence) -> bool:
        """Return whether the number of instances still differs from the number of replicas."""
        return False
