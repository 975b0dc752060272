"""Checks that a module relies on nothing that the author's computer has and a Job lacks."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.checking.provider_table import PROVIDERS
from captf_controllers.authoring.checking.provider_versions import provider_version
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.syntax import Node

# A path in a parameter of a URI. The other paths are reported as `file-path`, or by `init --wrap`.
# A Job has ~/.ssh/known_hosts.
_HOME_PARAMETER = re.compile(r"[?&]\w+=((~|\$\{?HOME\}?)/(?!\.ssh/known_hosts(&|$))|/(home|Users|root)/)")


def job_environment_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report local logins and sockets, SSH provisioners, required programs, and providers without a server."""
    for scope in scopes:
        for block in scope.module.files.find("provider", "*"):
            yield from _provider_settings(scope, block)
            yield from _credential_plugins(scope, block)
        for address, _, block in scope.resources():
            yield from _ssh_provisioners(address, block)
    yield from _programs(scopes)
    yield from _management_cluster_access(scopes)


def _text(scope: Scope, node: Node) -> str:
    """Return the known text of a value. `*` stands for each interpolation."""
    _, value = scope.resolve(node)
    return "*".join(value.literals) or (value.text if value.kind in ("string", "bool") else "")


def _provider_settings(scope: Scope, block: Node) -> Iterator[Finding]:
    for setting in (each for known in PROVIDERS if known.name == block.name for each in known.local_settings):
        for value in block.find(*setting.path.split(".")):
            if re.search(setting.pattern, _text(scope, value)):
                yield Finding(value.place, Rule.LOCAL_ACCESS, setting.message, "note")
    for value in block.find("*"):
        if _HOME_PARAMETER.search(_text(scope, value)):
            message = (
                f"The {value.name} names a file in your home directory, which a Job does not have. "
                "Add the file to the credentials, and use /var/run/captf/credentials/KEY."
            )
            yield Finding(value.place, Rule.LOCAL_ACCESS, message, "note")


def _credential_plugins(scope: Scope, block: Node) -> Iterator[Finding]:
    """Report `exec`, with which the providers for Kubernetes get a token from a program."""
    for plugin in (node for node in block.walk() if node.name == "exec"):
        for command in (node for node in plugin.walk() if node.name == "command"):
            message = (
                f"The provider {block.name} runs {_text(scope, command) or 'this program'} to log in. "
                "Build with a --base image that has it, or take the token from a data source."
            )
            yield Finding(command.place, Rule.NEEDS_PROGRAM, message, "note")


def _management_cluster_access(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report a provider for Kubernetes that names no server, and therefore uses the API server of its pod."""
    files = [scope.module.files for scope in scopes]
    for provider in (each for each in PROVIDERS if each.server_settings):
        blocks = [block for each in files for block in each.find("provider", provider.name)]
        if any(node.name in provider.server_settings for block in blocks for node in block.walk()):
            continue
        users = (
            block
            for each in files
            for mode in ("resource", "data")
            for resource_type in each.find(mode, "*")
            if resource_type.name.startswith(f"{provider.name}_") and resource_type.name != "helm_template"
            for block in resource_type.find("*")
        )
        if first := next(users, None):
            message = (
                f"The provider {provider.name} has neither host nor config_path, so it fails, or acts on the "
                "management cluster if spec.jobs.automountServiceAccountToken is true. "
                "Configure it with the cluster that it should manage."
            )
            yield Finding([*blocks, first][0].place, Rule.LOCAL_ACCESS, message, "note")


def _ssh_provisioners(address: str, block: Node) -> Iterator[Finding]:
    for provisioner in block.find("provisioner", "*"):
        if provisioner.name in ("remote-exec", "file"):
            message = (
                f"The provisioners of {address} log in to a host from the Job, which has no SSH agent and may have no "
                "route to it. Move these steps to the bootstrap data or the VM image, or use a private_key from the "
                "credentials."
            )
            yield Finding(provisioner.place, Rule.LOCAL_ACCESS, message, "note")
            return


def _programs(scopes: Sequence[Scope]) -> Iterator[Finding]:
    for provider in PROVIDERS:
        for program in provider.programs:
            if not re.match(
                program.versions, provider_version((scope.module for scope in scopes), provider.name)
            ):
                continue
            for scope in scopes:
                for block in scope.module.files.find("resource", program.resource_type, "*"):
                    message = (
                        f"This version of the provider runs {program.name} for {program.resource_type}.{block.name}. "
                        f"{program.fix}"
                    )
                    yield Finding(block.place, Rule.NEEDS_PROGRAM, message, "note")
