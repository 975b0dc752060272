"""Publishes the cluster module's endpoint, failure domains and `exports` output on the TerraformCluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.cluster import (
    MAX_EXPORTS_BYTES,
    Endpoint,
    TerraformClusterSpec,
    TerraformClusterStatus,
)
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.contract.inputs import valid_endpoint
from captf_controllers.contract.outputs import ClusterOutputs, OutputsResult
from captf_controllers.inputs.build import InputsRequest
from captf_controllers.json_paths import at
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.results import Results
from captf_controllers.reconcile.scope import Adapter, Publication, Scope
from captf_controllers.status.observation import Observation
from captf_controllers.status.transitions import EventSpec
from captf_runtime.objects import Object
from captf_runtime.resources import narrow


class ClusterAdapter(Adapter):
    """The TerraformCluster hooks of the shared reconcile loop."""

    kind = TERRAFORM_CLUSTER
    refresh_after_apply = False
    guards_every_apply = True

    def conditions(self, results: Results) -> Mapping[str, Observation | None]:
        """Return `DeletionBlocked` if no machine or pool blocks a deletion, and `EndpointAvailable`."""
        found = []
        if not results.deleting or results.dependents == ():
            found.append(Observation(types.DELETION_BLOCKED, types.FALSE, reasons.NOT_BLOCKED))
        if (
            results.provisioned
            and results.outputs.mapped is not None
            and results.outputs.mapped.cluster is not None
        ):
            spec, output = narrow(results.spec, TerraformClusterSpec), results.outputs.mapped.cluster.endpoint
            source = results.annotation(keys.ENDPOINT_SOURCE)
            found.append(_endpoint_available(spec, results.owners.cluster or {}, output, source))
        return {condition.type: condition for condition in found}

    def complete_inputs(self, scope: Scope, request: InputsRequest) -> InputsRequest:
        outputs = scope.outputs.mapped
        is_known = outputs is not None and outputs.satisfies_contract
        may_own = scope.provisioned and not is_known and _was_applied_without_endpoint(scope)
        return replace(request, may_own_endpoint=may_own)

    def publication(self, scope: Scope, outputs: OutputsResult, *, new_serial: bool) -> Publication:
        cluster = outputs.cluster
        if cluster is None:
            return Publication()
        applied = outputs.satisfies_contract and scope.state_hash
        result = _endpoint_publication(scope, cluster.endpoint) if applied else Publication()
        status, domains = narrow(scope.status, TerraformClusterStatus), cluster.failure_domains
        if domains is not None and (domains or None) != status.failure_domains:
            result.status["failure_domains"] = domains or None
            listed = ", ".join(domain.name for domain in domains)
            note = (
                f"Failure domains: {listed}" if listed else "The module no longer reports any failure domains"
            )
            if scope.provisioned:
                result.events.append(EventSpec("Normal", reasons.EVENT_FAILURE_DOMAINS_CHANGED, note))
        if cluster.exports_valid:
            result.status["exports"] = None if cluster.exports_too_large else cluster.exports
            first = new_serial and not scope.provisioned
            if cluster.exports_too_large and (status.exports is not None or first):
                result.events.append(_exports_not_published(cluster))
        return result


def _exports_not_published(outputs: ClusterOutputs) -> EventSpec:
    return EventSpec(
        "Warning",
        reasons.EVENT_EXPORTS_NOT_PUBLISHED,
        f"status.exports is not set, because the exports are {outputs.exports_size} bytes and its limit is "
        f"{MAX_EXPORTS_BYTES}. Machines and pools still receive the exports",
    )


def _endpoint_publication(evidence: Evidence, endpoint: Endpoint | None) -> Publication:
    """Return the changes that copy the module's endpoint into the spec, and annotate that it came from the module.

    Both are written again if `kubectl replace` with the original manifest removed them. Without the annotation, the
    endpoint would be passed to the module as a user's input, and the module would remove its own endpoint.
    """
    result, source = Publication(), evidence.annotation(keys.ENDPOINT_SOURCE)
    present = narrow(evidence.spec, TerraformClusterSpec).control_plane_endpoint
    missing = present is None or not present.complete
    if endpoint is None or source == "user":
        return result
    if not source:
        if not _was_applied_without_endpoint(evidence):
            return result
        result.annotations[keys.ENDPOINT_SOURCE] = "module"
    if missing:
        result.spec_fields["controlPlaneEndpoint"] = {"host": endpoint.host, "port": endpoint.port}
        result.spec = msgspec.structs.replace(evidence.spec, control_plane_endpoint=endpoint)
    return result


def _was_applied_without_endpoint(evidence: Evidence) -> bool:
    applied = evidence.ledger.applied
    rendered = applied.tfvars() if applied is not None else None
    return rendered is not None and rendered.get("control_plane_endpoint") is None


def _endpoint_available(
    spec: TerraformClusterSpec, cluster: Object, output: Endpoint | None, source: str | None
) -> Observation:
    """Report whether a cluster has a control plane endpoint, and whether it still matches the module's output."""
    condition = partial(Observation, types.ENDPOINT_AVAILABLE)
    present = spec.control_plane_endpoint
    own = present if present is not None and present.complete else None
    copied = valid_endpoint(at(cluster, "spec", "controlPlaneEndpoint"))
    used = msgspec.convert(copied, Endpoint) if copied is not None else own
    from_module = output or own
    if used is None:
        text = "Waiting for a valid control plane endpoint in the TerraformCluster, the Cluster or the module's outputs"
        return condition(types.FALSE, reasons.WAITING_FOR_ENDPOINT, text)
    if source == "module" and from_module != used:
        text = (
            f"The module now outputs the endpoint {from_module}, but the Cluster still uses {used}. Change the "
            "module to keep the old address, or remove spec.controlPlaneEndpoint from this object and set the "
            "new endpoint on the Cluster"
        )
        return condition(types.FALSE, reasons.ENDPOINT_CHANGED, text)
    return condition(types.TRUE, reasons.ENDPOINT_AVAILABLE)
