"""The expressions that Terraform or OpenTofu evaluates when it loads a module, before it plans.

A Job has the values of all variables at that time, but a build has none. There are two such expressions:

- The `for_each` of a provider, in OpenTofu. It has no effect on the files of an image.
- The `source` and the `version` of a module call. They select the files.

The `for_each` needs no value in a build, unless its provider block is in a remote module.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.call_tree import Scope, call_tree
from captf_controllers.authoring.reading.selection import origins_of
from captf_controllers.authoring.reading.source import module_tree, read_module, read_utf8
from captf_controllers.authoring.reading.syntax import Node


def copy_without_provider_instances(module: Path, target: Path) -> None:
    """Copy a module, and make the `for_each` of each provider empty. The copy requires the same providers."""
    shutil.copytree(module, target)
    # Edit from the end of each file, so that the remaining offsets stay valid. Line numbers do not change.
    for argument in sorted(provider_instances(target), key=lambda each: each.span, reverse=True):
        _, start, end = argument.span
        text = read_utf8(argument.place.file)
        empty = b"{" + b"\n" * text.count(b"\n", start, end) + b"}"
        argument.place.file.write_bytes(text[:start] + empty + text[end:])


def provider_instances(module: Path) -> list[Node]:
    """Return the `for_each` of each provider block in a module and in the local modules that it calls."""
    modules = module_tree(read_module(module))
    return [argument for each in modules for argument in each.files.find("provider", "*", "for_each")]


def source_variables(module: Path, *, tofu: bool) -> set[str]:
    """Return the variables of a module on which the `source` or the `version` of a module call depends."""
    scopes = call_tree(module_tree(read_module(module, tofu=tofu), tofu=tofu))
    return {name for _, names in _variable_sources(scopes) for name in names}


def source_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report the module calls that a user cannot select with a variable, although the module suggests it."""
    for argument, names in _variable_sources(scopes):
        message = (
            f"This {argument.name} depends on var.{min(names)}. The build evaluates it with the variable's default, "
            "and a Job downloads no other module or provider. Use a literal, and build one image for each choice."
        )
        yield Finding(argument.place, Rule.MODULE_SOURCE, message, "note")


def _variable_sources(scopes: Sequence[Scope]) -> Iterator[tuple[Node, set[str]]]:
    for scope in scopes:
        for call in scope.module.calls.values():
            for argument in (*call.find("source"), *call.find("version")):
                origins = origins_of(scope, argument, call)
                if names := {name.removeprefix("var.") for name in origins if name.startswith("var.")}:
                    yield argument, names
