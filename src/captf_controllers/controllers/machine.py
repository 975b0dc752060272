"""Publishes the provider ID, addresses and health of a TerraformMachine, and requests remediation of its Machine."""

from __future__ import annotations

from datetime import datetime, timedelta

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.api.machine import TerraformMachineSpec, TerraformMachineStatus
from captf_controllers.observe.node_health import unhealthy_node
from captf_controllers.reconcile.remediation import (
    UNHEALTHY_REASONS,
    annotate_machine,
    remediation_annotations,
)
from captf_controllers.reconcile.results import Results
from captf_controllers.reconcile.scope import Adapter, Scope
from captf_controllers.state.outputs import OutputFacts, OutputsResult, health_observation
from captf_controllers.status.events import Events
from captf_controllers.status.observation import Observation
from captf_runtime.client.errors import Conflict
from captf_runtime.objects import Object, name_of
from captf_runtime.resources import narrow

#: How long a running kubelet may report a problem before its machine is refreshed. Each new Node does so briefly.
_NOT_READY_GRACE = timedelta(seconds=60)


class MachineAdapter(Adapter):
    """The TerraformMachine hooks of the shared reconcile loop."""

    kind = TERRAFORM_MACHINE

    def output_facts(self, results: Results) -> OutputFacts:
        machine = (results.owners.owner or {}).get("spec") or {}
        return OutputFacts(
            provider_id=narrow(results.spec, TerraformMachineSpec).provider_id or "",
            failure_domain=str(machine.get("failureDomain") or ""),
            applied=bool(results.state_hash),
            resources=results.state.managed_resources if results.state is not None else 0,
            provisioned_resources=narrow(results.status, TerraformMachineStatus).provisioned_resources or 0,
        )

    def publish_outputs(self, results: Results, outputs: OutputsResult) -> None:
        machine = outputs.machine
        if machine is None or not results.state_hash:
            return
        counted = narrow(results.status, TerraformMachineStatus).provisioned_resources
        if not counted and outputs.provisions and results.state is not None:
            results.update_status(provisioned_resources=results.state.managed_resources or None)
        if machine.addresses is not None:
            results.update_status(addresses=machine.addresses or None)
        if machine.failure_domain is not None:
            results.update_status(failure_domain=machine.failure_domain or None)
        if machine.interruptible is not None:
            results.update_status(interruptible=machine.interruptible)
        if machine.provider_id and outputs.satisfies_contract and not results.obj["spec"].get("providerID"):
            results.obj["spec"]["providerID"] = machine.provider_id
            results.spec = msgspec.structs.replace(results.spec, provider_id=machine.provider_id)

    def health(self, results: Results, outputs: OutputsResult) -> Observation:
        """Return the machine's health condition from the module's outputs.

        If two consecutive readings of the outputs have no provider ID, the instance is reported as terminated.
        """
        machine = outputs.machine
        if machine is None or machine.provider_id != "":
            return health_observation(outputs.health)
        type_ = types.INFRASTRUCTURE_HEALTHY
        before = results.previous.health
        sampled = results.status.last_refresh not in (None, results.stored_status.last_refresh)
        if before == reasons.INSTANCE_TERMINATED or (before == reasons.PROVIDER_ID_MISSING and sampled):
            message = "The module no longer reports a provider ID, so the instance is considered terminated"
            return Observation(type_, types.FALSE, reasons.INSTANCE_TERMINATED, message)
        message = (
            "The module reports no provider ID. If the next refresh reports none either, the instance is "
            "considered terminated"
        )
        return Observation(type_, types.UNKNOWN, reasons.PROVIDER_ID_MISSING, message)

    def on_health_sample(self, results: Results, health: Observation) -> None:
        if health.reason == reasons.HEALTHY:
            results.update_status(unhealthy_samples=None)
        elif health.reason in UNHEALTHY_REASONS:
            results.update_status(
                unhealthy_samples=(narrow(results.status, TerraformMachineStatus).unhealthy_samples or 0) + 1
            )

    def node_unhealthy_since(self, results: Results) -> datetime | None:
        node = unhealthy_node(results.owners.owner or {}) if results.provisioned else None
        if node is None or results.health == reasons.INSTANCE_TERMINATED:
            return None
        return node.since + _NOT_READY_GRACE if node.kubelet_reports else node.since

    def after_reconcile(self, scope: Scope) -> None:
        """Request or withdraw remediation of the owning Machine, according to the instance's health."""
        machine = scope.owners.owner
        if machine is None:
            return
        try:
            self._remediate(scope, machine)
        except Conflict:
            # The Machine was modified concurrently. Read it from the API server and retry once.
            live = scope.client.get(MACHINE, name_of(machine), scope.namespace)
            self._remediate(scope, live)

    def _remediate(self, scope: Scope, machine: Object) -> None:
        samples = narrow(scope.status, TerraformMachineStatus).unhealthy_samples or 0
        changes = remediation_annotations(machine, scope.config.remediation, scope.health, samples)
        events = Events(scope.env.recorder, scope.obj)
        annotate_machine(scope.client, machine, changes, events, scope.env.metrics)
