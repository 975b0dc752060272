"""Running `init` and `validate` on the files of an image, offline and under the root module of a Job."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from captf_controllers.api.kinds import Role
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.download_root import missing_arguments
from captf_controllers.authoring.building.vendoring import installed_modules
from captf_controllers.authoring.checking.static_values import copy_without_provider_instances
from captf_controllers.authoring.reading.constraints import user_variables
from captf_controllers.authoring.reading.source import Module, is_inside, is_local, references
from captf_controllers.authoring.reading.syntax import Node
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.contract.inputs import OPTIONAL_INPUTS, contract_inputs
from captf_controllers.contract.rendering import MAIN_FILE, MODULE_SOURCE, render
from captf_controllers.contract.variables import variable_name_problem
from captf_controllers.runner.terraform.working_files import copy_working_files


class VerificationError(AuthoringError):
    """Terraform or OpenTofu rejects the module or the providers that were packed for the image."""


def verify(runtime: Runtime, module: Module, providers: Path, role: Role) -> set[str]:
    """Run `init` and `validate` with only these providers, which must be built for this machine.

    `validate` accepts any value for a variable that the root module passes, and checks the default of the others.

    Returns:
        The user variables that must be set although they have a default, because their validation rejects it.

    Raises:
        VerificationError: A command failed. The message has the runtime's errors.
    """
    declared = user_variables(module, role)
    defaults = {name: default for name, block in declared.items() if (default := block.get("default"))}
    # A module may rely on an optional input although it has a default, as in `var.captf_addresses[0]`.
    passed = (declared.keys() - defaults.keys()) | (OPTIONAL_INPUTS[role].keys() & module.variables)
    with TemporaryDirectory() as scratch:
        job = _Job(runtime, Path(scratch), module.directory, role, passed)
        job.run("init", "-backend=false", "-input=false", f"-plugin-dir={providers.absolute()}")
        job.require_packed_modules()
        errors = job.validate()
        failed = list(_failed_validations(module, errors, job))
        # A null default may also be rejected by a called module, or by a rule that compares two variables.
        unset = {name for name, default in defaults.items() if default.kind == "null"}
        unset |= {name for name, _ in failed if name in defaults}
        in_root = (error for error in errors if error.get("range", {}).get("filename") == MAIN_FILE)
        unset |= _missing_arguments(" ".join(map(_describe, in_root)), role)
        if errors and unset - passed:
            job.pass_variables(unset)
            errors = job.validate()
        if errors:
            raise VerificationError(job.shown("\n".join(map(_describe, errors))))
    return {name for name, rule in failed if name in defaults and not _depends_on_others(name, rule)}


def _missing_arguments(errors: str, role: Role) -> set[str]:
    """Return the required variables that the parser does not know: those in unparsed blocks, and optional inputs."""
    named = missing_arguments(errors)
    passable = {name for name in named if not variable_name_problem(role, name)}
    return passable | (OPTIONAL_INPUTS[role].keys() & named)


def _failed_validations(
    module: Module, errors: list[dict[str, Any]], job: _Job
) -> Iterator[tuple[str, Node]]:
    """Yield the variable's name and the `validation` block for each such block that is false or cannot be evaluated."""
    lines: set[tuple[str, int]] = set()
    for error in errors:
        text = job.shown(_describe(error))
        found = re.search(r"validation rule at\s+(.+?):(\d+),", text) or re.match(r"(.+?):(\d+): ", text)
        lines.update([(found[1], int(found[2]))] if found else [])
    for name, block in module.variables.items():
        for rule in block.find("validation"):
            last = max(node.place.line for node in rule.walk())
            if any((rule.place.file.name, line) in lines for line in range(rule.place.line, last + 1)):
                yield name, rule


def _depends_on_others(name: str, rule: Node) -> bool:
    """Return whether setting another variable might satisfy the validation rule of this variable."""
    condition = rule.get("condition") or rule
    return any(
        each.startswith(("var.", "local.", "module.", "data."))
        for each in references(condition) - {f"var.{name}"}
    )


