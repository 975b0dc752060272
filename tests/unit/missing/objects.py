"""Builds the objects, ledgers and Jobs from which the manager decides about missing resources."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from tests.support.job_objects import NOON, at, finished
from tests.support.memory_api import MemoryApi

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.kinds import (
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_MACHINE_POOL_MACHINE,
)
from captf_controllers.api.owner import Owner
from captf_controllers.capi.owners import Owners
from captf_controllers.contract.rendering import Files
from captf_controllers.jobs.history import History
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.ledger import storage, transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.observe.evidence import Evidence
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.state.parsing import Output, State
from captf_runtime.objects import Kind, Object, format_time
from captf_runtime.testing.clock import VirtualClock

NOW = NOON
NAMESPACE = "ns"
#: The age in seconds of each object.
AGE = 3600
#: An account group of an earlier release.
GROUP = at(-86400)


def ago(seconds: float) -> datetime:
    return at(-seconds)


def entry(age: float = 180, **fields: Any) -> Entry:
    """Return the entry of a confirmed miss of a disk, `age` seconds ago."""
    return Entry("disk", since=format_time(ago(age)), is_confirmed=True)._replace(**fields)


def vm_entry(age: float = 180, machine: str = "web", **fields: Any) -> Entry:
    return entry(age, address=f"vm.{machine}", machine=machine, is_vm=True, **fields)


def inputs(job: str = "first", **values: Any) -> RunInputs:
    tfvars = {"replicas": 1, "bootstrap_data": "", "captf_cluster_outputs": {}, "region": "east"} | values
    files = Files(b"{}", json.dumps(tfvars).encode())
    return RunInputs(files, "h", "image:1", "cloud", "", job, environment="{}")


def empty_ledger(kind: Kind = TERRAFORM_MACHINE_POOL, name: str = "web") -> Ledger:
    return Ledger(Owner(kind.kind, NAMESPACE, name, f"uid-{name}"))


def applied(ledger: Ledger, run: RunInputs | None = None) -> Ledger:
    """Return the ledger after a successful apply that has reported no providers, as in earlier releases."""
    run = run or inputs()
    ledger = transitions.apply_started(ledger, run)
    return transitions.apply_succeeded(transitions.inputs_applied(ledger, run.job, run, ""), run.job)


def state_with(*entries: Entry, resources: int = 2, **listed: tuple[str, ...]) -> State:
    output = MissingList(entries, **listed).to_output()
    outputs = {MISSING_OUTPUT: Output(json.dumps(output["value"]).encode(), b"", False)} if output else {}
    return State(1, "lineage", "1.11.4", outputs, resources, (), 0, "h")


def machine_status(down_for: float | None) -> Object:
    """Return the status of a Machine whose Node has been down for some seconds, or is Ready."""
    status = "True" if down_for is None else "Unknown"
    changed = format_time(ago(AGE if down_for is None else down_for))
    return {"conditions": [{"type": "NodeReady", "status": status, "lastTransitionTime": changed}]}


def stopped(op: str, age: float, *, accepted: str = "") -> FinishedJob:
    """Return a Job that was created `age` seconds ago, and has stopped for missing resources or its credentials."""
    uses = {storage_keys.USES: json.dumps({"accepted": accepted})}
    return replace(finished(op, "failed", 10 - age, op=op, job_annotations=uses), resources_missing=True)


class Cluster:
    """The objects of the Cluster `prod` in an API server, which also serves as the cache."""

    def __init__(self) -> None:
        self.api: Any = MemoryApi(VirtualClock(NOW))
        self.obj = self.add(TERRAFORM_CLUSTER, "prod")
        self.owner = Owner.of(self.obj)

    def add(
        self,
        kind: Kind,
        name: str,
        *,
        spec: Object | None = None,
        status: Object | None = None,
        **metadata: Any,
    ) -> Object:
        defaults = {
            "name": name,
            "namespace": NAMESPACE,
            "uid": f"uid-{name}",
            "creationTimestamp": format_time(ago(AGE)),
            "labels": {labels.CLUSTER_NAME: "prod"},
        }
        spec = {"source": {"image": "image:1"}} | (spec or {})
        return self.api.put(kind, {"metadata": defaults | metadata, "spec": spec, "status": status or {}})

    def add_machine(self, name: str = "web", down_for: float | None = None, **fields: Any) -> Object:
        """Add a TerraformMachine and its Machine."""
        machine = self.add(MACHINE, name, status=machine_status(down_for))
        owner = {"apiVersion": MACHINE.api_version, "kind": MACHINE.kind, "name": name}
        references = [owner | {"uid": machine["metadata"]["uid"]}]
        return self.add(TERRAFORM_MACHINE, name, **{"ownerReferences": references} | fields)

    def add_pool(self, *, has_machines: bool = True, spec: Object | None = None, **fields: Any) -> Object:
        spec = {"machinePoolMachines": has_machines} | (spec or {})
        return self.add(TERRAFORM_MACHINE_POOL, "web", spec=spec, **fields)

    def add_member(self, name: str, down_for: float | None = None, **metadata: Any) -> None:
        """Add the Machine of a member of the pool `web`."""
        kind = TERRAFORM_MACHINE_POOL_MACHINE
        reference = {"apiGroup": kind.api_version.partition("/")[0], "kind": kind.kind, "name": name}
        spec = {"infrastructureRef": reference}
        of_pool = {labels.POOL_NAME: "web"}
        self.add(MACHINE, name, spec=spec, status=machine_status(down_for), labels=of_pool, **metadata)

    def add_tester(
        self,
        name: str,
        providers: tuple[str, ...] | None = ("vms",),
        *,
        run: RunInputs | None = None,
        group: datetime | None = None,
        status: Object | None = None,
        **fields: Any,
    ) -> Object:
        """Add a provisioned machine that has resources of some providers."""
        obj = self.add_machine(
            name, status={"initialization": {"provisioned": True}} | (status or {}), **fields
        )
        self.store(transitions.providers_reported(applied(Ledger(Owner.of(obj)), run), providers, group))
        return obj

    def store(self, ledger: Ledger) -> None:
        storage.store(self.api, Ledger(ledger.owner), ledger, lambda annotations: None)

    def evidence(self, obj: Object, state: State | None = None, jobs: Sequence[FinishedJob] = ()) -> Evidence:
        """Return the evidence about an object. The newest Job comes first."""
        name = obj["metadata"]["name"]
        owners = Owners(
            owner=self.api.find(MACHINE, name, NAMESPACE) or {"metadata": {"name": name}},
            cluster={"metadata": {"name": "prod"}},
            terraform_cluster=self.obj,
        )
        evidence = Evidence(obj=obj, now=NOW, owners=owners, state=state, jobs=History(finished=jobs))
        evidence.ledger = storage.load(self.api, evidence.ledger)
        return evidence
