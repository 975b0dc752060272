"""Rules about writes to the scope that the type checker cannot enforce."""

import ast
from collections import defaultdict
from pathlib import Path

from captf_controllers import reconcile

PROVIDER = Path(reconcile.__file__).parent.parent


def modules_that_assign() -> dict[str, set[str]]:
    """Map each field of the scope to the modules that assign it, or that assign a field of its phase result."""
    writers = defaultdict(set)
    for path in Path(reconcile.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Attribute(ast.Name("scope"), field, ast.Store()):
                    writers[field].add(path.stem)
                case ast.Attribute(ast.Attribute(ast.Name("scope"), result), _, ast.Store()):
                    writers[result].add(path.stem)
    return writers


def test_each_field_and_phase_result_is_written_by_one_module() -> None:
    writers = modules_that_assign()
    assert writers["preflight"] == {"prepare"}
    assert {field: modules for field, modules in writers.items() if len(modules) > 1} == {}


def test_conditions_and_events_are_computed_without_a_client() -> None:
    assert not [
        path.name for path in (PROVIDER / "reconcile/report").glob("*.py") if ": Scope" in path.read_text()
    ]


def functions_that_take(annotation: str) -> list[ast.FunctionDef]:
    return [
        node
        for package in ("reconcile", "controllers")
        for path in (PROVIDER / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.FunctionDef)
        and any(one.annotation and ast.unparse(one.annotation) == annotation for one in node.args.args)
    ]


def test_functions_that_take_evidence_or_results_do_not_assign_to_them() -> None:
    assignments = [
        f"{function.name}: {ast.unparse(node)}"
        for function in (*functions_that_take("Evidence"), *functions_that_take("Results"))
        for node in ast.walk(function)
        if isinstance(node, ast.Attribute | ast.Subscript)
        and isinstance(node.ctx, ast.Store | ast.Del)
        and ast.unparse(node).startswith(("evidence.", "results."))
    ]
    assert assignments == []
