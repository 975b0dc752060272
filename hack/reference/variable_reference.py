"""Generate the pages of the example modules' variables and of the cluster templates' variables."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from captf_controllers.api.kinds import Role
from captf_controllers.authoring.reading.source import read_module
from captf_controllers.authoring.reading.syntax import Node
from captf_controllers.contract.inputs import CONTRACT_INPUTS, OPTIONAL_INPUTS
from hack import release
from hack.reference.markdown import code, described, escape, table

_PLATFORMS: Final = {
    "libvirt": "libvirt",
    "proxmox": "Proxmox",
    "vsphere": "vSphere",
    "docker": "Docker",
    "aws": "AWS",
}
_MODULES: Final = """\
# Variables of the example modules

Set these variables in `spec.variables`, or in `clusterVariables` and `machineVariables` of the [class for
VMs](class-variables.md).
"""
_FLAVORS: Final = """\
# Variables of the cluster templates

`clusterctl generate cluster --flavor FLAVOR` reads these variables from the environment. The flavor `default` needs
no flag. clusterctl's arguments set `CLUSTER_NAME`, `KUBERNETES_VERSION` and the machine counts. Other pages explain
the variables of the [flavor `vms`](../vms.md) and of the [health checks](../machine-health.md).
"""
#: Matches `${NAME}`, `${NAME:=DEFAULT}`, and `${NAME/OLD/NEW}`, which adds a field only if the variable has a value.
_SUBSTITUTION: Final = re.compile(
    r"\$\{(?P<name>[A-Z_]+)(?:\}|:=(?P<default>(?:\$\{\w+\}|[^}])*)\}|(?P<optional>/))"
)


def _source(variable: Node, argument: str) -> str:
    """Return the expression of a variable's argument on one line, or "" if the variable lacks it."""
    if (node := variable.get(argument)) is None:
        return ""
    _, start, end = node.span
    return " ".join(node.place.file.read_bytes()[start:end].decode().split())


def _module_rows(platform: str, role: Role) -> Iterator[list[str]]:
    directory = release.REPOSITORY / "examples" / "modules" / platform / role
    if not directory.is_dir():
        return
    for name, variable in sorted(read_module(directory).variables.items()):
        if name in CONTRACT_INPUTS[role] or name in OPTIONAL_INPUTS[role]:
            continue
        description, default = variable.get("description"), _source(variable, "default")
        facts = (code(_source(variable, "type")), f"default {code(default)}" if default else "required")
        yield [code(name), described(escape(description.text) if description else "", facts)]


def module_page() -> str:
    """Return the page with the user variables of each example module."""
    parts = [_MODULES]
    for platform, title in _PLATFORMS.items():
        for role in CONTRACT_INPUTS:
            if rows := list(_module_rows(platform, role)):
                parts.append(f"## {title} {role}\n\n{table(['Variable', 'Description'], rows)}")
    return "\n".join(parts)


def _default(found: re.Match[str]) -> str:
    if found["default"] is None and not found["optional"]:
        return "Required"
    return code((found["default"] or "").strip()) or "Empty"


def flavor_page() -> str:
    """Return the page with each variable of the published templates, its default, and the flavors that use it."""
    files = [name for name in release.TEMPLATES if name.startswith("cluster-template")]
    users: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for file in files:
        flavor = file.removeprefix("cluster-template").removesuffix(".yaml").lstrip("-") or "default"
        for variable in {
            (one["name"], _default(one)) for one in _SUBSTITUTION.finditer(release.template(file))
        }:
            users[variable].append(flavor)
    rows = (
        [code(name), default, "All" if len(flavors) == len(files) else ", ".join(flavors)]
        for (name, default), flavors in sorted(users.items())
    )
    return f"{_FLAVORS}\n{table(['Variable', 'Default', 'Flavors'], rows)}"
