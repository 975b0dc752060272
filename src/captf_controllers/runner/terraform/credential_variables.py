"""Sets a module's variables from the keys `TF_VAR_<name>` of the credentials, which can be rotated.

A key applies if the module requires the variable and the object does not set it, or if the object's value came from a
Secret. Only the pod's copy of the root module changes, so the value is neither stored nor a part of the inputs hash.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.redaction import VARIABLE_PREFIX
from captf_controllers.runner.terraform.declarations import Declaration, declared_variables
from captf_controllers.runner.terraform.workspace import Workspace, write_private

_RESERVED_PREFIX = "captf_"


def set_variables(
    workspace: Workspace, module: Path, environ: Mapping[str, str], is_opentofu: Callable[[], bool]
) -> list[str]:
    """Pass the keys that apply to Terraform, and return the other keys that name a variable of the module.

    Raises:
        PrepareError: the root module cannot be rewritten.
    """
    if not workspace.variable_keys:
        return []
    main_file, values_file = workspace.root / "main.tf.json", workspace.root / "terraform.tfvars.json"
    try:
        main, values = json.loads(main_file.read_bytes()), values_file.read_bytes()
        if "module" not in main:  # A restore does not call the module.
            return []
        declared = declared_variables(module, is_opentofu)
        names = declare_in_root(main, declared, workspace.variable_keys)
        if names:
            write_private(main_file, json.dumps(main).encode())
            write_private(values_file, _without(values, names))
    except OSError as error:
        raise PrepareError(f"the variables of the credentials cannot be set: {error.strerror}") from None
    workspace.environment.update({VARIABLE_PREFIX + name: environ[VARIABLE_PREFIX + name] for name in names})
    unused = declared.keys() - names
    return [key for key in workspace.variable_keys if key.removeprefix(VARIABLE_PREFIX) in unused]


def declare_in_root(
    main: dict[str, Any], declared: Mapping[str, Declaration], keys: Collection[str]
) -> list[str]:
    """Make the root module `main` take the variables of the keys that apply, and return their names."""
    names = []
    for name, declaration in declared.items():
        if VARIABLE_PREFIX + name not in keys or name.startswith(_RESERVED_PREFIX):
            continue
        # Contract inputs have a type, and only values from Secrets are sensitive.
        existing = main["variable"].get(name)
        if existing == {"sensitive": True} or (existing is None and not declaration.has_default):
            main["variable"][name] = {"sensitive": True} | ({} if declaration.is_literal else {"type": "any"})
            main["module"]["role"][name] = f"${{var.{name}}}"
            names.append(name)
    return names


def _without(values: bytes, names: Collection[str]) -> bytes:
    """Remove members from a JSON object. The others keep their text, because the digests of approved plans cover it."""
    text, decoder = values.decode(), json.JSONDecoder(parse_int=str, parse_float=str)
    members, position = [], text.index("{")
    while (start := text.find('"', position)) >= 0:
        name, end = decoder.raw_decode(text, start)
        position = text.index(":", end) + 1
        while text[position].isspace():
            position += 1
        _, position = decoder.raw_decode(text, position)
        if name not in names:
            members.append(text[start:position])
    return f"{{{','.join(members)}}}".encode()
