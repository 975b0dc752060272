"""Following the selection of a part of a value, such as `each.value.vm_id`, to the expression of that part.

A configuration often takes a map of nodes. Its key may be the machine's name while an attribute of its entry is fixed.
If a part cannot be told from the rest of a value, the whole value stands for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.source import referenced
from captf_controllers.authoring.reading.syntax import ANY_ELEMENT, Node

#: Selects the keys of a collection.
_KEYS = "<keys>"
#: Deeper selectors are dropped. That bounds the work, also for local values that refer to each other.
_MAX_SELECTORS = 4
#: The result of these functions has the keys and the elements of their arguments.
_TRANSPARENT = frozenset(
    {"coalesce", "concat", "distinct", "merge", "nonsensitive", "sensitive", "sort", "tolist", "tomap", "toset", "try"}
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Selection:
    """An expression in a block, and the part of its value that is selected.

    Attributes:
        path: The selectors: names of attributes, `ANY_ELEMENT` and `_KEYS`. It is empty for the whole value.
        loops: The value of each variable of the enclosing `for` expressions.
        is_choice: Whether the expression only chooses among values, as a condition or an index does.
    """

    scope: Scope
    block: Node
    node: Node
    path: tuple[str, ...] = ()
    loops: Mapping[str, Selection] = field(default_factory=dict)
    is_choice: bool = False

    def at(self, node: Node, *path: str) -> Selection:
        """Return the selection of another expression in the same place."""
        return Selection(self.scope, self.block, node, path[:_MAX_SELECTORS], self.loops)

    def choice(self, node: Node) -> Selection:
        """Return the selection of an expression in the same place that chooses among values."""
        return Selection(self.scope, self.block, node, (), self.loops, is_choice=True)


def origins_of(scope: Scope, node: Node, block: Node) -> set[str]:
    """Return everything that an expression in `block` depends on, directly or indirectly.

    These are the references, apart from the variables of called modules, and the names of the called functions.
    """
    found = set()
    for selection, _ in trace(Selection(scope, block, node), inputs=True):
        name = selection.node.text if selection.node.kind == "call" else referenced(selection.node)
        if name and not (selection.scope.calls and name.startswith("var.")):
            found.add(name)
    return found


def alternatives_of(scope: Scope, node: Node, block: Node) -> list[Node]:
    """Return the expressions from which an expression in `block` takes its value, such as entries of a map."""
    traced = trace(Selection(scope, block, node), inputs=False)
    return [selection.node for selection, is_final in traced if is_final]


def trace(start: Selection, *, inputs: bool) -> Iterator[tuple[Selection, bool]]:
    """Yield each selection that `start` leads to once, and whether it is final because it cannot be narrowed.

    With `inputs`, also follow the choices, and everything that a final selection depends on.
    """
    pending = [start]
    # The values keep the nodes alive, so that their IDs stay unique.
    seen: dict[tuple[Scope, int, tuple[str, ...]], Selection] = {}
    while pending:
        current = pending.pop()
        if (key := (current.scope, id(current.node), current.path)) in seen:
            continue
        seen[key] = current
        narrowed = _narrow(current)
        yield current, narrowed is None
        if narrowed is not None:
            pending += (one for one in (*narrowed, *_computed_keys(current)) if inputs or not one.is_choice)
        elif inputs:
            pending += _inputs(current)


def _computed_keys(selection: Selection) -> list[Selection]:
    node = selection.node
    is_list_loop = node.loop_names and node.kind == "list"  # `_narrow_loop` follows its controls.
    return [] if is_list_loop else [selection.choice(control) for control in node.controls]


def _inputs(selection: Selection) -> list[Selection]:
    node, scope = selection.node, selection.scope
    found = [selection.at(part) for part in (*node.parts, *node.controls)]
    return found + [Selection(scope, each, each) for each in scope.definitions.get(referenced(node), ())]


def _narrow(selection: Selection) -> list[Selection] | None:
    """Return the selections that provide or choose the selected part, or None if the expression computes it."""
    node, path = selection.node, selection.path
    if node.kind == "reference":
        return _follow_reference(selection)
    if node.loop_names:
        return _narrow_loop(selection)
    if node.selector:
        return _narrow_index(selection)
    if node.splat:
        collection, *keys = node.parts
        return [selection.at(collection, ANY_ELEMENT, *node.splat), *map(selection.choice, keys)]
    if node.kind == "call":
        return _narrow_call(selection)
    if node.kind == "any" and len(node.parts) == 3:
        condition, *branches = node.parts
        return [selection.choice(condition), *(selection.at(branch, *path) for branch in branches)]
    if node.kind == "object" and path:
        return _narrow_object(selection)
    if node.kind == "list" and path:  # A list may be converted to a set, whose keys are its elements.
        return [selection.at(element, *path[1:]) for element in node.parts]
    return None


def _follow_reference(selection: Selection) -> list[Selection] | None:
    scope = selection.scope
    name = referenced(selection.node)
    first, *attributes = selection.node.text.split(".")
    if looped := selection.loops.get(first):
        return [looped.at(looped.node, *looped.path, *attributes, *selection.path)]
    path = (*attributes[1:], *selection.path)
    if name in ("each.key", "each.value") and (items := selection.block.get("for_each")):
        selector = _KEYS if name == "each.key" else ANY_ELEMENT
        return [Selection(scope, selection.block, items).at(items, selector, *path)]
    if passed := scope.argument(name):
        caller, value = passed
        return [Selection(caller, scope.calls[0][1], value).at(value, *path)]
    if local := scope.module.locals.get(name):
        return [Selection(scope, local, local).at(local, *path)]
    return None


def _narrow_loop(selection: Selection) -> list[Selection]:
    node, path = selection.node, selection.path
    if node.kind == "list":
        collection, *conditions = node.controls
        key = value = node.parts[0]
    else:
        collection, key, value, *conditions = node.parts
    # The only variable of a loop is its value.
    variables = zip(reversed(node.loop_names), (ANY_ELEMENT, _KEYS), strict=False)
    loops = {name: selection.at(collection, selector) for name, selector in variables}
    inner = replace(selection, loops={**selection.loops, **loops})
    if not path:
        results = [inner.at(key), inner.at(value)]
    else:
        results = [inner.at(key if path[0] == _KEYS else value, *path[1:])]
    return results + [inner.choice(condition) for condition in conditions]


def _narrow_index(selection: Selection) -> list[Selection]:
    node = selection.node
    collection, *keys = node.parts
    items = selection.block.get("for_each")
    if items and items.kind == "reference" and items.text == collection.text:
        keys = [key for key in keys if key.text != "each.key"]  # This is `each.value`.
    return [selection.at(collection, node.selector, *selection.path), *map(selection.choice, keys)]


def _narrow_call(selection: Selection) -> list[Selection] | None:
    node, path = selection.node, selection.path
    if node.text in _TRANSPARENT:
        return [selection.at(argument, *path) for argument in node.parts]
    if (
        node.text == "lookup"
        and len(node.parts) > 1
        and node.parts[1].kind == "string"
        and node.parts[1].text
    ):
        collection, key, *default = node.parts
        return [selection.at(collection, key.text, *path), *(selection.at(one, *path) for one in default)]
    if node.text in ("keys", "values") and node.parts and path:
        return [selection.at(node.parts[0], _KEYS if node.text == "keys" else ANY_ELEMENT, *path[1:])]
    return None


def _narrow_object(selection: Selection) -> list[Selection]:
    selector, *path = selection.path
    found: list[Selection] = []
    for member in selection.node.parts:
        is_computed = not member.name or "${" in member.name
        if selector == _KEYS:
            keys = member.controls if is_computed else (Node(member.place, "string", member.name),)
            found += map(selection.at, keys)
        elif is_computed:  # The last control is the key, on which the value does not depend.
            found.append(selection.at(replace(member, controls=member.controls[:-1]), *path))
        elif selector in (ANY_ELEMENT, member.name):
            found.append(selection.at(member, *path))
    return found
