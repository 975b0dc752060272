"""Checks that the update of a pool's scaling group leaves its members alone.

A plan shows such an update as one in place, so no guard of an apply can see that it restarts or reinstalls the members.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.checking.provider_table import PROVIDERS, ScalingGroup
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.source import configures_provider
from captf_controllers.authoring.reading.syntax import Node

_GROUPS = {group.resource_type: (each.name, group) for each in PROVIDERS for group in each.scaling_groups}
_CAUSE = "A pool updates its group with each new bootstrap token, every few minutes."


def scaling_group_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report the settings with which a provider or its platform rolls the members of a pool without a drain."""
    for scope in scopes:
        for address, resource_type, block in scope.resources():
            if resource_type in _GROUPS and not scope.is_disabled(block):
                provider, group = _GROUPS[resource_type]
                yield from _rolled_by_platform(scope, address, block, group)
                yield from _rolled_by_provider(scope, address, block, group, provider)


def _rolled_by_platform(scope: Scope, address: str, block: Node, group: ScalingGroup) -> Iterator[Finding]:
    if not (argument := block.get(group.mode)):
        return
    _, mode = scope.resolve(argument)
    if mode.kind == "string" and mode.text not in ("", group.safe_mode):
        message = (
            f"With this {group.mode}, each update of {address} rolls all its members without a drain. {_CAUSE} "
            f'Set {group.mode} = "{group.safe_mode}". That replaces an existing group, so create a new pool.'
        )
        yield Finding(argument.place, Rule.ROLLING_GROUP, message)


def _rolled_by_provider(
    scope: Scope, address: str, block: Node, group: ScalingGroup, provider: str
) -> Iterator[Finding]:
    if not group.provider_switch:
        return
    *nesting, switch = path = group.provider_switch.split(".")
    name = selected.text if (selected := block.get("provider")) else provider
    values = [
        owner.resolve(value)[1].text
        for owner, configuration in _provider_blocks(scope, name)
        for value in configuration.find(*path)
    ]
    if values[-1:] != ["false"]:
        message = (
            f"The provider reimages all members of {address} without a drain when it updates the group. {_CAUSE} "
            f"Set {switch} = false in the block {'.'.join(nesting)} of the provider {provider}."
        )
        yield Finding(block.place, Rule.ROLLING_GROUP, message)


def _provider_blocks(scope: Scope, name: str) -> Iterator[tuple[Scope, Node]]:
    """Yield the blocks of the provider configuration that a module knows by a name such as `azurerm.east`."""
    while True:
        provider, _, alias = name.partition(".")
        blocks = [
            block
            for block in scope.module.files.find("provider", provider)
            if "".join(each.text for each in block.find("alias")) == alias
        ]
        if not scope.calls or any(map(configures_provider, blocks)):
            yield from ((scope, block) for block in blocks)
            return
        scope, call = scope.calls[0]
        passed = (each for providers in call.find("providers") for each in providers.parts)
        name = next((each.text for each in passed if each.name == name), name)