def verify_foreign(runtime: Runtime, module: Path, providers: Path, role: Role, architecture: str) -> None:
    """Verify that the modules and providers are complete, for an architecture whose providers cannot run here.

    Raises:
        VerificationError: A module or provider is missing.
    """
    with TemporaryDirectory() as scratch:
        job = _Job(runtime, Path(scratch), module, role, ())
        job.run("get")
        job.require_packed_modules()
        job.run("providers", "lock", f"-fs-mirror={providers.absolute()}", f"-platform=linux_{architecture}")


class _Job:
    """The directory layout of a Job: the root module in `work/root`, and a copy of the packed module in `module`."""

    def __init__(
        self, runtime: Runtime, base: Path, module: Path, role: Role, variables: Collection[str]
    ) -> None:
        self._runtime, self._role, self._base = runtime, role, base.resolve()
        self._root, self._data = self._base / "work/root", self._base / "work/data"
        self._root.mkdir(parents=True)
        copy_without_provider_instances(module, self._base / "module")
        copy_working_files(self._base / "module", self._root)
        self._passed: set[str] = set()
        self.pass_variables(variables)
        # An empty CLI configuration disables the user's mirrors, plugin cache and development overrides.
        (self._base / "cli.tfrc").touch()
        self._environment = {name: "" for name in os.environ if name.startswith("TF_")} | {
            "TF_CLI_ARGS": "-no-color",
            "TF_CLI_CONFIG_FILE": str(self._base / "cli.tfrc"),
            "TF_DATA_DIR": str(self._data),
        }

    def pass_variables(self, variables: Collection[str]) -> None:
        """Write the root module, which passes these variables in addition to the earlier ones."""
        self._passed.update(variables)
        inputs = dict.fromkeys(contract_inputs(self._role, self._passed), "")
        files = render(self._role, inputs, dict.fromkeys(self._passed - inputs.keys()))
        main = json.loads(files.main)
        del main["terraform"]  # There is no cluster for the backend.
        (self._root / MAIN_FILE).write_text(json.dumps(main, indent=2))

    def run(self, *arguments: str) -> None:
        done = self._runtime.attempt(self._root, *arguments, environment=self._environment)
        # Terraform 1.15 reports missing arguments when it loads the module. Other versions do so in `validate`.
        if f"on {MAIN_FILE}" in done.stderr and (
            missing := _missing_arguments(done.stderr, self._role) - self._passed
        ):
            self.pass_variables(missing)
            self.run(*arguments)
        elif done.returncode:
            raise VerificationError(self.shown(done.stderr.strip().removeprefix("Error: ")))

    def require_packed_modules(self) -> None:
        for module in installed_modules(self._root, self._data):
            if not is_local(module.source) or not is_inside(module.directory, self._base / "module"):
                raise VerificationError(f"The module {module.key.removeprefix('role.')} is not in the image.")

    def validate(self) -> list[dict[str, Any]]:
        done = self._runtime.attempt(self._root, "validate", "-json", environment=self._environment)
        try:
            return [each for each in json.loads(done.stdout)["diagnostics"] if each["severity"] == "error"]
        except ValueError:
            raise VerificationError(self.shown(done.stderr.strip())) from None

    def shown(self, text: str) -> str:
        """Make the paths in a message relative to the module."""
        return text.replace(f"{MODULE_SOURCE}/", "").replace(f"{self._base}/module/", "")


def _describe(error: dict[str, Any]) -> str:
    where = error.get("range", {"filename": MAIN_FILE})
    place = (
        "root module"
        if where["filename"] in (MAIN_FILE, "")
        else f"{where['filename']}:{where['start']['line']}"
    )
    return f"{place}: {error['summary']}. {error.get('detail', '')}".strip()
