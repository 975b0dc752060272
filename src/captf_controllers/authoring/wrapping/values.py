"""The variable values of a root configuration. They may be secrets, so they go into a manifest and not the image."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path

import yaml

from captf_controllers.api import labels
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.reading.constraints import parse_type
from captf_controllers.authoring.reading.source import Module
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.trying.variables import evaluate_tfvars, read_values
from captf_runtime.objects import Object

# This matches generously, because the wrapper plans the same with a value from a Secret. `\n` finds scripts and files.
_SECRET = re.compile(r"pass|pwd|secret|token|credential|key|auth|psk|webhook|\\n|://[^/@\s]+@", re.IGNORECASE)


def automatic_files(directory: Path) -> list[Path]:
    """Return the variable files that Terraform loads by itself. A later file takes precedence."""
    named = [directory / "terraform.tfvars", directory / "terraform.tfvars.json"]
    suffixed = sorted([*directory.glob("*.auto.tfvars"), *directory.glob("*.auto.tfvars.json")])
    return [file for file in named + suffixed if file.is_file()]


def load_values(
    module: Module,
    environ: Mapping[str, str],
    automatic: Sequence[Path],
    named: Sequence[Path],
    runtime: Runtime,
) -> tuple[Object, list[str]]:
    """Return the values that Terraform takes for the module's variables from the environment, and then from the files.

    Args:
        automatic: The files that Terraform loads by itself. The second result has a warning for each of these that
            sets an undeclared variable.
        named: The files of `--var-file`.

    Raises:
        AuthoringError: A file or an environment variable is malformed, or a named file sets an undeclared variable.
    """
    values: Object = {}
    warnings = []
    for file in (*automatic, *named):
        in_file = read_values(file, runtime)
        values |= in_file
        if problem := _undeclared_variables(module, in_file):
            if file in named:
                raise AuthoringError(f"{file}: {problem}")
            warnings.append(f"{os.path.relpath(file)}: warning: {problem}")
    for name, block in module.variables.items():
        if name in values or (text := environ.get(f"TF_VAR_{name}")) is None:
            continue
        declared = block.get("type")
        if declared and parse_type(declared).kind not in ("string", "number", "bool"):
            values |= evaluate_tfvars(f"TF_VAR_{name}", f"{name} = {text}\n", runtime)
        else:
            values[name] = text
    return {name: values[name] for name in module.variables if name in values}, warnings


def _undeclared_variables(module: Module, values: Object) -> str:
    """Return a message that names the values for which the module has no variable, or "" if there are none."""
    unknown = sorted(map(str, values.keys() - module.variables.keys()))
    if not unknown:
        return ""
    similar = get_close_matches(unknown[0].lower(), module.variables, 1, 0.8)
    question = f" Is {unknown[0]} a misspelling of {similar[0]}?" if similar else ""
    return (
        f"The wrapped module declares no variable for these values: {', '.join(unknown)}. "
        f"Correct their names, or remove them.{question}"
    )


def secret_names(module: Module, values: Object) -> set[str]:
    """Return the variables that are declared as secret, or whose name or value suggests a credential."""
    return {
        name
        for name, value in values.items()
        if any(map(module.variables[name].is_true, ("sensitive", "ephemeral")))
        or _SECRET.search(json.dumps({name: value}))
    }


def manifest(directory: Path, values: Object, secrets: Collection[str], of_providers: Sequence[str]) -> str:
    """Return the YAML of a ConfigMap and a Secret for `spec.variablesFrom`, which are named after the directory.

    Args:
        of_providers: The secrets that only provider blocks use. The comment recommends the credentials for them.
    """
    stem = re.sub("[^a-z0-9]+", "-", directory.resolve().name.lower())[:50]
    name = f"{stem}-variables".lstrip("-")
    comment = [
        "The variable values of the wrapped configuration. Move any secret that is in the ConfigMap to the Secret.",
        "Apply this file in the namespace of the object, and add to the object's spec:",
        "  variablesFrom:",
    ]
    items = []
    for kind, field, reference in (
        ("ConfigMap", "data", "configMapRef"),
        ("Secret", "stringData", "secretRef"),
    ):
        selected = (key for key in values if (key in secrets) == (kind == "Secret"))
        if data := {key: json.dumps(values[key]) for key in selected}:
            metadata = {"name": name, "labels": {labels.VARIABLES: "true"}}
            items.append({"apiVersion": "v1", "kind": kind, "metadata": metadata, field: data})
            comment.append(f"  - {{{reference}: {{name: {name}}}, format: JSON}}")
    if keys := ", ".join(f"TF_VAR_{name}" for name in of_providers):
        comment += [
            "A machine keeps these values for good. To be able to rotate the secrets of providers, move them to these",
            f"keys of the credentials Secret, without the JSON quotes: {keys}",
        ]
    document = {"apiVersion": "v1", "kind": "List", "items": items}
    return "".join(f"# {line}\n" for line in comment) + yaml.dump(document, Dumper=_Dumper, sort_keys=False)


class _Dumper(yaml.SafeDumper):
    """Also quotes the strings that only kubectl reads as another type, such as `y` and `1e-05`."""


_Dumper.add_implicit_resolver("!other", re.compile(r"[yYnN]$|-?[0-9]"), None)
