"""Generate the page of a module's inputs and outputs. The contract defines them, and this file describes them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from captf_controllers.api.hashes import CONTRACT
from captf_controllers.api.kinds import Role
from captf_controllers.contract.inputs import (
    CONTRACT_INPUTS,
    CONTRACT_OUTPUTS,
    DESIRED_REPLICAS_OUTPUT,
    OPTIONAL_INPUTS,
    InputVariable,
)
from captf_controllers.contract.outputs import ADDRESS_ORDER, HEALTH_STATES
from hack.reference.markdown import code, described, table

_INTRODUCTION: Final = f"""\
# Inputs and outputs of a module

These are the inputs and outputs of version `{CONTRACT}` of the [module contract](../module-contract.md). The line
below a description gives the type. Some outputs have [limits](limits.md#outputs-of-a-module).
"""
_ADDRESS_TYPES: Final = ", ".join(map(code, ADDRESS_ORDER))
_STATES: Final = ", ".join(map(code, HEALTH_STATES))

#: The description of each input. A key `ROLE.NAME` takes precedence over `NAME`.
_INPUTS: Final = {
    "captf_contract": f"`{CONTRACT}`",
    "captf_cluster": "The `name` and `namespace` of the owning Cluster.",
    "captf_object": "The `kind`, `name` and `namespace` of the TerraformCluster, TerraformMachine or "
    "TerraformMachinePool.",
    "captf_tags": "Tags with the prefix `captf.io/`: `cluster`, `namespace`, `kind`, `name`, `managed-by`, `template`.",
    "control_plane_endpoint": "An endpoint that the user or a control plane provider supplies. If it is null, the "
    "module may create one.",
    "cluster.kubernetes_version": "The version in the Cluster's topology.",
    "control_plane_initialized": "Whether the control plane has been initialized. It never returns to false.",
    "cluster_network": "The Cluster's network. `service_domain` and `api_server_port` may be null.",
    "captf_cluster_outputs": "The `exports` of the cluster module.",
    "machine_name": "The name of the Machine.",
    "machine.bootstrap_data": "The bootstrap data, always base64-encoded.",
    "bootstrap_format": "`cloud-config` or `ignition`.",
    "failure_domain": "The requested failure domain.",
    "machine.kubernetes_version": "The Machine's version.",
    "control_plane": "Whether this is a control plane machine.",
    "captf_addresses": "The machine's addresses from IP pools.",
    "machinepool_name": "The name of the MachinePool.",
    "replicas": "The desired number of members. With autoscaling, put the group's desired capacity in "
    "`ignore_changes`.",
    "machinepool.bootstrap_data": "Base64-encoded. It changes every few minutes, so it must not force the replacement "
    "of a scaling group or shared VM.",
    "failure_domains": "The requested failure domains. The list may be empty.",
    "cluster_failure_domains": "The failure domains that the cluster module reports.",
    "machinepool.kubernetes_version": "The MachinePool's version. A change should roll the members.",
    "node_labels": "Labels for the nodes.",
    "autoscaling": "The size annotations of the MachinePool.",
    "captf_members": "The members that must exist, by the names of their Machines.",
}
#: The description and the type of each output, with keys as in `_INPUTS`.
_OUTPUTS: Final = {
    "control_plane_endpoint": (
        "Becomes `spec.controlPlaneEndpoint`, once.",
        "`object({host=string, port=number})`; may be null",
    ),
    "failure_domains": (
        "Becomes `status.failureDomains`.",
        "list of `name`, and optionally `control_plane` (default true) and `attributes` (strings); may be null",
    ),
    "exports": (
        "Becomes `captf_cluster_outputs` of machines and pools, and `status.exports`, in which sensitive members "
        "are hidden.",
        "`any`; may be null",
    ),
    "machine.provider_id": (
        "Becomes `spec.providerID`, once. It must not change.",
        "`string` of at most 512 characters; null until it is known",
    ),
    "addresses": (
        "Becomes `status.addresses`, grouped by type. List each type's primary address first.",
        f"list of `address` and `type` ({_ADDRESS_TYPES})",
    ),
    "failure_domain": (
        "Becomes `status.failureDomain`: the zone that the VM really gets. It must equal an input that is not null.",
        "`string`; may be null",
    ),
    "interruptible": ("Becomes `status.interruptible`.", "`bool`; may be null"),
    "machinepool.provider_id": ("Becomes `spec.providerID`: the ID of the group.", "`string`; may be null"),
    "provider_id_list": (
        "Becomes `spec.providerIDList`: every member that is not terminated.",
        "`list(string)`",
    ),
    "replicas": (
        "Becomes `status.replicas`: the number of members that exist, not the desired number.",
        "`number`",
    ),
    "instances": (
        "Becomes `status.instances`.",
        "list of `provider_id`, and optionally `member`, `instance_id`, `addresses`, `failure_domain`, "
        "`kubernetes_version`, `state`",
    ),
    DESIRED_REPLICAS_OUTPUT: (
        "The desired capacity of a group that autoscales. Becomes `status.desiredReplicas`, the MachinePool's "
        "`spec.replicas`, and the next input `replicas`.",
        "`number`; optional",
    ),
    "health": (
        "Becomes the condition `InfrastructureHealthy`.",
        f"object of `state` ({_STATES}), `healthy`, and optionally `message` and `reasons`",
    ),
}


def _input_table(role: Role, inputs: Mapping[str, InputVariable]) -> str:
    rows = []
    for name, variable in inputs.items():
        facts = (
            code(variable.type),
            "sensitive" if variable.sensitive else "",
            "may be null" if variable.nullable else "",
            f"only with `spec.{variable.spec_field}`" if variable.spec_field else "",
        )
        rows.append([code(name), described(_INPUTS.get(f"{role}.{name}") or _INPUTS[name], facts)])
    return table(["Input", "Description"], rows)


def _output_table(role: Role) -> str:
    optional = [DESIRED_REPLICAS_OUTPUT] if role == "machinepool" else []
    rows = []
    for name in (*CONTRACT_OUTPUTS[role], *optional):
        description, shape = _OUTPUTS.get(f"{role}.{name}") or _OUTPUTS[name]
        rows.append([code(name), described(description, [shape])])
    return table(["Output", "Description"], rows)


def page() -> str:
    """Return the page. The inputs of every role appear once."""
    common = {
        name: variable
        for name, variable in CONTRACT_INPUTS["cluster"].items()
        if name.startswith("captf_") and all(name in inputs for inputs in CONTRACT_INPUTS.values())
    }
    parts = [_INTRODUCTION, "## Inputs of every role\n", _input_table("cluster", common)]
    for role, inputs in CONTRACT_INPUTS.items():
        own = {name: variable for name, variable in inputs.items() if name not in common}
        parts += [f"## `{role}`\n", _input_table(role, {**own, **OPTIONAL_INPUTS[role]}), _output_table(role)]
    return "\n".join(parts)
