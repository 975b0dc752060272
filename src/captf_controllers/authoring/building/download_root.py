"""A temporary root module in which the runtime downloads the modules and providers that a module needs."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.checking.lock_file import LOCK_FILE
from captf_controllers.authoring.checking.static_values import (
    copy_without_provider_instances,
    provider_instances,
)
from captf_controllers.authoring.reading.source import read_utf8
from captf_controllers.authoring.runtime import Runtime

# The errors of OpenTofu and of Terraform for an expression that they evaluate when they load a module.
_NO_STATIC_VALUE = ("Unable to compute static value", "Const variables must be known")
_STATIC_ADVICE = (
    "The module cannot be loaded without the value of a variable. If the source or the version of a module call uses "
    "it, give the variable a default. If a provider's for_each in a remote module uses it, copy that module into "
    "the directory."
)


def missing_arguments(errors: str) -> set[str]:
    """Return the required arguments that the runtime's errors report as missing."""
    return set(re.findall(r'The\s+argument\s+"([\w-]+)"\s+is\s+required', errors))


class DownloadRoot:
    """A root module whose only content is the call `module.role`.

    The runtime then ignores the module's backend and tests as it does in a Job, and writes nothing into the module.

    Attributes:
        data: The directory that the runtime uses instead of `.terraform`.
    """

    def __init__(
        self, runtime: Runtime, directory: Path, call: Mapping[str, object], data: Path | None = None
    ) -> None:
        self.directory = directory
        self.data = data or directory / "data"
        self._runtime = runtime
        self._call = call
        self._arguments: set[str] = set()

    def run(self, *command: str) -> str:
        """Run a command of the runtime and return its output.

        Raises:
            AuthoringError: The command failed.
        """
        arguments = {name: f"${{var.{name}}}" for name in self._arguments}
        main: dict[str, object] = {"module": {"role": {**arguments, **self._call}}}
        if arguments:
            main["variable"] = {name: {} for name in arguments}
        (self.directory / "main.tf.json").write_text(json.dumps(main))
        try:
            return self._runtime.run(self.directory, self.data, *command)
        except AuthoringError as error:
            if any(summary in str(error) for summary in _NO_STATIC_VALUE):
                raise AuthoringError(f"{error}\n\n{_STATIC_ADVICE}") from None
            # Terraform 1.15 loads a module only if the call has all required arguments. Those of a remote module
            # are unknown until it is downloaded, so they are taken from the error.
            missing = missing_arguments(str(error)) - self._arguments
            if not missing or "on main.tf.json" not in str(error):
                raise
        self._arguments |= missing
        return self.run(*command)


@contextmanager
def download_root(
    runtime: Runtime, module: Path, data: Path | None = None, values: Mapping[str, object] = {}
) -> Iterator[DownloadRoot]:
    """Create a root module that calls a local module with these values, and has a copy of its lock file."""
    with TemporaryDirectory() as scratch:
        root = Path(scratch).resolve()
        if (module / LOCK_FILE).exists():
            (root / LOCK_FILE).write_bytes(read_utf8(module / LOCK_FILE))
        source = os.path.relpath(module.resolve(), root)
        if provider_instances(module):
            source = "./module"
            copy_without_provider_instances(module, root / source)
        # Each string of a configuration is a template.
        literals = json.loads(json.dumps(dict(values)).replace("${", "$${").replace("%{", "%%{"))
        yield DownloadRoot(runtime, root, {**literals, "source": source}, data)
