"""`captf module init`: write a new module, or a wrapper that adapts an existing module to the contract."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

from captf_controllers.api.kinds import Role
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.contents import MANIFEST_FILE
from captf_controllers.authoring.checking.check import input_type
from captf_controllers.authoring.checking.provider_ids import (
    HOST_NAME_PROVIDER_ID,
    MEMBER_PROVIDER_ID,
    PLACEHOLDER_ID_PREFIX,
)
from captf_controllers.authoring.formatting import format_block, format_file
from captf_controllers.authoring.scaffolding.cloud_init import (
    CLOUD_INIT_FILE,
    cloud_init_file,
    member_cloud_init_file,
)
from captf_controllers.authoring.wrapping.wrapper import Draft, WrapOptions, draft_wrapper
from captf_controllers.contract.inputs import (
    ADDRESSES_INPUT,
    CONTRACT_INPUTS,
    MEMBERS_INPUT,
    OPTIONAL_INPUTS,
    InputVariable,
    contract_inputs,
)
from captf_controllers.contract.variables import RESERVED_PREFIX

_DECLARATION = re.compile(r'^variable "(.+)" \{$', re.MULTILINE)
_PLACEHOLDER = """\
# Replace this placeholder with your resources, and put var.captf_tags on everything that takes tags.
resource "terraform_data" "placeholder" {
  input = var.captf_tags
}
"""
_BOOTSTRAP_PLACEHOLDER = """
# Replace this placeholder too: the instance needs var.bootstrap_data, which is base64-encoded, to join the cluster.
resource "terraform_data" "bootstrap_placeholder" {
  input = sha256(var.bootstrap_data)
}
"""
_NAME_PLACEHOLDER = """
# Replace this placeholder too: the output provider_id needs the host name from this metadata, var.machine_name.
resource "terraform_data" "name_placeholder" {
  input = local.cloud_init_metadata
}
"""
_MEMBER_PLACEHOLDER = """\
# Replace this placeholder with the VM of each member, and put var.captf_tags on everything that takes tags.
# The VM needs var.bootstrap_data, which is base64-encoded, to join the cluster.
# A new image or variable reaches only new members. spec.rolloutStrategy: RollingUpdate replaces the others.
resource "terraform_data" "vm" {
  # Do not use count: the removal of one member would then replace others.
  for_each = var.captf_members

  input            = var.captf_tags
  triggers_replace = sha256(var.bootstrap_data)

  # var.bootstrap_data gets a new token every few minutes. CAPTF leaves running members out of an apply in any case.
  # Ignoring the user data saves a second plan, and keeps the token out of the drift check's report.
  lifecycle {
    ignore_changes = [triggers_replace]
  }
}
"""
_HEALTH = (
    "Report what the cloud knows. try() detects a deleted resource only if it has count or for_each.",
    '{ state = "running", healthy = true }',
)
_ID = PLACEHOLDER_ID_PREFIX + "${var.captf_object.namespace}/${var.captf_object.name}"
# For each output of the contract, a comment and a value with which the object becomes Ready.
_OUTPUTS: Mapping[Role, Mapping[str, tuple[str, str]]] = {
    "cluster": {
        "control_plane_endpoint": (
            "If the module creates a load balancer for the API server, output its host and port instead.",
            "var.control_plane_endpoint",
        ),
        "failure_domains": ('The zones for machines, such as [{ name = "zone-a" }].', "[]"),
        "exports": (
            "Machines and pools receive this as var.captf_cluster_outputs. Mark each secret with sensitive().",
            "{}",
        ),
        "health": _HEALTH,
    },
    "machine": {
        "provider_id": (
            "The Node's spec.providerID. The flavor vms sets this one if the host name is var.machine_name.",
            HOST_NAME_PROVIDER_ID,
        ),
        "addresses": (
            "The addresses of the instance. Add those that it does not get from spec.addressesFromPools.",
            f'[for each in var.{ADDRESSES_INPUT} : {{ type = "InternalIP", address = each.address }}]',
        ),
        "failure_domain": (
            "The zone of the instance. Output null unless the instance gets var.failure_domain.",
            "var.failure_domain",
        ),
        "interruptible": ("Whether this is a spot instance.", "false"),
        "health": _HEALTH,
    },
    "machinepool": {
        "provider_id": ("The ID of the scaling group, if it has one.", "null"),
        "provider_id_list": (
            "Replace the placeholder with the spec.providerID of each member's Node.",
            f'[for index in range(var.replicas) : {_ID}/${{index}}"]',
        ),
        "replicas": (
            "Replace the placeholder with the number of members that exist, not the desired number.",
            "var.replicas",
        ),
        "instances": ('Details of the members, such as [{ provider_id = "...", state = "running" }].', "[]"),
        "health": _HEALTH,
    },
}
# The outputs that differ for a pool whose members have Machines.
_MEMBER_OUTPUTS: Mapping[str, tuple[str, str]] = {
    "provider_id_list": (
        "Replace the placeholder with the spec.providerID of each VM's Node. Keep each output dependent on an\n"
        "# attribute that the provider sets when it creates the VM, such as id. Terraform stores any other value even\n"
        "# if the creation fails, and CAPTF would then publish the provider ID of a VM that does not work.",
        f'[for name, vm in terraform_data.vm : {_ID}/${{name}}" if vm.id != ""]',
    ),
    "replicas": (
        "The number of VMs that exist.",
        'length([for vm in terraform_data.vm : vm if vm.id != ""])',
    ),
    "instances": (
        f"One entry for each VM that exists. The attribute member is its key in var.{MEMBERS_INPUT}.",
        f'[for name, vm in terraform_data.vm : {{ member = name, provider_id = {_ID}/${{name}}" }} if vm.id != ""]',
    ),
}
_NO_FAILURE_DOMAIN = (
    "The zone of the instance. Output var.failure_domain once the instance gets it.",
    "null",
)
_WRAPPED_MEMBERS = "terraform_data.members.output"


def init_module(
    directory: Path, role: Role, wrap: WrapOptions | None, *, pool_machines: bool | None = None
) -> list[str]:
    """Write a module to a new or empty directory, and return the lines that report the result.

    Args:
        pool_machines: Whether to write a pool module for `spec.machinePoolMachines`. By default, every pool module is
            one, unless it wraps a module that gets the size of the pool.

    Raises:
        AuthoringError: The directory is not empty, or the wrapped module cannot be read.
    """
    if any(directory.glob("[!.]*")) or os.path.lexists(directory / MANIFEST_FILE):
        raise AuthoringError(
            f"{directory} is not empty. Specify a new directory, or delete this one if you have not edited it."
        )
    if pool_machines and role != "machinepool":
        raise AuthoringError("--pool-machines needs --role machinepool.")
    if wrap is not None:
        draft = draft_wrapper(directory, role, _inputs(role), wrap, per_member=pool_machines)
    elif role == "machinepool" and pool_machines is not False:
        draft = Draft({"main.tf": _MEMBER_PLACEHOLDER}, has_members=True)
    else:
        main = _PLACEHOLDER + (_BOOTSTRAP_PLACEHOLDER if "bootstrap_data" in CONTRACT_INPUTS[role] else "")
        main += _NAME_PLACEHOLDER if role == "machine" else ""
        draft = Draft({"main.tf": main})
    if draft.has_members:
        draft.notes.append("Each TerraformMachinePool with this module needs spec.machinePoolMachines: true.")
    if draft.has_members and wrap is not None:
        draft.files[CLOUD_INIT_FILE] = member_cloud_init_file()
        draft.notes.append(
            "  It calls the wrapped module once for each member. For a scaling group, use --no-pool-machines."
        )
    if role == "machine":
        draft.files[CLOUD_INIT_FILE] = cloud_init_file(
            _DECLARATION.findall(draft.files.get("variables.tf", ""))
        )
    draft.files["contract.tf"] = _contract(role, pool_machines=draft.has_members)
    draft.files["outputs.tf"] = _outputs(role, draft, is_wrapper=wrap is not None)
    _write(directory, draft)
    created = sorted([*draft.files, *map(str, draft.links)])
    lines = [f"Created {directory / name}" for name in created] + draft.notes
    if wrap is not None:
        lines.append(
            f"To change what a variable receives, edit the module call in {directory / 'main.tf'}.\n"
            f"  Or delete {directory}, and run init again with --connect or --no-connect."
        )
        if not draft.has_members:
            lines.append(
                "To keep existing resources, import their state with: captf state push --to-module module.this"
            )
    return lines


def _write(directory: Path, draft: Draft) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    if MANIFEST_FILE in draft.files:  # It may contain secrets.
        (directory / MANIFEST_FILE).touch(0o600)
        for name in (".gitignore", ".dockerignore"):
            with (directory / name).open("a") as ignored:
                ignored.write(f"\n{MANIFEST_FILE}\n")
    for name, text in draft.files.items():
        (directory / name).write_text(text, "utf-8")
    for path, target in draft.links.items():
        link = directory / path
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(os.path.relpath(target, link.parent.resolve()), target.is_dir())


def _inputs(role: Role, *requested: str) -> Mapping[str, InputVariable]:
    """Return the inputs of a new module. An optional input is included if it has a default or is requested."""
    with_default = (name for name, variable in OPTIONAL_INPUTS[role].items() if variable.default)
    return contract_inputs(role, {*requested, *with_default})


def _contract(role: Role, *, pool_machines: bool) -> str:
    blocks = []
    for name, variable in (_inputs(role, MEMBERS_INPUT) if pool_machines else _inputs(role)).items():
        arguments = {"type": input_type(role, name).replace("=", " = ").replace("{", "{ ").replace("}", " }")}
        arguments |= {"default": "null"} if variable.nullable else {}
        arguments |= {"sensitive": "true"} if variable.sensitive else {}
        arguments |= {"default": variable.default} if variable.default else {}
        comment = f"# Passed only if spec.{variable.spec_field} is set.\n" if variable.spec_field else ""
        blocks.append(comment + format_block(f'variable "{name}"', arguments))
    return format_file(f"The inputs that CAPTF passes to a {role} module.", blocks)


def _wrapped_member_outputs(*, has_failure_domain: bool) -> Mapping[str, tuple[str, str]]:
    attributes = {"member": "name", "provider_id": MEMBER_PROVIDER_ID}
    attributes["kubernetes_version"] = "member.kubernetes_version"
    attributes |= {"failure_domain": "member.failure_domain"} if has_failure_domain else {}
    instance = ", ".join(f"{name} = {value}" for name, value in attributes.items())
    return {
        "provider_id_list": (
            "The spec.providerID of each Node. Its host name must be the member's name, and its kubelet needs the\n"
            "# argument provider-id: captf://{{ v1.local_hostname }}, as in the flavor vms.",
            f"[for name in keys({_WRAPPED_MEMBERS}) : {MEMBER_PROVIDER_ID}]",
        ),
        "replicas": ("The number of members that were created.", f"length({_WRAPPED_MEMBERS})"),
        "instances": (
            "One entry for each member that was created. A MachineHealthCheck replaces one whose VM is lost.",
            f"[for name, member in {_WRAPPED_MEMBERS} : {{ {instance} }}]",
        ),
    }


def _contract_outputs(role: Role, draft: Draft, *, is_wrapper: bool) -> Mapping[str, tuple[str, str]]:
    """Return the comment and the value of each output that the role requires."""
    outputs = dict(_OUTPUTS[role])
    if draft.has_members and is_wrapper:
        outputs |= _wrapped_member_outputs(has_failure_domain=draft.has_failure_domain)
    elif draft.has_members:
        outputs |= _MEMBER_OUTPUTS
    elif not draft.has_failure_domain:
        outputs["failure_domain"] = _NO_FAILURE_DOMAIN
    return outputs


def _outputs(role: Role, draft: Draft, *, is_wrapper: bool) -> str:
    passed = {
        name: block
        for name, block in draft.outputs.items()
        if not name.startswith(RESERVED_PREFIX) and not block.is_true("ephemeral")
    }
    blocks = []
    call = "module.this[name]" if draft.has_members else "module.this"
    for name, (comment, value) in _contract_outputs(role, draft, is_wrapper=is_wrapper).items():
        if passed.pop(name, None):
            comment += f" The wrapped module has {call}.{name}."
        blocks.append(f"# {comment}\n" + format_block(f'output "{name}"', {"value": value}))
    for name, block in passed.items():
        sensitive = {"sensitive": "true"} if block.is_true("sensitive") else {}
        value = f"{call}.{name}"
        if draft.has_members:
            value = f"{{ for name, member in module.this : name => member.{name} }}"
        blocks.append(format_block(f'output "{name}"', {"value": value, **sensitive}))
    others = " spec.outputs can copy the other outputs to a Secret or ConfigMap." if passed else ""
    return format_file(f"The outputs that CAPTF reads from every {role} module.{others}", blocks)
