"""No decision of the manager reads a condition of its own object, parses a message, or removes a finalizer by itself.

A fact that a decision needs is a typed field. Each list below names the code that may do otherwise, with its reason.
An entry is a folder, a file, or `file:function`.
"""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import captf_controllers

PROVIDER = Path(captf_controllers.__file__).parent
NOT_THE_MANAGER = ("authoring/", "backup/", "cli/", "localenv/", "runner/", "tour/")

#: Code that computes conditions, or the events and metrics about them. Its results are output.
WRITE_CONDITIONS = (
    "reconcile/report/conditions.py",
    "reconcile/report/emission.py",
    "reconcile/report/kstatus.py",
    "reconcile/results.py:__post_init__",
    "reconcile/writes.py:finish_reconcile",
    "reconcile/writes.py:_fields_to_replace",
    "reconcile/writes.py:store_rejection",
    "status/conditions.py",
    "status/observation.py",
    "advice/classification.py",
    "controllers/machine_template.py:_update_status",
    "identity/reconciler.py:_update_status",
    "pool/member_status.py:desired_status",
    # Whether `RequestRejected` still has to be removed, and whether an update is only the write of that condition.
    "reconcile/rejected_requests.py:has_rejection",
)
#: Code that reads the conditions of another controller's object, such as a Machine or a Job. They are its API.
READ_OTHER_OBJECTS = (
    "capi/node_health.py",
    "controllers/watches.py:_ready",
    "ipam/needs.py",
    "jobs/views.py",
    "pool/machines.py",
    "pool/remediation_requests.py",
    "rbac/runner_access.py",
)
#: Code that reads a message only to format or to keep another message.
FORMAT_MESSAGES = (
    "advice/classification.py:_with_rejection",
    "advice/classification.py:classify_machine",
    "capi/machine_problems.py:deletion_progress",
    "capi/node_health.py:waiting_for_drain",
    "reconcile/report/conditions.py",
    "status/conditions.py:_bullet",
)
#: Code that reads the text of a program that has no typed form of the fact.
READ_OTHER_PROGRAMS = (
    "capi/node_health.py:is_machine_drained",  # Cluster API
    "jobs/pull_errors.py",  # The container runtime
    "jobs/result.py:is_from_wrong_runner",  # The runner of another release
    "status/rejections.py",  # The API server and webhooks
)

CONDITION_READERS = {"stored_observations", "conditions_with_facts", "recorded_conditions"}
TEXT = re.compile(
    r"\b(message|summary|finding|detail|tail|line|changed_settings)(['\")]| or )*(\.lower\(\))?$"
)
STRING_PARSERS = {"startswith", "endswith", "partition", "rpartition", "split", "rsplit", "removeprefix"}
STRING_PARSERS |= {"removesuffix", "find", "index"}
PATTERN_PARSERS = {"search", "match", "fullmatch", "findall", "finditer", "split"}


def reads_conditions(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(owner, "conditions" | "condition_facts"):
            # A `Wait` or a `Start` carries the conditions that it wants to set. They are not stored yet.
            return not re.search(r"\b(held|step|wait|awaited|types)$|^waits\.", ast.unparse(owner))
        case ast.Attribute(ast.Name("Conditions"), "on" | "of"):
            return True
        case ast.Attribute(_, name) | ast.Name(name):
            return name in CONDITION_READERS
        case ast.Call(_, arguments):
            return any(map(is_conditions_key, arguments))
        case ast.Subscript(_, key):
            return is_conditions_key(key)
    return False


def is_conditions_key(node: ast.AST) -> bool:
    return isinstance(node, ast.Constant) and node.value in ("conditions", "conditionFacts")


def parses_message(node: ast.AST) -> bool:
    """Recognize a message by the name of its variable or field."""
    match node:
        case ast.Call(ast.Attribute(text, method)) if method in STRING_PARSERS and is_text(text):
            return True
        case ast.Call(ast.Attribute(_, method), arguments) if method in PATTERN_PARSERS:
            return any(map(is_text, arguments))
        case ast.Compare(_, [ast.In() | ast.NotIn()], [text]):
            return is_text(text)
    return False


def is_text(node: ast.AST) -> bool:
    return TEXT.search(ast.unparse(node)) is not None


def creates_cleanup(node: ast.AST) -> bool:
    match node:
        case ast.Call(ast.Name("Cleanup") | ast.Attribute(_, "Cleanup")):
            return True
        case ast.Call(ast.Name("clean_up"), [_, _, mode, *_]):
            return ast.unparse(mode) != "step.mode"
    return False


@functools.cache
def nodes_by_function() -> dict[str, list[ast.AST]]:
    """Return the syntax nodes of the manager by `file:function`. The migrations read old data, so they are exempt."""
    found: dict[str, list[ast.AST]] = {}
    for path in PROVIDER.rglob("*.py"):
        name = path.relative_to(PROVIDER).as_posix()
        if name.startswith((*NOT_THE_MANAGER, "migrations/")):
            continue
        for outer in ast.parse(path.read_text()).body:
            for node in outer.body if isinstance(outer, ast.ClassDef) else [outer]:
                found.setdefault(f"{name}:{getattr(node, 'name', '')}", []).extend(ast.walk(node))
    return found


def violations(is_violation: Callable[[ast.AST], bool], allowed: tuple[str, ...]) -> Iterator[str]:
    for place, nodes in nodes_by_function().items():
        if place not in allowed and place.partition(":")[0] not in allowed:
            yield from (f"{place}: {ast.unparse(node)}" for node in nodes if is_violation(node))


def test_no_decision_reads_a_condition_of_its_own_object() -> None:
    """To fix a failure, add a field in `reconcile/report/status_fields.py`, and read it from `Evidence.previous`."""
    assert list(violations(reads_conditions, (*WRITE_CONDITIONS, *READ_OTHER_OBJECTS))) == []


def test_no_decision_parses_a_message() -> None:
    assert list(violations(parses_message, (*FORMAT_MESSAGES, *READ_OTHER_PROGRAMS))) == []


def test_only_the_deletion_decision_starts_a_cleanup() -> None:
    assert list(violations(creates_cleanup, ("deletion/decision.py",))) == []


@pytest.mark.parametrize(
    ("check", "code"),
    [
        (reads_conditions, "scope.status.conditions"),
        (reads_conditions, "scope.recorded_conditions[READY]"),
        (reads_conditions, "Conditions.on(obj)"),
        (reads_conditions, "list_at(obj, 'status', 'conditions')"),
        (reads_conditions, "obj['status']['conditions']"),
        (parses_message, "'quota' in error.message.lower()"),
        (parses_message, "PATTERN.search(run.error.summary)"),
        (parses_message, "str(condition.get('message')).startswith('Failed')"),
        (creates_cleanup, "Cleanup('no-state')"),
        (creates_cleanup, "clean_up(leases, client, 'retained', needs)"),
    ],
)
def test_checks_recognize_a_violation(check: Callable[[ast.AST], bool], code: str) -> None:
    assert any(map(check, ast.walk(ast.parse(code))))
