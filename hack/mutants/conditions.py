"""Find the conditions in a source file, and put a switch around each. Pure functions over the syntax tree.

A condition is the test of an `if`, of a conditional expression or of a comprehension. In such a test, and in the result
of a function that returns `bool`, each operand of `and` and `or` is a condition too.
"""

from __future__ import annotations

import ast
from dataclasses import dataclass

#: The global name of the function that instrumented code calls with the number and the value of a condition.
SWITCH = "__mutant_switch__"


@dataclass(frozen=True)
class Mutant:
    """One condition, and the constant that disables it."""

    path: str
    line: int
    condition: str
    replacement: bool

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: `{self.condition}` is always {self.replacement}"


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
        self._in_predicate = False

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        outer = self._in_predicate
        self._in_predicate = node.returns is not None and ast.unparse(node.returns) == "bool"
        self.generic_visit(node)
        self._in_predicate = outer
        return node

    def visit_Return(self, node: ast.Return) -> ast.AST:
        self.generic_visit(node)
        if self._in_predicate and isinstance(node.value, ast.BoolOp):
            node.value = self._switch_operands(node.value)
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
        if not isinstance(test, ast.BoolOp):
            return self._switch(test, replacement)
        # A test that notices a disabled operand of `a or b` also notices that the whole is always False.
        if _neutral_value(test) == replacement:
            return self._switch_operands(test)
        return self._switch(self._switch_operands(test), replacement)

    def _switch_operands(self, operation: ast.BoolOp) -> ast.expr:
        neutral = _neutral_value(operation)
        operation.values = [self._switch_test(operand, replacement=neutral) for operand in operation.values]
        return operation

    def _switch(self, condition: ast.expr, replacement: bool) -> ast.expr:
        number = self._first_number + len(self.mutants)
        text = ast.get_source_segment(self._source, condition) or ""
        self.mutants.append(Mutant(self._path, condition.lineno, " ".join(text.split()), replacement))
        call = ast.Call(ast.Name(SWITCH, ast.Load()), [ast.Constant(number), condition], [])
        return ast.copy_location(call, condition)


def _neutral_value(operation: ast.BoolOp) -> bool:
    """Return the value with which an operand has no effect on the result."""
    return isinstance(operation.op, ast.And)
