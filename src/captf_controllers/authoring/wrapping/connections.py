"""Deciding which variables of a wrapped module receive CAPTF's inputs, and which are left to users."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from captf_controllers.api.kinds import Role
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.checking.check import accepts_input
from captf_controllers.authoring.checking.kubernetes_version import VERSION_INPUT, converted_version
from captf_controllers.authoring.formatting import source_text
from captf_controllers.authoring.reading.constraints import parse_type
from captf_controllers.authoring.reading.source import Module, references
from captf_controllers.authoring.reading.syntax import Node, parse_native
from captf_controllers.authoring.wrapping.tags import why_no_tags_can_be_added
from captf_controllers.contract.inputs import CONTRACT_INPUTS, InputVariable
from captf_controllers.contract.variables import variable_name_problem

# Azure and OpenStack forbid a slash in the name of a tag, and Google Cloud and OCI also forbid a dot.
_PORTABLE_TAGS = '{ for name, value in var.captf_tags : replace(name, "/[./]/", "_") => value }'
#: The inputs of a machine that a pool has for each member, and their expressions in the call for that member.
MEMBER_VALUES = {
    "machine_name": "each.key",
    "failure_domain": "each.value.failure_domain",
    "kubernetes_version": "each.value.kubernetes_version",
}
# The inputs with which a module creates a whole pool.
_SIZE_INPUTS = frozenset({"replicas", "autoscaling", "captf_members"})


@dataclass(frozen=True, kw_only=True)
class Choices:
    """What the user has specified about the wrapped module's variables.

    Attributes:
        connected: The expression for each variable of `--connect`.
        declined: The variables of `--no-connect`.
        assigned: The variables that have a value in a variable file or the environment.
        secret: Those of them whose value is passed in a Secret.
        per_member: Whether the wrapper is a pool that calls the module once for each member.
    """

    connected: Mapping[str, str]
    declined: Collection[str]
    assigned: Collection[str]
    secret: Collection[str]
    per_member: bool


@dataclass
class Connections:
    """How the wrapper sets the variables of the wrapped module.

    Attributes:
        arguments: The expression for each variable.
        exposed: For each variable that users set, its name in the wrapper.
        notes: The lines that report each connection and each renamed variable.
    """

    arguments: dict[str, str] = field(default_factory=dict)
    exposed: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)


def takes_pool_size(module: Module, connected: Mapping[str, str], left_to_users: Collection[str]) -> bool:
    """Return whether a module would get the size of the pool, which shows that it creates all members itself.

    That is the input `replicas`, `autoscaling` or `captf_members`, by its name or through `--connect`.
    """
    by_name = module.variables.keys() - connected.keys() - set(left_to_users)
    used = {name for expression in connected.values() for name in _variables_in(_parse(expression)[0])}
    return not _SIZE_INPUTS.isdisjoint(by_name | used)


def connect(
    modules: Sequence[Module], role: Role, inputs: Mapping[str, InputVariable], choices: Choices
) -> Connections:
    """Connect the variables that the user chose, and those with the name and type of an input and no value.

    Args:
        modules: The wrapped module, and then the local modules that it calls.

    Raises:
        AuthoringError: An option names an unknown variable or has an invalid expression.
    """
    module = modules[0]
    _check_names(module, choices)
    result = Connections()
    for name, block in module.variables.items():
        is_of_member = choices.per_member and name in MEMBER_VALUES
        if is_of_member:
            blocker = _blocker(module, "machine", name, choices)
        elif choices.per_member and name in _SIZE_INPUTS:
            blocker = "each call creates one member"
        else:
            blocker = _blocker(module, role, name, choices) if name in inputs else "its name is reserved"
        note = ""
        if name in choices.connected:
            argument = choices.connected[name]
            note = f"Connected {name} = {argument}"
        elif not blocker and is_of_member:
            nullable = CONTRACT_INPUTS["machine"][name].nullable
            argument, note = _connect_input(module, name, MEMBER_VALUES[name], nullable=nullable)
        elif not blocker:
            argument, note = _connect_input(module, name, f"var.{name}", nullable=inputs[name].nullable)
        else:
            exposed = result.exposed[name] = _user_name(module, role, name)
            argument = f"var.{exposed}"
            if name in choices.secret and not block.is_true("sensitive"):
                # A value from a Secret is sensitive. That would update each resource that uses it, and fail for_each.
                argument = f"nonsensitive(sensitive({argument}))"
            if exposed != name:
                note = f"Did not connect {name}, because {blocker}. Users set it as {exposed}."
            elif name == "tags" and name not in choices.declined and _takes_tags(module, role):
                argument, note = _connect_tags(modules, argument)
        result.arguments[name] = argument
        result.notes += [note] if note else []
    for name, expression in choices.connected.items():
        _check_expression(name, expression, [*inputs, *result.exposed.values()], has_each=choices.per_member)
    return result


def _connect_input(module: Module, name: str, source: str, *, nullable: bool) -> tuple[str, str]:
    """Return the expression that passes an input to the variable of the same name, and the note that reports it."""
    is_version = f"var.{name}" == VERSION_INPUT
    value = converted_version(module, name).replace(VERSION_INPUT, source) if is_version else source
    default = module.variables[name].get("default")
    argument = value
    if nullable and default and default.kind != "null":  # Passing null does not select a variable's default.
        argument = f"{source} != null ? {value} : {source_text(default)}"
    elif nullable and value != source:
        argument = f"{source} != null ? {value} : null"
    caveats = ["Only the name and type were compared."]
    if nullable:
        caveats.append("The input may be null.")
    if is_version and value == source:
        caveats.append('It has the form "v1.34.1".')
    return argument, f"Connected {name} = {value}\n  {' '.join(caveats)} {_decline(name)}"


def _connect_tags(modules: Sequence[Module], argument: str) -> tuple[str, str]:
    """Return the expression for the variable `tags`, and the note that reports it."""
    if reason := why_no_tags_can_be_added(modules):
        return argument, f"Did not add var.captf_tags to tags, because {reason}."
    note = f"Connected tags = var.tags and var.captf_tags\n  This adds tags to existing resources. {_decline('tags')}"
    return f"merge({argument}, {_PORTABLE_TAGS})", note


def _decline(name: str) -> str:
    return f"To decline, run init again with --no-connect {name}."


def _blocker(module: Module, role: Role, name: str, choices: Choices) -> str:
    """Return why a variable does not receive the input of the same name, or "" if it does."""
    if name in choices.declined:
        return "you declined it"
    if name in choices.assigned:
        return "it already has a value"
    return "" if accepts_input(module, module.variables[name], role, name) else "the input has another type"


def _takes_tags(module: Module, role: Role) -> bool:
    block = module.variables["tags"]
    declared = block.get("type")
    return bool(declared and parse_type(declared).kind == "map") and accepts_input(
        module, block, role, "captf_tags"
    )


def _user_name(module: Module, role: Role, name: str) -> str:
    """Return the name of a variable in the wrapper. It gets a prefix if `spec.variables` cannot have that name."""
    if not variable_name_problem(role, name):
        return name
    renamed = "wrapped_" + "".join(char if char.isascii() else f"u{ord(char):x}" for char in name)
    while renamed in module.variables:
        renamed += "_"
    return renamed


def _check_names(module: Module, choices: Choices) -> None:
    for option, names in (("--connect", choices.connected), ("--no-connect", choices.declined)):
        if unknown := set(names) - module.variables.keys():
            raise AuthoringError(
                f"{option}: the wrapped module has no variable {min(unknown)}. "
                f"Its variables are: {', '.join(module.variables) or 'none'}."
            )
    if both := choices.connected.keys() & choices.declined:
        raise AuthoringError(f"{min(both)} is in both --connect and --no-connect. Remove one of them.")


def _parse(expression: str) -> tuple[Node, int | None]:
    return parse_native(f"x = {expression}\n".encode(errors="replace"), Path())


def _variables_in(node: Node) -> set[str]:
    return {each.removeprefix("var.") for each in references(node) if each.startswith("var.")}


def _check_expression(name: str, expression: str, available: Collection[str], *, has_each: bool) -> None:
    body, error_line = _parse(expression)
    is_valid = error_line is None and len(body.parts) == 1
    if not is_valid or (body.parts[0].kind == "reference" and "." not in body.parts[0].text):
        raise AuthoringError(
            f"--connect {name} needs a Terraform expression, such as var.captf_cluster.name or '\"text\"'."
        )
    if not has_each and references(body) & {"each.key", "each.value"}:
        raise AuthoringError(
            f"--connect {name}: each exists only in a pool that calls the module for each member. "
            "Specify --role machinepool --pool-machines."
        )
    if unknown := _variables_in(body).difference(available):
        if has_each and (member_value := MEMBER_VALUES.get(min(unknown))):
            raise AuthoringError(
                f"--connect {name}: in a pool, use {member_value} instead of var.{min(unknown)}."
            )
        raise AuthoringError(
            f"--connect {name}: the wrapper has no variable {min(unknown)}. Its variables are: {', '.join(available)}."
        )
