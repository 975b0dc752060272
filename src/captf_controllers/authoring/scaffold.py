"""`captf module init`: write a new module, or a wrapper that adapts an existing module to the contract."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.api.kinds import Role
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.check import input_type
from captf_controllers.authoring.constraints import parse_type, user_variables
from captf_controllers.authoring.provider_ids import HOST_NAME_PROVIDER_ID, PLACEHOLDER_ID_PREFIX
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.source import Module, read_module, read_utf8
from captf_controllers.authoring.syntax import Node
from captf_controllers.authoring.vendoring import installed_modules
from captf_controllers.inputs.contract import (
    ADDRESSES_INPUT,
    CONTRACT_INPUTS,
    MEMBERS_INPUT,
    OPTIONAL_INPUTS,
    InputVariable,
    contract_inputs,
)
from captf_controllers.inputs.variables import RESERVED_PREFIX

_LINK = "wrapped"
_COPIED_ARGUMENTS = ("description", "type", "default", "sensitive", "nullable", "ephemeral")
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
# Replace this placeholder too: the output provider_id needs var.machine_name as the host name of the instance.
resource "terraform_data" "name_placeholder" {
  input = var.machine_name
}
"""
# Azure and OpenStack forbid a slash in the name of a tag, and Google Cloud and OCI also forbid a dot.
_PORTABLE_TAGS = '{ for name, value in var.captf_tags : replace(name, "/[./]/", "_") => value }'
_HEALTH = ("Report what the cloud knows about the infrastructure.", '{ state = "running", healthy = true }')
_ID = PLACEHOLDER_ID_PREFIX + "${var.captf_object.namespace}/${var.captf_object.name}"
# For each output of the contract, a comment and a value with which the object becomes Ready.
_OUTPUTS: Mapping[Role, Mapping[str, tuple[str, str]]] = {
    "cluster": {
        "control_plane_endpoint": (
            "Replace the placeholder with the host and port of the API server's load balancer.",
            'coalesce(var.control_plane_endpoint, { host = "${var.captf_cluster.name}.invalid", port = 6443 })',
        ),
        "failure_domains": ('The zones for machines, such as [{ name = "zone-a" }].', "[]"),
        "exports": (
            "Machine and pool modules receive this as var.captf_cluster_outputs. Export no secrets.",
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
        "failure_domain": ("The zone of the instance.", "var.failure_domain"),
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
        "Replace the placeholder with the spec.providerID of each member's Node.",
        f'[for name in keys(var.{MEMBERS_INPUT}) : {_ID}/${{name}}"]',
    ),
    "instances": (
        f"One entry for each instance that exists. Create the instances with for_each = var.{MEMBERS_INPUT}.",
        f'[for name in keys(var.{MEMBERS_INPUT}) : {{ member = name, provider_id = {_ID}/${{name}}" }}]',
    ),
}


def init_module(
    directory: Path,
    role: Role,
    wrap: str | None,
    version: str | None,
    runtime: str | None,
    *,
    pool_machines: bool = False,
) -> list[Path]:
    """Write a module to a new or empty directory, and return the created paths.

    Args:
        wrap: The module to wrap: a local directory, or any source that the runtime can download.
        version: The version constraint for a module from a registry.
        pool_machines: Whether to write a pool module for `spec.machinePoolMachines`.

    Raises:
        AuthoringError: The directory is not empty, or the wrapped module cannot be read.
    """
    if any(directory.glob("[!.]*")):
        raise AuthoringError(f"{directory} is not empty. Specify a new directory.")
    if pool_machines and (role != "machinepool" or wrap is not None):
        raise AuthoringError("--pool-machines needs --role machinepool and cannot be combined with --wrap.")
    link = None
    if wrap is None:
        main = _PLACEHOLDER + (_BOOTSTRAP_PLACEHOLDER if "bootstrap_data" in CONTRACT_INPUTS[role] else "")
        main += _NAME_PLACEHOLDER if role == "machine" else ""
        files = {"main.tf": main, "outputs.tf": _outputs(role, None, pool_machines=pool_machines)}
    elif os.path.isdir(wrap):
        if version:
            raise AuthoringError("--version applies only to a module from a registry.")
        if directory.resolve().is_relative_to(Path(wrap).resolve()):
            raise AuthoringError(f"{directory} is inside {wrap}. Specify a directory next to it.")
        # An image contains only the module's directory, and the build follows symbolic links.
        link = os.path.relpath(Path(wrap).resolve(), directory.resolve())
        files = _wrapper(role, read_module(Path(wrap)), {"source": f'"./{_LINK}"'})
    else:
        files = _remote_wrapper(
            role, wrap, version, Runtime.find(runtime) if runtime else Runtime.installed()
        )
    directory.mkdir(parents=True, exist_ok=True)
    files["contract.tf"] = _contract(role, pool_machines=pool_machines)
    for name, text in files.items():
        (directory / name).write_text(text, "utf-8")
    if link:
        (directory / _LINK).symlink_to(link, target_is_directory=True)
    return sorted(directory.glob("[!.]*"))


def _remote_wrapper(role: Role, source: str, version: str | None, runtime: Runtime | None) -> dict[str, str]:
    if source.startswith((".", "/")):
        raise AuthoringError(f"--wrap: the directory {source} does not exist.")
    if runtime is None:
        raise AuthoringError(
            "Install terraform or tofu to download the module, or specify one with --runtime."
        )
    with TemporaryDirectory() as name:
        scratch = Path(name)
        call = {"source": _quoted(source)} | ({"version": _quoted(version)} if version else {})
        (scratch / "main.tf").write_text(_block('module "this"', call), "utf-8")
        runtime.run(scratch, scratch / "data", "get")
        installed = installed_modules(scratch, scratch / "data")[0]
        if installed.version:  # The variables are copied from this version, so later builds must use it too.
            call["version"] = _quoted(installed.version)
        return _wrapper(role, read_module(installed.directory, tofu=runtime.is_tofu), call)


def _wrapper(role: Role, wrapped: Module, call: Mapping[str, str]) -> dict[str, str]:
    """Return the files that call a module and pass its variables and outputs through."""
    for place in wrapped.unparsed:
        in_file = {name.decode() for name in re.findall(rb'(?m)^variable +"([\w-]+)"', read_utf8(place.file))}
        if missing := in_file - wrapped.variables.keys():
            raise AuthoringError(
                f"{place}: captf cannot parse these variables, so it cannot copy them: "
                f"{', '.join(sorted(missing))}. Fix or simplify their syntax."
            )
    own = user_variables(wrapped, role)
    arguments = {
        name: _argument(role, name, block)
        for name, block in wrapped.variables.items()
        if name in own or name in _inputs(role)
    }
    if "tags" in own and (declared := own["tags"].get("type")) and parse_type(declared).kind == "map":
        arguments["tags"] = f"merge(var.tags, {_PORTABLE_TAGS})"
    variables = (
        _block(
            f'variable "{name}"',
            {key: _code(value) for key in _COPIED_ARGUMENTS if (value := block.get(key))},
        )
        for name, block in own.items()
    )
    return {
        "main.tf": _block('module "this"', call, arguments),
        "variables.tf": _file(
            "The variables of the wrapped module. Users set them in spec.variables.", variables
        ),
        "outputs.tf": _outputs(role, wrapped),
    }


def _argument(role: Role, name: str, variable: Node) -> str:
    """Return the expression for a variable of the wrapped module: the wrapper's variable or input of the same name.

    Passing null does not select a variable's default, so a contract input that may be null falls back to it explicitly.
    """
    contract, default = CONTRACT_INPUTS[role].get(name), variable.get("default")
    if contract and contract.nullable and default and default.kind != "null":
        return f"var.{name} != null ? var.{name} : {_code(default)}"
    return f"var.{name}"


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
        blocks.append(comment + _block(f'variable "{name}"', arguments))
    return _file(f"The inputs that CAPTF passes to a {role} module.", blocks)


def _outputs(role: Role, wrapped: Module | None, *, pool_machines: bool = False) -> str:
    passed = {
        name: block
        for name, block in (wrapped.outputs if wrapped else {}).items()
        if not name.startswith(RESERVED_PREFIX) and not block.is_true("ephemeral")
    }
    blocks = []
    for name, (comment, value) in {**_OUTPUTS[role], **(_MEMBER_OUTPUTS if pool_machines else {})}.items():
        if passed.pop(name, None):
            comment += f" The wrapped module has module.this.{name}."
        blocks.append(f"# {comment}\n" + _block(f'output "{name}"', {"value": value}))
    for name, block in passed.items():
        sensitive = {"sensitive": "true"} if block.is_true("sensitive") else {}
        blocks.append(_block(f'output "{name}"', {"value": f"module.this.{name}", **sensitive}))
    others = " spec.outputs can copy the other outputs to a Secret or ConfigMap." if passed else ""
    return _file(f"The outputs that CAPTF reads from every {role} module.{others}", blocks)


def _code(value: Node) -> str:
    """Return the source text of a variable's argument in the native syntax."""
    try:
        text = read_utf8(value.place.file)[value.span[1] : value.span[2]].decode().replace("\r\n", "\n")
    except UnicodeDecodeError:
        raise AuthoringError(f"{value.place}: The file is not valid UTF-8. Save it as UTF-8.") from None
    if value.place.file.suffix != ".json":
        return text
    # In the JSON syntax, a type is a string, and the strings in the other arguments are not templates.
    return str(json.loads(text)) if value.name == "type" else _quoted(json.loads(text))


def _quoted(value: object) -> str:
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")


def _block(header: str, *groups: Mapping[str, str]) -> str:
    """Format a block. The arguments of each group are aligned, and a blank line separates the groups."""
    paragraphs = []
    for group in filter(None, groups):
        width = max(map(len, group))
        paragraphs.append("".join(f"  {name:<{width}} = {value}\n" for name, value in group.items()))
    return f"{header} {{\n" + "\n".join(paragraphs) + "}\n"


def _file(comment: str, blocks: Iterable[str]) -> str:
    return "\n".join([f"# {comment}\n", *blocks])
