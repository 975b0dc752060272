"""Cluster API's versions have the form `v1.34.1`. This module finds the variables that expect another form."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.source import Module, references
from captf_controllers.authoring.reading.syntax import Node

VERSION_INPUT = "var.kubernetes_version"
_WITHOUT_PREFIX = f'trimprefix({VERSION_INPUT}, "v")'
_MINOR_VERSION = f'regex("[0-9]+[.][0-9]+", {VERSION_INPUT})'
# A regular expression in a validation that requires a digit at the start.
_STARTS_WITH_DIGIT = re.compile(r"\^\(?(\d|\[\d|\\+d)")


def converted_version(module: Module, name: str) -> str:
    """Return the expression that passes the Kubernetes version in the form that a variable of the module expects."""
    variable = module.variables[name]
    default = variable.get("default")
    if default and default.kind == "string" and default.text[:1].isdecimal():
        return _MINOR_VERSION if re.fullmatch(r"\d+\.\d+", default.text) else _WITHOUT_PREFIX
    conditions = (node for each in variable.find("validation", "condition") for node in each.walk())
    if any(_STARTS_WITH_DIGIT.match(node.text) for node in conditions if node.kind == "string"):
        return _WITHOUT_PREFIX
    if any(_adds_prefix(node, f"var.{name}") for node in module.files.walk()):
        return _WITHOUT_PREFIX
    return VERSION_INPUT


def _adds_prefix(node: Node, reference: str) -> bool:
    """Return whether a node is a string such as `"v${var.version}"`."""
    return any(
        part.text == reference and re.search(r"\bv$", before)
        for before, part in zip(node.literals, node.parts, strict=False)
    )


def version_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report the module calls that pass the Kubernetes version unchanged to a variable that expects another form."""
    for scope in scopes:
        for caller, call in scope.calls:
            for argument in () if caller.calls else call.find("*"):
                is_converted = any(node.kind == "call" for node in argument.walk())
                if is_converted or references(argument) != {VERSION_INPUT}:
                    continue
                if argument.name not in scope.module.variables:
                    continue
                if (expression := converted_version(scope.module, argument.name)) != VERSION_INPUT:
                    message = (
                        f'{VERSION_INPUT} has the form "v1.34.1", but the variable {argument.name} expects no '
                        f'prefix "v". Pass {expression}.'
                    )
                    yield Finding(
                        scope.module.variables[argument.name].place, Rule.INPUT_TYPE, message, "note"
                    )
