"""Following values across the calls of local modules."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from captf_controllers.authoring.reading.source import Module, called_directory, is_local
from captf_controllers.authoring.reading.syntax import Node


@dataclass(eq=False)
class Scope:
    """A module, and the calls that give values to its variables.

    Attributes:
        calls: Each caller with its `module` block. Values are taken from the first. The top module has none.
        values: For the top module, the values of variables that are known from variable files.
    """

    module: Module
    calls: list[tuple[Scope, Node]] = field(default_factory=list)
    values: Mapping[str, Node] = field(default_factory=dict)

    @cached_property
    def definitions(self) -> dict[str, list[Node]]:
        """The local values, resources and module calls by their reference. Data sources of one type share an entry."""
        found = {name: [value] for name, value in self.module.locals.items()}
        found |= {f"module.{name}": [call] for name, call in self.module.calls.items()}
        found |= {address: [block] for address, _, block in self.resources()}
        for data_type in self.module.files.find("data", "*"):
            found.setdefault(f"data.{data_type.name}", []).append(data_type)
        return found

    def resources(self) -> Iterator[tuple[str, str, Node]]:
        """Yield the address, the type and the block of each managed resource."""
        for resource_type in self.module.files.find("resource", "*"):
            for block in resource_type.find("*"):
                yield f"{resource_type.name}.{block.name}", resource_type.name, block

    def enclosing_blocks(self, block: Node) -> Iterator[tuple[Scope, Node]]:
        """Yield a block of this module, and the module calls that lead to it."""
        scope = self
        yield scope, block
        while scope.calls:
            scope, block = scope.calls[0]
            yield scope, block

    def is_disabled(self, block: Node) -> bool:
        """Return whether a block, or a module call that leads to it, has a `count` of 0 by default."""
        counts = ((each, outer.get("count")) for each, outer in self.enclosing_blocks(block))
        return any(count and each.resolve(count)[1].text == "0" for each, count in counts)

    def argument(self, reference: str) -> tuple[Scope, Node] | None:
        """Return the caller and the expression that it passes for a reference such as `var.name`, if it passes one."""
        if self.calls and reference.startswith("var."):
            caller, call = self.calls[0]
            if value := call.get(reference.removeprefix("var.")):
                return caller, value
        return None

    def resolve(self, node: Node) -> tuple[Scope, Node]:
        """Replace a local value or variable with its expression, as far as possible. A default counts as the value."""
        scope, seen = self, set()
        while id(node) not in seen:
            seen.add(id(node))
            name = node.text.removeprefix("var.")
            if node.kind == "call" and node.text in ("sensitive", "nonsensitive") and node.parts:
                node = node.parts[0]
            elif node.kind != "reference":
                break
            elif passed := scope.argument(node.text):
                scope, node = passed
            elif node.text.startswith("var.") and name in scope.module.variables:
                node = scope.values.get(name) or scope.module.variables[name].get("default") or node
            else:
                node = scope.module.locals.get(node.text, node)
        return scope, node


def call_tree(modules: Sequence[Module], wrapper: Scope | None = None) -> list[Scope]:
    """Return the scope of each module, in the same order. Each module must follow its first caller.

    Args:
        wrapper: A module whose call `this` is for the first module. Its scope comes first in the result.
    """
    scopes = {module.directory: Scope(module) for module in modules}
    top = scopes[modules[0].directory]
    for scope in scopes.values():
        for call in scope.module.calls.values():
            if (source := call.get("source")) and is_local(source.text):
                called = scopes.get(called_directory(scope.module.directory, source.text))
                if called and called is not top:
                    called.calls.append((scope, call))
    if wrapper is None:
        return list(scopes.values())
    top.calls.append((wrapper, wrapper.module.calls["this"]))
    return [wrapper, *scopes.values()]
