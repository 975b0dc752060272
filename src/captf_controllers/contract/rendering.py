"""Renders the Terraform root module that calls the user's module: `main.tf.json` and `terraform.tfvars.json`.

Rendering is pure and deterministic.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from captf_controllers.api.canonical import Json, indented, parse
from captf_controllers.api.kinds import Role
from captf_controllers.contract.inputs import (
    CONTRACT_OUTPUTS,
    DESIRED_REPLICAS_OUTPUT,
    InputVariable,
    contract_inputs,
)
from captf_controllers.contract.variables import Variables, shown_name, variable_name_problem
from captf_controllers.json_paths import at
from captf_controllers.runner.plan.summary import SENSITIVE_EXPORTS
from captf_controllers.runner.redaction import HINTS_VARIABLE

MAIN_FILE: Final = "main.tf.json"
TFVARS_FILE: Final = "terraform.tfvars.json"
MODULE_SOURCE: Final = "../../module"
"""The path of the user's module, relative to the root module."""

MAX_INPUTS_BYTES: Final = 1_000_000
"""The maximum combined size of both files. The API server limits a Secret to 1 MiB."""

TAKES_OVER: Final[dict[str, Json]] = {"//": "takes over existing resources"}
"""The JSON comment at the start of a root module whose apply takes over existing resources."""

# `jsonencode` has the marks of all nested values. Before `issensitive` existed, `nonsensitive` rejected a plain value.
_IS_SENSITIVE: Final = "try(issensitive(jsonencode({0})), can(nonsensitive(jsonencode({0}))))"
_SENSITIVE_MEMBERS: Final = (
    f"${{try({{for key in keys(module.role.exports) : key => {_IS_SENSITIVE.format('module.role.exports[key]')}}}, "
    f"{_IS_SENSITIVE.format('module.role.exports')})}}"
)


class RenderError(ValueError):
    """The inputs to render violate the module contract. The message never contains a value."""


@dataclass(frozen=True, slots=True)
class Files:
    """The contents of `main.tf.json` and `terraform.tfvars.json`."""

    main: bytes = field(repr=False)
    tfvars: bytes = field(repr=False)

    @property
    def size(self) -> int:
        """The combined size of both files in bytes."""
        return len(self.main) + len(self.tfvars)

    @property
    def takes_over(self) -> bool:
        """Whether the apply takes over resources that CAPTF did not create. It needs approval to change them."""
        return self.main.startswith(b'{\n  "//"')

    def secret_data(self) -> dict[str, str]:
        """Return the files as the data of a Secret."""
        return {
            MAIN_FILE: base64.b64encode(self.main).decode(),
            TFVARS_FILE: base64.b64encode(self.tfvars).decode(),
        }


BACKEND_ONLY: Final = Files(
    main=indented({"terraform": {"backend": {"kubernetes": {}}}}).encode(), tfvars=b"{}\n"
)
"""The root module of a restore Job, which configures only the backend."""


def too_large(files: Files) -> bool:
    """Return whether the files are too large to store in a Secret."""
    return files.size > MAX_INPUTS_BYTES


def render(
    role: Role,
    inputs: Mapping[str, Json],
    variables: Mapping[str, Json] | None = None,
    sensitive: Collection[str] = (),
    published: Mapping[str, Json] | None = None,
    *,
    redaction_hints: Mapping[str, Json] | None = None,
) -> Files:
    """Render the root module for a cluster, machine or pool module.

    Args:
        inputs: all contract inputs of the role.
        variables: the merged user variables, if any.
        sensitive: the names of the sensitive user variables.
        published: the output blocks to add to the contract outputs, by name.
        redaction_hints: see `redaction.redaction_hints`. Earlier values are omitted if the files would be too large.

    Raises:
        RenderError: an input is missing or does not belong to the role, a variable name is not allowed, or the
            bootstrap data is not base64.
    """
    variables = variables or {}
    _check(role, inputs, variables)
    contract = contract_inputs(role, inputs)
    ordered = {name: inputs[name] for name in contract}
    outputs = dict(published or {})
    if at(inputs, "autoscaling", "enabled"):
        value = f"${{try(module.role.{DESIRED_REPLICAS_OUTPUT}, null)}}"
        outputs[DESIRED_REPLICAS_OUTPUT] = {"value": value, "sensitive": True}
    if role == "cluster":
        outputs[SENSITIVE_EXPORTS] = {"value": _SENSITIVE_MEMBERS, "sensitive": True}
    main: Any = _main(role, contract, variables, sensitive, outputs)
    tfvars = indented(_sorted({**ordered, **variables}) if variables else ordered).encode()
    hints = dict(redaction_hints or {})
    if hints:
        # The module gets the exports without Terraform's marks, because `for_each` rejects a marked value.
        main["variable"][HINTS_VARIABLE] = {"default": hints, "sensitive": True}
    if "earlier" in hints and too_large(Files(indented(main).encode(), tfvars)):
        del hints["earlier"]
    return Files(indented(main).encode(), tfvars)


