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
no flag. clusterctl's arguments set `CLUSTER_NAME`, `KUBERNETES_VERSION` and the machine counts. See also the
[flavor `vms`](../vms.md#use-the-flavor-vms) and the [health checks](../machine-health.md#configure-the-health-checks).
"""
#: A template cannot describe its variables, so each one needs an entry here.
_MEANINGS: Final = {
    "AWS_ACCOUNT_ID": "The ID of the AWS account.",
    "AWS_AMI_ID": "The ID of the nodes' image.",
    "AWS_CONTROL_PLANE_MACHINE_TYPE": "The instance type of the control plane machines.",
    "AWS_NODE_MACHINE_TYPE": "The instance type of the workers.",
    "AWS_REGION": "The AWS region.",
    "CLUSTER_MODULE_IMAGE": "The image of the cluster module.",
    "CLUSTER_NAME": "The name of the Cluster.",
    "CLUSTER_VARIABLES": "The cluster module's [variables](../module-contract.md#user-variables), as a map.",
    "CONTROL_PLANE_ENDPOINT_IP": "The virtual IP: a free IPv4 address in the subnet of the control plane nodes.",
    "CONTROL_PLANE_MACHINE_COUNT": "The number of control plane machines.",
    "CONTROL_PLANE_MACHINE_VARIABLES": "Replaces `MACHINE_VARIABLES` for the control plane.",
    "DOCKER_NETWORK": "The Docker network of the nodes.",
    "IDENTITY_KIND": "`Secret` or `TerraformClusterIdentity`.",
    "IDENTITY_NAME": "The name of the [credentials](../security.md#give-a-module-credentials).",
    "IMAGE_PULL_SECRETS": "The same as the [class's](class-variables.md) `imagePullSecrets`.",
    "IP_POOLS": (
        "The whole `addressesFromPools`: `[]` for DHCP, or entries such as `[{apiGroup: ipam.cluster.x-k8s.io, "
        "kind: InClusterIPPool, name: nodes}, ...]`."
    ),
    "IP_POOL_API_GROUP": "The API group of the address pool.",
    "IP_POOL_KIND": "The kind of the address pool.",
    "IP_POOL_NAME": (
        "The name of the [address pool](../vms.md#static-ip-addresses). Set it to an empty string if you use "
        "`IP_POOLS`."
    ),
    "KUBERNETES_VERSION": "A [maintained release](https://kubernetes.io/releases/).",
    "MACHINE_MODULE_IMAGE": "The image of the machine module.",
    "MACHINE_POOL_MODULE_IMAGE": "The image of the pool module.",
    "MACHINE_VARIABLES": "The machine module's variables, such as `{cpus: 4}`.",
    "MACHINE_VARIABLES_FROM": "The same as the [class's](class-variables.md) `machineVariablesFrom`.",
    "MAX_UNHEALTHY_WORKERS": "No worker is replaced while more workers than this are unhealthy or still starting.",
    "NAME_SERVERS": "IP addresses, separated by commas. Address pools provide none.",
    "NODE_NOT_READY_TIMEOUT_SECONDS": "How long a Node may be `Ready=False`.",
    "NODE_STARTUP_TIMEOUT_SECONDS": "How long a Machine may have no Node.",
    "NODE_UNREACHABLE_TIMEOUT_SECONDS": "How long a Node may be `Ready=Unknown`.",
    "PACKAGE_KEY_URL": (
        "The URL of the package repository's [signing key](../vms.md#expired-signing-keys), in ASCII armor."
    ),
    "PACKAGE_REPOSITORY": "A mirror of Kubernetes' package repository, with the same paths.",
    "POD_CIDR": "The network of the pods. It must not overlap the machines' network.",
    "RUNNER_SERVICE_ACCOUNT": "The ServiceAccount of the Jobs.",
    "SANDBOX_IMAGE_REPOSITORY": (
        "The repository of the `pause` image, for [nodes without internet "
        "access](../vms.md#nodes-without-internet-access)."
    ),
    "SERVICE_CIDR": "The network of the Services. It must not overlap the machines' network.",
    "SSH_AUTHORIZED_KEY": (
        "Public keys for the user `captf`, who can use `sudo`. Write them on one line, with commas, or only the "
        "first key works."
    ),
    "VIRTUAL_ROUTER_ID": (
        "A number from 1 to 255 that no other VRRP group on the network has. `auto` is the last number of the "
        "virtual IP."
    ),
    "WORKER_MACHINE_COUNT": "The number of workers.",
    "WORKER_MACHINE_VARIABLES": "Replaces `MACHINE_VARIABLES` for the workers.",
    "WORKER_NODE_CONDITION": "The condition that is checked on the workers' Nodes. `None` makes them stateful.",
    "WORKER_NODE_CPU": "The CPUs of one worker, with which the autoscaler scales a pool from zero.",
    "WORKER_NODE_MEMORY": "The memory of one worker, with which the autoscaler scales a pool from zero.",
}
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
    """Return the page with each variable of the published templates, its meaning, its default and its flavors."""
    files = [name for name in release.TEMPLATES if name.startswith("cluster-template")]
    users: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for file in files:
        flavor = file.removeprefix("cluster-template").removesuffix(".yaml").lstrip("-") or "default"
        for variable in {
            (one["name"], _default(one)) for one in _SUBSTITUTION.finditer(release.template(file))
        }:
            users[variable].append(flavor)
    rows = (
        [code(name), default, "All" if len(flavors) == len(files) else ", ".join(flavors), _MEANINGS[name]]
        for (name, default), flavors in sorted(users.items())
    )
    return f"{_FLAVORS}\n{table(['Variable', 'Default', 'Flavors', 'Meaning'], rows)}"
