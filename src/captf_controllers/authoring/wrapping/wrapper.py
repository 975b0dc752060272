"""The files of a wrapper that depend on the wrapped configuration."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import indent

from captf_controllers.api.kinds import Role
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.contents import MANIFEST_FILE
from captf_controllers.authoring.checking.failure_domain import uses_failure_domain
from captf_controllers.authoring.checking.lock_file import LOCK_FILE, locked_versions
from captf_controllers.authoring.checking.provider_secrets import provider_secrets
from captf_controllers.authoring.formatting import format_block, format_file, quoted, source_text
from captf_controllers.authoring.reading.call_tree import call_tree
from captf_controllers.authoring.reading.source import Module, read_utf8
from captf_controllers.authoring.reading.syntax import Node
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.wrapping.configuration import Configuration, open_configuration
from captf_controllers.authoring.wrapping.connections import MEMBER_VALUES, Choices, connect, takes_pool_size
from captf_controllers.authoring.wrapping.differences import differences
from captf_controllers.authoring.wrapping.edits import needed_edits, wrapper_scopes
from captf_controllers.authoring.wrapping.values import automatic_files, load_values, manifest, secret_names
from captf_controllers.contract.inputs import MEMBERS_INPUT, InputVariable
from captf_controllers.runner.terraform.working_files import MARKER_FILE
from captf_runtime.objects import Object

_COPIED_ARGUMENTS = ("description", "type", "default", "sensitive", "nullable", "ephemeral")
_CREATED_MEMBERS = f"""
# The outputs list the members from this resource, which changes only after their creation has succeeded. Terraform
# stores any other value even after a failure, and CAPTF would then publish the provider ID of a VM that does not work.
resource "terraform_data" "members" {{
  input      = var.{MEMBERS_INPUT}
  depends_on = [module.this]
}}
"""


@dataclass(frozen=True, kw_only=True)
class WrapOptions:
    """The options of `captf module init --wrap`."""

    source: str
    version: str | None
    runtime: str | None
    connected: Mapping[str, str]
    declined: Collection[str]
    variable_files: Sequence[Path]


@dataclass
class Draft:
    """A module that has not been written yet.

    Attributes:
        files: The text of each file.
        links: The target of each symbolic link.
        outputs: The output blocks of the wrapped module.
        notes: The lines to show to the user.
        has_members: Whether it is a pool whose members have Machines.
        has_failure_domain: Whether its VMs get the failure domain that Cluster API requests.
    """

    files: dict[str, str] = field(default_factory=dict)
    links: dict[Path, Path] = field(default_factory=dict)
    outputs: Mapping[str, Node] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    has_members: bool = False
    has_failure_domain: bool = True


def draft_wrapper(
    directory: Path,
    role: Role,
    inputs: Mapping[str, InputVariable],
    options: WrapOptions,
    *,
    per_member: bool | None,
) -> Draft:
    """Return the wrapper that belongs in `directory`, without its contract inputs and outputs.

    The configuration and its sibling modules and files are linked at `wrapped`. Its lock file is linked too, or copied
    from a remote source. If it has paths relative to the working directory, the wrapper gets a `captf-workdir`.

    Args:
        per_member: Whether a pool calls the module once for each member. By default it does, unless the module gets
            the size of the pool.

    Raises:
        AuthoringError: The configuration or its variable files cannot be read, or an option is invalid.
    """
    chosen = Runtime.find(options.runtime) if options.runtime else None
    runtime = chosen.local if chosen else Runtime.installed()
    tofu = chosen is None or chosen.is_tofu
    with open_configuration(options.source, options.version, runtime, tofu=tofu) as configuration:
        module = configuration.modules[0]
        _require_wrappable(configuration, directory)
        values, notes = _values(configuration, options, runtime)
        of_providers = [name for name in provider_secrets(call_tree(configuration.modules)) if name in values]
        secret = secret_names(module, values) | set(of_providers)
        if per_member is None:
            is_group = takes_pool_size(module, options.connected, [*options.declined, *values])
            per_member = role == "machinepool" and not is_group
        choices = Choices(
            connected=options.connected,
            declined=options.declined,
            assigned=values,
            secret=secret,
            per_member=per_member,
        )
        connections = connect(configuration.modules, role, inputs, choices)
        names = connections.exposed
        call = {name: quoted(value) for name, value in configuration.call.items()}
        call |= {"for_each": f"var.{MEMBERS_INPUT}"} if per_member else {}
        main = format_block('module "this"', call, _passed_providers(module), connections.arguments)
        files = {
            "main.tf": main + (_CREATED_MEMBERS if per_member else ""),
            "variables.tf": _variables(module, names, values),
        }
        draft = Draft(files, dict(configuration.links), module.outputs, connections.notes + notes, per_member)
        if providers := _providers(configuration.modules):
            files["providers.tf"] = providers
        renamed = {names[name]: value for name, value in values.items()}
        # The wrapper passes the wrapped module's outputs on.
        outputs = "".join(f'output "{name}" {{}}\n' for name in module.outputs)
        scopes = wrapper_scopes(directory, {**files, "outputs.tf": outputs}, renamed, configuration)
        if per_member or role == "machine":
            source = MEMBER_VALUES["failure_domain"] if per_member else "var.failure_domain"
            # All values of a member have one origin, so the call itself shows whether it passes the zone.
            draft.has_failure_domain = source in main if per_member else uses_failure_domain(scopes)
            if not draft.has_failure_domain:
                draft.notes.append(
                    "The VM does not get the requested failure_domain, so the outputs report none.\n"
                    f"  If your machines have failure domains, add --connect 'VARIABLE={source}'."
                )
        if values:
            files[MANIFEST_FILE] = manifest(
                directory, renamed, {names[name] for name in secret}, [names[name] for name in of_providers]
            )
            draft.notes.append(
                f"Saved the values of these variables, which each object must now set: {', '.join(renamed)}\n"
                f"  They are not in the image. Follow the comment in {directory / MANIFEST_FILE}."
            )
            if plain := [names[name] for name in values if name not in secret]:
                draft.notes.append(
                    f"  These are in its ConfigMap, and must not be secrets: {', '.join(plain)}"
                )
        if configuration.location:
            files[MARKER_FILE] = f"{configuration.location.as_posix()}\n"
            draft.notes += differences(configuration, values, options.variable_files)
            if locked_versions(module.directory) and not os.path.lexists(directory / LOCK_FILE):
                if configuration.links:  # With a link, later upgrades reach the image.
                    draft.links[Path(LOCK_FILE)] = module.directory / LOCK_FILE
                else:
                    files[LOCK_FILE] = read_utf8(module.directory / LOCK_FILE).decode(errors="replace")
        draft.notes += needed_edits(scopes, configuration, role, tofu=chosen.is_tofu if chosen else None)
        return draft


def _require_wrappable(configuration: Configuration, directory: Path) -> None:
    for target in configuration.links.values():
        if directory.resolve().is_relative_to(target.resolve()):
            raise AuthoringError(
                f"{directory} is inside {os.path.relpath(target)}. Specify a directory next to it."
            )
    module = configuration.modules[0]
    for place in module.unparsed:
        in_file = {name.decode() for name in re.findall(rb'(?m)^variable +"([\w-]+)"', read_utf8(place.file))}
        if missing := in_file - module.variables.keys():
            raise AuthoringError(
                f"{place}: captf cannot parse these variables, so it cannot copy them: "
                f"{', '.join(sorted(missing))}. Fix or simplify their syntax."
            )


def _values(
    configuration: Configuration, options: WrapOptions, runtime: Runtime | None
) -> tuple[Object, list[str]]:
    """Return the values of the variables that are not connected, and notes about values that were not read."""
    module = configuration.modules[0]
    is_root = configuration.location is not None
    automatic = automatic_files(module.directory) if is_root else []
    named = options.variable_files
    if runtime is None and named:
        raise AuthoringError("Install terraform or tofu to read --var-file, or specify one with --runtime.")
    if runtime is None:
        return {}, [
            "Did not read variable files or TF_VAR_*. To keep their values, install terraform or tofu first."
        ]
    values, notes = load_values(module, os.environ if is_root else {}, automatic, named, runtime)
    others = {*module.directory.glob("*.tfvars*"), *module.directory.glob("*/*.tfvars*")} - set(automatic)
    unread = sorted(
        str(file.relative_to(module.directory)) for file in others if file.suffix in (".tfvars", ".json")
    )
    if unread and is_root and not named:
        notes.append(
            f"Did not read {', '.join(unread)}. If you apply with -var-file, specify it with --var-file."
        )
    return {name: value for name, value in values.items() if name not in options.connected}, notes


def _variables(module: Module, names: Mapping[str, str], values: Object) -> str:
    blocks = []
    for name, exposed in names.items():
        block = module.variables[name]
        arguments = {key: source_text(value) for key in _COPIED_ARGUMENTS if (value := block.get(key))}
        if name in values:
            # If the user forgets to pass the value, the default must not change the infrastructure. Terraform still
            # replaces a null with the wrapped module's default if that variable is not nullable.
            arguments.pop("default", None)
            arguments.pop("nullable", None)
            if values[name] is None:  # `spec.variables` cannot pass a null.
                arguments["default"] = "null"
        blocks.append(format_block(f'variable "{exposed}"', arguments))
    return format_file("The variables of the wrapped module. Users set them in spec.variables.", blocks)


def _aliases(module: Module) -> list[str]:
    """Return the aliased provider configurations that a module expects from its caller, such as `aws.east`."""
    lists = module.files.find("terraform", "required_providers", "*", "configuration_aliases")
    own = {
        f"{block.name}.{alias.text}"
        for block in module.files.find("provider", "*")
        for alias in block.find("alias")
    }
    return sorted({alias.text for each in lists for alias in each.parts} - own)


def _passed_providers(module: Module) -> dict[str, str]:
    pairs = ", ".join(f"{alias} = {alias}" for alias in _aliases(module))
    return {"providers": f"{{ {pairs} }}"} if pairs else {}


def _providers(modules: Sequence[Module]) -> str:
    """Declare the provider sources. Otherwise a `provider` block in the wrapper would mean one of `hashicorp/`."""
    sources: dict[str, str] = {}
    for module in modules:
        entries = module.files.find("terraform", "required_providers", "*")
        declared = {entry.name: source.text for entry in entries if (source := entry.get("source"))}
        known = {source.lower() for source in sources.values()}
        sources = {name: source for name, source in declared.items() if source.lower() not in known} | sources
    blocks = []
    if sources:
        arguments = {name: f"{{ source = {quoted(source)} }}" for name, source in sorted(sources.items())}
        blocks.append(f"terraform {{\n{indent(format_block('required_providers', arguments), '  ')}}}\n")
    for name, _, alias in (each.partition(".") for each in _aliases(modules[0])):
        blocks.append(format_block(f'provider "{name}"', {"alias": quoted(alias)}))
    comment = "Add provider blocks here. A provider block in the wrapped module takes precedence."
    return format_file(comment, blocks) if blocks else ""
