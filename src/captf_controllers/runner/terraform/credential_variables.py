"""Sets a module's variables from the keys `TF_VAR_<name>` of the credentials, which can be rotated.

A key applies if the module requires the variable and the object does not set it, or if the object's value came from a
Secret. Only the pod's copy of the root module changes, so the value is neither stored nor a part of the inputs hash.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from captf_controllers.runner.plan.summary import Number, canonical
from captf_controllers.runner.redaction import VARIABLE_PREFIX
from captf_controllers.runner.terraform.declarations import Declaration, declared_variables
from captf_controllers.runner.terraform.workspace import PrepareError, Workspace, write_private
from captf_controllers.runner.text import encoded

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
        main = json.loads(main_file.read_bytes())
        if "module" not in main:  # A restore does not call the module.
            return []
        declared = declared_variables(module, is_opentofu)
        names = declare_in_root(main, declared, workspace.variable_keys)
        if names:
            write_private(main_file, json.dumps(main).encode())
            # A float would round long numbers.
            values = json.loads(values_file.read_bytes(), parse_float=Number, parse_int=Number)
            write_private(
                values_file, encoded(canonical({key: values[key] for key in values.keys() - names}))
            )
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
