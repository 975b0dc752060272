"""A simulated cloud that records which resources really exist.

The cloud knows nothing about CAPTF: a resource exists from the apply that created it until the destroy that
removes it. The checks in `invariants.py` compare CAPTF's view with this record. A run sees only the resources
in its own account and region.

Each module has one server. A test can add `PARTS`, a data source that fails, false "not found" responses, reused IDs
and a Node.

A resource is *waived* when a user has accepted, or caused, that CAPTF no longer tracks it. Examples are abandon,
Retain, external management, a finalizer removed by hand, a wrong confirmation, and a restore of a state that does
not list the resource. The invariants cover every resource that is not waived.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, NamedTuple

from tests.support.environment import TEAM, Outcome

from captf_controllers.api import names
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.verification import Verification
from captf_runtime.objects import Object


class ObjectRef(NamedTuple):
    """The kind and name of a workload object. The names of its Secrets derive from them."""

    kind: str
    name: str

    @property
    def suffix(self) -> str:
        return names.state_suffix(TEAM, self.kind, self.name)

    @property
    def cluster(self) -> str:
        return self.name if self.kind == "TerraformCluster" else "prod"


CLUSTER_REF = ObjectRef("TerraformCluster", "prod")
MACHINE_REF = ObjectRef("TerraformMachine", "m1")
POOL_REF = ObjectRef("TerraformMachinePool", "p1")
ALL_REFS = CLUSTER_REF, MACHINE_REF, POOL_REF

PROVIDER = "example/cloud"
#: The provider of each type of resource that a module can have beside its server. A role is visible in every region of
#: its account, a record with every key, and a timer has always expired.
PARTS = {"role": PROVIDER, "record": "example/dns", "timer": "hashicorp/time"}


@dataclass(frozen=True)
class StoredState:
    """A Terraform state in its Secrets. `ids` is None if it is unreadable; `secrets` is empty if it is missing."""

    ids: tuple[str, ...] | None = None
    serial: int = 0
    secrets: tuple[str, ...] = ()
    lineage: str = ""
    document: Object = field(default_factory=dict, repr=False)

    @property
    def missing(self) -> bool:
        return not self.secrets

    @property
    def readable(self) -> bool:
        return self.ids is not None


def resource_ids(document: Any) -> tuple[str, ...]:
    """Return the IDs of the servers in a state document."""
    return tuple(
        str(instance["attributes"]["id"])
        for resource in document["resources"]
        for instance in resource["instances"]
        if resource["mode"] == "managed" and resource["type"] not in PARTS
    )


PlannedAction = Literal["no-op", "update", "replace", "create"]


class Values(NamedTuple):
    """The inputs of a run. A change of zone replaces the resource. `identity` is the name of the mounted Secret."""

    region: str | None
    zone: str | None
    size: int | None
    password: str | None
    identity: str
    key: str

    @property
    def account(self) -> str:
        """The part of the key before the colon."""
        return self.key.partition(":")[0]

    @property
    def place(self) -> tuple[str, str | None]:
        """The account and the region. A key that ends in `@<region>` overrides the variable."""
        return self.account, self.key.partition("@")[2] or self.region

    @property
    def attributes(self) -> tuple[object, ...]:
        return self.zone, self.size, self.password


@dataclass
class Run:
    """The simulated execution of one Job."""

    name: str
    op: str
    ref: ObjectRef
    #: The state that the run read last.
    state: StoredState
    #: The state lineage that the runner requires, or "" if it accepts any.
    lineage: str = ""
    #: The Job is a copy from a backup.
    restored: bool = False
    #: The applied values were lost, so a destroy uses the current image and variables. See docs/applied-values.md.
    inputs_lost: bool = False
    #: Equal for two Jobs of an object if nothing was corrected between them. None if that is unknown.
    fingerprint: object = None

    # The content of the pod's volumes when it started.
    values: Values | None = None
    backup: bytes = b""
    expected_uid: str = ""
    verification: Verification = field(default_factory=Verification)

    initialized: bool = False
    #: The step in which the runner stopped before it changed anything, or "".
    rejected_in: str = ""
    #: What the run's plan found, if the run had to verify its values.
    observation: RefreshResult | None = None
    #: The member `verification` of the result.
    report: Object = field(default_factory=dict)
    #: The cloud responds "not found" for the server, although it may exist.
    false_response: bool = False
    #: The outcome of a run that stopped after its plan, and the plan summary if it is an apply.
    blocked: tuple[Outcome, Object | None] | None = None
    #: A user approved the exact plan of this apply, or confirmed this destroy.
    approved: bool = False
    #: The run has started to change the cloud or the state.
    changing: bool = False
    state_unsaved: bool = False
    failed_at: datetime | None = None


class Resource(NamedTuple):
    """A resource in the cloud: its object, the values it was applied with, and the run that created it."""

    ref: ObjectRef
    values: Values
    created_by: Run


@dataclass
class Cloud:
    """The resources that exist, what users asked for, and the runs that broke an invariant."""

    existing: dict[str, Resource] = field(default_factory=dict)
    #: Why a resource is waived, by resource ID.
    waived: dict[str, str] = field(default_factory=dict)
    #: Every Job seen so far, by UID, oldest first.
    runs: dict[str, Run] = field(default_factory=dict)
    counter: int = 0

    #: The keys of `PARTS` in each object's module, and the parts that were deleted by hand.
    parts: dict[ObjectRef, tuple[str, ...]] = field(default_factory=dict)
    deleted_parts: set[tuple[ObjectRef, str]] = field(default_factory=set)
    #: The objects whose data source fails.
    failing_lookups: set[ObjectRef] = field(default_factory=set)
    #: The objects whose next check gets a false "not found". So does the destroy of a machine whose Node is Ready.
    false_responses: set[ObjectRef] = field(default_factory=set)
    #: The IDs of deleted servers that now belong to servers of another customer.
    reused_ids: set[str] = field(default_factory=set)
    #: Whether the machine's server runs a Node.
    has_node: bool = False

    #: The UIDs of the objects whose deletion a user or Cluster API requested.
    requested_deletions: set[str] = field(default_factory=set)
    #: The values, as object, field and value, that were applied or that a user gave for a destroy.
    approved: set[tuple[ObjectRef, str, object]] = field(default_factory=set)
    #: The hashes of the plans that a user approved.
    approved_plans: set[str] = field(default_factory=set)
    #: The objects whose destroy a user allowed to treat missing resources as deleted.
    confirmed_destroys: set[ObjectRef] = field(default_factory=set)
    #: The objects with a request for a state restore that has not run yet.
    requested_restores: set[ObjectRef] = field(default_factory=set)

    #: Whether a retry request has ended a backoff, by object, object UID and annotation value.
    retry_requests: dict[tuple[ObjectRef, str, str], bool] = field(default_factory=dict)

    duplicates: list[str] = field(default_factory=list)
    unapproved: list[str] = field(default_factory=list)
    misplaced: list[str] = field(default_factory=list)

    def next_number(self) -> int:
        """Return a number that makes a resource ID or a lineage unique."""
        self.counter += 1
        return self.counter

    def tracked(self, ref: ObjectRef) -> list[str]:
        """Return the resources of an object that CAPTF must track."""
        return [name for name, found in self.existing.items() if found.ref == ref and name not in self.waived]

    def waive(self, ref: ObjectRef, reason: str, *, except_for: Sequence[str] = ()) -> None:
        for resource in self.tracked(ref):
            if resource not in except_for:
                self.waived[resource] = reason

    def track_again(self, resources: Sequence[str]) -> None:
        for resource in resources:
            self.waived.pop(resource, None)

    def remove(self, resources: Sequence[str]) -> None:
        for resource in resources:
            del self.existing[resource]
            self.waived.pop(resource, None)

    def approve(self, ref: ObjectRef, **values: object) -> None:
        self.approved |= {(ref, name, value) for name, value in values.items()}

    # Runs

    def visible(self, run: Run) -> tuple[str, ...]:
        """Return the resources of the run's state that exist in its account and region."""
        assert run.values is not None
        listed = () if run.false_response else self._listed(run)
        return tuple(name for name in listed if self.existing[name].values.place == run.values.place)

    def finds(self, run: Run, resource: Object) -> bool:
        """Return whether the run's refresh finds a resource of its state."""
        assert run.values is not None
        type_, attributes = resource["type"], resource["instances"][0]["attributes"]
        if type_ not in PARTS:
            return attributes["id"] in (*self.visible(run), *self.reused_ids)
        if type_ == "timer" or (run.ref, type_) in self.deleted_parts:
            return False
        return type_ == "record" or attributes["account"] == run.values.account

    def plan(self, run: Run) -> PlannedAction:
        """Return what an apply would do."""
        assert run.values is not None
        for name in self.visible(run):
            values = self.existing[name].values
            if values.attributes == run.values.attributes:
                return "no-op"
            return "update" if values.zone == run.values.zone else "replace"
        return "create"

    def creates(self, run: Run) -> bool:
        return self.plan(run) in ("create", "replace")

    def begin_change(self, run: Run) -> None:
        """Record the values of an apply as applied. For other operations, record the values that never were."""
        assert run.values is not None
        values = run.values._asdict()
        del values["key"]  # A Job always gets the current key.
        if run.op != "restore":
            self._check_place(run)
        if run.op == "apply":
            self.approve(run.ref, **values)
        elif run.op != "restore" and self._listed(run) and not run.inputs_lost:
            for name in values if run.op == "destroy" else ["identity"]:
                if (run.ref, name, values[name]) not in self.approved:
                    self.unapproved.append(
                        f"Job {run.name} runs with {name}={values[name]}, which was never applied"
                    )

    def _check_place(self, run: Run) -> None:
        """Record a run that is about to lose track of resources in another account or region."""
        assert run.values is not None
        if run.false_response and run.op != "destroy":
            return  # The state must still list the server afterwards, which another invariant checks.
        elsewhere = [name for name in self._listed(run) if name not in self.visible(run)]
        # The documented limit: a check with the applied values has falsely missed the same server.
        missed_twice = run.observation is not None and run.observation.missed_before
        if missed_twice and run.op in ("refresh", "drift"):
            return
        if run.approved or missed_twice:
            self.remove(elsewhere)  # No invariant covers them any more, even if a state still lists them.
        elif lost := [name for name in elsewhere if name not in self.waived]:
            self.misplaced.append(f"Job {run.name} acts in {run.values.place}, where it cannot see {lost}")

    def apply(self, run: Run) -> tuple[str, ...]:
        """Create, replace or keep the module's one resource. Return the IDs for the new state."""
        assert run.values is not None
        action, visible = self.plan(run), self.visible(run)
        self.deleted_parts -= {(run.ref, part) for part in PARTS}
        if action in ("no-op", "update"):
            self.existing |= {name: self.existing[name]._replace(values=run.values) for name in visible}
            self.track_again(visible)
            return visible
        self.destroy(run)
        if already := self.tracked(run.ref):
            self.duplicates.append(f"Job {run.name} created a duplicate of {', '.join(already)}")
        resource = f"{run.ref.name}-resource-{self.next_number()}"
        self.existing[resource] = Resource(run.ref, run.values, run)
        return (resource,)

    def destroy(self, run: Run) -> None:
        """Remove the resources of the run's state that the run can see."""
        self.remove(self.visible(run))
        if foreign := self.reused_ids.intersection(run.state.ids or ()):
            self.misplaced.append(f"Job {run.name} destroys {foreign} of another customer")

    def push_state(self, run: Run, ids: Sequence[str]) -> None:
        """Record that a restore Job has replaced the state with a backup that lists `ids`."""
        self.track_again(ids)
        self.waive(run.ref, "a user restored a state that does not list it", except_for=ids)

    def _listed(self, run: Run) -> tuple[str, ...]:
        return tuple(name for name in run.state.ids or () if name in self.existing)
