"""Deciding whether a wrapped module accepts new entries in its variable `tags`."""

from __future__ import annotations

from collections.abc import Sequence

from captf_controllers.authoring.checking.provider_table import PROVIDERS
from captf_controllers.authoring.reading.call_tree import Scope, call_tree
from captf_controllers.authoring.reading.source import Module, references


def why_no_tags_can_be_added(modules: Sequence[Module]) -> str:
    """Return why further tags would make a plan fail or find other resources, or "" if nothing suggests that.

    Args:
        modules: The wrapped module, and then the local modules that it calls.
    """
    used = {name for module in modules for name in _provider_names(module)}
    for provider in PROVIDERS:
        if provider.tags_must_exist and provider.name in used:
            return f"the provider {provider.name} attaches only tags that already exist"
    carriers: dict[Scope, set[str]] = {}
    for scope in call_tree(modules):
        carriers[scope] = _carriers_of_tags(scope, carriers)
        for data_type in scope.module.files.find("data", "*"):
            if references(data_type) & carriers[scope]:
                return f"the data source {data_type.name} may search for these tags"
    return ""


def _provider_names(module: Module) -> set[str]:
    declared = (
        *module.files.find("provider", "*"),
        *module.files.find("terraform", "required_providers", "*"),
    )
    return {each.name for each in declared} | {name.partition("_")[0] for name, _ in module.resources()}


def _carriers_of_tags(scope: Scope, of_callers: dict[Scope, set[str]]) -> set[str]:
    """Return the variables and local values of a module that are derived from the wrapped module's `tags`."""
    found = set() if scope.calls else {"var.tags"}
    for caller, call in scope.calls:
        passed = (each for each in call.find("*") if references(each) & of_callers.get(caller, set()))
        found.update(f"var.{each.name}" for each in passed)
    for level in scope.module.local_levels:
        found.update([name for name in level if references(scope.module.locals[name]) & found])
    return found
