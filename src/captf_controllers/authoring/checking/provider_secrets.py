"""Finding the secret variables that only provider blocks use. They belong in the credentials, which can be rotated."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.source import references

_SECRET_NAME = re.compile(
    r"pass(word|wd|phrase)?$|secret$|token$|(access|api|private|secret)_?key$", re.IGNORECASE
)
_Value = tuple[Scope, str]


def provider_secrets(scopes: Sequence[Scope]) -> list[str]:
    """Return the names of the top module's secret variables whose values reach provider blocks and nothing else."""
    sources: dict[_Value, set[_Value]] = defaultdict(set)
    in_providers, as_secrets, elsewhere = set[_Value](), set[_Value](), set[_Value]()
    called = {id(call): scope for scope in scopes for _, call in scope.calls}
    for scope in scopes:
        files = scope.module.files
        for name, value in scope.module.locals.items():
            sources[scope, name].update((scope, each) for each in references(value))
        for call in scope.module.calls.values():
            for argument in call.find("*"):
                target = (
                    sources[called[id(call)], f"var.{argument.name}"] if id(call) in called else elsewhere
                )
                target.update((scope, each) for each in references(argument))
        for node in (node for block in files.find("provider") for node in block.walk()):
            if node.kind == "reference":
                in_providers.update((scope, each) for each in references(node))
            if _SECRET_NAME.search(node.name):
                as_secrets.update((scope, each) for each in references(node))
        for block in files.find("*"):
            if block.name not in ("variable", "locals", "module", "provider"):
                elsewhere.update((scope, each) for each in references(block))
    for values in (in_providers, as_secrets, elsewhere):
        pending = list(values)
        while pending:
            added = sources[pending.pop()] - values
            values.update(added)
            pending += added
    top = scopes[0]
    return [
        name
        for name, block in top.module.variables.items()
        if (used := (top, f"var.{name}")) in in_providers and used not in elsewhere
        if used in as_secrets or block.is_true("sensitive") or block.is_true("ephemeral")
    ]


def provider_secret_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Recommend a key of the credentials for each of the `provider_secrets`."""
    for name in provider_secrets(scopes):
        block = scopes[0].module.variables[name]
        start = "Remove its default, and set" if block.get("default") else "Set"
        message = (
            f"Only provider blocks use the secret {name}. {start} it with the key TF_VAR_{name} of the credentials, "
            "where you can rotate it. A machine keeps the values from spec.variablesFrom for good."
        )
        yield Finding(block.place, Rule.PROVIDER_SECRET, message, "note")
