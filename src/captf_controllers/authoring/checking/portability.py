"""Module checks that depend on the image: whether it runs Terraform or OpenTofu, and whether it has a shell.

`captf module build` applies these rules to the packed files, including the vendored modules.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from captf_controllers.authoring.checking.findings import Finding, Rule, Severity
from captf_controllers.authoring.reading.source import Module, called_directory, configuration_files
from captf_controllers.authoring.reading.syntax import Node, Place


def portability_findings(
    modules: Sequence[Module], *, tofu: bool | None, shell: bool | None
) -> Iterator[Finding]:
    """Report the parts of a module that would fail or be ignored when a Job runs it from its image.

    Args:
        modules: A module and the modules that it calls, each after its first caller.
        tofu: Whether the runtime is OpenTofu. None means unknown, and gives warnings instead of errors.
        shell: Whether the image has a shell. None means unknown, and gives warnings instead of errors.
    """
    for module in modules:
        for block in module.files.find("import"):
            message = (
                "An import block in a module would bypass CAPTF's import guard. Use spec.imports instead, "
                "or remove the block if the resource is already in the state."
            )
            yield Finding(block.place, Rule.IMPORT_BLOCK, message)
        if not tofu:
            yield from _tofu_files(module, "warning" if tofu is None else "error")
    if not shell:
        yield from _shell_commands(modules, "warning" if shell is None else "error")


def _tofu_files(module: Module, severity: Severity) -> Iterator[Finding]:
    """Report `x.tofu` without an `x.tf`. A pair is the documented way to support both runtimes."""
    for file in configuration_files(module.directory):
        stem, is_tofu, suffix = file.name.rpartition(".tofu")
        if is_tofu and suffix in ("", ".json") and not file.with_name(f"{stem}.tf{suffix}").exists():
            message = (
                "Terraform ignores this file and would not create its resources. "
                f"Use --runtime tofu, or rename the file to {stem}.tf{suffix}."
            )
            yield Finding(Place(file, 1), Rule.TOFU_FILE, message, severity)


def _shell_commands(modules: Sequence[Module], severity: Severity) -> Iterator[Finding]:
    """Report `local-exec` provisioners and `external` data sources, which need programs that the image may lack.

    It is only a warning if they are disabled by default.
    """
    # For each module that is enabled by default, the variables that its callers set.
    enabled: dict[Path, set[str]] = {modules[0].directory: set()}
    for module in modules:
        arguments = enabled.get(module.directory)
        for call in module.calls.values():
            if (
                arguments is not None
                and (source := call.get("source"))
                and not _is_opt_in(module, call, arguments)
            ):
                directory = called_directory(module.directory, source.text)
                enabled.setdefault(directory, set()).update(argument.name for argument in call.find("*"))
        for resource_type, block in module.resources():
            commands = [
                ("The local-exec provisioner", each) for each in block.find("provisioner", "local-exec")
            ]
            if resource_type == "external":
                commands.append(("The external data source", block))
            for subject, command in commands:
                opt_in = arguments is None or _is_opt_in(module, block, arguments)
                message = (
                    f"{subject} needs an image with a shell{' when it is enabled' if opt_in else ''}. "
                    "Build with --base IMAGE, for example --base debian:bookworm-slim."
                )
                yield Finding(command.place, Rule.NEEDS_SHELL, message, "warning" if opt_in else severity)


def _is_opt_in(module: Module, block: Node, arguments: set[str]) -> bool:
    """Return whether `count` or `for_each` is empty, or depends on a variable whose default is empty or false."""
    pending = [value for name in ("count", "for_each") if (value := block.get(name))]
    if any(map(_is_empty, pending)):
        return True
    seen = set()
    while pending:
        for reference in (node for node in pending.pop().walk() if node.kind == "reference"):
            scope, name, *_ = f"{reference.text}.".split(".")
            if scope == "var" and name in module.variables and name not in arguments:
                if (default := module.variables[name].get("default")) and _is_empty(default):
                    return True
            elif (local := f"{scope}.{name}") in module.locals and local not in seen:
                seen.add(local)
                pending.append(module.locals[local])
    return False


def _is_empty(value: Node) -> bool:
    is_literal = value.kind in ("null", "bool", "number", "string", "list", "object")
    return is_literal and not value.parts and value.text in ("", "0", "false", "null")
