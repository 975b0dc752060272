"""Handles a command that fails because the module rejects its input variables.

Terraform and OpenTofu have no error codes, so this matches the text of their errors.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path

from captf_controllers.runner.terraform.declarations import declared_variables
from captf_controllers.runner.terraform.diagnostics import Diagnostic
from captf_controllers.runner.terraform.workspace import write_private

_EXTRANEOUS = "Extraneous JSON object property"
# This counts only in the root module. Elsewhere it may mean that a provider lacks a credential.
_MISSING = "Missing required argument"
_NOT_CONST = "Const variables must be known"
_NAMED = re.compile(r'is named "([^"]+)"')
_REJECTIONS = frozenset({_EXTRANEOUS, "Invalid value for variable", "Invalid value for input variable"})


def rejects_arguments(found: Iterable[Diagnostic]) -> bool:
    """Return whether Terraform's errors show that the module rejects its input variables.

    A retry with the same variables cannot succeed.
    """
    return any(item.summary in _REJECTIONS or (item.summary == _MISSING and item.in_root) for item in found)


def drop_undeclared(root: Path, found: Iterable[Diagnostic]) -> list[str]:
    """Remove the user variables that the module does not declare from the module call, and return their names.

    Contract inputs, which are the only variables with a type in the root module, are kept. A module that lacks them
    was written for another role.
    """
    named = {name for item in found if item.summary == _EXTRANEOUS for name in _NAMED.findall(item.detail)}
    if not named:
        return []
    path = root / "main.tf.json"
    main = json.loads(path.read_bytes())
    call, declared = main["module"]["role"], main["variable"]
    dropped = sorted(name for name in named & call.keys() & declared.keys() if "type" not in declared[name])
    for name in dropped:
        del call[name]
    write_private(path, json.dumps(main).encode())
    return dropped


def declare_constants(root: Path, module: Path, found: Iterable[Diagnostic]) -> bool:
    """Give `const = true` to the root variables whose module variables have it, if Terraform's errors ask for that.

    Return whether the root module has changed. Only Terraform 1.15 and later accept the argument.
    """
    if all(item.summary != _NOT_CONST for item in found):
        return False
    path = root / "main.tf.json"
    main = json.loads(path.read_bytes())
    constants = {name for name, one in declared_variables(module, lambda: False).items() if one.is_const}
    blocks = [block for name, block in main["variable"].items() if name in constants and "const" not in block]
    for block in blocks:
        block["const"] = True
    write_private(path, json.dumps(main).encode())
    return bool(blocks)
