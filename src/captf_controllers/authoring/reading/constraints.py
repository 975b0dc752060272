"""Terraform type constraints: parsing them, and converting them to the variable schema of an image."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from captf_controllers.api.kinds import Role
from captf_controllers.authoring.reading.source import Module
from captf_controllers.authoring.reading.syntax import Node, parse_expression
from captf_controllers.contract.variables import variable_name_problem

_SCHEMA_TYPES = {"string": "string", "number": "number", "bool": "boolean"}
_KINDS = {
    "set": "list",
    "tuple": "list",
    **{kind: kind for kind in (*_SCHEMA_TYPES, "list", "map", "object")},
}


def parse_type(node: Node) -> Node:
    """Convert a type expression to a node whose `kind` is the type. The JSON syntax writes it as a string."""
    if node.kind == "string":
        node = replace(parse_expression(node.text, node.place), name=node.name)
    parts = node.parts
    if node.text == "optional" and parts:
        return replace(parse_type(parts[0]), name=node.name, optional=True)
    if node.text == "tuple":
        parts = ()  # The elements of a tuple have different types, which are not checked.
    elif node.text == "object" and parts:
        parts = parts[0].parts
    if node.text != "string":
        parts = tuple(map(parse_type, parts))
    return Node(node.place, _KINDS.get(node.text, "any"), parts=parts, name=node.name)


def user_variables(module: Module, role: Role) -> dict[str, Node]:
    """Return the variables that a user can set in `spec.variables`."""
    return {name: block for name, block in module.variables.items() if not variable_name_problem(role, name)}


def variables_schema(module: Module, role: Role) -> dict[str, Any]:
    """Describe the names and types of the user variables as a JSON Schema. Default values are not included."""
    variables = dict(sorted(user_variables(module, role).items()))
    return {
        "type": "object",
        "properties": {
            name: _schema(parse_type(declared)) if (declared := block.get("type")) else {}
            for name, block in variables.items()
        },
        "required": [name for name, block in variables.items() if not block.get("default")],
        "additionalProperties": False,
    }


def _schema(constraint: Node) -> dict[str, Any]:
    parts = constraint.parts
    match constraint.kind:
        case "list":
            return {"type": "array", "items": _schema(parts[0]) if parts else {}}
        case "map":
            return {"type": "object", "additionalProperties": _schema(parts[0]) if parts else {}}
        case "object":
            required = [part.name for part in parts if not part.optional]
            properties = {part.name: _schema(part) for part in parts}
            return {"type": "object", "properties": properties, "required": required}
    return {"type": _SCHEMA_TYPES[constraint.kind]} if constraint.kind in _SCHEMA_TYPES else {}
