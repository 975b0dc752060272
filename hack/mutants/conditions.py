"""Find the conditions in a source file, and put a switch around each. Pure functions over the syntax tree.

A condition is the test of an `if`, of a conditional expression or of a comprehension, or an operand of `and` or `or`.

A function is pure if its docstring, or that of its class or module, contains that word. It gets a decorator too.
"""

from __future__ import annotations

import ast
import re
from dataclasses import dataclass

#: The global name of the function that instrumented code calls with the number and the value of a condition.
SWITCH = "__mutant_switch__"

_Scope = ast.Module | ast.ClassDef | ast.FunctionDef


@dataclass(frozen=True)
class Mutant:
    """One condition, and the constant that disables it."""

    path: str
    line: int
    function: str
    condition: str
    replacement: bool

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.function}: `{self.condition}` is always {self.replacement}"


def instrument(source: str, path: str, first_number: int) -> tuple[ast.Module, list[Mutant]]:
    """Return the source's tree with a switch around each condition, and the mutants in the order of their numbers."""
    instrumenter = _Instrumenter(source, path, first_number)
    tree = instrumenter.visit(ast.parse(source, path))
    return ast.fix_missing_locations(tree), instrumenter.mutants


class _Instrumenter(ast.NodeTransformer):
    def __init__(self, source: str, path: str, first_number: int) -> None:
        self.mutants: list[Mutant] = []
        self._source = source
        self._path = path
        self._first_number = first_number
        self._scopes: list[_Scope] = []

    def visit_Module(self, node: _Scope) -> ast.AST:
        self._scopes.append(node)
        self.generic_visit(node)
        # A pure function is called again with each mutant. For a constructor, that would change the object.
        is_repeatable = isinstance(node, ast.FunctionDef) and node.name != "__init__"
        if is_repeatable and any(map(_is_documented_as_pure, self._scopes)):
            is_cached = any(ast.unparse(one).endswith("cached_property") for one in node.decorator_list)
            decorator = "cached" if is_cached else "pure"
            node.decorator_list.append(ast.Attribute(ast.Name(SWITCH, ast.Load()), decorator, ast.Load()))
        self._scopes.pop()
        return node

    visit_ClassDef = visit_Module
    visit_FunctionDef = visit_Module

    def visit_BoolOp(self, node: ast.BoolOp) -> ast.AST:
        self.generic_visit(node)
        node.values = [self._switch_test(one, replacement=_neutral_value(node)) for one in node.values]
        return node

    def visit_If(self, node: ast.If | ast.IfExp) -> ast.AST:
        self.generic_visit(node)
        if ast.unparse(node.test) != "TYPE_CHECKING":
            node.test = self._switch_test(node.test, replacement=False)
        return node

    visit_IfExp = visit_If

    def visit_comprehension(self, node: ast.comprehension) -> ast.AST:
        self.generic_visit(node)
        node.ifs = [self._switch_test(test, replacement=True) for test in node.ifs]
        return node

    def _switch_test(self, test: ast.expr, *, replacement: bool) -> ast.expr:
        # A test that notices a disabled operand of `a or b` also notices that the whole is always False.
        if isinstance(test, ast.BoolOp) and _neutral_value(test) == replacement:
            return test
        # The default in `old or {}` is false already, so its mutant would change nothing.
        if not replacement and ast.unparse(test) in ("{}", "[]", "()", "''"):
            return test
        return self._switch(test, replacement)

    def _switch(self, condition: ast.expr, replacement: bool) -> ast.expr:
        number = self._first_number + len(self.mutants)
        text = ast.get_source_segment(self._source, condition) or ""
        function = getattr(self._scopes[-1], "name", "module")
        mutant = Mutant(self._path, condition.lineno, function, " ".join(text.split()), replacement)
        self.mutants.append(mutant)
        call = ast.Call(ast.Name(SWITCH, ast.Load()), [ast.Constant(number), condition], [])
        return ast.copy_location(call, condition)


def _neutral_value(operation: ast.BoolOp) -> bool:
    """Return the value with which an operand has no effect on the result."""
    return isinstance(operation.op, ast.And)


def _is_documented_as_pure(scope: _Scope) -> bool:
    return bool(re.search(r"\b[Pp]ure\b", ast.get_docstring(scope) or ""))
