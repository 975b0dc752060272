"""The notes of `captf module check` about the edits that a configuration needs, for a wrapper that is not written yet.

Unlike the check, `init` also has the files of a remote configuration, and the values from the variable files.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from captf_controllers.api.kinds import Role
from captf_controllers.authoring.checking.advice import advice_findings
from captf_controllers.authoring.checking.findings import unsuppressed
from captf_controllers.authoring.reading.call_tree import Scope, call_tree
from captf_controllers.authoring.reading.source import Module
from captf_controllers.authoring.reading.syntax import Node, Place, parse_json, parse_native
from captf_controllers.authoring.wrapping.configuration import Configuration
from captf_runtime.objects import Object


def wrapper_scopes(
    directory: Path, files: Mapping[str, str], values: Object, configuration: Configuration
) -> list[Scope]:
    """Return the call tree of a wrapper with these files and variable values. It is empty if the call is not parsed."""
    trees = tuple(
        parse_native(text.encode(errors="replace"), directory / name)[0] for name, text in files.items()
    )
    wrapper = Scope(Module(directory, Node(Place(directory, 1), "list", parts=trees), ()))
    with suppress(json.JSONDecodeError):
        wrapper.values = {
            each.name: each for each in parse_json(json.dumps(values).encode(), directory).parts
        }
    return call_tree(configuration.modules, wrapper) if "this" in wrapper.module.calls else []


def needed_edits(
    scopes: list[Scope], configuration: Configuration, role: Role, *, tofu: bool | None
) -> list[str]:
    """Return a line for each note. A file of a remote configuration is named relative to that configuration."""
    lines = []
    findings = advice_findings(scopes, role, tofu=tofu) if scopes else ()
    for finding in unsuppressed(findings, configuration.modules, ()):
        file = finding.place.file
        is_remote = not configuration.links and file.parent != scopes[0].module.directory
        shown = os.path.relpath(file, configuration.modules[0].directory if is_remote else Path())
        lines.append(str(finding._replace(place=Place(Path(shown), finding.place.line))))
    return lines
