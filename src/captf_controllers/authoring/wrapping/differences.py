"""Warnings about what a root configuration takes from its surroundings and a wrapper cannot carry over.

The constructs are valid in a module, so `captf module check` accepts them. They matter if a state already exists.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from captf_controllers.authoring.building.contents import is_excluded_by_default, select_files
from captf_controllers.authoring.building.packed_secrets import (
    downloaded_secret_findings,
    packed_secret_findings,
)
from captf_controllers.authoring.building.vendoring import installed_modules
from captf_controllers.authoring.checking.lock_file import LOCK_FILE
from captf_controllers.authoring.checking.paths import FILE_FUNCTIONS, KNOWN_HOSTS, file_reads
from captf_controllers.authoring.reading.data_flow import carriers_of, uses
from captf_controllers.authoring.reading.source import Module, is_inside, referenced
from captf_controllers.authoring.reading.syntax import Place
from captf_controllers.authoring.wrapping.configuration import Configuration
from captf_runtime.objects import Object

_Warnings = Iterator[tuple[Place, str]]
_PASS_CONTENT = "Pass the content instead, or put the file into the configuration's directory."
_OUTSIDE = ("~/", "../")


def differences(configuration: Configuration, values: Object, variable_files: Sequence[Path]) -> list[str]:
    """Return a warning with a fix for each difference. `values` are the variable values, which no warning contains."""
    root = configuration.modules[0]
    found = [
        *_paths_in_variables(root, values),
        *_module_versions(configuration.modules),
        *_provider_installation(root),
        *_packed_secrets(configuration, variable_files),
    ]
    for module in configuration.modules:
        found += _workspace(module)
        found += _stored_paths(module, is_root=module is root)
        found += _paths_in_arguments(module)
        found += _local_files(module)
        found += _unpacked_files(module, configuration)
    start = Path() if configuration.links else root.directory
    return [
        f"{os.path.relpath(file, start)}:{line}: warning: {text}" for (file, line), text in sorted(set(found))
    ]


def _workspace(module: Module) -> _Warnings:
    for node in module.files.walk():
        if referenced(node) in ("terraform.workspace", "tofu.workspace"):
            yield node.place, f'{node.text} is always "default" in a Job. Replace it with a variable.'


def _stored_paths(module: Module, *, is_root: bool) -> _Warnings:
    """Report arguments that contain the location of the configuration, which is different in a Job."""
    blocks = [*module.files.find("resource", "*", "*"), *module.calls.values()]
    blocks += module.files.find("data", "archive_file", "*", "output_path")
    for source in ("path.module", "path.cwd", "abspath", "pathexpand"):
        carriers = carriers_of(module, {source}, FILE_FUNCTIONS)
        keeps_value = is_root and source == "path.module"
        fix = (
            "Use path.root, which keeps its value."
            if keeps_value
            else "Use a fixed value, or ignore_changes."
        )
        message = f"{source} has another value in a Job, which changes a resource that stores it. {fix}"
        yield from ((place, message) for block in blocks for place in uses(block, carriers, FILE_FUNCTIONS))


def _local_files(module: Module) -> _Warnings:
    for resource_type in ("local_file", "local_sensitive_file"):
        for block in module.files.find("resource", resource_type, "*"):
            message = (
                f"The file of {resource_type}.{block.name} exists only in the Jobs, so you can no longer read it. "
                "If you need it, add an output. Delete the existing file so that it is not packed."
            )
            yield block.place, message
    for backend in module.files.find("data", "terraform_remote_state", "*", "backend"):
        if backend.text == "local":
            yield backend.place, "A Job cannot read a local state file. Pass its outputs as variables."


def _unpacked_files(module: Module, configuration: Configuration) -> _Warnings:
    """Report files of this machine that the module uses and the image will not have."""
    root = configuration.modules[0].directory
    for read in file_reads(module):
        if read.text.startswith("~"):  # The check reports it.
            continue
        target = read.target(root)
        is_linked = any(is_inside(target, linked) for linked in configuration.links.values())
        if read.text.startswith("/") or (configuration.links and not is_linked):
            yield read.place, f"The path {read.text} is not in the image. {_PASS_CONTENT}"
            continue
        relative = Path(os.path.relpath(target, root))
        for path in (*reversed(relative.parents), relative):
            name = path.name
            if name != ".." and is_excluded_by_default(root, path, (), hidden=bool(configuration.links)):
                yield read.place, f"The build excludes {name}. If it has no secrets, use --include {name}."


def _packed_secrets(configuration: Configuration, variable_files: Sequence[Path]) -> _Warnings:
    """Report the secret files that the build would pack, whether or not the configuration reads them."""
    with_values = {file.resolve() for file in variable_files}
    for top in configuration.links.values() or [configuration.modules[0].directory]:
        packed = select_files(top).packed if top.is_dir() else [top]
        for file in packed:
            if file.resolve() in with_values:
                fix = "Move it, or end its name with .tfvars.json if it is JSON."
                yield Place(file, 1), f"The image would contain this variable file. {fix}"
        others = [file for file in packed if file.resolve() not in with_values]
        findings = packed_secret_findings if configuration.links else downloaded_secret_findings
        yield from ((finding.place, finding.message) for finding in findings(others))


def _paths_in_arguments(module: Module) -> _Warnings:
    """Report paths outside of the configuration that a provider may read."""
    reported = {read.place for read in file_reads(module)} | {
        source.place for source in module.files.find("module", "*", "source")
    }
    for block in module.files.find("*"):
        for node in block.walk() if block.name in ("provider", "resource", "data", "module") else ():
            start = node.literals[0] if node.literals else node.text
            is_local = start.startswith(_OUTSIDE) or (block.name == "provider" and _is_outside(start))
            if (
                node.kind == "string"
                and is_local
                and start != KNOWN_HOSTS
                and node.place not in reported
                and node.name != "destination"
            ):
                yield node.place, f"If this is a path on this machine, a Job cannot read it. {_PASS_CONTENT}"


def _paths_in_variables(root: Module, values: Object) -> _Warnings:
    for name, block in root.variables.items():
        if name in values:
            texts = re.findall(r'"([~./][^"]*)"', json.dumps(values[name], ensure_ascii=False))
        else:
            texts = [node.text for default in block.find("default") for node in default.walk()]
        if any(map(_is_outside, texts)):
            yield block.place, f"The value of {name} is a path that a Job cannot read. {_PASS_CONTENT}"


def _is_outside(text: str) -> bool:
    if text == KNOWN_HOSTS:
        return False
    return text.startswith(_OUTSIDE) or (text.startswith("/") and os.path.isfile(text))


def _module_versions(modules: Sequence[Module]) -> _Warnings:
    """Report module versions that only `.terraform` records. The lock file does not cover modules."""
    root = modules[0]
    by_directory = {module.directory.resolve(): module for module in modules}
    installed = []
    with suppress(ValueError, KeyError, TypeError, RecursionError):  # The runtime repairs a damaged record.
        installed = installed_modules(
            root.directory, root.directory / os.environ.get("TF_DATA_DIR", ".terraform")
        )
    callers = {"": root}
    for module in installed:
        parent, _, name = module.key.rpartition(".")
        if parent not in callers or not (call := callers[parent].calls.get(name)):
            continue
        constraint = call.get("version")
        start = f"The build downloads module {name} again, and may get a newer version."
        if module.version and not (constraint and constraint.text.lstrip("=v ") == module.version):
            yield call.place, f'{start} Set version = "{module.version}".'
        elif module.source.startswith("git::") and "ref=" not in module.source:
            yield call.place, f"{start} Add ?ref=COMMIT to its source."
        elif local := by_directory.get(module.directory.resolve()):
            callers[module.key] = local


def _provider_installation(root: Module) -> _Warnings:
    if (root.directory / "terraform.d/plugins").is_dir():
        yield (
            root.files.place,
            "The build does not search terraform.d/plugins. Specify that directory with --providers.",
        )
    if (provider := next(root.files.find("provider"), None)) and not (root.directory / LOCK_FILE).exists():
        yield (
            provider.place,
            f"Without {LOCK_FILE}, each build may select newer providers. Add one to the wrapper.",
        )