def user_variables(role: Role, files: Files) -> Variables | None:
    """Return the user variables in the stored Terraform files of an apply, or None if the files are malformed."""
    try:
        recorded, declared = parse(files.tfvars), json.loads(files.main)["variable"]
        if not isinstance(recorded, Mapping):
            return None
        contract = contract_inputs(role, recorded)
        values = {name: value for name, value in recorded.items() if name not in contract}
        return Variables(values, frozenset(name for name in values if "sensitive" in declared[name]))
    except (ValueError, KeyError, TypeError, RecursionError):
        return None


def with_variables(role: Role, files: Files, variables: Variables) -> Files:
    """Return the stored Terraform files of an apply with other user variables. Malformed files are not changed."""
    try:
        recorded: Any = parse(files.tfvars)
        inputs = {name: recorded[name] for name in contract_inputs(role, recorded)}
        hints = at(json.loads(files.main), "variable", HINTS_VARIABLE, "default")
        return render(role, inputs, variables.values, variables.sensitive, redaction_hints=hints)
    except (ValueError, KeyError, TypeError):
        return files


def with_exports(files: Files, exports: Json) -> Files:
    """Return the stored Terraform files of a machine or pool with other exports. Malformed files are not changed."""
    try:
        recorded = parse(files.tfvars)
    except ValueError:
        return files
    if not isinstance(recorded, Mapping) or "captf_cluster_outputs" not in recorded:
        return files
    return Files(files.main, indented({**recorded, "captf_cluster_outputs": exports}).encode())


def _check(role: Role, inputs: Mapping[str, Json], variables: Mapping[str, Json]) -> None:
    if mismatched := inputs.keys() ^ contract_inputs(role, inputs).keys():
        raise RenderError(
            f"input {shown_name(min(mismatched))} is missing or does not belong to the {role} contract"
        )
    for name in variables:
        if problem := variable_name_problem(role, name):
            raise RenderError(f"variable {shown_name(name)} {problem}")
    data: Any = inputs.get("bootstrap_data", "")
    try:
        binascii.a2b_base64(data, strict_mode=bool(data))
    except (TypeError, ValueError):
        raise RenderError("contract input bootstrap_data is not base64") from None


def _main(
    role: Role,
    contract: Mapping[str, InputVariable],
    variables: Mapping[str, Json],
    sensitive: Collection[str],
    published: Mapping[str, Json],
) -> Json:
    declared: dict[str, Json] = {}
    for name, variable in contract.items():
        block: dict[str, Json] = {"type": variable.type}
        if variable.nullable:
            block["default"] = None
        if variable.sensitive:
            block["sensitive"] = True
        declared[name] = block
    for name in variables:
        declared[name] = {"sensitive": True} if name in sensitive else {}
    call: dict[str, Json] = {"source": MODULE_SOURCE, **{name: f"${{var.{name}}}" for name in declared}}
    outputs: dict[str, Json] = {
        name: {"value": f"${{module.role.{name}}}", "sensitive": True} for name in CONTRACT_OUTPUTS[role]
    }
    return {
        "terraform": {"backend": {"kubernetes": {}}},
        "variable": _sorted(declared),
        "module": {"role": _sorted(call)},
        "output": _sorted({**outputs, **published}),
    }


def _sorted(items: Mapping[str, Json]) -> dict[str, Json]:
    return {name: items[name] for name in sorted(items)}
