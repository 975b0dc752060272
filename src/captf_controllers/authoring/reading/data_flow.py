"""Following a value through the expressions and local values of one module."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from captf_controllers.authoring.reading.source import Module, referenced
from captf_controllers.authoring.reading.syntax import Node, Place

# The result of these functions does not reveal their argument.
_ONE_WAY = {"md5", "sha1", "sha256", "sha512", "base64sha256", "base64sha512", "bcrypt", "length", "can"}
_NOT_STORED = {"lifecycle", "provisioner", "connection", "count", "depends_on", "//"}


def carriers_of(module: Module, sources: set[str], opaque: Collection[str] = _ONE_WAY) -> set[str]:
    """Return `sources`, and the references of the local values into which their values flow."""
    carriers = set(sources)
    for level in module.local_levels:
        carriers.update([name for name in level if any(uses(module.locals[name], carriers, opaque))])
    return carriers


def uses(node: Node, carriers: Collection[str], opaque: Collection[str] = _ONE_WAY) -> Iterator[Place]:
    """Yield the places at which the value of one of these references or functions flows into a node.

    No value flows through the functions in `opaque`.
    """
    name = node.text if node.kind == "call" else referenced(node)
    if name in carriers:
        yield node.place
    elif node.kind != "operation" and name not in opaque:
        for part in node.parts:
            if part.name not in _NOT_STORED and not part.name.endswith("_wo"):
                yield from uses(part, carriers, opaque)
